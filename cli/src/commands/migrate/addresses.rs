//! Keeps weft and Weave Net from giving out the same address.
//!
//! In weft the first host owns the whole range, and with `--ipalloc-shared` hands over nothing unless it is asked for a
//! smaller subnet or an address. A host that moves asks for the parts that it had in Weave Net, which no other host
//! gives out there, and claims its containers' addresses. Only then does it give out any.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::ops::Range;
use std::time::Duration;

use anyhow::Context;
use tokio::task::JoinSet;
use tokio::time::timeout;
use weft_api::{CallError, Cidr, Client, ContainerId};
use weft_weave::cni;

use super::installation::Member;
use super::weave_net::{Allocation, Report};

/// The time that the first host may take to hand over addresses.
const ADDRESS_TRANSFER_TIMEOUT: Duration = Duration::from_secs(15);
/// The longest prefix of a subnet that weft allocates from.
const LONGEST_PREFIX: u8 = 30;
/// The maximum number of blocks that a host asks for; each takes two entries of the ring.
const MAX_BLOCKS: usize = 64;

/// Returns the subnets of the range in which this host's containers have addresses, apart from the default subnet.
pub(super) fn other_subnets(report: &Report, members: &[Member]) -> BTreeSet<Cidr> {
    let Some(ipam) = &report.ipam else {
        return BTreeSet::new();
    };
    members
        .iter()
        .flat_map(Member::addresses)
        .filter(|cidr| ipam.range.contains(cidr.addr()))
        .map(|cidr| cidr.subnet())
        .filter(|subnet| *subnet != ipam.default_subnet)
        .collect()
}

/// Returns this host's parts of the default subnet and of `others`, as blocks that the first host can hand over,
/// largest first.
pub(super) fn own_blocks(report: &Report, others: &BTreeSet<Cidr>) -> Vec<Cidr> {
    let Some(ipam) = &report.ipam else {
        return Vec::new();
    };
    let shortest = ipam.default_subnet.prefix() + 1;
    let mut blocks = BTreeSet::new();
    for part in report.parts().filter(|part| part.peer == report.router.name) {
        let Ok(first) = part.token.parse::<Ipv4Addr>() else {
            continue;
        };
        let start = u64::from(first.to_bits());
        for subnet in others.iter().chain([&ipam.default_subnet]).filter_map(span) {
            let end = subnet.end.min(start + u64::from(part.size));
            blocks.extend(aligned(start.max(subnet.start)..end, shortest).take(MAX_BLOCKS));
        }
    }

    let mut blocks = Vec::from_iter(blocks);
    blocks.retain(|block| block.prefix() <= LONGEST_PREFIX);
    blocks.sort_by_key(|block| block.prefix());
    blocks.truncate(MAX_BLOCKS);
    blocks
}

fn span(subnet: &Cidr) -> Option<Range<u64>> {
    let IpAddr::V4(first) = subnet.subnet().addr() else {
        return None;
    };
    let start = u64::from(first.to_bits());
    Some(start..start + u64::try_from(subnet.size()).ok()?)
}

/// Covers a span of addresses with subnets whose prefixes are at least this long.
fn aligned(mut span: Range<u64>, shortest: u8) -> impl Iterator<Item = Cidr> {
    std::iter::from_fn(move || {
        let fitting_bits = span.end.checked_sub(span.start)?.checked_ilog2()?;
        let bits = span.start.trailing_zeros().min(fitting_bits).min(32_u32.saturating_sub(shortest.into()));
        let first = Ipv4Addr::from_bits(span.start.try_into().ok()?);
        span.start += 1 << bits;
        Some(Cidr::of(first.into(), (32 - bits).try_into().ok()?))
    })
}

/// Acquires blocks from the first host, and returns whether all arrived. A request for one address brings its whole
/// block.
pub(super) async fn acquire(client: &Client, blocks: &[Cidr]) -> bool {
    let requests = blocks.iter().copied().map(|block| {
        let client = client.clone();
        async move {
            let holder = ContainerId::new(format!("weft:migrate:{block}")).ok()?;
            let allocated = timeout(ADDRESS_TRANSFER_TIMEOUT, client.allocate(&holder, Some(block))).await;
            client.free_all(&holder).await.ok()?;
            allocated.ok()?.ok()
        }
    });
    let results = JoinSet::from_iter(requests).join_all().await;
    results.iter().all(Option::is_some)
}

/// Returns whether Weave Net gave these addresses, through CNI or its API, to a container that is not Docker's.
pub(super) fn is_foreign(owned: &Allocation, docker_ids: &BTreeSet<String>) -> bool {
    let id = owned.container.as_str();
    !docker_ids.contains(id) && id != "weave:expose" && id.parse::<IpAddr>().is_err()
}

