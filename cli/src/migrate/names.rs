//! Names on both sides while a cluster moves: containers on weft are found by those on Weave Net, and the other way
//! round.
//!
//! A look compares both tables and makes the differences good. What came from the other side is registered for a
//! holder of its own, by which it is known, and never goes back.

use std::collections::BTreeSet;
use std::fs::File;
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use weft_api::types::{AddName, RemoveNames};
use weft_api::{CallError, Client, ContainerId};

use super::weave_net::WeaveNet;

/// Who holds Weave Net's names here, and ours there.
const THEIRS: &str = "weave-net";
const OURS: &str = "weft";
const INTERVAL: Duration = Duration::from_secs(2);
/// The migration counts as finished after this long without one of the two routers.
const OVER: Duration = Duration::from_secs(120);

/// A name with the domain and a dot behind, and what it stands for.
type Record = (String, IpAddr);

/// Keeps both tables alike as long as both routers run, unless another process does.
pub(super) async fn keep(router: &Client, weave: &WeaveNet) {
    let lock = File::create(router.socket().with_file_name("migrate.lock"));
    let Some(_lock) = lock.ok().filter(|lock| lock.try_lock().is_ok()) else {
        return;
    };
    let mut last = Instant::now();
    while last.elapsed() < OVER {
        // One that is started anew is back in a moment.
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
        let names = there
            .names()
            .filter(move |name| (name.container == OURS) == ours);
        names.filter_map(|name| Some((name.hostname.clone(), name.address.parse().ok()?)))
    };
    let (told, theirs): (BTreeSet<Record>, BTreeSet<Record>) =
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
    for gone in told.difference(&own) {
        weave.call("DELETE", &path(gone)).await?;
    }
    for new in own.difference(&told).filter(|new| !theirs.contains(new)) {
        weave.call("PUT", &path(new)).await?;
    }
    Ok(())
}
