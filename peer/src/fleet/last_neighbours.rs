//! The last neighbours of a host without a roster, which it dials while it has none.
//!
//! They stand in for a target that has died, and for the dials of others that cannot find a host at its new address.
//! Any other host stays alone, so that `weft host forget` and new targets can part hosts for good.

use std::net::SocketAddr;

use weft_router::Target;

use super::{Fleet, seeking};
use crate::Now;
use crate::mesh::Mesh;

/// The most neighbours that are remembered. Any one of them leads to all other hosts.
const MAX_NEIGHBOURS: usize = 8;

impl Fleet {
    /// Remembers the present neighbours, or seeks the last ones.
    pub(crate) fn update_last_neighbours(&mut self, mesh: &mut Mesh, now: Now) {
        let us = mesh.name();
        let port = mesh.info().port;
        let own = Vec::from_iter(mesh.info().interface_addresses.iter().map(|ip| SocketAddr::new(*ip, port)));
        let direct = Vec::from_iter(mesh.links().published().filter(|(_, link)| link.established && !link.relayed));
        let is_alone = direct.is_empty();
        if !is_alone {
            self.known.retain(|name, host| !host.targets.is_empty() || host.is_removed && mesh.links().knows(*name));
            for (name, link) in direct.into_iter().take(MAX_NEIGHBOURS) {
                self.known.entry(name).or_default().addresses = vec![link.address];
            }
            for name in mesh.router.targets().into_iter().filter_map(|status| status.peer) {
                self.known.entry(name).or_default().is_removed &= !mesh.is_present(name);
            }
            self.known.entry(us).or_default().addresses.clone_from(&own);
        }
        self.record_targets(mesh);

        let former = self.known.get(&us).map_or(&[][..], |host| &host.addresses);
        let has_moved = !own.is_empty() && former.iter().any(|address| !own.contains(address));
        let has_same_target = self.known.iter().any(|(name, host)| *name != us && !host.targets.is_empty());
        let is_seeking = is_alone && (has_moved || has_same_target);
        let away = self.known.iter().filter(|(name, host)| {
            is_seeking && **name != us && !host.is_removed && host.targets.is_empty() && !mesh.links().knows(**name)
        });
        mesh.seek(seeking::choose(us, away, now.since(self.started)), now.instant);
    }

    /// Stops seeking and discovering the hosts that these targets have led to.
    pub(crate) fn forget(&mut self, targets: &[Target], mesh: &mut Mesh) {
        let forgotten = mesh.router.targets().into_iter().filter(|status| targets.contains(&status.target));
        for name in forgotten.filter_map(|status| status.peer) {
            self.known.entry(name).or_default().is_removed = true;
            mesh.router.forget_discovered(name);
        }
    }
}
