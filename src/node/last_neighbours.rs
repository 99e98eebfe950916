//! The last known addresses of neighbours, saved on disk so that a host without neighbours can dial them.
//!
//! A host may have no targets: the first host of a network never does. Its own address may have changed while it was
//! down, so that other hosts cannot find it either.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Instant;

use tracing::{debug, warn};
use weft_router::PeerInfo;
use weft_wire::PeerName;

use super::Node;
use crate::state::private_file;

/// `weft reset` deletes both.
const FILE: &str = "neighbours.json";
const FRESH: &str = ".state-neighbours";
/// The most that are remembered: any one of them leads to all others.
const MOST: usize = 8;

/// Neighbours and their addresses.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct LastNeighbours(BTreeMap<PeerName, SocketAddr>);

impl LastNeighbours {
    /// Loads the last run's neighbours; empty if the file is missing or damaged, since it is only a hint.
    pub(super) fn load(dir: &Path) -> Self {
        let read = private_file::load(dir, FILE).unwrap_or_else(|error| {
            warn!(%error, "{FILE} cannot be read: this host knows no earlier neighbours");
            None
        });
        let read: BTreeMap<_, _> = read.unwrap_or_default();
        Self(read.into_iter().take(MOST).collect())
    }

    fn save(&self, dir: &Path) -> io::Result<()> {
        private_file::save(dir, FRESH, FILE, &self.0)
    }
}

impl Node {
    /// Saves the current neighbours or, if there are none, dials the previous ones. Call periodically.
    pub(super) fn review_neighbours(&mut self, now: Instant) {
        let links = self.peer.links().published();
        let up = links.filter(|(_, link)| link.established && !link.relayed);
        let present = LastNeighbours(
            up.map(|(peer, link)| (peer, link.address))
                .take(MOST)
                .collect(),
        );
        if present.0.is_empty() {
            // Gossip about a peer takes precedence over its saved address.
            let is_lost = |peer| !self.peer.links().info().contains_key(peer);
            let lost = { self.last_neighbours.0.iter() }.filter(|(peer, _)| is_lost(*peer));
            for (peer, address) in lost.map(|(peer, at)| (*peer, *at)).collect::<Vec<_>>() {
                let info = PeerInfo {
                    addresses: vec![address],
                    datagrams: Vec::new(),
                };
                self.peer.router.handle_peer_info(peer, info, now);
            }
        } else if present != self.last_neighbours {
            let dir = self.config.state_dir.clone();
            let saved = LastNeighbours(present.0.clone());
            self.last_neighbours = present;
            tokio::task::spawn_blocking(move || {
                if let Err(error) = saved.save(&dir) {
                    debug!(%error, "neighbours are not remembered");
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn neighbours_are_known_to_the_next_run_and_a_damaged_file_harms_nobody() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(LastNeighbours::load(dir.path()), LastNeighbours::default());
        let address = "[fd00::1]:6783".parse().unwrap();
        let known = LastNeighbours([(PeerName::from_bytes([2; 6]), address)].into());
        known.save(dir.path()).unwrap();
        assert_eq!(LastNeighbours::load(dir.path()), known);
        fs::write(dir.path().join(FILE), "{\"a\":").unwrap();
        assert_eq!(LastNeighbours::load(dir.path()), LastNeighbours::default());
    }
}
