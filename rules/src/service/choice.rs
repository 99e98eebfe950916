//! The expression by which the kernel chooses one of a service's backends for a new connection.

use std::net::IpAddr;

use weft_api::service::Balance;

use crate::nft::{Field, Ip, Map, Source};

/// The number of buckets into which clients are hashed. If a service has more backends, some get no clients.
const CLIENT_HASH_BUCKETS: u32 = 256;

/// Returns the expression that picks a new connection's destination among `backends`, which must not be empty.
pub(super) fn backend(balance: Balance, ip: Ip, backends: &[IpAddr]) -> Source {
    if balance == Balance::Client && backends.len() > 1 {
        let buckets = (0..CLIENT_HASH_BUCKETS).filter_map(|bucket| Some((bucket, backend_of(bucket, backends)?)));
        return Source::Map(Field::SaddrHash(ip, CLIENT_HASH_BUCKETS), Map::inline(buckets));
    }
    let numbered = (0_u32..).zip(backends.iter().copied());
    Source::Map(Field::Random(backends.len() as u32), Map::inline(numbered))
}

/// Returns the backend for a bucket of clients, by rendezvous hashing: all hosts agree, and a backend that comes or
/// goes moves only its own share of the clients.
fn backend_of(bucket: u32, backends: &[IpAddr]) -> Option<IpAddr> {
    backends.iter().copied().max_by_key(|backend| {
        let bits = match backend {
            IpAddr::V4(addr) => addr.to_bits().into(),
            IpAddr::V6(addr) => addr.to_bits(),
        };
        mix(mix(mix((bits >> 64) as u64) ^ bits as u64) ^ u64::from(bucket))
    })
}

/// Applies the finaliser of SplitMix64. Hosts of different releases must compute the same hash, which `std` does not
/// promise.
fn mix(mut value: u64) -> u64 {
    value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_backend_takes_its_share_of_the_clients_and_no_other_client_moves() {
        let all: Vec<IpAddr> = (1..=9).map(|last| [10, 32, 0, last].into()).collect();
        for count in 2..=all.len() {
            let mut moved = 0;
            for bucket in 0..CLIENT_HASH_BUCKETS {
                let after = backend_of(bucket, &all[..count]);
                if after != backend_of(bucket, &all[..count - 1]) {
                    assert_eq!(after, Some(all[count - 1]));
                    moved += 1;
                }
            }
            let share = CLIENT_HASH_BUCKETS as usize / count;
            assert!((share / 2..share * 2).contains(&moved), "{moved} of {count}");
        }
    }
}
