//! Synchronizes names during a migration, so that containers on weft and on Weave Net can resolve each other.
//!
//! Each pass compares the two tables and fixes the differences. Imported names are registered under a dedicated holder,
//! which identifies them, so they are never copied back.

use std::collections::BTreeSet;
use std::fs::File;
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use weft_api::types::{AddName, RemoveNames};
use weft_api::{CallError, Client, ContainerId};
use weft_linux::files::try_lock;

use super::weave_net::WeaveNet;

/// The holders of Weave Net's names in weft, and of weft's names in Weave Net.
const THEIRS: &str = "weave-net";
const OURS: &str = "weft";
const INTERVAL: Duration = Duration::from_secs(2);
/// The migration counts as finished after this long without one of the two routers.
const OVER: Duration = Duration::from_secs(120);

/// A fully qualified name with its trailing dot, and its address.
type Record = (String, IpAddr);

/// Keeps both tables in sync while both routers run, unless another process already does.
pub(super) async fn sync(router: &Client, weave: &WeaveNet) {
    let lock = File::create(router.socket().with_file_name("migrate.lock"));
    let Some(_lock) = lock.ok().filter(|lock| try_lock(lock).unwrap_or(false)) else {
        return;
    };
    let mut last = Instant::now();
    while last.elapsed() < OVER {
        // A router that restarts is back in a moment.
        if exchange(router, weave).await.is_ok() {
            last = Instant::now();
        }
        sleep(INTERVAL).await;
    }
}

/// Forgets the names of Weave Net's containers.
pub(super) async fn forget(router: &Client) -> Result<(), CallError> {
    let theirs = RemoveNames {
        container: Some(ContainerId::new(THEIRS).unwrap_or_else(|_| ContainerId::external())),
        ..RemoveNames::default()
    };
    router.remove_names(&theirs).await.map(drop)
}

async fn exchange(router: &Client, weave: &WeaveNet) -> anyhow::Result<()> {
    let (here, there) = (router.status().await?, weave.report().await?);
    let names = || here.dns.iter().flat_map(|dns| &dns.entries);
    let record = |name: &weft_api::report::Name| (name.name.clone(), name.address);
    let is_theirs = |name: &&weft_api::report::Name| name.container.as_str() == THEIRS;
    let taken: BTreeSet<Record> = names().filter(is_theirs).map(record).collect();
    let own: BTreeSet<Record> = names()
        .filter(|name| !is_theirs(name))
        .map(record)
        .collect();

    let of = |ours: bool| {
        there
            .names()
            .filter(move |name| (name.container == OURS) == ours)
            .filter_map(|name| Some((name.hostname.clone(), name.address.parse().ok()?)))
    };
    let (published, theirs): (BTreeSet<Record>, BTreeSet<Record>) =
        (of(true).collect(), of(false).collect());

    let holder = ContainerId::new(THEIRS).unwrap_or_else(|_| ContainerId::external());
    for (name, addr) in taken.difference(&theirs) {
        let gone = RemoveNames {
            name: Some(name.clone()),
            container: Some(holder.clone()),
            addr: Some(*addr),
            ..RemoveNames::default()
        };
        router.remove_names(&gone).await?;
    }
    for (name, addr) in theirs
        .difference(&taken)
        .filter(|record| !own.contains(record))
    {
        let new = AddName {
            name: name.clone(),
            container: holder.clone(),
            addr: *addr,
        };
        router.add_name(&new).await?;
    }
    let path = |(name, addr): &Record| format!("/name/{OURS}/{addr}?fqdn={name}");
    for gone in published.difference(&own) {
        weave.call("DELETE", &path(gone)).await?;
    }
    for new in own
        .difference(&published)
        .filter(|new| !theirs.contains(new))
    {
        weave.call("PUT", &path(new)).await?;
    }
    Ok(())
}
