//! Brings the containers of all hosts to a host on which a reverse proxy or a monitor asks for them.
//!
//! ```text
//!   reader ── WATCH cursor ──▶ each other host, which keeps the question until it has a change
//!          ◀── PAGE changes ── and is asked again
//!          ◀── PAGE null ───── a new run, which has lost the question
//! ```
//!
//! Labels may hold secrets, so they are not gossiped: only a host that asks gets them, and only those of its scope.

mod feed;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use weft_api::codes::Code;
use weft_api::compose::created_for;
use weft_api::discovery::{DiscoveryContainer, Listing, Report};
use weft_api::home::LocalCopy;
use weft_api::monitoring::{Problem, SubjectKind};
use weft_router::frames::macs::bindings::BindingView;
use weft_rules::policy::{Labels, namespace};
use weft_wire::PeerName;

use self::feed::{Cursor, Feed, Mirror, Page};
use crate::counted::Step;
use crate::host_message::{self, PAGE, WATCH};
use crate::io::Outcome;
use crate::outbox::{Enforce, Save};
use crate::survey::notify;
use crate::warning::MAX_NAMED;
use crate::{Failure, Mesh, Now, Peer};

/// The time after the last request for which this host goes on reading.
const INTEREST: Duration = Duration::from_secs(60);
/// The time after which a question is repeated, in case it or its answer was lost on a relay.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// The time for which the containers of an unreachable host stay, which is enough to restart its router.
const LOSS_GRACE: Duration = Duration::from_secs(10);
/// The time that a new run gives its plugin to report, and that a new reader gives the other hosts to answer.
const START_GRACE: Duration = Duration::from_secs(15);

/// This host's containers for others, and theirs for this host.
#[derive(Debug)]
pub(crate) struct Discovery {
    feed: Feed,
    /// The project and the service of each local copy that gets no clients.
    closed: BTreeSet<(String, String)>,
    has_report: bool,
    /// The time from which a host without a report is taken to have no Docker.
    report_due: Instant,
    /// The open questions of other hosts.
    questions: BTreeMap<PeerName, Cursor>,
    reader: Option<Reader>,
    /// The version of the [`Listing`].
    version: u64,
    scopes: Step,
    timers: Step,
}

#[derive(Debug)]
struct Reader {
    since: Instant,
    until: Instant,
    sources: BTreeMap<PeerName, Source>,
    /// The registered addresses as of the present version.
    registered: BindingView,
    /// True once all hosts have answered. A shorter list would make a proxy drop routes.
    is_ready: bool,
}

#[derive(Debug, Default)]
struct Source {
    mirror: Mirror,
    asked_at: Option<Instant>,
    lost_at: Option<Instant>,
}

impl Discovery {
    pub(crate) fn new(now: Now) -> Self {
        let run = now.unix.as_micros() as u64;
        Self {
            feed: Feed::new(run),
            closed: BTreeSet::new(),
            has_report: false,
            report_due: now.instant + START_GRACE,
            questions: BTreeMap::new(),
            reader: None,
            version: run,
            scopes: Step::default(),
            timers: Step::default(),
        }
    }

    pub(crate) fn handle_watch(&mut self, from: PeerName, text: &[u8]) -> serde_json::Result<()> {
        self.questions.insert(from, serde_json::from_slice(text)?);
        Ok(())
    }

    pub(crate) fn handle_page(&mut self, from: PeerName, text: &[u8]) -> serde_json::Result<()> {
        if let Some(source) = self.reader.as_mut().and_then(|reader| reader.sources.get_mut(&from))
            && serde_json::from_slice::<Option<Page>>(text)?.is_none_or(|page| source.mirror.apply(page))
        {
            self.version += 1;
            self.ask_again(from);
        }
        Ok(())
    }

    /// Repeats the question to a host at once.
    pub(crate) fn ask_again(&mut self, host: PeerName) {
        if let Some(source) = self.reader.as_mut().and_then(|reader| reader.sources.get_mut(&host)) {
            source.asked_at = None;
            self.timers = Step::default();
        }
    }

