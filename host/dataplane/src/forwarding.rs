//! The forwarding snapshot: built by the control side, immutable for the data-plane threads.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use arc_swap::{ArcSwap, Cache};
use foldhash::fast::RandomState;
use weft_linux::sockets::tap::Tap;
use weft_router::ConnId;
use weft_router::frames::macs::bindings::{BindingView, answer};
use weft_router::frames::macs::owners::Owners;
use weft_router::frames::macs::table::MacView;
use weft_router::frames::session::SendSession;
use weft_router::frames::switch::View;
use weft_router::frames::tunnels::Tunnels;
use weft_router::routing::groups::GroupHops;
use weft_wire::lane::Lane;
use weft_wire::resolution::ResolutionReply;
use weft_wire::{Frame, MacAddr, Network, PeerName};

use super::activity::Activity;
use super::{DataStream, Transport};

/// A map keyed by peer name, with a fast hash because it is read for every frame.
pub type ByPeer<T> = HashMap<PeerName, T, RandomState>;

/// The TAPs of this host's non-default networks.
pub type Taps = BTreeMap<Network, Arc<Tap>>;

/// The data streams, by their ids.
pub type Streams = BTreeMap<ConnId, Arc<DataStream>>;

/// Interfaces of local containers, each with one of its addresses.
pub type BigTcpDestinations = HashSet<(Network, MacAddr, Ipv4Addr), RandomState>;

/// Everything needed to send to one neighbour.
#[derive(Clone)]
pub struct Egress {
    /// The connection to the neighbour.
    pub conn: ConnId,
    /// The neighbour's name.
    pub peer: PeerName,
    /// The session that seals the datagrams.
    pub session: Arc<SendSession>,
    /// The transport and address that the datagrams are sent by.
    pub transport: Transport,
    /// The largest datagram for this path, in bytes.
    pub limit: usize,
    /// The record of the connection's traffic, which shows whether it is in use and alive.
    pub activity: Arc<Activity>,
    /// The `Egress` of each additional lane that is open, indexed by lane number. Empty if the path has no lanes.
    pub lanes: Vec<Option<Arc<Egress>>>,
}

impl Egress {
    /// Returns whether both values describe the same lane of the same connection. A new key or path replaces the
    /// `Egress`, but must not reorder the lane's frames.
    pub(super) fn is_same_lane(&self, other: &Self) -> bool {
        self.conn == other.conn && self.transport.lane() == other.transport.lane()
    }

    /// Returns the `Egress` of a lane that a frame wants, or `self` if that lane is not open.
    pub(super) fn on_lane(self: &Arc<Self>, lane: Lane) -> &Arc<Self> {
        if self.lanes.is_empty() {
            return self;
        }
        self.activity.record_lane(lane);
        self.lanes.get(usize::from(lane.number())).and_then(Option::as_ref).unwrap_or(self)
    }
}

/// The route to one peer.
pub struct PeerRoute {
    /// The next hop.
    pub egress: Arc<Egress>,
    /// Records that locally captured frames are sent to this peer; set only if demand is tracked.
    pub demand: Option<Arc<Activity>>,
}

/// An immutable snapshot of the tables that decide where frames go.
pub struct Forwarding {
    /// This host's peer name.
    pub us: PeerName,
    /// The resolver's address; ARP packets about it never leave the host.
    pub dns: Ipv4Addr,
    /// Addresses of local containers that containers on other hosts hold too; sorted.
    pub conflicts: Vec<IpAddr>,
    /// The location of each known MAC.
    pub macs: MacView,
    /// The table of the addresses that each host may use.
    pub owners: Owners,
    /// The addresses of remote containers; empty if proxy replies are off.
    pub bindings: BindingView,
    /// The route to each peer.
    pub peer_routes: ByPeer<PeerRoute>,
    /// The end-to-end sessions for frames that other peers relay.
    pub tunnels: Tunnels,
    /// The next hops for a flooded frame, by origin.
    pub flood: ByPeer<Vec<Arc<Egress>>>,
    /// The neighbours that lead to the hosts of each network. All hosts have the default one, which is not listed.
    pub network_hops: BTreeMap<Network, BTreeSet<PeerName>>,
    /// The neighbours that lead to the listeners of each multicast group.
    pub group_hops: GroupHops,
    /// The local addresses at which heartbeats are ignored, so that no path leads to them.
    pub barred: Vec<IpAddr>,
    /// The neighbours with an established connection. Frames are accepted only from these.
    pub neighbours: ByPeer<Arc<Egress>>,
    /// Every connection with a send key; only requests on these are answered.
    pub sessions: HashMap<ConnId, Arc<Egress>>,
    /// The TAPs of this host's non-default networks; the map is replaced only when they change.
    pub taps: Arc<Taps>,
    /// The data streams; the map is replaced only when they change.
    pub streams: Arc<Streams>,
    /// The local destinations that accept TCP packets of more than 64 KiB. For any other destination the kernel would
    /// segment such packets again.
    pub big_tcp: BigTcpDestinations,
}

/// A thread's handle to the forwarding snapshot. Each use checks for a newer one, which is nearly free.
pub(super) type Snapshot<'a> = Cache<&'a ArcSwap<Forwarding>, Arc<Forwarding>>;

impl Forwarding {
    /// Creates a snapshot with no routes.
    pub fn empty(us: PeerName, dns: Ipv4Addr) -> Self {
        Self {
            us,
            dns,
            conflicts: Vec::new(),
            macs: MacView::default(),
            owners: Owners::default(),
            bindings: BindingView::default(),
            peer_routes: ByPeer::default(),
            tunnels: Tunnels::default(),
            flood: ByPeer::default(),
            network_hops: BTreeMap::new(),
            group_hops: GroupHops::default(),
            barred: Vec::new(),
            neighbours: ByPeer::default(),
            sessions: HashMap::default(),
            taps: Arc::default(),
            streams: Arc::default(),
            big_tcp: BigTcpDestinations::default(),
        }
    }

    /// Returns the tables that the switch needs to decide where a frame goes.
    pub fn view(&self) -> View<'_> {
        View { us: self.us, macs: &self.macs, owners: &self.owners, dns: self.dns, conflicts: &self.conflicts }
    }

    /// Returns the proxy reply, if any, to an ARP request or neighbour solicitation that would otherwise be flooded.
    pub fn answer(&self, frame: &Frame<'_>, network: Network) -> Option<ResolutionReply> {
        answer(frame, network, &self.bindings, &self.view(), |peer| self.peer_routes.contains_key(&peer))
    }

    /// Returns the neighbours to which a frame is sent that `origin` has flooded in a network, perhaps to a `group`.
    pub fn flood_to(
        &self,
        origin: PeerName,
        network: Network,
        group: Option<MacAddr>,
    ) -> impl Iterator<Item = &Arc<Egress>> {
        let hops = self.network_hops.get(&network);
        self.flood
            .get(&origin)
            .into_iter()
            .flatten()
            .filter(move |egress| hops.is_none_or(|hops| hops.contains(&egress.peer)))
            .filter(move |egress| {
                group.is_none_or(|group| {
                    self.group_hops.needs(egress.peer, group) || egress.activity.may_need_any_group()
                })
            })
    }
}
