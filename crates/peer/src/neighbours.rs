//! The last known addresses of neighbours, which a host without neighbours dials.
//!
//! A host may have no targets: the first host of a network never does. Its own address may have changed while it was
//! down, so that other hosts cannot find it either.

use std::time::Instant;

use weft_router::PeerInfo;

use crate::mesh::Mesh;
use crate::state::Neighbours;

/// The most that are remembered: any one of them leads to all others.
const MAX_NEIGHBOURS: usize = 8;

/// Updates the `last` neighbours and returns whether they changed or, if there are none now, dials them.
pub(crate) fn review(last: &mut Neighbours, mesh: &mut Mesh, now: Instant) -> bool {
    let present: Neighbours = mesh
        .links()
        .published()
        .filter(|(_, link)| link.established && !link.relayed)
        .map(|(peer, link)| (peer, link.address))
        .take(MAX_NEIGHBOURS)
        .collect();
    if !present.is_empty() {
        return std::mem::replace(last, present) != *last;
    }
    for (peer, address) in last.iter().take(MAX_NEIGHBOURS) {
        // Gossip about a peer takes precedence over its saved address.
        if !mesh.links().info().contains_key(peer) {
            let info = PeerInfo { addresses: vec![*address], ..PeerInfo::default() };
            mesh.router.handle_peer_info(*peer, info, now);
        }
    }
    false
}
