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
//! `installation` reads what a host has, `settings` translates it, and `plan` says what becomes of it. `first_host`,
//! `take_over` and `back` carry out the steps. Each keeps a journal (`record`, `snapshot`) until its check has passed,
//! so the same command completes a step that was interrupted. `addresses` keeps the two systems from giving out the
//! same address; `names` and `oversize` run on the first host while both exist.

mod addresses;
mod back;
mod boot;
mod first_host;
mod installation;
mod masquerade;
mod names;
mod oversize;
mod plan;
mod record;
mod router;
mod settings;
mod snapshot;
mod take_over;
mod weave_net;

use anyhow::{Context, bail, ensure};
use clap::{Args, Subcommand};
use weft_api::Client;
use weft_api::codes::Code;
use weft_linux::Netlink;
use weft_terminal::caller::{Caller, CommandResult};
use weft_terminal::output::{count, with_causes};
use weft_wire::weave::BRIDGE;

use first_host::FirstHost;
use installation::{Installation, open_docker};
use plan::{Phase, Plan};
use record::{Journal, WeaveNetRecord};
use settings::Settings;
use snapshot::{WeaveSnapshot, WeftSnapshot, Workloads};
use weave_net::ips;

/// The name of Weave Net's bridge while weft's has taken its place.
const OLD_BRIDGE: &str = "weave-old";
/// Weft's bridge on the first host, while Weave Net still has the other.
const SECOND_BRIDGE: &str = "weft";

const ALREADY_RUNNING: &str =
    "weft runs on this host already. If it was only tried out, `weft reset` makes room for the move";

/// Move a running Weave Net cluster to weft, host by host
///
/// If a step is interrupted or fails, run it again: it does what is still missing.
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
    /// The step to run.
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

pub(crate) async fn run(caller: &mut Caller, args: MigrateArgs) -> CommandResult {
    match args.step {
        Step::Start => start(caller, args.dry_run).await,
        Step::Move { first } => move_host(caller, &first, args.dry_run).await,
        Step::Back => move_back(caller, args.dry_run).await,
        Step::Finish => finish(caller, args.dry_run).await,
        Step::Names if args.dry_run => Ok(()),
        Step::Names => first_host::mediate(&caller.client).await,
    }
}

/// Adds to an error how to go on, if this host is in the middle of a migration step.
pub(crate) fn with_advice(error: anyhow::Error) -> anyhow::Error {
    let Ok(Some(journal)) = Journal::read() else {
        return error;
    };
    let text = format!("{}. {}", with_causes(&error), journal.advice());
    error.context(text)
}

async fn start(caller: &mut Caller, dry_run: bool) -> CommandResult {
    match Journal::read()? {
        None | Some(Journal::Start) => {}
        Some(other) => bail!(other.advice()),
    }
    // The router runs already after an interrupted `start`, and after a restart of Weave Net.
    let running = caller.client.network().await.ok();
    ensure!(running.as_ref().is_none_or(first_host::is_beside), ALREADY_RUNNING);
    let installation = Installation::detect().await?;
    let settings = Settings::of(&installation.service, &installation.report);
    if !announce(caller, &Plan::of(&installation, &settings, Phase::BeforeFinish).await?, dry_run)? {
        return Ok(());
    }

    Journal::Start.write()?;
    first_host::start(caller, &installation, &settings).await.map_err(with_advice)?;
    end_step(&caller.client).await?;
    caller.output.note(&format!(
        "this host is in both networks now. On each other host ({}), one after the other: `weft migrate move HOST:{}`, where HOST is this one; then here: `weft migrate finish`",
        installation.report.neighbours().join(", "),
        first_host::port(&installation.report),
    ));
    Ok(())
}

async fn move_host(caller: &mut Caller, first: &str, dry_run: bool) -> CommandResult {
    if resume(caller, Some(first), dry_run).await? {
        return Ok(());
    }
    ensure!(caller.client.network().await.is_err(), ALREADY_RUNNING);
    let installation = detect_for_take_over().await?;
    let settings = Settings::of(&installation.service, &installation.report);
    let first = FirstHost::find(first, &installation.report).await;
    let has_finished = first.as_ref().is_ok_and(|first| first.has_finished);
    let mut plan =
        Plan::of(&installation, &settings, if has_finished { Phase::Final } else { Phase::BeforeFinish }).await?;
    if dry_run && let Err(error) = &first {
        plan.add_unreachable_first_host(&with_causes(error));
    }
    if !announce(caller, &plan, dry_run)? {
        return Ok(());
    }

    let first = first?;
    let settings = settings.with_peers([first.host]);
    let (record, snapshot) = take_over::prepare(caller, &installation, &settings, Some(first.target)).await?;
    complete_take_over(caller, &record, snapshot).await
}

