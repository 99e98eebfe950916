//! Compares who reaches whom on a hardened host, before and after its containers move from Docker's bridges to weft.
//!
//! Docker's bridge gives the expected value of each cell of the [`table`]. A bridge that weft joins may not differ at all.
//! weft's network driver may differ only as [`differences`] lists, and none of those lets a client reach a port that
//! Docker's bridge keeps from it. With [`policies`], the cells that the plain model denies are closed, and no others.

mod differences;
mod policies;
mod probes;
mod table;

use support::bed::{Bed, PROPAGATION_TIMEOUT, images};
use support::programs::tool;
use support::{ensure, eventually};
use weft_linux::system::process::raise_file_limit;

use self::probes::Probes;
use self::table::{Outcome, Party, Source, Table, Way};
use crate::networks::wait_for_weft_network;

/// The hardened host.
pub(crate) const HOST: &str = "node01";
/// The machine of the clients outside.
pub(crate) const OUTSIDE: &str = "node02";

#[test]
fn without_a_firewall() {
    compare("true");
}

#[test]
fn with_ufw() {
    compare("with_ufw");
}

#[test]
fn with_ufw_and_rules_in_docker_user() {
    compare("with_ufw; with_docker_user");
}

#[test]
fn with_firewalld() {
    compare("with_firewalld");
}

#[test]
fn with_rules_for_what_containers_send() {
    compare("with_egress_rules");
}

#[test]
fn with_other_address_pools() {
    compare("with_other_pools; with_bridge_filter; with_ufw; with_docker_user");
}

#[test]
fn without_the_userland_proxy() {
    compare("without_proxy; with_bridge_filter; with_ufw");
}

/// The projects that have IPv6.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WithIpv6 {
    Neither,
    First,
    Both,
}

/// Starts the two machines, and Docker on the host after these functions of `hosts.sh` have hardened it.
pub(crate) fn hardened_host(hardening: &str) -> Bed {
    let bed = Bed::bare(2);
    run(&bed, OUTSIDE, "outside");
    run(&bed, HOST, &format!("fresh_host; {hardening}"));
    bed.start_docker(HOST);
    images::load_busybox(&bed, HOST, "docker");
    bed
}

fn compare(hardening: &str) {
    // Each connection has a socket.
    raise_file_limit().unwrap();
    let bed = hardened_host(hardening);
    let references = [WithIpv6::Neither, WithIpv6::First, WithIpv6::Both].map(|ipv6| (ipv6, reference(&bed, ipv6)));
    let bridge_filters = "sysctl -e net.bridge.bridge-nf-call-iptables net.bridge.bridge-nf-call-ip6tables";
    let filtered = bed.sh(HOST, bridge_filters);

    bed.sh(HOST, "weft launch && weft invite");
    wait_for_weft_network(&bed, HOST);
    for driver in ["weft", "weft-bridge"] {
        for (ipv6, expected) in &references {
            let mut probes = start(&bed, driver, *ipv6);
            let open = eventually(
                &format!("the table of {driver} is Docker's, with IPv6 for {ipv6:?}"),
                PROPAGATION_TIMEOUT,
                || {
                    let table = probes.measure();
                    let unlisted = differences::unlisted(expected, &table, (driver == "weft").then_some(*ipv6));
                    ensure(unlisted.is_empty(), unlisted.join("\n")).map(|()| table)
                },
            );
            if *ipv6 != WithIpv6::First {
                policies::assert_column(&bed, &mut probes, &open, &format!("with {driver}, IPv6 for {ipv6:?}"));
            }
            run(&bed, HOST, "stop");
        }
    }
    assert_eq!(bed.sh(HOST, bridge_filters), filtered);
}

/// Measures Docker's bridge until two tables in a row agree.
fn reference(bed: &Bed, ipv6: WithIpv6) -> Table {
    let mut probes = start(bed, "bridge", ipv6);
    let mut table = probes.measure();
    eventually("Docker's table is steady", PROPAGATION_TIMEOUT, || {
        let earlier = std::mem::replace(&mut table, probes.measure());
        ensure(earlier == table, "it still changes")
    });
    let mut served = table.iter().filter(|(_, outcome)| **outcome == Outcome::Answered(Source::Client));
    assert!(served.any(|(cell, _)| cell.from == Party::Public && cell.way == Way::Published), "no port is open");
    run(bed, HOST, "stop");
    table
}

fn start(bed: &Bed, driver: &str, ipv6: WithIpv6) -> Probes {
    run(bed, HOST, &format!("start {driver} {} {}", ipv6 != WithIpv6::Neither, ipv6 == WithIpv6::Both));
    Probes::new(bed)
}

/// Runs a line with the functions of `hosts.sh`.
#[track_caller]
fn run(bed: &Bed, host: &str, line: &str) {
    let functions = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docker/hardened/hosts.sh");
    let script = format!("FIREWALLS={}; . {functions}; {line}", tool("WEFT_TEST_FIREWALLS").display());
    bed.ok(host, &["bash", "-ec", &script]);
}
