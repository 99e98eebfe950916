//! Which peers will not come back, since their nodes are gone.

use std::collections::{BTreeMap, BTreeSet};

use weft_wire::PeerName;

/// The unreachable peers whose node has left the cluster or was reinstalled and has a new peer. A node that is merely
/// down is still in the cluster, and its peer keeps everything it owns.
pub(crate) fn departed(
    places: &BTreeMap<PeerName, String>,
    is_node: impl Fn(&str) -> bool,
    reachable: &BTreeSet<PeerName>,
) -> BTreeSet<PeerName> {
    let here = places.iter().filter(|(peer, _)| reachable.contains(peer));
    let replaced: BTreeSet<&str> = here.map(|(_, node)| node.as_str()).collect();
    let away = places.iter().filter(|(peer, _)| !reachable.contains(peer));
    away.filter(|(_, node)| !is_node(node) || replaced.contains(node.as_str()))
        .map(|(peer, _)| *peer)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_is_down_keeps_its_peer() {
        let peer = |number| PeerName::from_bytes([2, 0, 0, 0, 0, number]);
        let places = [
            (1, "n1"),
            (2, "n2"),
            (3, "n3"),
            (4, "n4"),
            (5, "n4"),
            (6, "n6"),
        ];
        let places = places.map(|(number, node)| (peer(number), node.to_owned()));
        let is_node = |node: &str| node != "n3" && node != "n6";
        // 2 is down, 3 was removed, 4 was installed anew as 5, and 6 was removed but runs.
        let reachable = [1, 5, 6].map(peer).into();
        let departed = departed(&places.into(), is_node, &reachable);
        assert_eq!(departed, [3, 4].map(peer).into());
    }
}
