//! `weft migrate`: moves a Weave Net cluster to weft, host by host, while its containers keep running.
//!
//! ```text
//!   host1: start            weft beside Weave Net: the one host that is in both networks
//!   host2, host3: move      Weave Net ends there, weft takes over its containers
//!   host1: finish           the same for the first host
//! ```
//! Containers keep their interfaces, addresses, MACs and names. Only one host may bridge the two networks: two would
//! create a forwarding loop.
//!
//! `found` reads what a host has, `settings` translates it, and `plan` says what becomes of it. `first_host`, `take_over`
//! and `back` are the steps. `addresses` keeps the two systems from giving out the same address; `names` and `oversize`
//! run on the first host while both exist.

mod addresses;
mod back;
mod boot;
mod first_host;
mod found;
mod names;
mod oversize;
mod plan;
mod record;
mod router;
mod settings;
mod take_over;
mod weave_net;

use anyhow::{Context, bail, ensure};
use clap::{Args, Subcommand};

use crate::caller::{Caller, Done};
use crate::output::count;
use crate::with_causes;
use found::Found;
use plan::Plan;
use record::Record;
use settings::Settings;
use take_over::Role;
use weave_net::ips;

/// Move a running Weave Net cluster to weft, host by host
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  weft migrate start --dry-run   what would become of this host's settings, containers and names
  weft migrate start             on the first host
  weft migrate move host1        on each other one, where host1 is the first
  weft migrate finish            on the first host, at the end")]
pub struct MigrateArgs {
    /// Change nothing: list each setting, container and name of this host, and what becomes of it
    #[arg(long, global = true)]
    pub dry_run: bool,
    /// Which step.
    #[command(subcommand)]
    pub step: Step,
}

/// The steps of a migration.
#[derive(Debug, Clone, Subcommand)]
pub enum Step {
    /// First, on one host: run weft beside Weave Net, and connect the two
    ///
    /// Containers of this host stay with Weave Net until `finish`. After a restart of the host, run it again.
    Start,
    /// Then on each other host, one after the other: replace Weave Net with weft
    ///
    /// Running containers keep their addresses, MACs and names, and notice a pause of about a second.
    /// A host that was left behind joins the same way after `finish`.
    Move {
        /// The host where `start` was run, as HOST[:PORT]
        #[arg(value_name = "FIRST_HOST")]
        first: String,
    },
    /// On a host that was moved: go back to Weave Net
    Back,
    /// Last, on the first host, when all others are moved: move it too
    Finish,
    /// Carry names and large packets between both networks; started by `start`
    #[command(hide = true)]
    Names,
}

pub(crate) async fn run(caller: &mut Caller, args: MigrateArgs) -> Done {
    match args.step {
        Step::Start => start(caller, args.dry_run).await,
        Step::Move { first } => move_host(caller, &first, args.dry_run).await,
        Step::Back => move_back(caller, args.dry_run).await,
        Step::Finish => finish(caller, args.dry_run).await,
        Step::Names if args.dry_run => Ok(()),
        Step::Names => first_host::mediate(&caller.client).await,
    }
}

async fn start(caller: &mut Caller, dry_run: bool) -> Done {
    // It runs already after a restart of Weave Net.
    let running = caller.client.network().await.ok();
    ensure!(running.as_ref().is_none_or(first_host::is_beside), RUNNING);
    let found = Found::detect().await?;
    let settings = Settings::of(&found.service, &found.report);
    if !announce(caller, &Plan::of(&found, &settings).await?, dry_run)? {
        return Ok(());
    }
    let port = first_host::port(&found.report);
    if running.is_none() {
        first_host::launch(&caller.client, &found, &settings).await?;
    }
    first_host::join(&caller.client).await?;
    caller.output.note(&format!(
        "this host is in both networks now. On each other host ({}), one after the other: `weft migrate move HOST:{port}`, where HOST is this one; then here: `weft migrate finish`. Until then `weft status` warns of the hosts that have not moved",
        found.report.neighbours().join(", ")
    ));
    Ok(())
}

