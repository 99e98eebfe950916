//! Names and addresses stay correct when containers fail or die unnoticed, the engine restarts, and the power fails.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use support::bed::{Bed, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};
use weft_api::Report;

use super::features::fetch_command;
use super::{Container, Engine, HOST, OTHER, find_pid, launch, run, wait_for_success};

const NAMES: [&str; 5] = ["stays", "dies", "fails", "second", "third"];
/// The longest wait for leaked addresses to be freed: the manual's two minutes, and a margin.
const ADDRESS_SWEEP_TIMEOUT: Duration = Duration::from_secs(180);

pub(super) fn check<E: Engine>(bed: &mut Bed) {
    run::<E>(bed, Container::called("stays"));
    run::<E>(bed, Container::called("dies"));

    println!("== a start fails half way");
    E::start(bed, Container { is_broken: true, ..Container::called("fails") });
    wait_for_matching_names::<E>(bed);

    println!("== a container ends while the router is down");
    bed.sh(HOST, &format!("weft stop; kill -9 {}", find_pid(bed, "dies").unwrap()));
    eventually("it has ended", PROPAGATION_TIMEOUT, || ensure(find_pid(bed, "dies").is_none(), "it runs"));
    launch(bed);
    wait_for_matching_names::<E>(bed);
    wait_for_success(bed, OTHER, &fetch_command("peer", &E::dns_name("stays"), 80, 4));

    println!("== the engine restarts");
    E::restart(bed);
    run::<E>(bed, Container::called("second"));
    wait_for_matching_names::<E>(bed);

    println!("== the power fails");
    E::before_power_fails(bed);
    bed.power_off(HOST);
    bed.power_on(HOST);
    launch(bed);
    E::boot(bed);
    run::<E>(bed, Container::called("third"));
    wait_for_matching_names::<E>(bed);
    wait_for_success(bed, OTHER, &fetch_command("peer", &E::dns_name("third"), 80, 4));

    eventually("the running containers hold all addresses", ADDRESS_SWEEP_TIMEOUT, || {
        let report: Report = serde_json::from_str(&bed.ok(HOST, &["weft", "report"])).unwrap();
        let holders: Vec<_> = report.holders().filter(|holder| !is_reserved(holder.container.as_str())).collect();
        let held: BTreeSet<IpAddr> = holders.iter().map(|holder| holder.cidr.addr()).collect();
        let used: BTreeSet<IpAddr> = NAMES.iter().flat_map(|name| addresses(bed, name)).collect();
        std::thread::sleep(Duration::from_millis(if held == used { 0 } else { 1000 }));
        ensure(held == used, format!("{holders:?} against {used:?}"))
    });
}

/// Returns whether this holder of an address is the host or a reservation, and not a container.
fn is_reserved(id: &str) -> bool {
    id.starts_with("weft:") || id.starts_with("docker-reserved:")
}

/// Waits until the other host resolves each running container to its addresses, and knows no other.
#[track_caller]
fn wait_for_matching_names<E: Engine>(bed: &Bed) {
    eventually("the names are those of the running containers", PROPAGATION_TIMEOUT * 3, || {
        NAMES.iter().try_for_each(|name| {
            let found = bed.on(OTHER, &["weft", "dns-lookup", &format!("{}.weft.local", E::dns_name(name))]);
            let found: BTreeSet<IpAddr> = found.stdout.split_whitespace().map(|addr| addr.parse().unwrap()).collect();
            let has = addresses(bed, name);
            ensure(found == has, format!("{name} has {has:?}, and its name {found:?}"))
        })
    });
}

/// Returns a container's addresses in the network; none unless it is running.
fn addresses(bed: &Bed, name: &str) -> BTreeSet<IpAddr> {
    let list = find_pid(bed, name).map(|pid| bed.on(HOST, &["nsenter", "-n", "-t", &pid, "ip", "-o", "addr"]).stdout);
    let words = list.iter().flat_map(|list| list.split([' ', '/']));
    let addresses = words.filter_map(|word| word.parse().ok());
    let ranges = ["10.32.0.0/12", "fd57:1::/64"].map(|range| range.parse::<weft_api::Cidr>().unwrap());
    // `ip` prints the broadcast address too.
    addresses
        .filter(|addr| ranges.iter().any(|range| range.contains(*addr)) && addr.to_string() != "10.47.255.255")
        .collect()
}
