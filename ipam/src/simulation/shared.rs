//! A range that another system gives out too, until all hosts have left that system.

use super::cluster::{Cluster, config};
use crate::{Addr, Answer, Cidr, Init, RequestError};

/// The part that the other system had for the second host, which is free now.
const MINE: &str = "10.32.0.64/26";

#[test]
fn of_a_shared_range_only_what_is_asked_for_by_name_is_given_out() {
    let pool: Cidr = "10.32.0.0/24".parse().unwrap();
    let first = crate::Config {
        shared: true,
        ..config(0, pool, Init::Consensus(Some(1)), 0)
    };
    let second = config(1, pool, Init::Observer, 1);
    let mut cluster = Cluster::new(1, vec![first, second]);
    cluster.link_all(&[0, 1]);
    let here = cluster.allocate(0, "here", None);
    let refused = cluster.outcome(here);
    assert!(
        matches!(refused, Some(Err(RequestError::Shared { .. }))),
        "{refused:?}"
    );

    let held = Addr::from_bits(pool.first().to_bits() + 7);
    let claimed = cluster.claim(1, "moved", held);
    assert_eq!(cluster.outcome(claimed), Some(Ok(Answer::Claimed)));
    let mut ids = vec![cluster.allocate(1, "first", Some(MINE))];
    cluster.address(ids[0]);
    ids.extend((0..40).map(|n| cluster.allocate(1, &format!("more{n}"), None)));
    cluster.run(30);
    let given: Vec<Addr> = ids
        .iter()
        .filter_map(|id| cluster.answers.get(id))
        .map(|answer| match answer {
            Ok(Answer::Address { addr, .. }) => *addr,
            other => panic!("{other:?}"),
        })
        .collect();
    // Half of what is free there, as for any request for space.
    assert!((20..=32).contains(&given.len()), "{given:?}");
    let mine: Cidr = MINE.parse().unwrap();
    assert!(given.iter().all(|addr| mine.contains(*addr)), "{given:?}");
}
