//! One run of a peer.
//!
//! A restarted peer publishes everything again, so its new entries are kept apart from the old
//! ones: a run is the peer's name and a generation that grows with each start.

use weft_wire::PeerName;

/// The identifier of one lifetime of a peer's router. Ordered by name, then by generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Run {
    pub(crate) name: PeerName,
    pub(crate) generation: u64,
}

impl Run {
    /// Returns the index of the bucket in which the run is compared, below [`BUCKETS`].
    pub(crate) fn bucket(self) -> u32 {
        // Below BUCKETS, so the cast keeps the value.
        (mix(name_bits(self.name)) % u64::from(BUCKETS)) as u32
    }

    /// Returns a hash of this run at this version. A checksum is the sum of such hashes.
    pub(crate) fn fingerprint(self, version: u64) -> u128 {
        let seed = mix(name_bits(self.name) ^ mix(self.generation));
        let high = mix(seed ^ version);
        let low = mix(seed.rotate_left(32) ^ mix(version));
        (u128::from(high) << 64) | u128::from(low)
    }
}

/// The number of buckets in which runs are compared.
pub(crate) const BUCKETS: u32 = 64;

/// Returns the rank of `forwarder` among the peers that could forward the changes of `of` to `to`. The peers with the
/// lowest ranks forward them.
pub(crate) fn forwarder_rank(of: PeerName, to: PeerName, forwarder: PeerName) -> u64 {
    let pair = mix(name_bits(of) ^ name_bits(to).rotate_left(16));
    mix(pair ^ name_bits(forwarder))
}

fn name_bits(name: PeerName) -> u64 {
    let [a, b, c, d, e, f] = name.to_bytes();
    u64::from_be_bytes([0, 0, a, b, c, d, e, f])
}

/// Mixes the bits so that each input bit affects all output bits: the finaliser of SplitMix64.
fn mix(bits: u64) -> u64 {
    let bits = bits.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

/// The versions up to which a peer has a run. A peer sends this to request the rest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Progress {
    /// The version up to which all writes have arrived.
    pub(crate) version: u64,
    /// The version up to which tombstones have been collected.
    pub(crate) collected: u64,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn fingerprints_are_distinct_and_runs_spread_over_all_buckets() {
        let mut fingerprints = BTreeSet::new();
        let mut buckets = BTreeSet::new();
        for n in 0..500_u16 {
            let [high, low] = n.to_be_bytes();
            for generation in 0..3 {
                let name = PeerName::from_bytes([2, 0, 0, 0, high, low]);
                let run = Run { name, generation };
                buckets.insert(run.bucket());
                fingerprints.extend((0..5).map(|version| run.fingerprint(version)));
            }
        }
        assert_eq!(fingerprints.len(), 500 * 3 * 5);
        assert_eq!(buckets.len(), BUCKETS as usize);
    }
}
