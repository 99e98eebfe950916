//! The handover: a new router takes over from the running one, which then ends.
//!
//! ```text
//!   predecessor                                        successor
//!                ◀───────── POST /handover ─────────── has checked its arguments, and listens on an abstract socket
//!   finishes the calls under way, then stands still;
//!   its data plane and resolver go on
//!                ─── Offer: the peer, descriptors ───▶ does all else that can fail, and sends nothing
//!                ◀──────────────  Ready ─────────────
//!   halts its reconciler and data plane
//!                ─── Sessions: keys and counters ────▶ forwards, and answers calls and queries
//!                ◀──────────────  Done ──────────────
//!   answers the queries that it has read, and ends
//! ```
//!
//! Frames wait in the kernel's queues for the time of one message, and calls in the listeners' backlogs for that of three.
//! `systemctl restart` has no moment in which both run: there the predecessor writes its two messages ahead into a socket
//! that systemd keeps.
//!
//! Invariant: no nonce is used twice. The successor sends nothing before it has the sessions, and the predecessor
//! nothing after `Ready`. Whoever is left alone between the two starts over, with new keys.

mod channel;
pub(crate) mod gate;
mod predecessor;
mod sockets;
pub mod standby;
mod successor;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use weft_peer::Handover;
use weft_router::ConnId;
use weft_router::frames::session::HandedSession;
use weft_router::frames::tunnels::HandedWindows;
use weft_wire::PeerName;
use weft_wire::handover::Bytes;
use weft_wire::lane::Lanes;
use weft_wire::packet::ReceiverIndex;

pub(crate) use self::predecessor::{Predecessor, PredecessorGone};
pub(crate) use self::sockets::{KeptSocket, Sockets};
pub(crate) use self::successor::Successor;

/// The name under which systemd keeps a handover.
const FD_STORE_NAME: &str = "handover";

/// A message between the predecessor and the successor. [`weft_wire::handover`] has the rules of the format.
#[derive(Debug, Serialize, Deserialize)]
enum Message {
    /// The predecessor's peer state. The descriptors follow this message.
    Offer(Box<Offer>),
    /// The reason why the predecessor declines and keeps running.
    Refusal(String),
    Ready,
    Sessions(Sessions),
    Done,
}

#[derive(Debug, Serialize, Deserialize)]
struct Offer {
    /// The host's uptime when the offer was made.
    uptime: Duration,
    peer: Handover,
    /// The name of each descriptor.
    descriptors: Vec<String>,
}

/// The state of the data plane.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Sessions {
    pub(crate) next_flood: u32,
    pub(crate) next_split: u32,
    pub(crate) sending: Vec<Sending>,
    pub(crate) receiving: Vec<Session>,
    pub(crate) streams: Vec<HandedStream>,
    /// The replay windows of tunnels, which have moved on since the peer was offered.
    pub(crate) tunnels: Vec<HandedWindows>,
}

/// A data stream, with its bytes that are in no kernel buffer.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct HandedStream {
    pub(crate) id: ConnId,
    pub(crate) conn: ConnId,
    pub(crate) unsent: Bytes,
    pub(crate) unread: Bytes,
}

/// One direction of a connection's frames.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Session {
    pub(crate) conn: ConnId,
    pub(crate) peer: PeerName,
    pub(crate) receiver: ReceiverIndex,
    pub(crate) state: HandedSession,
}

/// A sending session, and its path.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Sending {
    pub(crate) session: Session,
    pub(crate) remote: SocketAddr,
    pub(crate) source: Option<IpAddr>,
    pub(crate) limit: usize,
    /// The sessions of the further lanes, in order, and which of these are open.
    pub(crate) lanes: Vec<HandedSession>,
    pub(crate) open: Lanes,
    /// The data stream that frames take.
    pub(crate) stream: Option<ConnId>,
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::Message;

    /// The fields that release 0.5.0 writes for its own predecessors' sake, each with the field that contains it.
    const UNUSED: [(&str, &str); 6] = [
        ("connections", "joins"),
        ("connections", "liveness"),
        ("connections", "limit"),
        ("liveness", "unanswered"),
        ("sending", "joins"),
        ("sending", "reads_bundles"),
    ];

    /// Returns whether every value in `part` is also in `whole`, at the same path. Both are in the field `parent`.
    fn contains(whole: &Value, part: &Value, parent: &str) -> bool {
        match (whole, part) {
            (Value::Object(whole), Value::Object(part)) => part
                .iter()
                .filter(|(key, _)| !UNUSED.contains(&(parent, key.as_str())))
                .all(|(key, part)| whole.get(key).is_some_and(|whole| contains(whole, part, key))),
            (Value::Array(whole), Value::Array(part)) => {
                whole.len() == part.len() && whole.iter().zip(part).all(|(a, b)| contains(a, b, parent))
            }
            _ => whole == part,
        }
    }

    #[test]
    fn handovers_of_release_0_5_0_are_read_without_loss_with_and_without_connections() {
        for (recorded, connections) in [
            (include_str!("../../../tests/released/0.5.0/handover-certificates.json"), 3),
            (include_str!("../../../tests/released/0.5.0/handover-password.json"), 2),
            (include_str!("../../../tests/released/0.5.0/handover-open.json"), 2),
            (include_str!("../../../tests/released/0.5.0/handover-alone.json"), 0),
        ] {
            let messages = Vec::from_iter(recorded.lines().map(read_without_loss));
            let [Message::Offer(offer), Message::Sessions(sessions)] = &messages[..] else {
                panic!("a handover is an offer and the sessions");
            };
            assert!(!offer.descriptors.is_empty());
            assert_eq!(sessions.sending.len(), connections);
        }
    }

    /// Reads a recorded message, and asserts that all values in use are written again.
    fn read_without_loss(line: &str) -> Message {
        let message: Message = serde_json::from_str(line).unwrap();
        let recorded = serde_json::from_str(line).unwrap();
        assert!(contains(&serde_json::to_value(&message).unwrap(), &recorded, ""));
        message
    }
}
