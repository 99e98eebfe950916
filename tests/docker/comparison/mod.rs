//! Runs tables of scenarios on Docker's own bridge and on weft, and compares what the containers see.
//!
//! Each line of a table is a shell line, which may use the functions of `functions.sh`:
//!
//! ```text
//!   ## TITLE     starts a scenario, with no containers
//!   1$ LINE      runs on weft's first host, and on the one host of the reference
//!   2? LINE      runs likewise on the second, and must soon print the same on both sides
//!   2~ LINE      must print something else on weft; the comment before it says why, in the words of the manual
//!   2! LINE      is such an exception on weft's network driver, but not on the bridges that weft joins
//! ```
//!
//! In what a line prints, the address of a container is replaced by `CONTAINER@NETWORK`.

mod site;

use std::thread;

use support::bed::{Bed, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

use self::site::{Carrier, Site};

const MANUAL: &str = include_str!("../../../docs/reference/docker.md");

mod on_the_driver {
    use super::{Carrier, compare};

    #[test]
    fn names_resolve_as_on_dockers_bridge() {
        compare(Carrier::Driver, include_str!("names.txt"));
    }

    #[test]
    fn addresses_last_as_on_dockers_bridge() {
        compare(Carrier::Driver, include_str!("addresses.txt"));
    }

    #[test]
    fn nginx_and_redis_survive_a_restart_of_their_backend_as_on_dockers_bridge() {
        compare(Carrier::Driver, include_str!("restarts.txt"));
    }
}

mod on_joined_bridges {
    use super::{Carrier, compare};

    #[test]
    fn names_resolve_as_on_one_host() {
        compare(Carrier::Bridge, include_str!("names.txt"));
    }

    #[test]
    fn addresses_last_as_on_one_host() {
        compare(Carrier::Bridge, include_str!("addresses.txt"));
    }

    #[test]
    fn compose_projects_run_as_on_one_host() {
        compare(Carrier::Bridge, include_str!("compose.txt"));
    }

    #[test]
    fn keepalived_and_haproxy_find_their_peers_as_on_one_host() {
        compare(Carrier::Bridge, include_str!("clusters.txt"));
    }

    #[test]
    fn nginx_and_redis_survive_a_restart_of_their_backend_as_on_one_host() {
        compare(Carrier::Bridge, include_str!("restarts.txt"));
    }

    #[test]
    fn alertmanager_dnsmasq_unbound_and_postfix_meet_their_host_and_the_outside_as_on_plain_docker() {
        compare(Carrier::Bridge, include_str!("edge.txt"));
    }
}

/// Runs all scenarios of a table, and names those in which weft differs.
fn compare(carrier: Carrier, table: &str) {
    let weft_hosts = table.lines().filter_map(|line| line.get(..1)?.parse::<usize>().ok()).max().unwrap();
    let bed = Bed::up(weft_hosts + 1);
    let sites = Site::pair(&bed, carrier);
    let mut different = Vec::new();
    for scenario in table.split("\n## ").skip(1) {
        let (title, lines) = scenario.split_once('\n').unwrap();
        println!("## {title}");
        if thread::scope(|scope| scope.spawn(|| run(&sites, carrier, lines)).join()).is_err() {
            different.push(title);
        }
        on_both(&sites, Site::clear);
    }
    assert!(different.is_empty(), "weft differs from Docker's bridge: {different:#?}");
}

fn run(sites: &[Site<'_>; 2], carrier: Carrier, lines: &str) {
    let [reference, weft] = sites;
    let mut comment = "";
    for line in lines.lines().filter(|line| !line.is_empty()) {
        let (prompt, command) = line.split_once(' ').unwrap();
        let (host, kind) = prompt.split_at(1);
        if host == "#" {
            comment = command;
            continue;
        }
        let host = host.parse().unwrap();
        if kind == "$" {
            on_both(sites, |site| drop(site.run(host, command).success()));
            continue;
        }

        let is_exception = kind == "~" || kind == "!" && carrier == Carrier::Driver;
        assert!(!is_exception || MANUAL.contains(comment), "the manual does not say: {comment}");
        let expected = eventually(line, PROPAGATION_TIMEOUT, || reference.observe(host, command));
        println!("{line}\n{expected}");
        eventually(line, PROPAGATION_TIMEOUT, || {
            let seen = weft.observe(host, command)?;
            ensure((seen != expected) == is_exception, format!("on weft:\n{seen}\non the bridge:\n{expected}"))
        });
    }
}

fn on_both<'a>([reference, weft]: &[Site<'a>; 2], action: impl Fn(&Site<'a>) + Sync) {
    thread::scope(|scope| {
        scope.spawn(|| action(reference));
        action(weft);
    });
}
