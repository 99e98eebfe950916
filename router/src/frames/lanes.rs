//! Assigns frames to [lanes](weft_wire::lane), and derives the key of each lane.
//!
//! Each lane has a session of its own, so threads that serve different lanes share no counter, replay window or lock.
//!
//! Invariant: all frames of one flow belong on the same lane, in both directions.

use ring::hmac;
use weft_wire::Protocol;
use weft_wire::control::SessionKey;
use weft_wire::ecn::Ecn;
use weft_wire::lane::Lane;

use crate::frames::offload::{ecn_of, flow_hash};

/// What a sender needs to know of the flow that a frame belongs to. The default stands for a frame that is opaque.
#[derive(Debug, Clone, Copy, Default)]
pub struct Flow {
    /// A number that tells the flow from most others.
    pub hash: u8,
    /// The lane that the flow belongs on.
    pub lane: Lane,
    /// True if the flow may change its lane, because TCP restores its order.
    pub is_movable: bool,
    /// The frame's ECN field.
    pub ecn: Ecn,
}

impl Flow {
    /// Returns the flow of a frame.
    pub fn of(frame: &[u8]) -> Self {
        let ecn = ecn_of(frame);
        match flow_hash(frame) {
            Some((hash, protocol)) => Self { hash, lane: Lane::new(hash), is_movable: protocol == Protocol::Tcp, ecn },
            None => Self { ecn, ..Self::default() },
        }
    }

    /// Returns the flow of a flooded frame. All of those take the main lane, since they are numbered in one sequence.
    pub fn of_flooded(frame: &[u8]) -> Self {
        Self { lane: Lane::MAIN, is_movable: false, ..Self::of(frame) }
    }

    /// Returns the flow of a frame that is sealed end to end, so that a relay could not pass on a mark.
    pub fn of_tunnelled(frame: &[u8]) -> Self {
        Self { hash: Self::of(frame).hash, ..Self::default() }
    }
}

/// Returns the session keys in the order of their lanes: the key that a neighbour has chosen, and the keys derived from
/// it for the further lanes if the connection has any.
pub fn keys(main: SessionKey, has_lanes: bool) -> Vec<SessionKey> {
    let mut keys = vec![main.clone()];
    if has_lanes {
        keys.extend(Lane::all().skip(1).filter_map(|lane| derive_key(&main, lane)));
    }
    keys
}

fn derive_key(main: &SessionKey, lane: Lane) -> Option<SessionKey> {
    let secret = hmac::Key::new(hmac::HMAC_SHA256, &main.key);
    let tag = hmac::sign(&secret, &[b"weft lane", &[lane.number()][..]].concat());
    Some(SessionKey { receiver: main.receiver.on(lane), suite: main.suite, key: tag.as_ref().try_into().ok()? })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use weft_wire::control::Suite;
    use weft_wire::packet::ReceiverIndex;

    use super::*;

    /// Builds an IPv4 packet from 10.0.0.1 to 10.0.0.2. `fragment` is its field of flags and fragment offset.
    fn frame(protocol: u8, fragment: u16, port: u16, len: usize) -> Vec<u8> {
        let mut frame = vec![len as u8; 38 + len];
        frame[12..15].copy_from_slice(&[8, 0, 0x45]);
        frame[20..22].copy_from_slice(&fragment.to_be_bytes());
        frame[23] = protocol;
        frame[26..34].copy_from_slice(&[10, 0, 0, 1, 10, 0, 0, 2]);
        frame[34..38].copy_from_slice(&[port.to_be_bytes(), [0, 80]].concat());
        frame
    }

    fn lane_of(frame: &[u8]) -> Lane {
        Flow::of(frame).lane
    }

    #[test]
    fn connections_are_spread_over_all_lanes_and_each_keeps_to_one() {
        let mut counts = [0; Lane::COUNT as usize];
        for port in (40_000..41_600).step_by(2) {
            let lane = lane_of(&frame(6, 0x4000, port, 16));
            assert_eq!(lane, lane_of(&frame(6, 0, port, 1400)));
            counts[usize::from(lane.number())] += 1;
        }
        assert!(counts.iter().all(|count| (70..130).contains(count)), "{counts:?}");
    }

    #[test]
    fn udp_fragments_take_the_same_lane_as_unfragmented_datagrams() {
        let fragments = [(0, 1), (0x2000, 1), (0x20b9, 2), (0x0172, 3)];
        let lanes = fragments.map(|(fragment, port)| lane_of(&frame(17, fragment, port, 100)));
        assert_eq!(BTreeSet::from(lanes).len(), 1);
        assert_eq!(lane_of(&frame(1, 0, 7, 100)), Lane::MAIN);
    }

    #[test]
    fn no_two_lanes_share_a_key_or_an_index() {
        let main = SessionKey { receiver: ReceiverIndex(8), suite: Suite::Aes256Gcm, key: [7; 32] };
        assert_eq!(keys(main.clone(), false), std::slice::from_ref(&main));
        let all = keys(main, true);
        assert!(all.iter().map(|key| key.receiver.0).eq(8..16));
        assert_eq!(all.iter().map(|key| key.key).collect::<BTreeSet<_>>().len(), 8);
    }
}
