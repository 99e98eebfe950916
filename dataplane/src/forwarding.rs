//! The forwarding snapshot: built by the control side, immutable for the data-plane threads.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use arc_swap::{ArcSwap, Cache};
use foldhash::fast::RandomState;
use weft_net::tap::Tap;
use weft_router::ConnId;
use weft_router::frames::switch::View;
use weft_router::macs::bindings::{BindingView, answer};
use weft_router::macs::table::MacView;
use weft_router::session::SendSession;
use weft_wire::resolution::Answer;
use weft_wire::{Frame, Network, PeerName};

use super::activity::Activity;

/// A map that is read for every frame, hence the fast hash.
pub type ByPeer<T> = HashMap<PeerName, T, RandomState>;

/// The TAPs of the networks this host has beside the default one.
pub type Taps = BTreeMap<Network, Arc<Tap>>;

/// What is sent to one neighbour by.
#[derive(Clone)]
pub struct Egress {
    /// Its connection.
    pub conn: ConnId,
    /// Who it is.
    pub peer: PeerName,
    /// What seals the datagrams.
    pub session: Arc<SendSession>,
    /// Where they go.
    pub remote: SocketAddr,
    /// Bytes of the longest datagram that goes there.
    pub limit: usize,
    /// Whether the peer joins packets that come in pieces, and takes super-frames.
    pub joins: bool,
    /// Whether the connection is used, and lives.
    pub activity: Arc<Activity>,
}

/// The route to one peer.
pub struct PeerRoute {
    /// The neighbour they go to first.
    pub egress: Arc<Egress>,
    /// Notes that frames captured here are sent to that peer; only if somebody wants to know.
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
    /// Which addresses containers of other hosts have; none if nobody is to be answered.
    pub bindings: BindingView,
    /// The way to each peer.
    pub peer_routes: ByPeer<PeerRoute>,
    /// To whom a flooded frame is passed on, by its origin.
    pub flood: ByPeer<Vec<Arc<Egress>>>,
    /// Neighbours frames are accepted from: their connections are established.
    pub neighbours: ByPeer<Arc<Egress>>,
    /// Every connection that there is a key to send with for: whose questions are answered.
    pub sessions: HashMap<ConnId, Arc<Egress>>,
    /// The further networks of this host; the same map as long as they are the same.
    pub taps: Arc<Taps>,
}

/// What a loop has of the snapshot: it looks for a newer one at each use, which costs next to nothing.
pub(super) type Snapshot<'a> = Cache<&'a ArcSwap<Forwarding>, Arc<Forwarding>>;

impl Forwarding {
    /// Nowhere yet.
    pub fn empty(us: PeerName, dns: Ipv4Addr) -> Self {
        Self {
            us,
            dns,
            conflicts: Vec::new(),
            macs: MacView::default(),
            bindings: BindingView::default(),
            peer_routes: ByPeer::default(),
            flood: ByPeer::default(),
            neighbours: ByPeer::default(),
            sessions: HashMap::default(),
            taps: Arc::default(),
        }
    }

    /// What a decision on one frame rests on.
    pub fn view(&self) -> View<'_> {
        View {
            us: self.us,
            macs: &self.macs,
            dns: self.dns,
            conflicts: &self.conflicts,
        }
    }

    /// The answer we may give to a frame that would be flooded, in place of the one it asks for.
    pub fn answer(&self, frame: &Frame<'_>, network: Network) -> Option<Answer> {
        let is_reachable = |peer| self.peer_routes.contains_key(&peer);
        answer(frame, network, &self.bindings, &self.view(), is_reachable)
    }

    /// The neighbours that get a flooded frame of this origin.
    pub fn flood_to(&self, origin: PeerName) -> &[Arc<Egress>] {
        self.flood.get(&origin).map_or(&[], Vec::as_slice)
    }
}
