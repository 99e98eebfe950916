//! The containers' ends of their links, each in a network namespace of its own.
//!
//! The kernel does not report changes there. Only the host's end shows when the other end went down or was deleted. Such a
//! container is checked at once, all others in turn, a few a second.
//!
//! ```text
//!   a look at the host ──> Ports ──> due ──> restore: addresses, routes, state, MAC, rate
//!                            └─ missing, though the router counts on it ──> attach, as it was
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use rtnetlink::packet_route::link::{LinkAttribute, LinkMessage};
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::info;

use super::DesiredState;
use super::repair_backoff::RepairBackoff;
use crate::Netlink;
use crate::attach::restore::{Place, Restored, remove_lost, restore};
use crate::attach::{AttachError, AttachSpec, OtherLink, attach, other_links};
use crate::links::{group_at, group_of, name_of, note_at, peer_of};
use crate::netlink::attribute;
use crate::netns::NetNs;
use crate::netns_lookup;
use crate::watch_channel::{send_if_new, send_trouble};

/// The containers' ends on the host, by name.
pub(super) type Ports = BTreeMap<String, Port>;

/// A container's end on the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Port {
    /// The bridge it belongs to, and that one's MTU in bytes.
    bridge: (String, u32),
    /// The number of the other end in its namespace.
    far: u32,
    /// How often the other end came up or went down.
    turns: Option<u32>,
    /// The note written when the container was attached.
    note: String,
}

/// Those among all links.
pub(super) fn ports(links: &[LinkMessage], desired: &DesiredState) -> Ports {
    let port = |link: &LinkMessage| {
        let mut bridges = desired.switches.values().map(|switch| &switch.bridge);
        let bridge = bridges.find(|bridge| group_of(&bridge.name) == group_at(link))?;
        let port = Port {
            bridge: (bridge.name.clone(), bridge.mtu),
            far: peer_of(link)?,
            turns: attribute!(link.attributes, LinkAttribute::CarrierChanges(turns) => *turns),
            note: note_at(link).unwrap_or_default().to_owned(),
        };
        Some((name_of(link).to_owned(), port))
    };
    let ends = links.iter().filter(|link| desired.is_end(link));
    ends.filter_map(port).collect()
}

/// What is known of a container.
struct Known {
    port: Port,
    /// The time of the last check, and [`Port::turns`] at that time.
    looked: (Instant, Option<u32>),
    namespace: Option<Namespace>,
    /// The interface as it was when nothing was missing; `None` if weft did not make it.
    whole: Option<Restored>,
    /// When its link was first seen.
    appeared: Instant,
    /// Its interfaces to other networks, as of the last check.
    other_links: Vec<OtherLink>,
    /// Since when its link is missing.
    missing: Option<Instant>,
    trouble: Option<String>,
}

/// Where a namespace is found. It is not held open, which would keep it from ending.
#[derive(Debug, Clone)]
struct Namespace {
    path: PathBuf,
    inode: u64,
}

impl Namespace {
    fn open(&self) -> Option<NetNs> {
        let is_same = fs::metadata(&self.path).is_ok_and(|found| found.ino() == self.inode);
        NetNs::open(&self.path).ok().filter(|_| is_same)
    }
}

/// The background task.
pub(super) struct Containers {
    netlink: Netlink,
    ports: watch::Receiver<Ports>,
    /// The ports that the router counts on.
    bound: watch::Receiver<BTreeSet<String>>,
    /// The ports that are there, or will be again.
    pub(super) kept: watch::Sender<BTreeSet<String>>,
    pub(super) trouble: watch::Sender<Vec<String>>,
    /// The interfaces to other networks, by the ports of the containers that have any.
    pub(super) other_links: watch::Sender<BTreeMap<String, Vec<OtherLink>>>,
    known: BTreeMap<String, Known>,
    repair_backoff: RepairBackoff,
}

impl Containers {
    pub(super) fn new(
        netlink: Netlink,
        ports: watch::Receiver<Ports>,
        bound: watch::Receiver<BTreeSet<String>>,
    ) -> Self {
        Self {
            netlink,
            ports,
            bound,
            kept: watch::Sender::default(),
            trouble: watch::Sender::default(),
            other_links: watch::Sender::default(),
            known: BTreeMap::new(),
            repair_backoff: RepairBackoff::default(),
        }
    }

