//! `weft admin`: certificates, admin hosts and the network key.

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::bail;
use clap::Subcommand;
use tokio::time::{Instant, sleep};
use weft_api::codes::Code;
use weft_api::roster::{Change, Roster, SetScope};
use weft_api::trust::{Convert, Host, Kept, Lock, Role, Trust};
use weft_settings::parse::duration;
use weft_terminal::caller::{Caller, CommandResult};
use weft_terminal::output::{joined, lines};
use weft_terminal::table::Table;

use super::network_key;

/// The time that `weft admin init` waits for all hosts to get their certificates.
const CONVERSION_TIMEOUT: Duration = Duration::from_secs(30);
const CONVERSION_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Manage certificates, admin hosts, scopes and the network key
#[derive(Debug, Clone, Subcommand)]
#[command(after_help = "\
Examples:
  weft admin show        this host's role, and the open invitations
  weft admin add host2   host2 may invite, too
  weft admin rotate      replace the network key")]
pub enum AdminCommand {
    /// Show this host's role, the admins, revoked hosts and open invitations
    #[command(after_help = "Example:\n  weft admin show")]
    Show,
    /// Convert a network from a password to certificates, while it runs
    ///
    /// Every host gets a certificate, and this one holds the network key. The password is no longer accepted.
    #[command(after_help = "Example:\n  weft admin init")]
    Init {
        /// Exclude hosts that are down, until you invite them, and future Kubernetes nodes
        #[arg(long)]
        force: bool,
    },
    /// Make a host an admin; needs the network key
    ///
    /// An admin can invite and revoke members, and change policies, services and gateways.
    #[command(after_help = "Example:\n  weft admin add host2")]
    Add {
        /// Name or id of the host
        #[arg(value_name = "HOST")]
        host: String,
    },
    /// Make an admin a member again; needs the network key
    #[command(visible_alias = "rm", alias = "delete", after_help = "Example:\n  weft admin remove host2")]
    Remove {
        /// Name or id of the host
        #[arg(value_name = "HOST")]
        host: String,
    },
    /// Limit a host's containers to some namespaces
    ///
    /// A container in another namespace matches no selector, has no name and is no backend. The host keeps the nickname
    /// that it has now, and can be active only for the gateways and published ports that name it.
    #[command(after_help = "Examples:\n  weft admin scope host2 web,test\n  weft admin scope host2 --none")]
    Scope {
        /// Name or id of the host
        #[arg(value_name = "HOST")]
        host: String,
        /// The namespaces; a container that names none is in the first
        #[arg(value_name = "NAMESPACES", value_delimiter = ',', required_unless_present = "none")]
        namespaces: Vec<String>,
        /// Remove the host's scope instead
        #[arg(long, conflicts_with = "namespaces")]
        none: bool,
    },
    /// Print the network key
    #[command(after_help = "Example:\n  weft admin export --remove >network.key")]
    Export {
        /// Delete it from this host afterwards
        #[arg(long)]
        remove: bool,
    },
    /// Give this host the network key for a while, in memory only
    #[command(after_help = "Example:\n  ssh host1 weft admin unlock - <network.key")]
    Unlock {
        /// File with the output of `weft admin export`; - reads it from standard input
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// Time until the key is locked again, at most a day
        #[arg(long = "for", value_name = "TIME", default_value = "15m", value_parser = duration)]
        time: Duration,
        /// Save the key on this host permanently
        #[arg(long, conflicts_with = "time")]
        keep: bool,
    },
    /// Remove the unlocked network key from this host's memory
    #[command(after_help = "Example:\n  weft admin lock")]
    Lock,
    /// Replace the network key while you have it; other hosts switch automatically
    ///
    /// The old key becomes invalid, and open invitations are cancelled. Traffic is not interrupted.
    #[command(after_help = "Example:\n  weft admin rotate")]
    Rotate,
    /// Create a new network key after a loss or a theft; prints the line to run on all other hosts
    #[command(after_help = "Example:\n  weft admin recover --replace")]
    Recover {
        /// Trust this key, which another host has created
        #[arg(value_name = "PUBLIC_KEY", allow_hyphen_values = true)]
        public_key: Option<String>,
        /// Invalidate all other keys; without this, the lost key stays valid
        #[arg(long)]
        replace: bool,
    },
}

pub(super) async fn run(caller: &mut Caller, command: AdminCommand) -> CommandResult {
    let client = caller.client.clone();
    match command {
        AdminCommand::Show => {
            let roster = client.roster().await?;
            caller.show(&client.trust().await?, |trust| describe(trust, &roster))
        }
        AdminCommand::Init { force } => convert(caller, force).await,
        AdminCommand::Add { host } => add(caller, &host).await,
        AdminCommand::Remove { host } => {
            let kept = client.remove_admin(&host).await?;
            warn_of_signed_items(caller, &kept);
            caller.show(&kept, |_| String::new())
        }
        AdminCommand::Scope { host, namespaces, none: _ } => {
            caller.announce(&Change::Scope { host: host.clone(), namespaces: namespaces.clone() }).await?;
            client.set_scope(&host, &SetScope { namespaces }).await?;
            note_unenforced_scopes(caller).await
        }
        AdminCommand::Export { remove } => network_key::export(caller, remove).await,
        AdminCommand::Unlock { file, time, keep } => network_key::unlock(caller, &file, (!keep).then_some(time)).await,
        AdminCommand::Lock => Ok(client.lock(Lock::default()).await?),
        AdminCommand::Rotate => network_key::rotate(caller).await,
        AdminCommand::Recover { public_key: Some(key), replace } => network_key::trust(caller, key, replace).await,
        AdminCommand::Recover { public_key: None, replace } => network_key::recover(caller, replace).await,
    }
}

