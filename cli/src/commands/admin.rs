//! `weft admin`: certificates, admin hosts and the network key.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail};
use clap::Subcommand;
use tokio::time::{Instant, sleep};
use weft_api::trust::{Convert, Host, Lock, NetworkKey, Recover, Role, Trust};
use weft_settings::parse::duration;
use weft_settings::password::read_password;

use crate::caller::{Caller, Done};
use crate::output::{joined, lines};
use crate::table::Table;

/// How long hosts may take to get their certificates.
const CONVERSION_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

/// Manage certificates, admin hosts and the network key
#[derive(Debug, Clone, Subcommand)]
#[command(after_help = "\
Examples:
  weft admin show        this host's role, and the open invitations
  weft admin add host2   host2 may invite, too")]
pub enum AdminCommand {
    /// Show this host's role, the admins, revoked hosts and open invitations
    #[command(after_help = "Example:\n  weft admin show")]
    Show,
    /// Convert a network from a password to certificates, while it runs
    ///
    /// Every host gets a certificate, and this one holds the network key. The password admits nobody afterwards.
    #[command(after_help = "Example:\n  weft admin init")]
    Init {
        /// Shut out the hosts that are down or too old, until you invite them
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
    /// Print the network key
    #[command(after_help = "Example:\n  (umask 077; weft admin export --remove >network.key)")]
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
    /// Replace a lost network key: makes a new one, and prints the line to run on all other hosts
    #[command(after_help = "Example:\n  weft admin recover")]
    Recover {
        /// Trust this key, which another host has made
        #[arg(value_name = "PUBLIC_KEY", allow_hyphen_values = true)]
        public_key: Option<String>,
    },
}

pub(super) async fn run(caller: &mut Caller, what: AdminCommand) -> Done {
    let client = caller.client.clone();
    match what {
        AdminCommand::Show => caller.show(&client.trust().await?, describe),
        AdminCommand::Init { force } => convert(caller, force).await,
        AdminCommand::Add { host } => Ok(client.add_admin(&host).await?),
        AdminCommand::Export { remove } => {
            caller.show(&client.export_key().await?, |exported| lines([&exported.key]))?;
            if remove {
                client.lock(Lock { saved: true }).await?;
                caller.output.note("this host has forgotten the key: keep what was printed");
            }
            Ok(())
        }
        AdminCommand::Unlock { file, time, keep } => {
            let file = if file == Path::new("-") { "/dev/stdin".into() } else { file };
            let key = read_password(&file).context("the network key cannot be read")?;
            let seconds = (!keep).then_some(time.as_secs());
            Ok(client.unlock(&NetworkKey { key: key.as_str().to_owned(), seconds }).await?)
        }
        AdminCommand::Lock => Ok(client.lock(Lock::default()).await?),
        AdminCommand::Recover { public_key } => {
            let is_new = public_key.is_none();
            let trusted = client.recover(&Recover { public_key }).await?;
            if is_new {
                caller.output.note("this host holds a new network key. The others accept what it signs once you have run this on each:");
            }
            let line = trusted.public_key.iter().filter(|_| is_new).map(|key| format!("weft admin recover {key}"));
            caller.show(&trusted, |_| lines(line))
        }
    }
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

fn describe(trust: &Trust) -> String {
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
        ("Invitation:", format!("{}  {uses}, expires in {}", it.id, span(it.expires.saturating_sub(now))))
    });
    let rows = [
        ("Network:", network.clone()),
        ("This host:", role.to_owned()),
        (
            "Converting:",
            if trust.converting { format!("waits for {}", nicknames(&trust.awaited)) } else { String::new() },
        ),
        ("Admin hosts:", nicknames(&trust.admins)),
        ("Revoked:", nicknames(&trust.revoked)),
    ];
    let rows = rows.into_iter().chain(invitations).filter(|(_, text)| !text.is_empty());
    Table::new(&[], rows.map(|(name, text)| vec![name.to_owned(), text])).text(false)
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