    pub(crate) fn forget(&mut self, host: PeerName) {
        self.questions.remove(&host);
    }

    /// Leaves the containers of these copies out.
    pub(crate) fn set_closed<'a>(&mut self, copies: impl Iterator<Item = &'a LocalCopy>) {
        let closed = copies.map(|copy| (copy.project.clone(), copy.service.clone())).collect();
        if self.closed != closed {
            self.closed = closed;
            self.feed.begin_epoch();
            self.version += 1;
        }
    }

    /// Answers and asks what is due. Timers are looked at once for each of the peer's `refreshes`.
    pub(crate) fn update(&mut self, refreshes: u64, knows_hosts: bool, mesh: &mut Mesh, now: Instant) {
        if self.scopes.begin(&[mesh.changes().scopes]) {
            self.feed.begin_epoch();
            self.version += 1;
        }
        if knows_hosts && (self.has_report || self.report_due <= now) {
            self.answer(mesh, now);
        }
        self.reader.take_if(|reader| reader.until <= now);
        let inputs = [refreshes, mesh.changes().forwarding];
        if let Some(reader) = &mut self.reader
            && self.timers.begin(&inputs)
        {
            self.version += u64::from(reader.update(mesh, now));
            let have_answered = reader.sources.values().all(|source| source.mirror.has_caught_up);
            reader.is_ready |= knows_hosts && (have_answered || reader.since + START_GRACE <= now);
        }
    }

    fn answer(&mut self, mesh: &mut Mesh, now: Instant) {
        self.questions.retain(|host, cursor| {
            if *cursor == self.feed.end {
                return true;
            }
            let page = self.feed.page(*cursor, |container| {
                if is_closed(container, &self.closed) { None } else { shown_to(*host, container, mesh) }
            });
            if let Ok(message) = host_message::encode(PAGE, 0, &page) {
                // One page answers one question, which paces them. A host that is unreachable asks again on its return.
                let _ = mesh.router.send_urgent(*host, message, now);
            }
            false
        });
    }

    pub(crate) fn warnings(&self) -> Vec<Problem> {
        let dead =
            self.feed.containers.values().filter(|one| one.local.as_ref().is_some_and(|local| local.has_dead_socket));
        let warnings = dead.take(MAX_NAMED).map(|one| {
            let container = one.name.trim_start_matches('/');
            let text = format!(
                "the container {container} has the discovery socket of a plugin that was killed, so it learns of no change: run `docker restart {container}`"
            );
            Problem::new(Code::ContainerSetting, SubjectKind::Container.named(container), text)
        });
        warnings.collect()
    }
}

impl Reader {
    /// Asks the hosts that are due, and drops those that are lost. Returns whether the listing may have changed.
    fn update(&mut self, mesh: &mut Mesh, now: Instant) -> bool {
        let hosts = mesh.reachable();
        for host in &hosts {
            let source = self.sources.entry(*host).or_default();
            if source.lost_at.take().is_some() || source.asked_at.is_none_or(|at| at + REPEAT_INTERVAL <= now) {
                let message = host_message::encode(WATCH, 0, &source.mirror.cursor);
                let is_sent = message.is_ok_and(|message| mesh.router.send(*host, message, now).is_ok());
                source.asked_at = is_sent.then_some(now);
            }
        }
        let count = self.sources.len();
        self.sources
            .retain(|host, source| hosts.contains(host) || now < *source.lost_at.get_or_insert(now) + LOSS_GRACE);
        let before = std::mem::replace(&mut self.registered, mesh.macs().bindings().view());
        count != self.sources.len() || !before.is_same(&self.registered)
    }
}

