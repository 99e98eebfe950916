//! `weft password`: generates passwords, and replaces the password of a running network.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::json;
use weft_api::types::{AddPassword, RemovePassword};
use weft_settings::password::{generate_password, read_password};
use weft_terminal::caller::{Caller, CommandResult};
use weft_terminal::output::lines;
use weft_terminal::table::Table;

use crate::commands::missed::MissedHosts;

/// Generate, add and remove the network's passwords
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
To replace the password of a running network:
  weft password add          on any host; note what it prints
  weft password list         until all hosts accept it
  put it where each host reads its password from, such as /etc/default/weft
  weft password remove ID    the old one

Example:
  (umask 077; weft password new >/etc/weft.password)   for --password-file on all hosts")]
pub struct PasswordArgs {
    /// The subcommand; the default is `new`.
    #[command(subcommand)]
    command: Option<PasswordCommand>,
}

/// The subcommands of `weft password`.
#[derive(Debug, Clone, Subcommand)]
enum PasswordCommand {
    /// Print a random password of 128 bits, and change nothing
    New,
    /// List the ids of the valid passwords
    #[command(visible_alias = "ls")]
    List,
    /// Add a second password, and print it if it was generated
    ///
    /// All hosts accept both from then on. Connections stay up.
    Add {
        /// Read it from the first line of this file [default: generate one]
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
    },
    /// Remove a password
    #[command(visible_alias = "rm", alias = "delete")]
    Remove {
        /// The password's id in `weft password list`
        #[arg(value_name = "ID")]
        id: String,
        /// Remove it even if that excludes hosts that have no other password
        #[arg(long)]
        force: bool,
    },
}

impl PasswordArgs {
    pub(super) fn is_change(&self) -> bool {
        matches!(self.command, Some(PasswordCommand::Add { .. } | PasswordCommand::Remove { .. }))
    }
}

fn generate(caller: &mut Caller) -> CommandResult {
    let password = generate_password()?;
    caller.show(&json!({ "password": password }), |_| lines([&password]))
}

pub(super) async fn run(caller: &mut Caller, args: PasswordArgs) -> CommandResult {
    #[derive(Serialize)]
    struct Added {
        id: String,
        /// The password, if this command generated it.
        password: Option<String>,
    }
    match args.command.unwrap_or(PasswordCommand::New) {
        PasswordCommand::New => generate(caller),
        PasswordCommand::Add { password_file } => {
            let (password, generated) = read_or_generate(password_file.as_deref(), generate_password)?;
            let request = AddPassword { password };
            let id = if generated.is_some() {
                caller.client.add_generated_password(&request).await?
            } else {
                caller.client.add_password(&request).await?
            };
            caller.output.note(&format!(
                "all hosts accept password {id} as well; put it where each host reads its password from, then remove the old one, whose id `weft password list` shows"
            ));
            MissedHosts::note(caller, "passwords").await;
            let added = Added { id, password: generated };
            caller.show(&added, |added| lines(&added.password))
        }
        PasswordCommand::List => list(caller).await,
        PasswordCommand::Remove { id, force } => {
            let consequence = "a host that knows no other password cannot connect until it is launched with one";
            MissedHosts::find(&caller.client).await.confirm(caller, consequence, force)?;
            let how = RemovePassword { force };
            Ok(caller.client.remove_password(&id, how).await?)
        }
    }
}

/// Prints each password's id, and the number of hosts that accept it.
async fn list(caller: &mut Caller) -> CommandResult {
    let passwords = caller.client.passwords().await?;
    let missed = MissedHosts::find(&caller.client).await.except_departed();
    let mut missed_suffix = String::new();
    if let Some(summary) = missed.summary() {
        if caller.output.is_json() {
            caller.output.note(&summary);
        }
        missed_suffix = format!("; {summary}");
    }
    if passwords.passwords.len() > 1
        && let Some(oldest) = passwords.passwords.iter().min_by_key(|password| password.since)
    {
        caller.output.note(&format!("{} is the oldest", oldest.id));
    }

    let hosts = passwords.hosts + missed.down();
    let rows = passwords.passwords.iter().map(|password| {
        let suffix = if password.hosts < hosts { missed_suffix.as_str() } else { "" };
        vec![format!("{} accepted by {} of {hosts} hosts{suffix}", password.id, password.hosts)]
    });
    caller.list(&passwords, &Table::new(&["ID       STATE"], rows))
}

/// Reads the password from a file, or generates one. A generated one is also returned as the second value, for printing.
pub(crate) fn read_or_generate(
    file: Option<&Path>,
    fresh: fn() -> anyhow::Result<String>,
) -> anyhow::Result<(String, Option<String>)> {
    match file {
        Some(file) => Ok((read_password(file)?.as_str().to_owned(), None)),
        None => {
            let generated = fresh()?;
            Ok((generated.clone(), Some(generated)))
        }
    }
}
