//! `weft host revoke`: bans hosts permanently.

use std::io;
use std::path::PathBuf;

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use serde::Serialize;
use serde_json::json;
use tokio::signal::unix::{Signal, SignalKind, signal};
use weft_api::CallError;
use weft_api::roster::{Change, HostRole};
use weft_api::trust::{RevokeHosts, RevokedHosts, Takeover};
use weft_api::types::{Revoke, Revoked};
use weft_settings::password::{generate_revocation_password, is_revocation_password};
use weft_terminal::caller::{Caller, CommandResult, is_interactive};
use weft_terminal::output::lines;
use weft_wire::PeerName;

use crate::commands::admin::{nicknames, warn_of_signed_items};
use crate::commands::missed::MissedHosts;
use crate::commands::password::read_or_generate;

/// Ban hosts that are permanently gone or compromised
///
/// The hosts' addresses are taken over. With certificates nothing else changes, and hosts that are down learn of it when they
/// return. With a password, all other reachable hosts get a new one, which is printed; those that are down must be
/// launched with it.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  weft host revoke host3
  weft host revoke --undo host3   it was the wrong one")]
pub struct RevokeArgs {
    /// Names or ids of hosts
    #[arg(value_name = "HOST", required = true)]
    pub hosts: Vec<String>,
    /// Read the new password from the first line of this file [default: generate one]
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// Revoke without asking, even if that excludes hosts that cannot be given the new password
    #[arg(long)]
    pub force: bool,
    /// Lift their revocations instead; needs certificates
    #[arg(long, conflicts_with_all = ["password_file", "force"])]
    pub undo: bool,
}

pub(super) async fn run(caller: &mut Caller, args: RevokeArgs) -> CommandResult {
    if args.undo {
        for host in &args.hosts {
            caller.client.lift_revocation(host).await?;
            caller.output.note(&format!("{host} may connect again"));
        }
        return Ok(());
    }
    if caller.client.trust().await?.network.is_some() {
        ensure!(
            args.password_file.is_none(),
            "this network has certificates, and needs no new password: leave --password-file out"
        );
        if caller.note_consequences(&Change::Revoke(args.hosts.clone())).await && !args.force {
            caller.confirm()?;
        }
        return revoke_certificates(caller, args.hosts).await;
    }

    let file = args.password_file.as_deref();
    let (password, generated) = read_or_generate(file, generate_revocation_password)?;
    if generated.is_none() && is_revocation_password(&password) {
        bail!(
            "this password is from an earlier revocation, and could reach the host that was revoked then: leave --password-file out, or launch this host with it to bring it back"
        );
    }
    let missed = MissedHosts::find(&caller.client).await.except(&args.hosts);
    let consequence = "such a host is excluded too, until it is launched with the new password";
    missed.confirm(caller, consequence, args.force)?;

    let request = Revoke { hosts: args.hosts, password, force: args.force };
    let mut interrupts = Interrupts::catch()?;
    let revoked = match interrupts.during(caller.client.revoke(&request)).await {
        Some(Ok(revoked)) => revoked,
        Some(Err(error)) if has_changed_nothing(&error) => return Err(error.into()),
        unknown => {
            caller.show(&json!({ "password": generated }), |_| lines(&generated))?;
            let why = unknown.and_then(Result::err).map_or_else(|| anyhow!("interrupted"), anyhow::Error::from);
            return Err(why.context(
                "the hosts may have switched to the new password anyway, so keep it: `weft password list` shows whether they have",
            ));
        }
    };

    // Print the password now: the hosts have it already, and this process may be killed while it waits.
    let print_result = if caller.output.is_json() { None } else { Some(caller.output.text(&lines(&generated))) };
    let mut outcome = PasswordRevocation { id: revoked.id.clone(), password: generated, hosts: 0, addresses: 0 };
    let finishing = await_new_password(caller, &revoked, &mut outcome);
    let finished = interrupts.during(finishing).await;
    caller.output.note("put the new password where each host reads its password from, such as /etc/default/weft");
    print_result
        .unwrap_or_else(|| caller.output.json(&outcome))
        .context("the hosts have a new password: make another one with `weft password add`")?;
    finished.context("interrupted: the hosts are revoked, and the router goes on to take their addresses over")
}

/// Waits until the remaining hosts have the new password, and the router has taken over the revoked hosts' addresses.
async fn await_new_password(caller: &mut Caller, revoked: &Revoked, outcome: &mut PasswordRevocation) {
    let Takeover { addresses, switched: hosts, .. } = await_takeover(caller, revoked.gone.clone()).await;
    outcome.hosts = hosts;
    outcome.addresses = addresses;
    let all = revoked.hosts;
    let id = &revoked.id;
    caller.output.note(&if hosts >= all {
        format!("the {all} hosts that stay have the new password, {id}")
    } else {
        format!(
            "{hosts} of {all} hosts have the new password, {id}; launch the others with it: `weft host list` shows who is missing"
        )
    });
}

