//! Decides which peers publish a revision. Every peer stores all objects, but only a few publish them: a peer that sees
//! [`PUBLISHERS_PER_OBJECT`] peers with lower names publish the same revision does not. It does not even begin to while
//! that many are up and about to, or each host would send each new revision to every other.
//!
//! A new host has no roster, and so accepts gossip only from peers whose certificates are valid without one. Such a
//! peer therefore leaves an object only to others like it.

use std::collections::BTreeMap;

use weft_gossip::Revision;
use weft_wire::PeerName;

use super::set::digest;

/// The number of peers that publish each object, so that it stays in gossip when two of them are lost at once.
const PUBLISHERS_PER_OBJECT: usize = 3;

/// The revisions of one kind that other peers publish, by peer and id.
#[derive(Debug, Default)]
pub(super) struct Publishers(BTreeMap<PeerName, BTreeMap<String, Published>>);

#[derive(Debug)]
struct Published {
    digest: u64,
    is_tombstone: bool,
}

impl Publishers {
    /// Records that a peer publishes a revision. At most `max` revisions of each peer are remembered.
    pub(super) fn insert(&mut self, peer: PeerName, id: &str, revision: &Revision, max: usize) {
        let published = self.0.entry(peer).or_default();
        if published.len() < max || published.contains_key(id) {
            published.insert(
                id.to_owned(),
                Published { digest: digest(revision), is_tombstone: revision.manifest.is_none() },
            );
        }
    }

    pub(super) fn remove(&mut self, peer: PeerName, id: &str) {
        if let Some(published) = self.0.get_mut(&peer) {
            published.remove(id);
        }
    }

    /// Forgets a peer that is gone, and returns the ids that it published.
    pub(super) fn forget(&mut self, peer: PeerName) -> impl Iterator<Item = String> + use<> {
        self.0.remove(&peer).unwrap_or_default().into_keys()
    }

    /// Returns whether the peer `us` has to publish the revision with this digest, because too few peers with lower names
    /// do. Only peers for which `can_stand_in` is true are counted.
    pub(super) fn needs(&self, us: PeerName, id: &str, digest: u64, can_stand_in: impl Fn(PeerName) -> bool) -> bool {
        let lower_publishers = self.0.range(..us).filter(|(peer, revisions)| {
            revisions.get(id).is_some_and(|published| published.digest == digest) && can_stand_in(**peer)
        });
        lower_publishers.take(PUBLISHERS_PER_OBJECT).count() < PUBLISHERS_PER_OBJECT
    }

    /// Returns whether another peer publishes the revision with this digest, and enough of the `lower` peers will join it.
    pub(super) fn is_in_hand(
        &self,
        id: &str,
        digest: u64,
        lower: impl Iterator<Item = PeerName>,
        can_stand_in: impl Fn(PeerName) -> bool,
    ) -> bool {
        let is_published = self.0.iter().any(|(peer, revisions)| {
            revisions.get(id).is_some_and(|published| published.digest == digest) && can_stand_in(*peer)
        });
        is_published && lower.filter(|peer| can_stand_in(*peer)).nth(PUBLISHERS_PER_OBJECT - 1).is_some()
    }

    /// Returns the id of each object that a peer publishes, with that peer. Tombstones are left out.
    pub(super) fn objects(&self) -> impl Iterator<Item = (PeerName, &String)> {
        self.0.iter().flat_map(|(peer, published)| {
            let objects = published.iter().filter(|(_, published)| !published.is_tombstone);
            objects.map(|(id, _)| (*peer, id))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(number: u8) -> PeerName {
        PeerName::from_bytes([2, 0, 0, 0, 0, number])
    }

    #[test]
    fn the_three_lowest_peers_publish_an_object_and_the_next_replaces_a_lost_one() {
        let tombstone = Revision::default();
        let revision = Revision { manifest: Some("a".into()), ..Revision::default() };
        let needs = |publishers: &Publishers, us| publishers.needs(peer(us), "p", digest(&revision), |_| true);
        let mut publishers = Publishers::default();
        for number in 1..=4 {
            assert!(needs(&publishers, 9));
            // The first peer publishes a different revision with the same time, and so is not counted.
            publishers.insert(peer(number), "p", if number == 1 { &tombstone } else { &revision }, 8);
        }
        assert!(!needs(&publishers, 9) && needs(&publishers, 3));
        assert!(publishers.forget(peer(2)).eq(["p"]));
        assert!(needs(&publishers, 9));
    }
}
