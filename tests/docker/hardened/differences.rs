//! The cells in which weft may differ from Docker's bridge, each with its reason in the words of the manual.

use weft_rules::nft::Ip;

use super::WithIpv6;
use super::table::Outcome::{self, Answered, Closed};
use super::table::{Cell, Party, Source, Table, Way};

const MANUAL: &str = include_str!("../../../docs/reference/docker.md");

/// Describes each cell that differs without a reason. Only the projects `on_driver` have any.
pub(super) fn unlisted(docker: &Table, weft: &Table, on_driver: Option<WithIpv6>) -> Vec<String> {
    let mut unlisted = Vec::new();
    for (cell, expected) in docker.iter().filter(|(cell, expected)| weft[cell] != **expected) {
        match on_driver.and_then(|ipv6| reason(cell, docker, weft[cell], ipv6)) {
            Some(reason) => assert!(MANUAL.contains(reason), "the manual does not say: {reason}"),
            None => unlisted.push(format!("{cell:?}: {expected:?} on Docker's bridge, {:?} on weft", weft[cell])),
        }
    }
    unlisted
}

fn reason(cell: &Cell, docker: &Table, on_weft: Outcome, ipv6: WithIpv6) -> Option<&'static str> {
    let is_among_containers = cell.from.is_container() && cell.to.is_container();
    let is_within_project = is_among_containers && (cell.from == Party::Other) == (cell.to == Party::Other);
    match (cell.way, docker[cell], on_weft) {
        (_, _, Closed) if ipv6 == WithIpv6::First && cell.to == Party::Other && cell.ip == Ip::V6 => {
            Some("the ports of containers without IPv6 refuse IPv6 clients")
        }
        (Way::Direct, _, Closed) if is_among_containers && !is_within_project => {
            Some("Containers of different networks never reach each other's addresses")
        }
        (Way::Published, Answered(Source::Client), Answered(Source::Gateway)) if is_within_project => {
            Some("a container that calls a neighbour's published port appears as the gateway")
        }
        // The same client must reach the same port over IPv4 on Docker's bridge.
        (Way::Direct, Closed, _) if is_within_project && docker[&Cell { ip: Ip::V4, ..*cell }] == on_weft => {
            Some("Containers of one network reach each other over IPv6 as over IPv4")
        }
        _ => None,
    }
}