async fn move_host(caller: &mut Caller, first: &str, dry_run: bool) -> Done {
    ensure!(caller.client.network().await.is_err(), RUNNING);
    let found = Found::detect().await?;
    let settings = Settings::of(&found.service, &found.report);
    if !announce(caller, &Plan::of(&found, &settings).await?, dry_run)? {
        return Ok(());
    }
    let (host, target) = first_host::find(first, &found.report).await?;
    let role = Role::Other { first: target };
    take_over(caller, &found, settings.with_peers([host]), &role).await
}

async fn finish(caller: &mut Caller, dry_run: bool) -> Done {
    let here = caller.client.status().await.ok();
    let here = here
        .filter(|report| first_host::is_beside(&report.network))
        .context("`weft migrate start` was not run on this host")?;
    let found = Found::detect().await?;
    let settings = Settings::of(&found.service, &found.report);
    let goes_on = announce(caller, &Plan::of(&found, &settings).await?, dry_run)?;
    let left = found.report.neighbours();
    ensure!(
        left.is_empty(),
        "these hosts are still on Weave Net: {}. Run `weft migrate move` there first",
        left.join(", ")
    );
    let absent = addresses::unmoved_owners(&found.report, &here);
    ensure!(
        absent.is_empty(),
        "these hosts own addresses in Weave Net, and have not moved: {}. Start Weave Net there and run `weft migrate move`. To go on without one, run `weave rmpeer NAME` here: it can still move later, but its addresses may be other containers' by then",
        absent.join(", ")
    );
    if !goes_on {
        return Ok(());
    }
    let connected = here.router.connections.iter().filter(|it| it.peer.is_some());
    let peers = ips(connected.map(|connection| &connection.address));
    take_over(caller, &found, settings.with_peers(peers), &Role::First).await
}

/// Prints a plan in a dry run, and otherwise what it loses; returns whether to carry it out.
fn announce(caller: &mut Caller, plan: &Plan, dry_run: bool) -> anyhow::Result<bool> {
    if dry_run {
        caller.show(plan, Plan::table)?;
    } else {
        caller.explain(&plan.warnings());
    }
    Ok(!dry_run)
}

async fn take_over(caller: &mut Caller, found: &Found, settings: Settings, role: &Role) -> Done {
    settings.write()?;
    let moved = take_over::run(&caller.client, found, &settings, role).await;
    let moved = moved.map_err(halfway)?;
    caller.explain(&moved.notes);
    let containers = count(moved.containers.len(), "container");
    let containers = [containers, moved.containers.join(", ")].join(": ");
    caller.output.note(&format!(
        "weft has taken over from Weave Net on this host, with {}. Its settings are in {}; `weft migrate back` goes back",
        containers.trim_end_matches([':', ' ']),
        weft_settings::file::USUAL
    ));
    if !moved.faults.is_empty() {
        bail!("not all has arrived: {}", moved.faults.join("; "));
    }
    Ok(())
}

async fn move_back(caller: &mut Caller, dry_run: bool) -> Done {
    let Some(record) = Record::read()? else {
        let network = caller.client.network().await;
        ensure!(
            network.is_ok_and(|network| first_host::is_beside(&network)),
            "this host was not moved by `weft migrate`: there is no {}",
            record::path().display()
        );
        if announce(caller, &Plan::of_leaving_first_host(), dry_run)? {
            back::from_beside(&caller.client).await?;
            caller.output.note("this host is in Weave Net's network alone again");
        }
        return Ok(());
    };
    let here = caller.client.status().await.ok();
    if announce(caller, &Plan::of_way_back(&record, here.as_ref()).await, dry_run)? {
        let notes = back::run(&caller.client, &record, here.as_ref()).await?;
        caller.explain(&notes);
        caller.output.note("Weave Net has this host again");
    }
    Ok(())
}

/// Weave Net's bridge, and weft's where a host has moved.
const BRIDGE: &str = "weave";
/// What Weave Net's bridge is called while weft has its name.
const OLD_BRIDGE: &str = "weave-old";
/// Weft's bridge on the first host, while Weave Net still has the other.
const SECOND_BRIDGE: &str = "weft";

/// Marks an error that leaves the host half migrated.
fn halfway(error: anyhow::Error) -> anyhow::Error {
    let text =
        format!("{}. The host is half moved: `weft migrate back` takes it back to Weave Net", with_causes(&error));
    error.context(text)
}

const RUNNING: &str = "weft runs on this host already. If it was only tried out, `weft reset` makes room for the move";
