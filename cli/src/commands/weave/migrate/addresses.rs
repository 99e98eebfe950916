//! Keeps weft and Weave Net from giving out the same address.
//!
//! In weft the first host owns the whole range, and with `--ipalloc-shared` parts with nothing unless it is asked for a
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

use super::found::Member;
use super::weave_net::{Owned, Report};
use crate::commands::weave::cni;

/// How long the first host may take to part with addresses.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The longest prefix of a subnet that weft allocates from.
const LONGEST_PREFIX: u8 = 30;
/// How many blocks a host asks for; each takes two entries of the ring.
const MAX_BLOCKS: usize = 64;

/// The subnets in which this host's containers have addresses of the range, apart from the default one.
pub(super) fn other_subnets(report: &Report, members: &[Member]) -> BTreeSet<Cidr> {
    let Some(ipam) = &report.ipam else {
        return BTreeSet::new();
    };
    let addresses = members.iter().flat_map(Member::addresses);
    let inside = addresses.filter(|cidr| ipam.range.contains(cidr.addr()));
    let subnets = inside.map(|cidr| cidr.subnet());
    subnets.filter(|subnet| *subnet != ipam.default_subnet).collect()
}

/// This host's parts of the default subnet and of these others, as blocks that the first host parts with; the largest
/// first.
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
        let room = span.end.checked_sub(span.start)?.checked_ilog2()?;
        let bits = span.start.trailing_zeros().min(room);
        let bits = bits.min(32_u32.saturating_sub(shortest.into()));
        let first = Ipv4Addr::from_bits(span.start.try_into().ok()?);
        span.start += 1 << bits;
        Some(Cidr::of(first.into(), (32 - bits).try_into().ok()?))
    })
}

/// Acquires these blocks; returns whether all came. A request for one address brings the whole block.
pub(super) async fn acquire(client: &Client, blocks: &[Cidr]) -> bool {
    let asking = blocks.iter().copied().map(|block| {
        let client = client.clone();
        async move {
            let holder = ContainerId::new(format!("weft:migrate:{block}")).ok()?;
            let asked = timeout(TIMEOUT, client.allocate(&holder, Some(block))).await;
            client.free_all(&holder).await.ok()?;
            asked.ok()?.ok()
        }
    });
    let answers = JoinSet::from_iter(asking).join_all().await;
    answers.iter().all(Option::is_some)
}

/// Whether Weave Net gave these addresses to something that Docker does not have, through CNI or its API.
pub(super) fn is_foreign(owned: &Owned, dockers: &BTreeSet<String>) -> bool {
    let id = owned.container.as_str();
    !dockers.contains(id) && id != "weave:expose" && id.parse::<IpAddr>().is_err()
}

/// Claims the addresses of such holders, and returns a sentence for each one that is refused.
pub(super) async fn claim_foreign(client: &Client, foreign: &[Owned]) -> anyhow::Result<Vec<String>> {
    let mut faults = Vec::new();
    for Owned { container, addrs } in foreign {
        let holder = cni::holder(container)?;
        for cidr in addrs {
            let claimed = timeout(TIMEOUT, client.claim(&holder, *cidr)).await;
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

/// The other owners in Weave Net's ring that weft does not know, as `NAME(NICKNAME)`. A host keeps its nickname when it
/// moves; an owner without one stands for any host of weft's that no other accounts for.
pub(super) fn unmoved_owners(theirs: &Report, ours: &weft_api::Report) -> Vec<String> {
    let peers = ours.router.peers.iter().map(|it| (it.name, &it.nickname));
    let owners = ours.all_pools().flat_map(|pool| &pool.owners);
    let mut known: BTreeMap<_, _> = peers.chain(owners.map(|it| (it.peer, &it.nickname))).collect();
    known.remove(&ours.router.name);
    unmatched(theirs, known.into_values().map(String::as_str).collect())
}

fn unmatched(theirs: &Report, mut moved: Vec<&str>) -> Vec<String> {
    let others = theirs.parts().filter(|part| part.peer != theirs.router.name);
    let mut owners: BTreeMap<_, _> = others.map(|it| (&it.peer, it.nickname.as_str())).collect();
    owners.retain(|_, nickname| {
        let found = moved.iter().position(|moved| moved == nickname);
        found.map(|at| moved.swap_remove(at)).is_none()
    });
    owners.retain(|_, nickname| !nickname.is_empty() || moved.pop().is_none());
    let named = owners.iter().map(|(peer, nickname)| format!("{peer}({nickname})"));
    named.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The report of the peer `a`; each part is its first address, its size, its owner and that one's nickname.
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
        crate::output::joined(own_blocks(report, &others), " ")
    }

    #[test]
    fn a_host_asks_for_all_its_parts_and_no_others() {
        let parts = [
            ("10.2.0.0", 80, "b", ""),
            ("10.2.0.80", 49, "a", ""),
            ("10.2.0.129", 127, "b", ""),
            ("10.2.1.0", 256, "a", ""),
        ];
        let found = blocks(&report("10.2.0.0/16", &parts), &[]);
        assert_eq!(found, "10.2.1.0/24 10.2.0.96/27 10.2.0.80/28");
    }

    #[test]
    fn blocks_are_smaller_than_the_default_subnet_and_in_subnets_that_are_used() {
        let report = report("10.2.1.0/24", &[("10.2.0.0", 1 << 15, "a", "")]);
        assert_eq!(blocks(&report, &[]), "10.2.1.0/25 10.2.1.128/25");
        let found = blocks(&report, &["10.2.7.0/26", "10.2.200.0/26"]);
        assert_eq!(found, "10.2.1.0/25 10.2.1.128/25 10.2.7.0/26");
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