async fn finish(caller: &mut Caller, dry_run: bool) -> CommandResult {
    if resume(caller, None, dry_run).await? {
        return Ok(());
    }
    let here = caller
        .client
        .status()
        .await
        .ok()
        .filter(|report| first_host::is_beside(&report.network))
        .context("`weft migrate start` was not run on this host")?;
    let installation = detect_for_take_over().await?;
    let settings = Settings::of(&installation.service, &installation.report);
    let continues = announce(caller, &Plan::of(&installation, &settings, Phase::Final).await?, dry_run)?;
    ensure_all_have_moved(&caller.client, &installation, &here).await?;
    if !continues {
        return Ok(());
    }

    let connected = here.router.connections.iter().filter(|connection| connection.peer.is_some());
    let settings = settings.with_peers(ips(connected.map(|connection| &connection.address)));
    let (record, snapshot) = take_over::prepare(caller, &installation, &settings, None).await?;
    complete_take_over(caller, &record, snapshot).await
}

/// Finds Weave Net, with the restart policy that it had before an interrupted run switched that off.
async fn detect_for_take_over() -> anyhow::Result<Installation> {
    let mut installation = Installation::detect().await?;
    if let (Some(record), Some(_)) = (WeaveNetRecord::read()?, Journal::read()?) {
        installation.service.restart = record.restart;
    }
    Ok(installation)
}

/// Fails with the names of the other hosts that `finish` would leave behind.
async fn ensure_all_have_moved(client: &Client, installation: &Installation, here: &weft_api::Report) -> CommandResult {
    let mut half_moved = Vec::new();
    for host in client.survey().await?.hosts {
        let has_warning = host.diagnosed_warnings().any(|(_, diagnosis)| diagnosis.code == Code::HalfMoved);
        if has_warning && host.name != here.router.name {
            half_moved.push(host.nickname.clone());
        }
    }
    ensure!(
        half_moved.is_empty(),
        "these hosts are half moved: {}. Run `weft migrate move` there again",
        half_moved.join(", ")
    );

    let on_weave_net = installation.report.neighbours();
    ensure!(
        on_weave_net.is_empty(),
        "these hosts are still on Weave Net: {}. Run `weft migrate move` there first",
        on_weave_net.join(", ")
    );

    let absent = addresses::unmoved_owners(&installation.report, here);
    ensure!(
        absent.is_empty(),
        "these hosts own addresses in Weave Net, and are down or half moved: {}. Run `weft migrate move` there. To go on without one, run `weave rmpeer NAME` here: it can still move later, but its addresses may be other containers' by then",
        absent.join(", ")
    );
    Ok(())
}

/// Resumes a `move` to `first_host`, or a `finish`, that has already stopped Weave Net. Returns false if the step must
/// start from the beginning.
async fn resume(caller: &mut Caller, first_host: Option<&str>, dry_run: bool) -> anyhow::Result<bool> {
    let is_finish = first_host.is_none();
    let record = WeaveNetRecord::read()?.filter(|record| record.is_first_host == is_finish);
    let (record, snapshot) = match (record, Journal::read()?) {
        (None, None) => return Ok(false),
        (Some(record), Some(Journal::TakeOver(snapshot))) => {
            // While both routers are as the step has found them, a new snapshot is better than the old one.
            let is_weft_untouched = caller.client.network().await.is_ok() == is_finish;
            if is_weft_untouched && !Netlink::new()?.exists(OLD_BRIDGE).await? && Installation::detect().await.is_ok() {
                return Ok(false);
            }
            (record, snapshot)
        }
        (_, Some(other)) => bail!(other.advice()),
        (Some(_), None) => {
            if !caller.client.network().await.is_ok_and(|network| network.bridge == BRIDGE) {
                return Ok(false);
            }
            if router::allocates(&caller.client).await? {
                caller.output.note("this host has moved to weft already");
                return Ok(true);
            }
            bail!("this host is half moved, and the journal of that step is missing: finish the move with weft 0.5.0");
        }
    };
    if announce(caller, &Plan::of_resumed(&snapshot.residents), dry_run)? {
        complete_take_over(caller, &record, snapshot).await?;
    }
    Ok(true)
}