    pub(super) async fn run(mut self) {
        loop {
            let ports = self.ports.borrow_and_update().clone();
            self.take_in(&ports);
            let due = self.due();
            for port in &due {
                self.look(port).await;
            }
            for port in due
                .into_iter()
                .chain(self.starting())
                .collect::<BTreeSet<_>>()
            {
                self.find_other_links(&port).await;
            }
            let missing = self
                .known
                .iter()
                .filter(|(_, known)| known.missing.is_some());
            let missing: Vec<String> = missing.map(|(port, _)| port.clone()).collect();
            for port in missing {
                if !self.make_again(&port).await {
                    self.known.remove(&port);
                }
            }
            self.tell();
            if let Ok(Err(_)) = timeout(EVERY, self.ports.changed()).await {
                return;
            }
        }
    }

    fn take_in(&mut self, ports: &Ports) {
        let now = Instant::now();
        for (name, port) in ports {
            let known = self.known.entry(name.clone()).or_insert_with(|| Known {
                port: port.clone(),
                // Whoever makes it is not done yet.
                looked: (now, port.turns),
                namespace: None,
                whole: None,
                appeared: now,
                other_links: Vec::new(),
                missing: None,
                trouble: None,
            });
            known.port = port.clone();
            known.missing = None;
        }
        for (name, known) in &mut self.known {
            if !ports.contains_key(name) {
                known.missing.get_or_insert(now);
            }
        }
    }

    /// The containers to check now: those whose link changed, then those whose last check is longest ago.
    fn due(&self) -> Vec<String> {
        let there = self
            .known
            .iter()
            .filter(|(_, known)| known.missing.is_none());
        let mut due: Vec<_> = there
            .map(|(name, known)| (known.port.turns == known.looked.1, known.looked.0, name))
            .filter(|(is_quiet, looked, _)| !is_quiet || looked.elapsed() >= REST)
            .collect();
        due.sort_unstable();
        due.truncate(AT_ONCE);
        due.into_iter().map(|(_, _, name)| name.clone()).collect()
    }

    /// Containers that have just started, to which their engine may still be adding interfaces.
    fn starting(&self) -> Vec<String> {
        let is_starting = |known: &Known| STARTING.contains(&known.appeared.elapsed());
        let starting = self
            .known
            .iter()
            .filter(|(_, known)| known.missing.is_none() && is_starting(known));
        starting
            .take(AT_ONCE)
            .map(|(name, _)| name.clone())
            .collect()
    }

    async fn find_other_links(&mut self, name: &str) {
        let Some(ns) = self.namespace(name).await else {
            return;
        };
        if let (Ok(links), Some(known)) = (other_links(&ns).await, self.known.get_mut(name)) {
            known.other_links = links;
        }
    }

    async fn look(&mut self, name: &str) {
        let ns = self.namespace(name).await;
        let Some(known) = self.known.get_mut(name) else {
            return;
        };
        known.looked = (Instant::now(), known.port.turns);
        let Some(ns) = ns else {
            return;
        };
        if self.repair_backoff.wait(name, Instant::now()).is_some() {
            return known.lacks("it is being changed repeatedly");
        }
        let place = Place {
            port: name.to_owned(),
            index: known.port.far,
            mtu: known.port.bridge.1,
        };
        known.trouble = None;
        match restore(&ns, &place).await {
            Ok(Some(restored)) => {
                if !restored.missed.is_empty() {
                    self.repair_backoff.note(name, Instant::now());
                    let missed = restored.missed.join(", ");
                    info!(container = known.port.note, "restored: {missed}");
                }
                known.whole = Some(restored);
            }
            Ok(None) => known.whole = None,
            Err(error) => {
                self.repair_backoff.note(name, Instant::now());
                known.lacks(&error.to_string());
            }
        }
    }