/// Makes a host an admin and prints its id, since any member can choose any nickname.
async fn add(caller: &mut Caller, host: &str) -> CommandResult {
    caller.client.add_admin(host).await?;
    for admin in caller.client.trust().await?.admins {
        if admin.nickname == host || host.parse() == Ok(admin.name) {
            caller.output.note(&format!("{} ({}) is an admin", admin.nickname, admin.name));
        }
    }
    Ok(())
}

/// Prints the router's warnings about hosts that do not enforce scopes, and containers outside their host's scope.
pub(super) async fn note_unenforced_scopes(caller: &mut Caller) -> CommandResult {
    let report = caller.client.status().await?;
    for (text, diagnosis) in report.diagnosed_warnings() {
        if matches!(diagnosis.code, Code::ScopeNotEnforced | Code::OutsideScope) {
            caller.output.note(text);
        }
    }
    Ok(())
}

async fn convert(caller: &mut Caller, force: bool) -> CommandResult {
    caller.client.convert(Convert { force }).await?;
    let deadline = Instant::now() + CONVERSION_TIMEOUT;
    loop {
        let trust = caller.client.trust().await?;
        if !trust.converting {
            caller.output.note(if trust.role == Role::KeyHolder {
                "all hosts have certificates, and the password is no longer accepted. This host holds the network key: keep a copy with `weft admin export >FILE`"
            } else {
                "another host has converted the network at the same time, and holds its key"
            });
            return caller.show(&trust, |_| String::new());
        }
        if Instant::now() > deadline {
            bail!(
                "these hosts have not taken their certificates yet: {}. The conversion ends when they do, and the password admits hosts until then; `weft admin init --force` ends it without them",
                nicknames(&trust.awaited)
            );
        }
        sleep(CONVERSION_POLL_INTERVAL).await;
    }
}

fn describe(trust: &Trust, roster: &Roster) -> String {
    let Some(network) = &trust.network else {
        return lines(["this network has no certificates: `weft admin init` converts it"]);
    };
    let role = match trust.role {
        Role::Member => "member",
        Role::Admin => "admin",
        Role::KeyHolder => "admin, holds the network key",
        Role::Unlocked => "admin, has the network key for a while",
    };
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let mut rows = vec![
        ("Network:", network.clone()),
        ("This host:", role.to_owned()),
        (
            "Converting:",
            if trust.converting { format!("waits for {}", nicknames(&trust.awaited)) } else { String::new() },
        ),
        ("Admin hosts:", nicknames(&trust.admins)),
        ("Key held by:", joined(roster.hosts.iter().filter(|host| host.holds_key).map(|host| &host.nickname), ", ")),
        ("Revoked:", nicknames(&trust.revoked)),
    ];
    for invitation in &trust.invitations {
        let id = &invitation.id;
        let uses = if invitation.reusable { "reusable" } else { "for one host" };
        let ephemeral = if roster.ephemeral_invitations.contains(id) { ", ephemeral" } else { "" };
        let scope = roster.invitation_scopes.get(id).map_or_default(|scope| format!(", scope {}", scope.join(",")));
        let remaining = span(invitation.expires.saturating_sub(now));
        rows.push(("Invitation:", format!("{id}  {uses}{ephemeral}{scope}, expires in {remaining}")));
    }
    rows.retain(|(_, text)| !text.is_empty());
    Table::new(&[], rows.into_iter().map(|(name, text)| vec![name.to_owned(), text])).text(false)
}

/// Prints the hosts and objects that former admins have signed. They stay valid, so the operator should check them.
pub(super) fn warn_of_signed_items(caller: &mut Caller, kept: &Kept) {
    if !kept.hosts.is_empty() {
        caller.output.note(&format!(
            "a former admin admitted these hosts, and they stay in the network; revoke any that are not yours: {}",
            nicknames(&kept.hosts)
        ));
    }
    if !kept.objects.is_empty() {
        caller.output.note(&format!(
            "a former admin last changed these objects, and they stay in effect; check them: {}",
            kept.objects.join(", ")
        ));
    }
}

pub(super) fn nicknames(hosts: &[Host]) -> String {
    let names = hosts.iter().map(|host| {
        let has_namesake = hosts.iter().any(|other| other.nickname == host.nickname && other.name != host.name);
        if has_namesake { format!("{} ({})", host.nickname, host.name) } else { host.nickname.clone() }
    });
    joined(names, ", ")
}

/// Formats a duration in the largest unit that gives a number of at least 2, such as `90 s` or `3 h`.
pub(super) fn span(seconds: u64) -> String {
    match seconds {
        ..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}
