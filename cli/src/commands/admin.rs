//! `weft admin`: certificates, admin hosts and the network key.

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::bail;
use clap::Subcommand;
use tokio::time::{Instant, sleep};
use weft_api::codes::Code;
use weft_api::roster::{Roster, SetScope};
use weft_api::trust::{Convert, Host, Kept, Lock, Role, Trust};
use weft_settings::parse::duration;

use super::network_key;
use crate::caller::{Caller, Done};
use crate::output::{joined, lines};
use crate::table::Table;

/// How long hosts may take to get their certificates.
const CONVERSION_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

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
    /// Every host gets a certificate, and this one holds the network key. The password admits nobody afterwards.
    #[command(after_help = "Example:\n  weft admin init")]
    Init {
        /// Shut out the hosts that are down or too old until you invite them, and future nodes of Kubernetes
        #[arg(long)]
        force: bool,
    },
    /// Make a host an admin; needs the network key
    ///
    /// It can then invite and revoke members, and change policies, services and gateways.
    #[command(after_help = "Example:\n  weft admin add host2")]
    Add {
        /// Its name or nickname
        #[arg(value_name = "HOST")]
        host: String,
    },
    /// Make an admin a member again; needs the network key
    #[command(visible_alias = "rm", alias = "delete", after_help = "Example:\n  weft admin remove host2")]
    Remove {
        /// Its name or nickname
        #[arg(value_name = "HOST")]
        host: String,
    },
    /// Limit a host's containers to some namespaces
    ///
    /// A container in another namespace matches no selector, has no name and is no backend. The host keeps the nickname
    /// that it has now, and carries only the gateways and published ports that name it.
    #[command(after_help = "Examples:\n  weft admin scope host2 web,test\n  weft admin scope host2 --none")]
    Scope {
        /// Its name or nickname
        #[arg(value_name = "HOST")]
        host: String,
        /// The namespaces; a container that names none is in the first
        #[arg(value_name = "NAMESPACES", value_delimiter = ',', required_unless_present = "none")]
        namespaces: Vec<String>,
        /// End its scope instead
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
        /// What `weft admin export` printed; - reads it from standard input
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// For how long, at most a day
        #[arg(long = "for", value_name = "TIME", default_value = "15m", value_parser = duration)]
        time: Duration,
        /// Save it on this host for good
        #[arg(long, conflicts_with = "time")]
        keep: bool,
    },
    /// Have this host forget the key that it was given for a while
    #[command(after_help = "Example:\n  weft admin lock")]
    Lock,
    /// Replace the network key while you have it; other hosts follow by themselves
    ///
    /// The old key counts for nothing afterwards, and open invitations end. Traffic goes on.
    #[command(after_help = "Example:\n  weft admin rotate")]
    Rotate,
    /// Make a new network key after a loss or a theft; prints the line to run on all other hosts
    #[command(after_help = "Example:\n  weft admin recover --replace")]
    Recover {
        /// Trust this key, which another host has made
        #[arg(value_name = "PUBLIC_KEY", allow_hyphen_values = true)]
        public_key: Option<String>,
        /// End all other keys; without this, the lost one still counts
        #[arg(long)]
        replace: bool,
    },
}

pub(super) async fn run(caller: &mut Caller, what: AdminCommand) -> Done {
    let client = caller.client.clone();
    match what {
        AdminCommand::Show => {
            let roster = client.roster().await?;
            caller.show(&client.trust().await?, |trust| describe(trust, &roster))
        }
        AdminCommand::Init { force } => convert(caller, force).await,
        AdminCommand::Add { host } => add(caller, &host).await,
        AdminCommand::Remove { host } => {
            let kept = client.remove_admin(&host).await?;
            note_kept(caller, &kept);
            caller.show(&kept, |_| String::new())
        }
        AdminCommand::Scope { host, namespaces, none: _ } => {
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

/// Any member can take a nickname, so the operator is told which host has become an admin.
async fn add(caller: &mut Caller, host: &str) -> Done {
    caller.client.add_admin(host).await?;
    for admin in caller.client.trust().await?.admins {
        if admin.nickname == host || host.parse() == Ok(admin.name) {
            caller.output.note(&format!("{} ({}) is an admin", admin.nickname, admin.name));
        }
    }
    Ok(())
}

/// Names the hosts that do not enforce scopes, and the containers that are outside theirs.
pub(super) async fn note_unenforced_scopes(caller: &mut Caller) -> Done {
    let report = caller.client.status_with_codes().await?;
    for (text, diagnosis) in report.diagnosed_warnings() {
        if matches!(diagnosis.code, Code::ScopeNotEnforced | Code::OutsideScope) {
            caller.output.note(text);
        }
    }
    Ok(())
}

async fn convert(caller: &mut Caller, force: bool) -> Done {
    caller.client.convert(Convert { force }).await?;
    let deadline = Instant::now() + CONVERSION_TIMEOUT;
    loop {
        let trust = caller.client.trust().await?;
        if !trust.converting {
            caller.output.note(if trust.role == Role::KeyHolder {
                "all hosts have certificates, and the password admits nobody any more. This host holds the network key: keep a copy, `weft admin export >FILE`"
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
        sleep(POLL).await;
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
    let invitations = trust.invitations.iter().map(|it| {
        let uses = if it.reusable { "reusable" } else { "for one host" };
        let ephemeral = if roster.ephemeral_invitations.contains(&it.id) { ", ephemeral" } else { "" };
        let scope = roster
            .invitation_scopes
            .get(&it.id)
            .map(|scope| format!(", scope {}", scope.join(",")))
            .unwrap_or_default();
        (
            "Invitation:",
            format!("{}  {uses}{ephemeral}{scope}, expires in {}", it.id, span(it.expires.saturating_sub(now))),
        )
    });
    let rows = [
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
    let rows = rows.into_iter().chain(invitations).filter(|(_, text)| !text.is_empty());
    Table::new(&[], rows.map(|(name, text)| vec![name.to_owned(), text])).text(false)
}

/// Lists what hosts that are no admins any more have signed.
pub(super) fn note_kept(caller: &mut Caller, kept: &Kept) {
    if !kept.hosts.is_empty() {
        caller.output.note(&format!(
            "these hosts were admitted by them, and stay; revoke those that are not yours: {}",
            nicknames(&kept.hosts)
        ));
    }
    if !kept.objects.is_empty() {
        caller
            .output
            .note(&format!("these were changed last by them, and stay; check them: {}", kept.objects.join(", ")));
    }
}

pub(super) fn nicknames(hosts: &[Host]) -> String {
    joined(hosts.iter().map(|host| &host.nickname), ", ")
}

/// Seconds in the largest unit of which there are at least two.
pub(super) fn span(seconds: u64) -> String {
    match seconds {
        ..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}
