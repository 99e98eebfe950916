//! Tests of a pool that another system allocates from too, until all hosts have left that system.

use super::cluster::{Cluster, config};
use crate::{Addr, BootstrapMode, RequestError, RequestOutcome, Subnet};

/// The subnet that the other system used for the second host, and that is free now.
const SECOND_HOST_SUBNET: &str = "10.32.0.64/26";

#[test]
fn a_shared_pool_gives_out_only_claimed_addresses_and_named_subnets() {
    let pool: Subnet = "10.32.0.0/24".parse().unwrap();
    let first = crate::Config { shared: true, ..config(0, pool, BootstrapMode::Consensus(Some(1)), 0) };
    let second = config(1, pool, BootstrapMode::Observer, 1);
    let mut cluster = Cluster::new(1, vec![first, second]);
    cluster.link_all(&[0, 1]);
    let here = cluster.allocate(0, "here", None);
    let refused = cluster.outcome(here);
    assert!(matches!(refused, Some(Err(RequestError::Shared { .. }))), "{refused:?}");

    let held = Addr::from_bits(pool.first().to_bits() + 7);
    let claimed = cluster.claim(1, "moved", held);
    assert_eq!(cluster.outcome(claimed), Some(Ok(RequestOutcome::Claimed)));
    let mut ids = vec![cluster.allocate(1, "first", Some(SECOND_HOST_SUBNET))];
    cluster.address(ids[0]);
    ids.extend((0..70).map(|n| cluster.allocate(1, &format!("more{n}"), None)));
    cluster.run(30);
    let given: Vec<Addr> = ids
        .iter()
        .filter_map(|id| cluster.answers.get(id))
        .map(|answer| match answer {
            Ok(RequestOutcome::Address { addr, .. }) => *addr,
            other => panic!("{other:?}"),
        })
        .collect();
    // The second host gets the whole subnet, since the first host allocates nothing itself.
    assert_eq!(given.len(), 64, "{given:?}");
    let subnet: Subnet = SECOND_HOST_SUBNET.parse().unwrap();
    assert!(given.iter().all(|addr| subnet.contains(*addr)), "{given:?}");
}

#[test]
fn a_leaving_peer_returns_its_ranges_to_the_host_that_shares_the_pool() {
    let pool: Subnet = "10.32.0.0/24".parse().unwrap();
    let first = crate::Config { shared: true, ..config(0, pool, BootstrapMode::Consensus(Some(1)), 0) };
    let us = first.us;
    let others = [1, 2].map(|n| config(n, pool, BootstrapMode::Observer, 1));
    let mut cluster = Cluster::new(1, [vec![first], others.to_vec()].concat());
    cluster.link_all(&[0, 1, 2]);
    for (n, part) in [(1, "10.32.0.0/26"), (2, SECOND_HOST_SUBNET)] {
        let id = cluster.allocate(n, "first", Some(part));
        cluster.address(id);
    }
    cluster.run(30);
    let now = cluster.now;
    assert_eq!(cluster.with(2, |allocator| allocator.hand_over(&[].into(), now)), Some(us));
}
