//! Why the silence of peers is counted anew: what goes wrong otherwise, with the network cut at the worst
//! moments. The other rules of the electors are tested in `tests/sim/src/decisions.rs`.
//!
//! Peers 0, 1, ... are the electors, the last one is an observer that owns a range.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::cluster::{Cluster, config, name};
use super::reclaim::{POOL, TIMES};
use crate::{Init, Rule, Rules};

/// Electors and one observer that owns a range, all linked, with clocks of these rates. The last rate is that
/// of the observer.
fn with_clocks(seed: u64, rules: Rules, rates: &[u32]) -> Cluster {
    let electors = rates.len() - 1;
    let pool = POOL.parse().unwrap();
    let seeds = Init::Seed((0..electors).map(name).collect());
    let configs = (0..=electors).map(|n| {
        let init = if n < electors { seeds.clone() } else { Init::Observer };
        crate::Config { times: TIMES, rules, ..config(n, pool, init, electors) }
    });
    let mut cluster = Cluster::new(seed, configs.collect());
    cluster.watch_owners = true;
    for (peer, rate) in cluster.peers.iter_mut().zip(rates) {
        peer.rate = *rate;
    }
    cluster.link_all(&(0..=electors).collect::<Vec<_>>());
    let id = cluster.allocate(electors, "first", None);
    cluster.address(id);
    cluster.run(2);
    assert!(cluster.allocator(electors).status().leased);
    cluster
}

fn decisions(cluster: &mut Cluster, n: usize) -> u32 {
    cluster.allocator(n).replica.ring.as_ref().map_or(0, |ring| ring.electorate().decisions())
}

/// Runs just until a peer knows of this many decisions.
fn until_decision(cluster: &mut Cluster, n: usize, number: u32, seconds: u64) {
    for _ in 0..seconds * 20 {
        if decisions(cluster, n) >= number {
            return;
        }
        cluster.step();
    }
    panic!("{n} knows of no decision {number}");
}

/// Links all peers and checks that they converge.
fn meet(cluster: &mut Cluster) {
    let all: Vec<_> = (0..cluster.peers.len()).collect();
    cluster.link_all(&all);
    cluster.run(60);
    cluster.check_converged();
}

/// Three of five electors take the other two over. Of these three, two have not heard of the observer for long,
/// and the third one has acknowledged it.
fn electors_changed(seed: u64, rules: Rules) {
    let mut cluster = with_clocks(seed, rules, &[1000, 1000, 1000, 1000, 1000, 700]);
    cluster.part(&[&[0, 1, 2, 5], &[3, 4]]);
    cluster.run(5);
    cluster.part(&[&[0, 1], &[2, 5], &[3, 4]]);
    cluster.run(13);
    cluster.part(&[&[0, 1], &[2], &[3, 4, 5]]);
    cluster.run(4);
    cluster.part(&[&[0, 1, 2], &[3, 4, 5]]);
    until_decision(&mut cluster, 0, 1, 10);
    cluster.run(10);
    meet(&mut cluster);
}

/// Electors that have just started do not know which peers they acknowledged before.
fn electors_restarted(seed: u64, rules: Rules) {
    let mut cluster = with_clocks(seed, rules, &[1000; 4]);
    cluster.run(30);
    cluster.part(&[&[0, 1, 2], &[3]]);
    for n in 0..3 {
        cluster.stop(n);
    }
    cluster.start_all();
    cluster.run(10);
    meet(&mut cluster);
}

/// The story ends with two owners if the rule is broken, and well if it is not.
fn is_needed(rule: Rule, story: impl Fn(u64, Rules)) {
    for seed in 0..4 {
        story(seed, Rules::KEPT);
        let broken = || story(seed, Rules::breaking(rule));
        let why = catch_unwind(AssertUnwindSafe(broken)).expect_err("nobody noticed");
        let why = why.downcast_ref::<String>().cloned().unwrap_or_default();
        assert!(why.contains("has two owners"), "seed {seed}: {why}");
    }
}

#[test]
fn silence_is_counted_from_a_change_of_the_electors() {
    is_needed(Rule::Recount, electors_changed);
}

#[test]
fn silence_is_counted_from_an_electors_start() {
    is_needed(Rule::Recount, electors_restarted);
}
