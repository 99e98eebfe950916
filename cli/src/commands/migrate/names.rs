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
use weft_weave as weave;

use super::SECOND_BRIDGE;
use super::weave_net::{Report, WeaveNet};

/// The holder under which Weave Net's names are registered in weft.
const HOLDER_IN_WEFT: &str = "weave-net";
/// The holder under which weft's names are registered in Weave Net.
const HOLDER_IN_WEAVE: &str = "weft";
/// The shortest time between two passes. Hosts that have not moved miss the names of one that moves for this long.
const MIN_SYNC_INTERVAL: Duration = Duration::from_millis(200);
const MAX_SYNC_INTERVAL: Duration = Duration::from_secs(2);
/// The pause between passes is this many times as long as the router took to report, to limit the load in a large
/// cluster.
const SYNC_PAUSE_FACTOR: u32 = 4;
/// The time without a successful pass after which the migration is considered abandoned, and the sync stops.
const ABANDONED_AFTER: Duration = Duration::from_secs(120);
/// The number of names that are added or removed at a time, so that they share the router's writes to its disk.
const NAME_BATCH_SIZE: usize = 32;

/// A fully qualified name with its trailing dot, and its address.
type Record = (String, IpAddr);

/// Returns the names that were registered with Weave Net on this host, without those that were imported from weft.
pub(super) fn own(report: &Report) -> Vec<AddName> {
    report
        .names()
        .filter(|name| name.origin == report.router.name && name.container != HOLDER_IN_WEAVE)
        .filter_map(|name| {
            Some(AddName {
                name: name.hostname.clone(),
                container: ContainerId::new(weave::to_weft_holder(&name.container)).ok()?,
                addr: name.address.parse().ok()?,
            })
        })
        .collect()
}

/// Registers names with weft, and returns a sentence for each one that it refuses for good.
pub(super) async fn register(router: &Client, names: &[AddName]) -> Called<Vec<String>> {
    let mut faults = Vec::new();
    for names in names.chunks(NAME_BATCH_SIZE) {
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

/// Keeps the names of weft and Weave Net in sync until weft has replaced Weave Net on this host.
pub(super) async fn sync(router: &Client, weave: &WeaveNet) {
    let mut last_sync = Instant::now();
    while last_sync.elapsed() < ABANDONED_AFTER {
        let started = Instant::now();
        let here = router.status().await;
        let pause = MIN_SYNC_INTERVAL.max(started.elapsed() * SYNC_PAUSE_FACTOR).min(MAX_SYNC_INTERVAL);
        // A router that restarts is back in a moment.
        if let Ok(here) = here {
            if here.network.bridge != SECOND_BRIDGE {
                return;
            }
            if exchange(router, &here, weave).await.is_ok() {
                last_sync = Instant::now();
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
    let theirs = RemoveNames { container: Some(ContainerId::new(HOLDER_IN_WEFT)?), ..RemoveNames::default() };
    router.remove_names(&theirs).await?;
    Ok(())
}

/// Runs one pass of the sync: copies each system's own names to the other, and removes stale copies.
async fn exchange(router: &Client, here: &weft_api::Report, weave: &WeaveNet) -> anyhow::Result<()> {
    let there = weave.report().await?;

    let mut imported = BTreeSet::<Record>::new();
    let mut own = BTreeSet::<Record>::new();
    for entry in here.dns.iter().flat_map(|dns| &dns.entries) {
        let records = if entry.container.as_str() == HOLDER_IN_WEFT { &mut imported } else { &mut own };
        records.insert((entry.name.clone(), entry.address));
    }

    let mut published = BTreeSet::<Record>::new();
    let mut theirs = BTreeSet::<Record>::new();
    for entry in there.names() {
        let Ok(address) = entry.address.parse() else {
            continue;
        };
        let records = if entry.container == HOLDER_IN_WEAVE { &mut published } else { &mut theirs };
        records.insert((entry.hostname.clone(), address));
    }

    for (name, addr) in published.difference(&own) {
        weave.name("DELETE", HOLDER_IN_WEAVE, (name, *addr)).await?;
    }
    // Weave Net has IPv4 only.
    for (name, addr) in own.difference(&published).filter(|record| record.1.is_ipv4() && !theirs.contains(record)) {
        weave.name("PUT", HOLDER_IN_WEAVE, (name, *addr)).await?;
    }

    let holder = ContainerId::new(HOLDER_IN_WEFT)?;
    let stale = Vec::from_iter(imported.difference(&theirs).cloned());
    for batch in stale.chunks(NAME_BATCH_SIZE) {
        let removing = batch.iter().cloned().map(|(name, addr)| {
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
    let new: Vec<_> = theirs
        .difference(&imported)
        .filter(|record| !own.contains(record))
        .cloned()
        .map(|(name, addr)| AddName { name, container: holder.clone(), addr })
        .collect();
    // The next pass retries the names that fail.
    register(router, &new).await?;
    Ok(())
}
