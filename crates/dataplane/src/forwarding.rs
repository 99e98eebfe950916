//! The forwarding snapshot: built by the control side, immutable for the data-plane threads.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use arc_swap::{ArcSwap, Cache};
use foldhash::fast::RandomState;
use weft_linux::sockets::tap::Tap;
use weft_router::ConnId;
use weft_router::frames::lanes::lane_of;
use weft_router::frames::macs::bindings::{BindingView, answer};
use weft_router::frames::macs::owners::Owners;
use weft_router::frames::macs::table::MacView;
use weft_router::frames::session::SendSession;
use weft_router::frames::switch::View;
use weft_router::frames::tunnels::Tunnels;
use weft_wire::resolution::Answer;
use weft_wire::{Frame, MacAddr, Network, PeerName};

use super::activity::Activity;
use super::{Carrier, DataStream};

/// A map that is read for every frame, hence the fast hash.
pub type ByPeer<T> = HashMap<PeerName, T, RandomState>;

/// The TAPs of this host's non-default networks.
pub type Taps = BTreeMap<Network, Arc<Tap>>;

/// The data streams, by their numbers.
pub type Streams = BTreeMap<ConnId, Arc<DataStream>>;

/// Interfaces of local containers, each with one of its addresses.
pub type Destinations = HashSet<(Network, MacAddr, Ipv4Addr), RandomState>;

/// Everything needed to send to one neighbour.
#[derive(Clone)]
pub struct Egress {
    /// Its connection.
    pub conn: ConnId,
    /// Its name.
    pub peer: PeerName,
    /// The session that seals the datagrams.
    pub session: Arc<SendSession>,
    /// The path that they take.
    pub carrier: Carrier,
    /// The largest datagram for this path, in bytes.
    pub limit: usize,
    /// Whether the peer reassembles packets from pieces and accepts super-frames.
    pub joins: bool,
    /// Whether the peer reads bundles of short frames.
    pub reads_bundles: bool,
    /// Whether the connection is in use and alive.
    pub activity: Arc<Activity>,
    /// The same for each further lane that is open, by number; empty if the path has none.
    pub lanes: Vec<Option<Arc<Egress>>>,
}

impl Egress {
    /// Whether both are one lane of one connection. A new key or path replaces the value, but must not reorder its frames.
    pub(super) fn is_same_lane(&self, other: &Self) -> bool {
        self.conn == other.conn && self.carrier.lane() == other.carrier.lane()
    }

    /// The lane of this frame's flow if that is open, or else this one.
    pub(super) fn for_frame<'a>(self: &'a Arc<Self>, frame: &[u8]) -> &'a Arc<Self> {
        if self.lanes.is_empty() {
            return self;
        }
        let lane = lane_of(frame);
        self.activity.note_lane(lane);
        let open = self.lanes.get(usize::from(lane.number()));
        open.and_then(Option::as_ref).unwrap_or(self)
    }
}

/// The route to one peer.
pub struct PeerRoute {
    /// The next hop.
    pub egress: Arc<Egress>,
    /// Records that locally captured frames are sent to this peer; set only if demand is tracked.
    pub demand: Option<Arc<Activity>>,
}

/// Where frames go.
pub struct Forwarding {
    /// This host.
    pub us: PeerName,
    /// The resolver's address; ARP packets about it never leave the host.
    pub dns: Ipv4Addr,
    /// Addresses of local containers that others hold; sorted.
    pub conflicts: Vec<IpAddr>,
    /// Where each MAC is.
    pub macs: MacView,
    /// Which host may use which address.
    pub owners: Owners,
    /// The addresses of remote containers; empty if proxy replies are off.
    pub bindings: BindingView,
    /// The route to each peer.
    pub peer_routes: ByPeer<PeerRoute>,
    /// What frames are sealed with that others relay.
    pub tunnels: Tunnels,
    /// The next hops for a flooded frame, by origin.
    pub flood: ByPeer<Vec<Arc<Egress>>>,
    /// Neighbours frames are accepted from: their connections are established.
    pub neighbours: ByPeer<Arc<Egress>>,
    /// Every connection with a send key; only requests on these are answered.
    pub sessions: HashMap<ConnId, Arc<Egress>>,
    /// The TAPs of this host's non-default networks; the map is replaced only when they change.
    pub taps: Arc<Taps>,
    /// The data streams; this map too is replaced only when they change.
    pub streams: Arc<Streams>,
    /// Who gets TCP packets of more than 64 KiB. On the way to anybody else the kernel would segment them again.
    pub big_tcp: Destinations,
}

/// A loop's handle to the snapshot. Each use checks for a newer one, which is nearly free.
pub(super) type Snapshot<'a> = Cache<&'a ArcSwap<Forwarding>, Arc<Forwarding>>;

impl Forwarding {
    /// A snapshot with no routes.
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
            neighbours: ByPeer::default(),
            sessions: HashMap::default(),
            taps: Arc::default(),
            streams: Arc::default(),
            big_tcp: Destinations::default(),
        }
    }

    /// The data needed to decide where a frame goes.
    pub fn view(&self) -> View<'_> {
        View { us: self.us, macs: &self.macs, owners: &self.owners, dns: self.dns, conflicts: &self.conflicts }
    }

    /// The proxy reply, if any, to a request that would otherwise be flooded.
    pub fn answer(&self, frame: &Frame<'_>, network: Network) -> Option<Answer> {
        let is_reachable = |peer| self.peer_routes.contains_key(&peer);
        answer(frame, network, &self.bindings, &self.view(), is_reachable)
    }

    /// The neighbours that get a flooded frame of this origin.
    pub fn flood_to(&self, origin: PeerName) -> &[Arc<Egress>] {
        self.flood.get(&origin).map_or(&[], Vec::as_slice)
    }
}
