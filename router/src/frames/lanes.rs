//! Assigns frames to [lanes](weft_wire::lane), and derives the key of each lane.
//!
//! Each lane has a session of its own, so threads that serve different lanes share no counter, replay window or lock.
//!
//! Invariant: all frames of one flow belong on the same lane, so none overtakes another.

use ring::hmac;
use weft_wire::control::SessionKey;
use weft_wire::lane::Lane;

use crate::frames::offload::flow_hash;

/// Returns the lane for a frame's flow.
pub fn lane_of(frame: &[u8]) -> Lane {
    flow_hash(frame).map_or(Lane::MAIN, Lane::new)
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
