//! Sets up and maintains the resolver's listeners.
//!
//! Usually the resolver appears as a separate host on each bridge and next to this host ([`Station`]), so nothing on
//! this host can conflict with it. If this host has the address itself, because of `--dns-listen-address` or because
//! network namespaces cannot be created, it listens like any other program.
//!
//! Invariant: any outside change to a link, an address or a rule is repaired at the next check.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::{info, warn};
use weft_api::Cidr;
use weft_linux::resolver_address::redirected::Redirection;
use weft_linux::resolver_address::station::{Side, Station};
use weft_linux::resolver_address::untracked::Untracked;
use weft_linux::resolver_address::{dns_address, is_in_place};
use weft_linux::switch::bridge::BridgeError;
use weft_linux::{Netlink, NetlinkError};
use weft_wire::{MacAddr, NetworkKey};

use super::StartError;
use super::service::{Mode, Origin, Service};
use super::sockets::Pair;

/// The clients that must be able to reach the resolver.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Reach {
    /// Each bridge of ours, and the network it is of.
    pub bridges: BTreeMap<String, Arc<NetworkKey>>,
    /// The resolver's MAC there.
    pub mac: MacAddr,
    /// The IPv4 address pools.
    pub pools: Vec<Cidr>,
}

/// The desired state, numbered to distinguish it from earlier plans.
#[derive(Debug, Clone, Default)]
pub(crate) struct Plan {
    pub(super) number: u64,
    pub(super) reach: Reach,
}

/// The result of a check.
#[derive(Debug, Default)]
pub(super) struct Found {
    /// The number of the plan that was checked.
    pub(super) number: u64,
    /// Messages about what does not work.
    pub(super) trouble: Vec<String>,
}

/// All places where the resolver listens.
pub(super) struct Places {
    means: Means,
    way: Way,
    /// Additional host addresses to listen on; `None` until listening succeeds.
    also: BTreeMap<SocketAddr, Option<JoinSet<()>>>,
    /// Redirects queries for those of them that are on bridges to the station, past the host's input rules.
    redirection: Redirection,
}

/// Resources shared by all listeners.
struct Means {
    service: Arc<Service>,
    netlink: Netlink,
    listen: SocketAddrV4,
}

enum Way {
    /// Nobody else has the address.
    Stations(Stations),
    /// This host has it.
    Host {
        /// For whoever reaches the address.
        _everywhere: JoinSet<()>,
        /// For containers at each bridge, by the bridge's number: so a question's answer leaves by the bridge
        /// the question came in by, where several networks have one subnet.
        bridges: BTreeMap<u32, JoinSet<()>>,
    },
}

struct Stations {
    places: BTreeMap<Side, Place>,
    untracked: Untracked,
}

/// A station and the tasks that serve it.
struct Place {
    station: Station,
    network: Origin,
    /// The sockets, and with them the station, are there as long as these.
    _tasks: JoinSet<()>,
}

impl Places {
    /// Determines how to listen. Call on the runtime that will serve the sockets.
    ///
    /// # Errors
    /// This host has the address, and it cannot be listened on.
    pub(super) async fn new(
        service: Arc<Service>,
        listen: SocketAddrV4,
        also_listen: Vec<SocketAddr>,
    ) -> Result<Self, StartError> {
        let netlink = Netlink::new()?;
        let means = Means { service, netlink, listen };
        let way = match means.host_has_address().await? {
            true => means.listen_as_host()?,
            false => Way::Stations(Stations { places: BTreeMap::new(), untracked: Untracked::start(*listen.ip()) }),
        };
        let also = also_listen.into_iter().map(|address| (address, None));
        Ok(Self { means, way, also: also.collect(), redirection: Redirection::start() })
    }

    /// Maintains all listeners until the resolver is dropped.
    pub(super) async fn keep(mut self, mut plans: watch::Receiver<Plan>, found: watch::Sender<Found>) {
        loop {
            let service = &self.means.service;
            // Links and tables are the other router's meanwhile.
            tokio::select! {
                () = service.until(|mode| mode == Mode::Serving) => {}
                () = async { while plans.changed().await.is_ok() {} } => break,
            }
            let Plan { number, reach } = plans.borrow_and_update().clone();
            let trouble = self.look(&reach).await;
            let before = found.send_replace(Found { number, trouble: trouble.clone() });
            for new in trouble.iter().filter(|t| !before.trouble.contains(t)) {
                warn!("{new}");
            }
            tokio::select! {
                changed = plans.changed() => if changed.is_err() { break },
                () = sleep(CHECK_INTERVAL) => {}
                () = self.disturbed() => {}
            }
        }
        // Somebody else may answer there from now on.
        if !self.also.is_empty() {
            self.redirection.end().await;
        }
    }