async fn complete_take_over(caller: &mut Caller, record: &WeaveNetRecord, snapshot: WeaveSnapshot) -> CommandResult {
    let docker = open_docker().await.map_err(with_advice)?;
    let moved = match take_over::run(caller, &docker, record, snapshot).await {
        // The containers would be cut off until somebody acts on the first host.
        Err(refusal) if refusal.is::<take_over::NotNamed>() => {
            move_back(caller, false).await?;
            bail!("this host has not moved, since it was {refusal}. Then run this command again");
        }
        moved => moved.map_err(with_advice)?,
    };
    ensure!(
        moved.faults.is_empty(),
        "weft runs, but it has not taken everything over: {}. Mend that, and run this command again",
        moved.faults.join("; ")
    );
    end_step(&caller.client).await?;

    let mut containers = count(moved.containers.len(), "container");
    if !moved.containers.is_empty() {
        containers = format!("{containers}: {}", moved.containers.join(", "));
    }
    caller.output.note(&format!(
        "weft has taken over from Weave Net on this host, with {containers}. Its settings are in {}; `weft migrate back` goes back",
        weft_settings::file::DEFAULT_CONFIG_PATH
    ));
    Ok(())
}

async fn move_back(caller: &mut Caller, dry_run: bool) -> CommandResult {
    let journal = Journal::read()?;
    let Some(record) = WeaveNetRecord::read()? else {
        return undo_start(caller, journal, dry_run).await;
    };
    let docker = open_docker().await?;
    let snapshot = match journal {
        Some(Journal::Back(snapshot)) => snapshot,
        journal => {
            let name = &record.container;
            ensure!(
                docker.container_settings(name).await?.is_some(),
                "Docker has no container {name} any more: run `weft reset`, and launch Weave Net anew"
            );
            let residents = match journal {
                Some(Journal::TakeOver(interrupted)) => interrupted.residents,
                _ => Workloads::default(),
            };
            let report = caller.client.status().await.ok();
            WeftSnapshot::take(&docker, report.as_ref(), &record.exposed, residents).await?
        }
    };
    // The first host listens beside Weave Net's port for as long as it runs both.
    let hosts = caller.client.survey().await.unwrap_or_default().hosts;
    let has_bridging_host = hosts.first().is_some_and(|own| hosts.iter().any(|host| host.port != own.port));
    if !announce(caller, &Plan::of_back(&record, &snapshot.residents, has_bridging_host).await, dry_run)? {
        return Ok(());
    }

    Journal::Back(snapshot.clone()).write()?;
    let faults = back::run(caller, &docker, &record, snapshot).await.map_err(with_advice)?;
    ensure!(
        faults.is_empty(),
        "Weave Net runs, but not all has come back: {}. Mend that, and run `weft migrate back` again",
        faults.join("; ")
    );
    WeaveNetRecord::remove()?;
    Journal::remove()?;
    caller.output.note("Weave Net has this host again");
    Ok(())
}

/// Runs `back` on a host that has no record of a move.
async fn undo_start(caller: &mut Caller, journal: Option<Journal>, dry_run: bool) -> CommandResult {
    let network = caller.client.network().await.ok();
    let is_beside = network.as_ref().is_some_and(first_host::is_beside);
    if is_beside || matches!(journal, Some(Journal::Start | Journal::UndoStart)) {
        if announce(caller, &Plan::of_leaving_first_host(), dry_run)? {
            Journal::UndoStart.write()?;
            back::undo_start(caller).await.map_err(with_advice)?;
            Journal::remove()?;
            caller.output.note("this host is in Weave Net's network alone again");
        }
        return Ok(());
    }

    ensure!(
        network.is_none() && Installation::detect().await.is_ok(),
        "this host was not moved by `weft migrate`: there is no {}",
        WeaveNetRecord::path().display()
    );
    if !dry_run {
        Journal::remove()?;
    }
    caller.output.note("Weave Net has this host already");
    Ok(())
}

/// Prints a plan in a dry run, and otherwise its warnings. Returns whether to carry it out.
fn announce(caller: &mut Caller, plan: &Plan, dry_run: bool) -> anyhow::Result<bool> {
    if dry_run {
        caller.show(plan, Plan::table)?;
    } else {
        caller.print_notes(&plan.warnings());
    }
    Ok(!dry_run)
}

/// Removes the journal of a step that has passed its check, and waits until the router no longer warns of it.
async fn end_step(client: &Client) -> CommandResult {
    Journal::remove()?;
    router::wait_until_not_half_moved(client).await;
    Ok(())
}
