//! `weft setup kubernetes`: makes this host a node whose pods are on weft's network.
//!
//! First the host gets its address on the network, since it is the pods' gateway and the API server reaches pods
//! through it. Then the plugin is installed, and last the network, which makes the node ready.

mod rotation;

use std::env;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{Args, Command, FromArgMatches};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep};
use weft_api::{CallError, ContainerId};
use weft_attach::expose::{Masquerade, expose};
use weft_cni::chain::Chain;
use weft_cni::setup;
use weft_kubernetes::{Account, ApiError, Client};
use weft_terminal::caller::{Caller, CommandResult, find_call_error};

use self::rotation::Rotation;
use super::NOT_SET_UP;
use crate::commands::attach::with_wait_notice;
use crate::commands::reset::{ResetArgs, reset};

/// Arguments of `setup kubernetes`.
#[derive(Debug, Clone, Args)]
pub struct SetupKubernetesArgs {
    /// Uninstall the plugin and the network
    #[arg(long)]
    pub undo: bool,
    /// Keep running and restore removed files; on a signal, uninstall the network if weft has left the cluster
    #[arg(long, conflicts_with = "undo")]
    pub stay: bool,
    /// With --stay: run `weft reset` when weft is removed from the cluster
    #[arg(long, requires = "stay")]
    pub reset: bool,
    /// With --stay: rotate the network's password whenever this file changes
    #[arg(long, value_name = "FILE", requires = "stay")]
    pub follow_password: Option<PathBuf>,
    /// Change nothing, and fail unless plugin and network are in place
    #[arg(long, conflicts_with_all = ["undo", "stay"])]
    pub check: bool,
    /// Directory of CNI plugins
    #[arg(long, env = "WEFT_CNI_BIN_DIR", value_name = "DIR", default_value = weft_cni::setup::BIN_DIR)]
    pub bin_dir: PathBuf,
    /// Directory of CNI configurations; pods use the first by name
    #[arg(long, env = "WEFT_CNI_CONF_DIR", value_name = "DIR", default_value = weft_cni::setup::CONF_DIR)]
    pub conf_dir: PathBuf,
    /// Directory of the service account, as given to `weft launch`
    #[arg(
        long,
        env = "WEFT_KUBERNETES_ACCOUNT",
        value_name = "DIR",
        default_value = weft_kubernetes::Account::FILES
    )]
    pub kubernetes_account: PathBuf,
}

pub(super) async fn run(caller: &mut Caller, args: &SetupKubernetesArgs) -> CommandResult {
    if args.check {
        let is_set_up = setup::is_on_node(&args.bin_dir, &args.conf_dir);
        ensure!(is_set_up, "this node has no network for pods yet: `weft setup kubernetes` says what it waits for");
        return Ok(());
    }
    if args.undo {
        caller.output.record_change(setup::remove(&args.bin_dir, &args.conf_dir).context(NOT_SET_UP)?);
        caller.print_notes(&setup::notes(&args.conf_dir));
        return Ok(());
    }

    let mut terminate = signal(SignalKind::terminate()).context("cannot start")?;
    tokio::select! {
        done = maintain_node(caller, args) => return done,
        _ = terminate.recv() => {}
    }
    if args.stay && is_removed(&args.kubernetes_account, &caller.client).await {
        setup::leave_node(&args.conf_dir).context(NOT_SET_UP)?;
        caller.output.record_change(true);
        caller.output.note("weft was removed from the cluster: this node waits for another network");
        if args.reset {
            setup::remove(&args.bin_dir, &args.conf_dir).context(NOT_SET_UP)?;
            // All nodes leave at once, so none is left to take this one's addresses.
            let forced = ResetArgs::augment_args(Command::new("reset")).try_get_matches_from(["reset", "--force"])?;
            let notes = reset(&caller.client, &mut caller.output, &ResetArgs::from_arg_matches(&forced)?).await?;
            caller.print_notes(&notes);
        }
    }
    Ok(())
}

