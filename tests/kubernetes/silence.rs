//! How long pods do not hear each other while something happens.

use std::fmt;
use std::thread;
use std::time::Duration;

use support::Outcome;

use super::cluster::{Cluster, LONG};

/// The longest silence between two pods.
#[derive(Debug)]
pub(crate) struct Silence {
    pub(crate) same_node: Duration,
    pub(crate) other_node: Duration,
}

impl Silence {
    pub(crate) fn is_none(&self) -> bool {
        self.same_node.is_zero() && self.other_node.is_zero()
    }
}

impl fmt::Display for Silence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (same, other) = (self.same_node.as_secs_f64(), self.other_node.as_secs_f64());
        write!(f, "silence of {other:.1} s between two nodes, of {same:.1} s on one")
    }
}

/// Has `a` ask `b`, on another node, and `c`, on its own, all the time while something happens.
pub(crate) fn silence(cluster: &Cluster, happens: impl FnOnce()) -> Silence {
    let (b, c) = (cluster.addresses("b")[0], cluster.addresses("c")[0]);
    thread::scope(|scope| {
        let ask = |addr: std::net::IpAddr| {
            let line = format!("ping -i 0.1 -w {} {addr} & echo $! > /tmp/{addr}; wait", LONG.as_secs());
            scope.spawn(move || longest(&cluster.inside("a", &line)))
        };
        let (other_node, same_node) = (ask(b), ask(c));
        thread::sleep(Duration::from_secs(1));
        happens();
        // Both have heard what came of it.
        thread::sleep(Duration::from_secs(5));
        cluster.inside("a", &format!("kill -INT $(cat /tmp/{b} /tmp/{c})"));
        Silence { same_node: same_node.join().unwrap(), other_node: other_node.join().unwrap() }
    })
}

/// The longest time without an answer, of which there must be one at the end.
fn longest(pinged: &Outcome) -> Duration {
    let lines = pinged.stdout.lines();
    let sequence = lines.filter_map(|line| {
        let (_, rest) = line.split_once("seq=")?;
        rest.split(' ').next()?.parse::<u32>().ok()
    });
    let heard: Vec<u32> = sequence.collect();
    assert!(heard.len() > 10, "{pinged:?}");
    let gaps = heard.windows(2).map(|pair| pair[1].saturating_sub(pair[0] + 1));
    Duration::from_millis(100) * gaps.max().unwrap_or(0)
}
