//! What frames are sent to one neighbour with: a session for each lane, and the path that the router has chosen.

use std::net::SocketAddr;
use std::sync::Arc;

use weft_dataplane::{Activity, Carrier, Egress, STREAM_LIMIT, Streams};
use weft_router::ConnId;
use weft_router::frames::session::SendSession;
use weft_wire::PeerName;
use weft_wire::lane::{Lane, Lanes};

/// The sending side of one connection.
pub(super) struct Outgoing {
    pub(super) peer: PeerName,
    /// By lane; only that of the main one if the connection has no others.
    pub(super) sessions: Vec<Arc<SendSession>>,
    pub(super) remote: SocketAddr,
    pub(super) limit: usize,
    pub(super) joins: bool,
    pub(super) reads_bundles: bool,
    pub(super) open: Lanes,
    /// The data stream that frames take in place of UDP.
    pub(super) stream: Option<ConnId>,
}

impl Outgoing {
    pub(super) fn session(&self, lane: Lane) -> Option<&Arc<SendSession>> {
        self.sessions.get(usize::from(lane.number()))
    }

    /// The same for the data plane's snapshot.
    pub(super) fn egress(&self, conn: ConnId, activity: &Arc<Activity>, streams: &Streams) -> Option<Egress> {
        let on = |lane| {
            Some(Egress {
                conn,
                peer: self.peer,
                session: self.session(lane)?.clone(),
                carrier: Carrier::Udp(lane, self.remote),
                limit: self.limit,
                joins: self.joins,
                reads_bundles: self.reads_bundles,
                activity: activity.clone(),
                lanes: Vec::new(),
            })
        };
        let mut main = on(Lane::MAIN)?;
        if let Some(stream) = self.stream.and_then(|id| streams.get(&id)) {
            (main.carrier, main.limit) = (Carrier::Tcp(stream.clone()), STREAM_LIMIT);
        } else if self.sessions.len() > 1 {
            let if_open = |lane| on(lane).filter(|_| self.open.contains(lane)).map(Arc::new);
            main.lanes = Lane::all().map(if_open).collect();
        }
        Some(main)
    }
}
