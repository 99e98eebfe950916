//! The state for sending frames to one neighbour: a session for each lane, and the path that the router has chosen.

use std::net::SocketAddr;
use std::sync::Arc;

use weft_dataplane::{Activity, Egress, MAX_STREAM_DATAGRAM_LEN, Streams, Transport};
use weft_router::ConnId;
use weft_router::frames::session::SendSession;
use weft_wire::PeerName;
use weft_wire::lane::{Lane, Lanes};

/// The sending side of one connection.
pub(super) struct Outgoing {
    pub(super) peer: PeerName,
    /// The sessions, indexed by lane. A connection without further lanes has only the main one.
    pub(super) sessions: Vec<Arc<SendSession>>,
    pub(super) remote: SocketAddr,
    pub(super) limit: usize,
    pub(super) open: Lanes,
    /// The data stream that frames take in place of UDP.
    pub(super) stream: Option<ConnId>,
}

impl Outgoing {
    pub(super) fn session(&self, lane: Lane) -> Option<&Arc<SendSession>> {
        self.sessions.get(usize::from(lane.number()))
    }

    /// Returns this sending side in the form of the data plane's snapshot.
    pub(super) fn egress(&self, conn: ConnId, activity: &Arc<Activity>, streams: &Streams) -> Option<Egress> {
        let mut main = self.lane_egress(Lane::MAIN, conn, activity)?;
        if let Some(stream) = self.stream.and_then(|id| streams.get(&id)) {
            main.transport = Transport::Tcp(stream.clone());
            main.limit = MAX_STREAM_DATAGRAM_LEN;
        } else if self.sessions.len() > 1 {
            main.lanes =
                Lane::all()
                    .map(|lane| {
                        if self.open.contains(lane) {
                            self.lane_egress(lane, conn, activity).map(Arc::new)
                        } else {
                            None
                        }
                    })
                    .collect();
        }
        Some(main)
    }

    fn lane_egress(&self, lane: Lane, conn: ConnId, activity: &Arc<Activity>) -> Option<Egress> {
        Some(Egress {
            conn,
            peer: self.peer,
            session: self.session(lane)?.clone(),
            transport: Transport::Udp(lane, self.remote),
            limit: self.limit,
            activity: activity.clone(),
            lanes: Vec::new(),
        })
    }
}
