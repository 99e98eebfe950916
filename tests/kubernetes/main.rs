//! `cargo xtask kubernetes`: weft as the network of a real dual-stack Kubernetes cluster, installed by the Helm chart.
//!
//! ```text
//!     out           n1 (with the control plane), n2, n3      hosts with Docker and podman
//!  10.88.0.100              10.88.0.1, .2, .3                     10.88.0.11, .12
//!      └───────────────────────────┴─────────────────────────────────────┘
//! ```
//! `kube.sh` makes the cluster of what `xtask` has fetched; it is up for all steps, and goes down whatever happens.
//! A new step is a function with a line in [`steps::ALL`].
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
mod lifecycle;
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

use cluster::Cluster;

/// Takes the steps whose names contain a word of the first argument, after those that all others need.
fn main() -> ExitCode {
    let wanted = std::env::args().nth(1).unwrap_or_default();
    let Ok(cluster) = catch_unwind(|| Cluster::up(3)) else {
        return ExitCode::FAILURE;
    };
    let (mut passed, mut failed) = (0, 0);
    for step in steps::ALL {
        if !(step.always || wanted.split(',').any(|word| step.name.contains(word))) {
            continue;
        }
        let begin = Instant::now();
        let done = catch_unwind(AssertUnwindSafe(|| (step.take)(&cluster)));
        let took = begin.elapsed().as_secs_f64();
        match done {
            Ok(figures) => {
                println!("ok      {} ({took:.0} s){figures}", step.name);
                passed += 1;
            }
            Err(_) => {
                cluster.tell();
                println!("FAILED  {} ({took:.0} s)", step.name);
                failed += 1;
            }
        }
        if failed > 0 && step.always {
            break;
        }
    }
    println!("kubernetes: {passed} passed, {failed} failed");
    match failed == 0 && passed > 0 {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}
