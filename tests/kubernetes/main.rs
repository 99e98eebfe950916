//! `cargo xtask kubernetes`: weft as the network of real Kubernetes clusters, installed by the Helm chart.
//!
//! ```text
//!     out           n1 (with the control plane), n2, n3      hosts with Docker and podman
//!  10.88.0.100              10.88.0.1, .2, .3                     10.88.0.11, .12
//!      └───────────────────────────┴─────────────────────────────────────┘
//! ```
//! `kube.sh` builds the cluster from the programs that `xtask` has downloaded; it is up for all steps, and goes down whatever happens.
//! A second, smaller cluster is laid out as k3s. A new step is a function with a line in [`steps`].
#![forbid(unsafe_code)]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "all of this is test"
)]

mod cluster;
mod crowd;
mod helm;
mod k3s;
mod lifecycle;
mod manual;
mod outages;
mod outside;
mod pods;
mod policies;
mod rollouts;
mod services;
mod silence;
mod steps;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::time::Instant;

use cluster::{Cluster, Layout};
use steps::Step;

/// The numbers of steps that have passed and failed.
#[derive(Default)]
struct Tally {
    passed: usize,
    failed: usize,
}

/// Runs the steps whose names contain a word of the first argument, after the steps that all others need.
fn main() -> ExitCode {
    let wanted = std::env::args().nth(1).unwrap_or_default();
    let mut tally = Tally::default();
    for (layout, steps) in [(Layout::Kubeadm, steps::KUBEADM), (Layout::K3s, steps::K3S)] {
        if steps.iter().any(|step| step.matches(&wanted)) {
            run_steps(layout, steps.iter().filter(|step| step.is_required || step.matches(&wanted)), &mut tally);
        }
    }
    println!("kubernetes: {} passed, {} failed", tally.passed, tally.failed);
    if tally.failed == 0 && tally.passed > 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs these steps on a new cluster.
fn run_steps<'a>(layout: Layout, steps: impl Iterator<Item = &'a Step>, tally: &mut Tally) {
    let Ok(cluster) = catch_unwind(|| Cluster::up(layout)) else {
        tally.failed += 1;
        return;
    };
    for step in steps {
        let started = Instant::now();
        let result = catch_unwind(AssertUnwindSafe(|| (step.run)(&cluster)));
        let took = started.elapsed().as_secs_f64();
        if let Ok(figures) = result {
            println!("ok      {} ({took:.0} s){figures}", step.name);
            tally.passed += 1;
            continue;
        }
        cluster.print_diagnostics();
        println!("FAILED  {} ({took:.0} s)", step.name);
        tally.failed += 1;
        if step.is_required {
            return;
        }
    }
}