async fn revoke_certificates(caller: &mut Caller, hosts: Vec<String>) -> CommandResult {
    let listed = caller.client.roster().await?.hosts;
    let request = RevokeHosts { hosts };
    let RevokedHosts { kept, revoked: newly_revoked, gone } = caller.client.revoke_hosts(&request).await?;

    warn_of_signed_items(caller, &kept);
    for host in &newly_revoked {
        match listed.iter().find(|listed| listed.name == host.name) {
            Some(listed) if listed.holds_key => caller.output.note(&format!(
                "{} holds the network key, with which it can undo this: run `weft admin recover --replace`",
                host.nickname
            )),
            None if !listed.is_empty() => caller.output.note(&format!(
                "the roster does not list {}: if that is a mistake, run `weft host revoke --undo {}`",
                host.nickname, host.name
            )),
            Some(_) | None => {}
        }
    }
    for open in caller.client.trust().await?.invitations.iter().filter(|invitation| invitation.reusable) {
        caller.output.note(&format!(
            "whoever has the token of the invitation {0} can join again: cancel it with `weft invite --cancel {0}`",
            open.id
        ));
    }
    MissedHosts::note_unable(caller, "revocations").await;
    let addresses = await_takeover(caller, gone).await.addresses;

    // The router spares a host that has replaced a namesake, since a script may only be repeating its line.
    let mut untouched = Vec::new();
    for spared in caller.client.roster().await?.hosts.iter().filter(|host| request.hosts.contains(&host.nickname)) {
        let is_new = newly_revoked.iter().any(|host| host.nickname == spared.nickname);
        let when = if is_new { "now" } else { "already" };
        caller.output.note(&format!(
            "an earlier {} is revoked {when}, but the one that is up is not: to ban it too, run `weft host revoke {}`",
            spared.nickname, spared.name
        ));
        if !is_new {
            untouched.push(spared.name.to_string());
        }
    }
    if untouched.is_empty() {
        return caller.show(&json!({ "addresses": addresses, "kept": kept }), |_| String::new());
    }
    ensure!(is_interactive(), "{} is still in the network", untouched.join(" and "));
    caller.output.note("if you go on, the one that is up is banned now");
    caller.confirm()?;
    Box::pin(revoke_certificates(caller, untouched)).await
}

/// Runs `weft invite --cancel ID --revoke`.
pub(super) async fn revoke_invitation(caller: &mut Caller, id: &str) -> CommandResult {
    let invited = caller
        .client
        .roster()
        .await?
        .hosts
        .into_iter()
        .filter(|host| host.invitation.as_deref() == Some(id) && host.role != HostRole::Admin);
    caller.announce(&Change::Revoke(invited.map(|host| host.name.to_string()).collect())).await?;
    let revoked = caller.client.revoke_invitation(id).await?;
    if !revoked.is_empty() {
        caller
            .output
            .note(&format!("these hosts joined with the invitation, and are revoked: {}", nicknames(&revoked)));
    }
    for host in caller.client.roster().await?.hosts {
        if host.invitation.as_deref() == Some(id) && host.role == HostRole::Admin {
            caller
                .output
                .note(&format!("{} also joined with the invitation, but stays since it is an admin", host.nickname));
        }
    }
    MissedHosts::note_unable(caller, "revocations").await;
    let addresses = await_takeover(caller, revoked.iter().map(|host| host.name).collect()).await.addresses;
    caller.show(&json!({ "addresses": addresses, "revoked": revoked }), |_| String::new())
}

/// Waits until the router has taken over the addresses of revoked hosts, and notes those for which it has not.
async fn await_takeover(caller: &mut Caller, gone: Vec<PeerName>) -> Takeover {
    let takeover = caller.client.await_takeover(gone).await.unwrap_or_else(|error| {
        caller.output.note(&format!(
            "the addresses of the revoked hosts may not be free yet ({error}): run `weft host remove HOST` for each later"
        ));
        Takeover::default()
    });
    for host in &takeover.remaining {
        caller.output.note(&format!("the addresses of {host} are not free yet: run `weft host remove {host}` later"));
    }
    takeover
}

/// The result of a revocation in a network with a password, as `--json` prints it.
#[derive(Serialize)]
struct PasswordRevocation {
    /// The new password's id.
    id: String,
    /// The new password, if this command generated it.
    password: Option<String>,
    /// The number of hosts that accept the new password.
    hosts: usize,
    /// The number of addresses that were taken over from the revoked hosts.
    addresses: u64,
}

/// The signals that would end the command before it has printed the password.
struct Interrupts {
    interrupt: Signal,
    terminate: Signal,
}

impl Interrupts {
    fn catch() -> io::Result<Self> {
        // With a handler registered, the command outlives its terminal.
        drop(signal(SignalKind::hangup())?);
        Ok(Self { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())? })
    }

    /// Awaits `work` and returns its result, or `None` if a signal arrives first.
    async fn during<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            done = work => Some(done),
            _ = self.interrupt.recv() => None,
            _ = self.terminate.recv() => None,
        }
    }
}

/// Returns whether an error proves that no host was revoked. A server error does not: a router that cannot save its
/// state has still revoked the hosts.
fn has_changed_nothing(error: &CallError) -> bool {
    matches!(
        error,
        CallError::NotRunning { .. }
            | CallError::Permission { .. }
            | CallError::Connect { .. }
            | CallError::Refused { status: ..500, .. }
    )
}