/// Claims the addresses of containers that are not Docker's, and returns a sentence for each address that is refused.
pub(super) async fn claim_foreign(client: &Client, foreign: &[Allocation]) -> anyhow::Result<Vec<String>> {
    let mut faults = Vec::new();
    for Allocation { container, addrs } in foreign {
        let holder = cni::holder(container)?;
        for cidr in addrs {
            let claimed = timeout(ADDRESS_TRANSFER_TIMEOUT, client.claim(&holder, *cidr)).await;
            match claimed.with_context(|| format!("the owner of {cidr} does not answer"))? {
                Err(error @ CallError::Refused { status: ..500, .. }) => {
                    faults.push(format!("{cidr} of {container} is not reserved: {error}"));
                }
                claimed => drop(claimed?),
            }
        }
    }
    Ok(faults)
}

/// Returns the other owners in Weave Net's ring that weft does not know, as `NAME(NICKNAME)`. A host keeps its nickname
/// when it moves; an owner without one is matched with any weft host that no other owner matches.
pub(super) fn unmoved_owners(theirs: &Report, ours: &weft_api::Report) -> Vec<String> {
    let peers = ours.router.peers.iter().map(|peer| (peer.name, &peer.nickname));
    let owners = ours.all_pools().flat_map(|pool| &pool.owners);
    let mut known: BTreeMap<_, _> = peers.chain(owners.map(|owner| (owner.peer, &owner.nickname))).collect();
    known.remove(&ours.router.name);
    unmatched(theirs, known.into_values().map(String::as_str).collect())
}

fn unmatched(theirs: &Report, mut moved: Vec<&str>) -> Vec<String> {
    let others = theirs.parts().filter(|part| part.peer != theirs.router.name);
    let mut owners: BTreeMap<_, _> = others.map(|part| (&part.peer, part.nickname.as_str())).collect();
    owners.retain(|_, nickname| {
        let Some(index) = moved.iter().position(|moved| moved == nickname) else {
            return true;
        };
        moved.swap_remove(index);
        false
    });
    owners.retain(|_, nickname| !nickname.is_empty() || moved.pop().is_none());
    owners.iter().map(|(peer, nickname)| format!("{peer}({nickname})")).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Builds the report of the peer `a`. Each part has its first address, its size, and its owner's name and nickname.
    fn report(default_subnet: &str, parts: &[(&str, u32, &str, &str)]) -> Report {
        let entries = parts.iter().map(
            |(token, size, peer, nickname)| json!({ "Token": token, "Size": size, "Peer": peer, "Nickname": nickname }),
        );
        let report = json!({
            "Router": { "Name": "a", "NickName": "h1", "Port": 6783 },
            "IPAM": { "Range": "10.2.0.0/16", "DefaultSubnet": default_subnet, "Entries": Vec::from_iter(entries) },
        });
        serde_json::from_value(report).unwrap()
    }

    fn blocks(report: &Report, others: &[&str]) -> String {
        let others = others.iter().map(|text| text.parse().unwrap()).collect();
        weft_terminal::output::joined(own_blocks(report, &others), " ")
    }

    #[test]
    fn a_host_asks_for_all_its_parts_and_no_others() {
        let parts = [
            ("10.2.0.0", 80, "b", ""),
            ("10.2.0.80", 49, "a", ""),
            ("10.2.0.129", 127, "b", ""),
            ("10.2.1.0", 256, "a", ""),
        ];
        assert_eq!(blocks(&report("10.2.0.0/16", &parts), &[]), "10.2.1.0/24 10.2.0.96/27 10.2.0.80/28");
    }

    #[test]
    fn blocks_are_smaller_than_the_default_subnet_and_in_subnets_that_are_used() {
        let report = report("10.2.1.0/24", &[("10.2.0.0", 1 << 15, "a", "")]);
        assert_eq!(blocks(&report, &[]), "10.2.1.0/25 10.2.1.128/25");
        assert_eq!(blocks(&report, &["10.2.7.0/26", "10.2.200.0/26"]), "10.2.1.0/25 10.2.1.128/25 10.2.7.0/26");
    }

    #[test]
    fn owners_that_have_not_moved_are_named() {
        let owners = [("a", "h1"), ("b", "h2"), ("c", "h2"), ("d", ""), ("b", "h2")];
        let report = report("10.2.0.0/16", &owners.map(|(peer, name)| ("", 1, peer, name)));
        assert_eq!(unmatched(&report, vec!["h2"]), ["c(h2)", "d()"]);
        assert_eq!(unmatched(&report, vec!["h2", "h4"]), ["c(h2)"]);
        assert!(unmatched(&report, vec!["h4", "h2", "h2"]).is_empty());
    }
}
