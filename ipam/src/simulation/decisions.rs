//! Tests that show why an elector restarts its silence timers: without that rule, partitions at the worst moments lead
//! to two owners. The other rules of the electors are tested in `tests/sim/src/decisions.rs`.
//!
//! Peers 0, 1, ... are the electors, the last one is an observer that owns a range.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::cluster::{Cluster, config, name};
use super::reclaim::{POOL, TIMES};
use crate::{BootstrapMode, Rule, SafetyRules};

/// Returns a fully linked cluster of electors and one observer that owns a range, with clocks of the given rates. The
/// last rate is that of the observer.
fn with_clocks(seed: u64, rules: SafetyRules, rates: &[u32]) -> Cluster {
    let electors = rates.len() - 1;
    let pool = POOL.parse().unwrap();
    let seeds = BootstrapMode::Seed((0..electors).map(name).collect());
    let configs = (0..=electors).map(|n| {
        let init = if n < electors { seeds.clone() } else { BootstrapMode::Observer };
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

/// Runs the cluster until peer `n` knows of `number` decisions, and panics after `seconds`.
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
fn heal_and_converge(cluster: &mut Cluster) {
    let all: Vec<_> = (0..cluster.peers.len()).collect();
    cluster.link_all(&all);
    cluster.run(60);
    cluster.check_converged();
}

/// Runs a scenario in which three of five electors take the other two over. Two of the three have long had no renewal
/// from the observer, and the third has acknowledged one.
fn electors_changed(seed: u64, rules: SafetyRules) {
    let mut cluster = with_clocks(seed, rules, &[1000, 1000, 1000, 1000, 1000, 700]);
    cluster.partition(&[&[0, 1, 2, 5], &[3, 4]]);
    cluster.run(5);
    cluster.partition(&[&[0, 1], &[2, 5], &[3, 4]]);
    cluster.run(13);
    cluster.partition(&[&[0, 1], &[2], &[3, 4, 5]]);
    cluster.run(4);
    cluster.partition(&[&[0, 1, 2], &[3, 4, 5]]);
    until_decision(&mut cluster, 0, 1, 10);
    cluster.run(10);
    heal_and_converge(&mut cluster);
}

/// Runs a scenario in which all electors restart, and so forget which peers they have acknowledged.
fn electors_restarted(seed: u64, rules: SafetyRules) {
    let mut cluster = with_clocks(seed, rules, &[1000; 4]);
    cluster.run(30);
    cluster.partition(&[&[0, 1, 2], &[3]]);
    for n in 0..3 {
        cluster.stop(n);
    }
    cluster.start_all();
    cluster.run(10);
    heal_and_converge(&mut cluster);
}

/// Asserts that a scenario passes with all rules, and ends with two owners of an address if `rule` is broken.
fn assert_rule_is_needed(rule: Rule, scenario: impl Fn(u64, SafetyRules)) {
    for seed in 0..4 {
        scenario(seed, SafetyRules::ALL);
        let payload = catch_unwind(AssertUnwindSafe(|| scenario(seed, SafetyRules::breaking(rule))))
            .expect_err("the broken rule went unnoticed");
        let message = payload.downcast_ref::<String>().cloned().unwrap_or_default();
        assert!(message.contains("has two owners"), "seed {seed}: {message}");
    }
}

#[test]
fn silence_timers_must_restart_when_the_electors_change() {
    assert_rule_is_needed(Rule::Recount, electors_changed);
}

#[test]
fn silence_timers_must_restart_when_an_elector_starts() {
    assert_rule_is_needed(Rule::Recount, electors_restarted);
}