impl Peer {
    /// Takes changes of this host's containers from the plugin.
    pub fn report_for_discovery(&mut self, report: Report, now: Now) -> Outcome<()> {
        let discovery = &mut self.discovery;
        if report.is_complete {
            discovery.feed.containers.clear();
            discovery.feed.begin_epoch();
            discovery.has_report = true;
            notify(self.mesh.reachable(), PAGE, &None::<Page>, &mut self.mesh, now);
        } else if !discovery.has_report {
            return Err(Failure::bad("the router has restarted, and needs a complete report"));
        }
        for (id, container) in report.changes {
            discovery.feed.set(id, container);
        }
        discovery.version += 1;
        Ok(self.reply(Save::No, Enforce::No).with(()))
    }

    /// Reads the containers of the other hosts from now on, for a minute.
    pub fn discover(&mut self, now: Now) {
        let reader = self.discovery.reader.get_or_insert_with(|| Reader {
            since: now.instant,
            until: now.instant,
            sources: BTreeMap::new(),
            registered: BindingView::default(),
            is_ready: false,
        });
        reader.until = now.instant + INTEREST;
        self.discovery.timers = Step::default();
    }

    /// Returns whether [`Self::discovered`] is complete, and has another version than this.
    pub fn has_discovered_since(&self, version: u64) -> bool {
        let Discovery { reader, has_report, .. } = &self.discovery;
        *has_report && reader.as_ref().is_some_and(|reader| reader.is_ready) && self.discovery.version != version
    }

    /// Returns the containers of all hosts. One of another host has only the addresses that are registered to that host.
    pub fn discovered(&self) -> Listing {
        let scopes = self.mesh.scopes();
        let mut listing = Listing::default();
        listing.version = self.discovery.version;
        listing.default_namespace = namespace_on(self.mesh.name(), &Labels::new(), &self.mesh).to_owned();
        let own = self.discovery.feed.containers.values().filter(|own| !is_closed(own, &self.discovery.closed));
        listing.containers.extend(own.map(|container| (container.clone(), None)));

        let bindings = self.mesh.macs().bindings().view();
        let registered: BTreeSet<_> = bindings
            .networks()
            .filter_map(|(addr, network)| Some((bindings.holder(network, addr)?.0.peer()?, addr)))
            .collect();
        for (host, source) in self.discovery.reader.iter().flat_map(|reader| &reader.sources) {
            let theirs = &source.mirror.containers;
            for mut container in theirs.values().cloned() {
                container.local = None;
                container.networks.retain(|_, all| all.iter().all(|cidr| registered.contains(&(*host, cidr.addr()))));
                let scope = scopes.of(*host);
                if scope.is_none_or(|scope| scope.contains(namespace_on(*host, &container.labels, &self.mesh)))
                    && container.owner().is_none_or(|owner| theirs.contains_key(owner))
                    && container.network_mode != "host"
                {
                    listing.containers.push((container, scope.map(|scope| scope.namespaces().to_vec())));
                }
            }
        }
        listing
    }
}

fn is_closed(container: &DiscoveryContainer, closed: &BTreeSet<(String, String)>) -> bool {
    let names = created_for(&container.labels);
    closed.iter().any(|(project, service)| names == Some((project, service)))
}

/// Returns what another host may know of a local container, if anything.
fn shown_to(host: PeerName, container: &DiscoveryContainer, mesh: &Mesh) -> Option<DiscoveryContainer> {
    let mut shown = container.clone();
    let local = shown.local.take()?;
    shown.networks.retain(|name, _| local.on_weft.contains(name));
    let is_on_weft = !shown.networks.is_empty() || shown.owner().is_some();
    (is_on_weft && may_read(host, &container.labels, mesh)).then_some(shown)
}

/// Returns whether another host may read these labels of a local container.
pub(crate) fn may_read(host: PeerName, labels: &Labels, mesh: &Mesh) -> bool {
    mesh.scopes().of(host).is_none_or(|scope| scope.contains(namespace_on(mesh.name(), labels, mesh)))
}

fn namespace_on<'a>(host: PeerName, labels: &'a Labels, mesh: &'a Mesh) -> &'a str {
    mesh.scopes().of(host).map_or_else(|| namespace(labels), |scope| scope.namespace_of(Some(labels)))
}