    /// Waits until another program may have changed one of the resolver's nftables tables.
    async fn disturbed(&mut self) {
        match &mut self.way {
            Way::Stations(stations) => tokio::select! {
                () = stations.untracked.disturbed() => {}
                () = self.redirection.disturbed() => {}
            },
            Way::Host { .. } => self.redirection.disturbed().await,
        }
        // A firewall's reload is a burst of changes.
        sleep(Duration::from_millis(100)).await;
    }

    /// Reconciles all listeners and returns what failed.
    async fn look(&mut self, reach: &Reach) -> Vec<String> {
        let means = &self.means;
        let mut trouble = Vec::new();
        if let Way::Stations(_) = self.way {
            if means.host_has_address().await.unwrap_or(false) {
                // As when a host gets its address after weft has started.
                match means.listen_as_host() {
                    Ok(way) => self.way = way,
                    Err(error) => trouble.push(error.to_string()),
                }
            }
        }
        trouble.extend(match &mut self.way {
            Way::Stations(stations) => means.keep_stations(stations, reach).await,
            Way::Host { bridges, .. } => means.keep_bridges(bridges, reach).await,
        });
        for (address, tasks) in self.also.iter_mut().filter(|(_, tasks)| tasks.is_none()) {
            match means.listen_at(*address, None) {
                Ok(listening) => *tasks = Some(listening),
                Err(error) => trouble.push(format!("--dns-also-listen {address}: {error}")),
            }
        }
        if !self.also.is_empty() {
            let is_beside = matches!(&self.way, Way::Stations(all) if all.places.contains_key(&Side::Host));
            // Where it could not listen, another server may.
            let ours = self.also.iter().filter(|(_, tasks)| tasks.is_some());
            let asked = ours.map(|(address, _)| *address).filter(|_| is_beside);
            let asked: Vec<SocketAddr> = asked.collect();
            let redirection = &mut self.redirection;
            redirection.keep(&means.netlink, *means.listen.ip(), &asked).await;
        }
        trouble
    }
}

impl Means {
    /// Whether this host itself would take a packet to where we should listen.
    async fn host_has_address(&self) -> Result<bool, NetlinkError> {
        let own = self.netlink.all_addresses().await?;
        let ip = *self.listen.ip();
        Ok(ip.is_loopback() || ip.is_unspecified() || own.iter().any(|own| own.addr() == ip))
    }

    fn listen_as_host(&self) -> Result<Way, StartError> {
        Ok(Way::Host { _everywhere: self.listen_at(self.listen.into(), None)?, bridges: BTreeMap::new() })
    }

    /// Listens at an address of this host, for what comes in by one bridge or by any link.
    fn listen_at(
        &self,
        address: SocketAddr,
        bridge: Option<(&String, &Arc<NetworkKey>)>,
    ) -> Result<JoinSet<()>, StartError> {
        let (all, link) = (&self.service.sockets, bridge.map(|(link, _)| link.as_str()));
        let name = format!("{address} on {} ", link.unwrap_or("*"));
        let sockets = match Pair::inherit(all, &name).pop() {
            Some((_, sockets)) => sockets,
            None => Pair::open(address, link)?,
        };
        let sockets = sockets.keep(all, &name).map_err(StartError::Thread)?;
        let network = bridge.map(|(_, network)| network.clone());
        let mut tasks = JoinSet::new();
        let served = self.service.serve(sockets, network, &mut tasks);
        served.map_err(StartError::Thread)?;
        Ok(tasks)
    }

    async fn keep_bridges(&self, bridges: &mut BTreeMap<u32, JoinSet<()>>, reach: &Reach) -> Vec<String> {
        let mut trouble = Vec::new();
        if let Err(error) = self.keep_address(reach).await {
            trouble.push(format!("containers of some networks or address ranges get no DNS answers: {error}"));
        }
        let mut there = BTreeMap::new();
        for bridge in &reach.bridges {
            if let Ok(index) = self.netlink.link_index(bridge.0).await {
                there.insert(index, bridge);
            }
        }
        bridges.retain(|index, _| there.contains_key(index));
        for (index, bridge) in there {
            if let btree_map::Entry::Vacant(place) = bridges.entry(index) {
                match self.listen_at(self.listen.into(), Some(bridge)) {
                    Ok(tasks) => drop(place.insert(tasks)),
                    Err(error) => trouble.push(error.to_string()),
                }
            }
        }
        trouble
    }