    /// The namespace behind a port.
    async fn namespace(&mut self, name: &str) -> Option<NetNs> {
        let found = self.known.get(name)?.namespace.as_ref();
        if let Some(ns) = found.and_then(Namespace::open) {
            return Some(ns);
        }
        // One search finds all that are not known yet.
        let unknown = self.known.iter().filter(|(other, known)| {
            *other == name || known.missing.is_none() && known.namespace.is_none()
        });
        let unknown: BTreeSet<String> = unknown.map(|(name, _)| name.clone()).collect();
        let found = netns_lookup::behind(&self.netlink, &unknown).await.ok()?;
        for (ports, ns, path) in found {
            let namespace = ns.inode().ok().map(|inode| Namespace { path, inode });
            for port in ports {
                if let Some(known) = self.known.get_mut(&port) {
                    known.namespace.clone_from(&namespace);
                }
            }
        }
        self.known.get(name)?.namespace.as_ref()?.open()
    }

    /// Recreates a link that was deleted or moved; returns whether to keep tracking it.
    async fn make_again(&mut self, name: &str) -> bool {
        let is_bound = self.bound.borrow().contains(name);
        let Some(known) = self.known.get_mut(name) else {
            return false;
        };
        let (Some(whole), Some(namespace), Some(since), true) =
            (&known.whole, &known.namespace, known.missing, is_bound)
        else {
            return false;
        };
        // With the container its link goes, too.
        let Some(ns) = namespace.open() else {
            return false;
        };
        let (whole, note) = (whole.clone(), known.port.note.clone());
        known.lacks("its link was deleted");
        // A detach notifies the router right after it removes the link.
        if since.elapsed() < DETACHED || self.repair_backoff.wait(name, Instant::now()).is_some() {
            return true;
        }
        let spec = AttachSpec {
            bridge: known.port.bridge.0.clone(),
            host_ifname: name.to_owned(),
            ifname: whole.ifname,
            mac: whole.record.mac,
            addresses: whole.record.addresses,
            mtu: known.port.bridge.1,
            trains: whole.trains,
            multicast_route: whole.record.multicast,
            dns: whole.record.dns,
            bandwidth: whole.record.rate,
            routes: whole.record.routes,
            note: note.clone(),
            reflect: whole.record.reflect,
        };
        self.repair_backoff.note(name, Instant::now());
        match Self::attach(&ns, &spec).await {
            Ok(true) => info!(container = note, "restored: the interface {}", spec.ifname),
            Ok(false) => return false,
            Err(error) => known.lacks(&error.to_string()),
        }
        true
    }

    /// Not if the container has another interface of this name by now.
    async fn attach(ns: &NetNs, spec: &AttachSpec) -> Result<bool, AttachError> {
        let is_free = remove_lost(ns, &spec.ifname).await?;
        if is_free {
            attach(ns, spec).await?;
        }
        Ok(is_free)
    }

    fn tell(&self) {
        let whole = self.known.iter().filter(|(_, known)| known.whole.is_some());
        let kept: BTreeSet<String> = whole.map(|(name, _)| name.clone()).collect();
        send_if_new(&self.kept, kept);
        let known = self.known.iter();
        let with_others = known.filter(|(_, known)| !known.other_links.is_empty());
        let links = with_others.map(|(name, known)| (name.clone(), known.other_links.clone()));
        send_if_new(&self.other_links, links.collect());
        let trouble = self
            .known
            .values()
            .filter_map(|known| known.trouble.clone());
        send_trouble(&self.trouble, trouble.collect());
    }
}

impl Known {
    fn lacks(&mut self, why: &str) {
        let ifname = self
            .whole
            .as_ref()
            .map_or("interface", |whole| &whole.ifname);
        let note = &self.port.note;
        self.trouble = Some(format!(
            "the {ifname} of the container {note} is not as it should be: {why}"
        ));
    }
}

/// Time between two rounds, unless a link changes.
const EVERY: Duration = Duration::from_secs(1);
/// The shortest time between two checks of a container whose link has not changed.
const REST: Duration = Duration::from_secs(2);
/// The age at which a container is searched for other networks in every round; earlier, that would delay its start.
const STARTING: Range<Duration> = Duration::from_millis(500)..Duration::from_secs(3);
/// The most containers that are checked in one round: a check takes a millisecond or two.
const AT_ONCE: usize = 8;
/// How long the router may still list a detached container after its interface is gone.
const DETACHED: Duration = Duration::from_secs(2);
