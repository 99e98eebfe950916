//! Containers end without a word, and the engine and its host go away.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use support::bed::{Bed, SOON};
use support::{ensure, eventually};
use weft_api::Report;

use super::features::fetch;
use super::{Container, Engine, HOST, OTHER, launch, process, run, works};

const NAMES: [&str; 5] = ["stays", "dies", "fails", "second", "third"];
/// The manual's two minutes, in which addresses that Docker could not release are freed, and some more.
const SWEEP: Duration = Duration::from_secs(180);

pub(super) fn check<E: Engine>(bed: &mut Bed) {
    run::<E>(bed, Container::called("stays"));
    run::<E>(bed, Container::called("dies"));

    println!("== a start fails half way");
    E::start(bed, Container { is_broken: true, ..Container::called("fails") });
    has_names::<E>(bed);

    println!("== a container ends while the router is down");
    bed.sh(HOST, &format!("weft stop; kill -9 {}", process(bed, "dies").unwrap()));
    eventually("it has ended", SOON, || ensure(process(bed, "dies").is_none(), "it runs"));
    launch(bed);
    has_names::<E>(bed);
    works(bed, OTHER, &fetch("peer", &E::dns_name("stays"), 80, 4));

    println!("== the engine restarts");
    E::restart(bed);
    run::<E>(bed, Container::called("second"));
    has_names::<E>(bed);

    println!("== the power fails");
    E::before_power_fails(bed);
    bed.power_off(HOST);
    bed.power_on(HOST);
    launch(bed);
    E::boot(bed);
    run::<E>(bed, Container::called("third"));
    has_names::<E>(bed);
    works(bed, OTHER, &fetch("peer", &E::dns_name("third"), 80, 4));

    eventually("the running containers hold all addresses", SWEEP, || {
        let report: Report = serde_json::from_str(&bed.ok(HOST, &["weft", "report"])).unwrap();
        let is_set_aside = |id: &str| id.starts_with("weft:") || id.starts_with("docker-reserved:");
        let holders: Vec<_> = report.holders().filter(|holder| !is_set_aside(holder.container.as_str())).collect();
        let held: BTreeSet<IpAddr> = holders.iter().map(|holder| holder.cidr.addr()).collect();
        let used: BTreeSet<IpAddr> = NAMES.iter().flat_map(|name| addresses(bed, name)).collect();
        std::thread::sleep(Duration::from_millis(if held == used { 0 } else { 1000 }));
        ensure(held == used, format!("{holders:?} against {used:?}"))
    });
}

/// Waits until the other host resolves each running container to its addresses, and knows no other.
#[track_caller]
fn has_names<E: Engine>(bed: &Bed) {
    eventually("the names are those of the running containers", SOON * 3, || {
        NAMES.iter().try_for_each(|name| {
            let found = bed.on(OTHER, &["weft", "dns-lookup", &format!("{}.weft.local", E::dns_name(name))]);
            let found: BTreeSet<IpAddr> = found.stdout.split_whitespace().map(|addr| addr.parse().unwrap()).collect();
            let has = addresses(bed, name);
            ensure(found == has, format!("{name} has {has:?}, and its name {found:?}"))
        })
    });
}

/// A container's addresses in the network; none unless it runs.
fn addresses(bed: &Bed, name: &str) -> BTreeSet<IpAddr> {
    let list = process(bed, name).map(|pid| bed.on(HOST, &["nsenter", "-n", "-t", &pid, "ip", "-o", "addr"]).stdout);
    let words = list.iter().flat_map(|list| list.split([' ', '/']));
    let addresses = words.filter_map(|word| word.parse().ok());
    let ranges = ["10.32.0.0/12", "fd57:1::/64"].map(|range| range.parse::<weft_api::Cidr>().unwrap());
    // `ip` prints the broadcast address too.
    addresses
        .filter(|addr| ranges.iter().any(|range| range.contains(*addr)) && addr.to_string() != "10.47.255.255")
        .collect()
}
