//! Names during a migration: a host's own are carried over when it moves, and the first host keeps both systems' tables
//! alike meanwhile.
//!
//! Each pass compares the two tables and fixes the differences. Imported names are registered under a dedicated holder,
//! which identifies them, so they are never copied back.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use weft_api::types::{AddName, RemoveNames};
use weft_api::{CallError, Called, Client, ContainerId};

use super::SECOND_BRIDGE;
use super::weave_net::{Report, WeaveNet};
use crate::commands::weave;

/// The holders of Weave Net's names in weft, and of weft's names in Weave Net.
const THEIRS: &str = "weave-net";
const OURS: &str = "weft";
/// The shortest time between two passes. Hosts that have not moved miss the names of one that moves for this long.
const INTERVAL: Duration = Duration::from_millis(200);
const MAX_INTERVAL: Duration = Duration::from_secs(2);
/// The pause is at least this many times as long as the router took to report, which spares those of a large cluster.
const REST: u32 = 4;
/// The migration counts as given up after this long without one of the two routers.
const OVER: Duration = Duration::from_secs(120);
/// How many names are added or removed at a time, so that they share the router's writes to its disk.
const AT_ONCE: usize = 32;

/// A fully qualified name with its trailing dot, and its address.
type Record = (String, IpAddr);

/// The names that were registered on this host, without those that were imported from weft.
pub(super) fn own(report: &Report) -> Vec<AddName> {
    let names = report.names();
    let own = names.filter(|name| name.origin == report.router.name && name.container != OURS);
    let records = own.filter_map(|name| {
        Some(AddName {
            name: name.hostname.clone(),
            container: ContainerId::new(weave::holder(&name.container)).ok()?,
            addr: name.address.parse().ok()?,
        })
    });
    records.collect()
}

/// Registers names with weft, and returns a sentence for each one that it refuses for good.
pub(super) async fn bring(router: &Client, names: &[AddName]) -> Called<Vec<String>> {
    let mut faults = Vec::new();
    for names in names.chunks(AT_ONCE) {
        let adding = names.iter().cloned().map(|record| {
            let router = router.clone();
            async move { (router.add_name(&record).await, record.name) }
        });
        for (added, name) in JoinSet::from_iter(adding).join_all().await {
            match added {
                Err(error @ CallError::Refused { status: ..500, .. }) => {
                    faults.push(format!("the name {name} is lost: {error}"));
                }
                added => drop(added?),
            }
        }
    }
    Ok(faults)
}

/// Keeps both tables alike until weft has replaced Weave Net on this host.
pub(super) async fn sync(router: &Client, weave: &WeaveNet) {
    let mut last = Instant::now();
    while last.elapsed() < OVER {
        let begin = Instant::now();
        let here = router.status().await;
        let pause = INTERVAL.max(begin.elapsed() * REST).min(MAX_INTERVAL);
        // A router that restarts is back in a moment.
        if let Ok(here) = here {
            if here.network.bridge != SECOND_BRIDGE {
                return;
            }
            if exchange(router, &here, weave).await.is_ok() {
                last = Instant::now();
            }
        }
        sleep(pause).await;
    }
}

/// Forgets the names that were imported from Weave Net.
pub(super) async fn forget(router: &Client) -> anyhow::Result<()> {
    if router.network().await?.domain.is_none() {
        return Ok(());
    }
    let theirs = RemoveNames { container: Some(ContainerId::new(THEIRS)?), ..RemoveNames::default() };
    router.remove_names(&theirs).await?;
    Ok(())
}

async fn exchange(router: &Client, here: &weft_api::Report, weave: &WeaveNet) -> anyhow::Result<()> {
    let there = weave.report().await?;
    let names = || here.dns.iter().flat_map(|dns| &dns.entries);
    let record = |name: &weft_api::report::Name| (name.name.clone(), name.address);
    let is_theirs = |name: &&weft_api::report::Name| name.container.as_str() == THEIRS;
    let taken: BTreeSet<Record> = names().filter(is_theirs).map(record).collect();
    let own: BTreeSet<Record> = names().filter(|name| !is_theirs(name)).map(record).collect();

    let of = |ours: bool| {
        there
            .names()
            .filter(move |name| (name.container == OURS) == ours)
            .filter_map(|name| Some((name.hostname.clone(), name.address.parse().ok()?)))
    };
    let (published, theirs): (BTreeSet<Record>, BTreeSet<Record>) = (of(true).collect(), of(false).collect());

    for (name, addr) in published.difference(&own) {
        weave.name("DELETE", OURS, (name, *addr)).await?;
    }
    // Weave Net has IPv4 only.
    let is_new = |new: &&Record| new.1.is_ipv4() && !theirs.contains(new);
    for (name, addr) in own.difference(&published).filter(is_new) {
        weave.name("PUT", OURS, (name, *addr)).await?;
    }

    let holder = ContainerId::new(THEIRS)?;
    let gone = Vec::from_iter(taken.difference(&theirs).cloned());
    for gone in gone.chunks(AT_ONCE) {
        let removing = gone.iter().cloned().map(|(name, addr)| {
            let filter = RemoveNames {
                name: Some(name),
                container: Some(holder.clone()),
                addr: Some(addr),
                ..RemoveNames::default()
            };
            let router = router.clone();
            async move { router.remove_names(&filter).await }
        });
        JoinSet::from_iter(removing).join_all().await;
    }
    let new = theirs.difference(&taken).filter(|new| !own.contains(new));
    let new = new.cloned().map(|(name, addr)| AddName { name, container: holder.clone(), addr });
    // What has failed is tried again in the next pass.
    bring(router, &Vec::from_iter(new)).await?;
    Ok(())
}
