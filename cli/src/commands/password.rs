//! `weft password`: makes passwords, and replaces the network's.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::json;
use weft_api::types::{AddPassword, PasswordInfo, RemovePassword};
use weft_settings::password::{fresh_password, read_password};

use crate::caller::{Caller, Done};
use crate::commands::missed::Missed;
use crate::output::lines;
use crate::table::Table;

/// Generate, add and remove the network's passwords
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
To replace the password of a running network:
  weft password add          on any host; note what it prints
  weft password list         until all hosts accept it
  put it where each host reads its password from, such as /etc/default/weft
  weft password remove ID    the old one

Example:
  weft password new > /etc/weft/password   for --password-file on all hosts")]
pub struct PasswordArgs {
    /// What to do with the network's passwords.
    #[command(subcommand)]
    what: Option<PasswordCommand>,
}

/// How the network's password is replaced.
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
        /// Its id in `weft password list`
        #[arg(value_name = "ID")]
        id: String,
        /// Even if that shuts out hosts that know no other
        #[arg(long)]
        force: bool,
    },
}

fn generate(caller: &mut Caller) -> Done {
    let password = fresh_password()?;
    caller.show(&json!({ "password": password }), |_| lines([&password]))
}

pub(super) async fn run(caller: &mut Caller, args: PasswordArgs) -> Done {
    #[derive(Serialize)]
    struct Added {
        id: String,
        /// Only if this command generated it.
        password: Option<String>,
    }
    match args.what.unwrap_or(PasswordCommand::New) {
        PasswordCommand::New => generate(caller),
        PasswordCommand::Add { password_file } => {
            let (password, made) = given_or(password_file.as_deref(), fresh_password)?;
            let request = AddPassword { password };
            let id = if made.is_some() {
                caller.client.add_generated_password(&request).await?
            } else {
                caller.client.add_password(&request).await?
            };
            caller.output.note(&format!(
                "all hosts accept password {id} as well; put it where each host reads its own from, then remove the old one: weft password list"
            ));
            Missed::note(caller, "passwords").await;
            let added = Added { id, password: made };
            caller.show(&added, |added| lines(&added.password))
        }
        PasswordCommand::List => {
            let passwords = caller.client.passwords().await?;
            let missed = Missed::find(&caller.client).await.except_departed();
            let summary = missed.summary();
            if let Some(summary) = summary.as_ref().filter(|_| caller.output.is_json()) {
                caller.output.note(summary);
            }
            let hosts = passwords.hosts + missed.down();
            let why = summary.map(|summary| format!("; {summary}")).unwrap_or_default();
            let line = |password: &PasswordInfo| {
                let (id, known) = (&password.id, password.hosts);
                let why = if known < hosts { why.as_str() } else { "" };
                vec![format!("{id} accepted by {known} of {hosts} hosts{why}")]
            };
            let all = &passwords.passwords;
            let oldest = all.iter().min_by_key(|password| password.since);
            if let Some(oldest) = oldest.filter(|_| all.len() > 1) {
                caller.output.note(&format!("{} is the oldest", oldest.id));
            }
            let table = Table::new(&["ID       STATE"], all.iter().map(line));
            caller.list(&passwords, &table)
        }
        PasswordCommand::Remove { id, force } => {
            let consequence = "a host that knows no other password is shut out until it is launched with one";
            Missed::find(&caller.client).await.confirm(caller, consequence, force)?;
            let how = RemovePassword { force };
            Ok(caller.client.remove_password(&id, how).await?)
        }
    }
}

/// The password from this file, or a new one. A new one is also returned as the second value, for printing.
pub(crate) fn given_or(
    file: Option<&Path>,
    fresh: fn() -> anyhow::Result<String>,
) -> anyhow::Result<(String, Option<String>)> {
    match file {
        Some(file) => Ok((read_password(file)?.as_str().to_owned(), None)),
        None => {
            let made = fresh()?;
            Ok((made.clone(), Some(made)))
        }
    }
}
