//! The last known addresses of neighbours, which a host without neighbours dials.
//!
//! A host may have no targets: the first host of a network never does. Its own address may have changed while it was
//! down, so that other hosts cannot find it either.

use std::time::Instant;

use weft_router::PeerInfo;

use crate::mesh::Mesh;
use crate::state::Neighbours;

/// The maximum number of neighbours that are saved. A few are enough, since any one leads to all other hosts.
const MAX_SAVED_NEIGHBOURS: usize = 8;

/// Replaces the `last` neighbours with the current ones, and returns whether they changed. If there are no neighbours
/// now, dials the last ones instead.
pub(crate) fn update_or_dial(last: &mut Neighbours, mesh: &mut Mesh, now: Instant) -> bool {
    let current: Neighbours = mesh
        .links()
        .published()
        .filter(|(_, link)| link.established && !link.relayed)
        .map(|(peer, link)| (peer, link.address))
        .take(MAX_SAVED_NEIGHBOURS)
        .collect();
    if !current.is_empty() {
        let has_changed = *last != current;
        *last = current;
        return has_changed;
    }

    for (peer, address) in last.iter().take(MAX_SAVED_NEIGHBOURS) {
        // Gossip about a peer takes precedence over its saved address.
        if !mesh.links().info().contains_key(peer) {
            let info = PeerInfo { addresses: vec![*address], ..PeerInfo::default() };
            mesh.router.handle_peer_info(*peer, info, now);
        }
    }
    false
}