    /// Keeps the address on the bridges, and the routes for replies.
    async fn keep_address(&self, reach: &Reach) -> Result<(), BridgeError> {
        let bridges: Vec<&str> = reach.bridges.keys().map(String::as_str).collect();
        let addr = *self.listen.ip();
        if bridges.is_empty() || addr.is_unspecified() || addr.is_loopback() {
            return Ok(());
        }
        if is_in_place(&self.netlink, &bridges, addr, &reach.pools).await? {
            return Ok(());
        }
        dns_address(&self.netlink, &bridges, addr, &reach.pools).await
    }

    async fn keep_stations(&self, stations: &mut Stations, reach: &Reach) -> Vec<String> {
        let mut trouble = Vec::new();
        let Stations { places, untracked } = stations;
        untracked.set(&reach.bridges.keys().cloned().collect()).await;
        let wanted = sides(reach);
        places.retain(|side, place| wanted.get(side) == Some(&place.network));
        for (side, network) in wanted {
            let askers = askers(&side);
            if let Some(place) = places.get(&side) {
                if place.station.is_reachable(&self.netlink).await {
                    continue;
                }
                info!("{askers} could no longer reach the resolver: recreating its link");
                places.remove(&side);
            }
            match self.open(side.clone(), network, reach.mac).await {
                Ok(place) => drop(places.insert(side, place)),
                Err(error) => trouble.push(format!("{askers} cannot ask for names: {error:#}")),
            }
        }
        trouble
    }

    /// Creates and serves a station. Containers cannot specify a port, so it always listens on the standard one,
    /// whatever else is configured.
    async fn open(&self, side: Side, network: Origin, mac: MacAddr) -> anyhow::Result<Place> {
        let addr = *self.listen.ip();
        let ports = BTreeSet::from([self.listen.port(), PORT]);
        let (all, prefix) = (
            &self.service.sockets,
            match &side {
                Side::Host => "station host ".to_owned(),
                Side::Bridge(bridge) => format!("station on {bridge} "),
            },
        );
        let wanted: Vec<SocketAddr> = ports.into_iter().map(|port| (addr, port).into()).collect();
        let (links, inherited): (Vec<_>, Vec<_>) = Pair::inherit(all, &prefix).into_iter().unzip();
        let station = match links.first().and_then(|name| name.split(' ').next()) {
            Some(link) => {
                let found = inherited.iter().filter_map(|pair| pair.udp.local_addr().ok());
                Station::inherit(&self.netlink, link, side.clone(), addr, found.eq(wanted.clone())).await
            }
            None => None,
        };
        let (station, sockets) = match station {
            Some(station) => (station, Ok(inherited)),
            None => {
                let listen = move || wanted.into_iter().map(|at| Pair::open(at, None)).collect();
                Station::open(side, addr, mac, listen).await?
            }
        };
        let mut tasks = JoinSet::new();
        for (number, sockets) in sockets?.into_iter().enumerate() {
            let sockets = sockets.keep(all, &format!("{prefix}{} {number}", station.link()))?;
            self.service.serve(sockets, network.clone(), &mut tasks)?;
        }
        Ok(Place { station, network, _tasks: tasks })
    }
}

/// From where the resolver is to be reached, and the network that is there.
fn sides(reach: &Reach) -> BTreeMap<Side, Origin> {
    let bridges = reach.bridges.iter();
    let bridges = bridges.map(|(bridge, key)| (Side::Bridge(bridge.clone()), Some(key.clone())));
    let host = (!reach.bridges.is_empty()).then_some((Side::Host, None));
    bridges.chain(host).collect()
}

/// A description of the clients on this side.
fn askers(side: &Side) -> String {
    match side {
        Side::Host => "this host and containers on Docker's own bridges".to_owned(),
        Side::Bridge(bridge) => format!("containers at the bridge {bridge}"),
    }
}

/// Where DNS clients ask.
const PORT: u16 = 53;
/// How often it is checked that containers reach the resolver.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
