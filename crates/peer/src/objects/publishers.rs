//! Who publishes which revision. Every peer stores all objects, but a few publish them: a peer that sees [`PUBLISHERS`]
//! peers with lower names publish the same revision is silent.
//!
//! A new host has no roster, and so hears only peers whose certificates count without one. Such a peer therefore leaves an
//! object only to others like it.

use std::collections::BTreeMap;

use weft_gossip::Revision;
use weft_wire::PeerName;

use super::set::digest;

/// How many peers publish an object.
const PUBLISHERS: usize = 3;

/// The revisions of one kind that other peers publish, by peer and id.
#[derive(Debug, Default)]
pub(super) struct Publishers(BTreeMap<PeerName, BTreeMap<String, Published>>);

#[derive(Debug)]
struct Published {
    digest: u64,
    is_tombstone: bool,
}

impl Publishers {
    /// A peer publishes a revision. At most `max` of each peer are remembered.
    pub(super) fn insert(&mut self, peer: PeerName, id: &str, revision: &Revision, max: usize) {
        let published = self.0.entry(peer).or_default();
        if published.len() < max || published.contains_key(id) {
            let (digest, is_tombstone) = (digest(revision), revision.manifest.is_none());
            published.insert(id.to_owned(), Published { digest, is_tombstone });
        }
    }

    pub(super) fn remove(&mut self, peer: PeerName, id: &str) {
        if let Some(published) = self.0.get_mut(&peer) {
            published.remove(id);
        }
    }

    /// A peer is gone; returns the ids that it published.
    pub(super) fn forget(&mut self, peer: PeerName) -> impl Iterator<Item = String> + use<> {
        self.0.remove(&peer).unwrap_or_default().into_keys()
    }

    /// Whether the peer `own` has to publish the revision with this digest, since too few of the peers that it `counts` do.
    pub(super) fn needs(&self, own: PeerName, id: &str, digest: u64, counts: impl Fn(PeerName) -> bool) -> bool {
        let lower = self.0.range(..own).filter_map(|(peer, published)| Some((*peer, published.get(id)?)));
        lower.filter(|(peer, published)| published.digest == digest && counts(*peer)).nth(PUBLISHERS - 1).is_none()
    }

    /// The objects that peers publish, without tombstones.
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

    #[test]
    fn the_lowest_three_publish_and_the_next_takes_over() {
        let peer = |number| PeerName::from_bytes([2, 0, 0, 0, 0, number]);
        let tombstone = Revision::default();
        let revision = Revision { manifest: Some("a".into()), ..Revision::default() };
        let needs = |publishers: &Publishers, own| publishers.needs(peer(own), "p", digest(&revision), |_| true);
        let mut publishers = Publishers::default();
        for number in 1..=4 {
            assert!(needs(&publishers, 9));
            // Another revision of the same second is not this one.
            publishers.insert(peer(number), "p", if number == 1 { &tombstone } else { &revision }, 8);
        }
        assert!(!needs(&publishers, 9) && needs(&publishers, 3));
        assert!(publishers.forget(peer(2)).eq(["p"]));
        assert!(needs(&publishers, 9));
    }
}