/// Sets the node up and, with `--stay`, does so again whenever one of its files is removed. Meanwhile it applies
/// changes to the password and to the chained plugins.
async fn maintain_node(caller: &mut Caller, args: &SetupKubernetesArgs) -> CommandResult {
    set_up_node(caller, args).await?;
    if !args.stay {
        return Ok(());
    }
    let mut rotation = args.follow_password.clone().map(Rotation::new);
    let mut chain = Chain::default();
    loop {
        sleep(POLL_INTERVAL).await;
        if let Some(rotation) = &mut rotation {
            rotation.advance(caller).await;
        }
        if !setup::is_on_node(&args.bin_dir, &args.conf_dir) {
            set_up_node(caller, args).await?;
        }
        match chain.reconcile(&args.bin_dir, &args.conf_dir).await {
            Ok(None) => {}
            Ok(Some(plugin)) => caller.output.note(&format!(
                "the chained plugin {plugin} does not speak CNI 1.1, so the network offers 1.0 only: this node stays ready while its router is away"
            )),
            Err(error) => caller.output.note(&format!("the network cannot be adapted to its chained plugins: {error}")),
        }
    }
}

async fn set_up_node(caller: &mut Caller, args: &SetupKubernetesArgs) -> CommandResult {
    expose_gateway(caller).await?;
    let setup::Installed { program, network, is_changed } =
        setup::install_on_node(&args.bin_dir, &args.conf_dir).context(NOT_SET_UP)?;
    caller.output.record_change(is_changed);
    caller.output.note(&format!(
        "{} and {} are in place: pods of this node are on weft's network",
        program.display(),
        network.display()
    ));
    caller.print_notes(&setup::notes(&args.conf_dir));
    Ok(())
}

/// Exposes the host as soon as a router is running and has an address for it.
async fn expose_gateway(caller: &mut Caller) -> CommandResult {
    let client = caller.client.clone();
    let mut reported = String::new();
    loop {
        let exposing = expose(&client, &[], None, Masquerade::Containers);
        let exposed = with_wait_notice(caller, async || Some(ContainerId::expose()), exposing).await;
        let Err(error) = exposed else {
            return Ok(());
        };
        // The status 503 means that no address is free.
        let is_temporary = find_call_error(&error)
            .is_some_and(|error| error.is_absence() || matches!(error, CallError::Refused { status: 503, .. }));
        if !is_temporary {
            return Err(error);
        }
        let why = error.to_string();
        if why != reported {
            caller.output.note(&format!("waiting for the router: {why}"));
            reported = why;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether weft has been removed from the cluster: unlike an upgrade, that leaves no router, and revokes the
/// service account's rights. Helm revokes them a moment after it has stopped the pods.
async fn is_removed(account: &Path, router: &weft_api::Client) -> bool {
    let Ok(client) = Account::new(account, |name: &str| env::var(name).ok()).map(Client::new) else {
        return false;
    };
    let deadline = Instant::now() + SUCCESSOR_TIMEOUT;
    loop {
        // This pod's own router has stopped by then.
        sleep(ROUTER_STOP_TIME).await;
        let has_router = router.network().await.is_ok();
        let is_late = Instant::now() >= deadline;
        match client.get::<serde_json::Value>("/api/v1/nodes?limit=1").await {
            Err(ApiError::Refused { status: 403, .. }) if !has_router => return true,
            // The token also expires when a pod is deleted by force, and such a pod has a successor.
            Err(ApiError::Refused { status: 401, .. }) if is_late => return !has_router,
            Ok(_) if has_router => return false,
            Ok(_) | Err(_) if is_late => return false,
            Ok(_) | Err(_) => {}
        }
    }
}

/// The time that the next pod may take to start its router: less than Kubernetes gives this pod to exit.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(15);
/// The time that this pod's router takes to stop, and the interval of the checks in [`is_removed`].
const ROUTER_STOP_TIME: Duration = Duration::from_secs(2);
/// The interval at which a router that is not running is retried, and the node's files are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests;
