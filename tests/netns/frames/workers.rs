//! All networks share the workers, and a flow stays on one.

use support::lab::{Lab, PROPAGATION_TIMEOUT, metrics};
use support::programs::last_release;
use support::{ensure, eventually};

use super::traffic::{assert_transfer, link_local};
use crate::lifecycle::handover::{start_steady, stop_without_failures};

/// The client, the server and its address, on the default network and on a named one.
const PAIRS: [(&str, &str, &str); 2] = [("c1", "c3", "10.32.0.3"), ("c2", "c4", "10.60.0.4")];

fn two_networks(name: &str, program: &str, workers: u8) -> Lab {
    let lab = Lab::bare(name, 2, 2);
    let invitation = lab.sh("host1", &format!("{program} launch --threads {workers} >&2; {program} invite"));
    lab.sh("host2", &format!("{} --threads {workers}", invitation.trim().replacen("weft", program, 1)));
    for (host, default, named) in [("host1", 1, 2), ("host2", 3, 4)] {
        lab.sh(host, &format!("{program} attach 10.32.0.{default}/12 netns:c{default}"));
        lab.sh(host, &format!("{program} attach --network red 10.60.0.{named}/16 netns:c{named}"));
    }
    for (client, _, address) in PAIRS {
        lab.wait_for_ping(client, address, PROPAGATION_TIMEOUT);
    }
    lab
}

#[test]
#[ignore = "needs root"]
fn every_byte_arrives_on_each_network_with_one_worker_and_with_four() {
    for workers in [1, 4] {
        let lab = two_networks(&format!("workers{workers}"), "weft", workers);
        for (client, server, address) in PAIRS {
            assert_transfer(&lab, client, server, address, "0.0.0.0:7000");
            let _echo = lab.helper(server, &["udp-echo", "0.0.0.0:7002"]);
            assert_eq!(lab.task(client, &["udp-lengths", address, "7002", "61"]), ["all came back"]);
            assert_eq!(lab.task(client, &["udp-requests", address, "7002"]), ["all came back"]);
        }
    }
}

/// Returns the frames that each worker of host1 has captured, and those that it has injected.
fn frames_by_worker(lab: &Lab) -> [[u64; 4]; 2] {
    let all = metrics(lab, "host1");
    ["captured", "injected"].map(|direction| {
        std::array::from_fn(|worker| {
            all.get(&format!("weft_worker_frames_total{{worker=\"{worker}\",direction=\"{direction}\"}}"))
                .copied()
                .unwrap_or(0)
        })
    })
}

#[test]
#[ignore = "needs root"]
fn replies_come_to_the_worker_that_sent_the_requests() {
    let lab = two_networks("affinity", "weft", 4);
    link_local(&lab, "c1");
    let over_ipv6 = ("c1", "c3", &*link_local(&lab, "c3"));
    let mut before = frames_by_worker(&lab);
    for (client, server, address) in PAIRS.into_iter().chain([over_ipv6]) {
        eventually("a flow takes another worker than the first", PROPAGATION_TIMEOUT * 4, || {
            assert_transfer(&lab, client, server, address, "[::]:7000");
            let after = frames_by_worker(&lab);
            let [sending, receiving] = [0, 1].map(|direction| {
                (0..4)
                    .filter(|worker| after[direction][*worker] - before[direction][*worker] > 1000)
                    .collect::<Vec<_>>()
            });
            before = after;
            assert_eq!((sending.len(), &sending), (1, &receiving), "{address}");
            ensure(sending != [0], "it took the first")
        });
    }
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root and the last release"]
    fn four_workers_take_over_all_networks_from_the_last_release_without_loss() {
        let lab = two_networks("last-workers", &last_release(), 4);
        let pings = PAIRS.map(|(client, _, address)| start_steady(&lab, client, "ping", address));
        for host in ["host1", "host2", "host1"] {
            lab.sh(host, "weft restart");
        }
        stop_without_failures(pings.into());
        for (client, server, address) in PAIRS {
            assert_transfer(&lab, client, server, address, "0.0.0.0:7000");
        }
    }
}
