//! Keeps the bridges of container engines apart from weft's, on a host that routes for both. The rules are part of
//! [`super::expose`].
//!
//! A container on such a bridge was never attached, so it must not reach the network through its host.

use crate::nft::Field::{Iifname, Oifname};
use crate::nft::{Rule, Set, Table, Type};

/// The bridges of Docker and swarm that have fixed names.
const DOCKER_NAMES: [&str; 2] = ["docker0", "docker_gwbridge"];
/// The bridges of Nomad and nerdctl, and the default one of the CNI plugin `bridge`.
const OTHER_NAMES: [&str; 3] = ["nomad", "nerdctl0", "cni0"];
/// The prefixes of the names of podman's bridges, with netavark and with CNI. A number follows.
const PREFIXES: [&str; 2] = ["podman", "cni-podman"];
/// The name of the set of engines' bridges that are not matched by a prefix.
const SET: &str = "engine_bridges";

/// Adds the set of bridges, and returns the rules that drop what passes between them and weft's `bridge`. Bridges with
/// a known name are covered before they exist; the others are found among the host's `links`.
pub(super) fn separate(table: &mut Table, bridge: &str, links: &[String]) -> Vec<Rule> {
    let of_networks = links.iter().filter(|link| is_of_network(link));
    let names = of_networks.map(String::as_str).chain(DOCKER_NAMES).chain(OTHER_NAMES);
    table.add_set(SET, Set::new([Type::Ifname]).with_keys(names));

    let mut rules = Vec::new();
    for (ours, theirs) in [(Iifname, Oifname), (Oifname, Iifname)] {
        // The operator may have given weft's bridge one of these names.
        let routed = Rule::new().eq(ours, bridge).ne(theirs, bridge);
        rules.push(routed.clone().in_set([theirs], SET).drop());
        rules.extend(PREFIXES.map(|prefix| routed.clone().starts_with(theirs, prefix).drop()));
    }
    rules
}

/// Returns whether a link has a name that Docker gives its bridges. nerdctl names those of its networks alike.
pub fn is_of_docker(link: &str) -> bool {
    DOCKER_NAMES.contains(&link) || is_of_network(link)
}

/// Returns whether a link is the bridge of a network of Docker or nerdctl: `br-` and the start of the network's id.
fn is_of_network(link: &str) -> bool {
    link.strip_prefix("br-").is_some_and(|id| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
}
