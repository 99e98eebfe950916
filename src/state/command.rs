//! `weft state`: shows the state file in readable form and, while the router is stopped, edits it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use tokio::time::timeout;
use weft_api::Client;
use weft_cli::flag_parsers::{DEFAULT_STATE_DIR, runtime_copy_beside};
use weft_cli::{GlobalArgs, Output};
use weft_linux::system::executor::block_on;
use weft_linux::system::files::remove_if_present;

use super::editable_text::{self, LeaveOut, Nicknames};
use super::store::{look, parse};
use super::{State, StateError, Store, check, editor};
use crate::host::clock::now;

/// How long a router may take to say what peers are called.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Show or edit this host's state file
///
/// It has the address ranges with their owners, and the addresses of this host's containers.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  weft debug state show   while the router runs, too
  weft debug state edit   after `weft stop`; what you save is checked")]
pub struct StateArgs {
    #[command(subcommand)]
    command: StateCommand,
    /// Directory of the state, as given to `weft launch`
    #[arg(long, global = true, env = "WEFT_STATE_DIR", value_name = "DIR", default_value = DEFAULT_STATE_DIR)]
    state_dir: PathBuf,
}

#[derive(Debug, Subcommand)]
enum StateCommand {
    /// Print it as JSON
    Show {
        /// Print the host's key and the network's passwords, too
        #[arg(long)]
        secrets: bool,
    },
    /// Change it in your editor ($VISUAL, $EDITOR) while the router is stopped
    ///
    /// What you save is checked before it is written. The file as it was is kept beside it, as before-edit-SECONDS.json.
    Edit,
}

/// Shows the state, or has it edited.
///
/// # Errors
/// There is none, it cannot be read or written, or it is in use.
pub fn run(global: &GlobalArgs, args: &StateArgs) -> anyhow::Result<()> {
    let dir = &args.state_dir;
    let none = || {
        format!(
            "there is no state in {}: weft did not run on this host yet, or with another --state-dir",
            dir.display()
        )
    };
    let text = look(dir)?.with_context(none)?;
    let mut output = Output::new(global.json);
    match args.command {
        StateCommand::Show { secrets } => {
            let state = parse(dir, &text)?;
            let nicknames = nicknames(&state, &global.socket);
            let leave_out = if secrets { LeaveOut::Nothing } else { LeaveOut::Secrets };
            output.text(&editable_text::write(&state, &nicknames, leave_out)?)?;
        }
        StateCommand::Edit => edit(dir, &global.socket, &mut output)?,
    }
    Ok(())
}

fn edit(dir: &Path, socket: &Path, output: &mut Output) -> anyhow::Result<()> {
    // Held to the end, so that no router starts with what is about to be replaced.
    let store = match block_on(Store::open_when_free(dir))? {
        Err(StateError::Locked(_)) => bail!(
            "a router uses the state in {}, and would write over what you change: stop it with `weft stop`, and launch it again afterwards. \
             If none runs, somebody else has `weft debug state edit` open",
            dir.display()
        ),
        store => store?,
    };
    let text = store.text()?.context("the state file is gone")?;
    let before = match parse(dir, &text) {
        Err(StateError::Damaged { .. }) => None,
        state => Some(state?),
    };
    let Some(state) = edited(text, before.as_ref(), dir, output)? else {
        output.note("nothing was changed");
        return Ok(());
    };
    let kept = store.keep_copy(now().unix_seconds())?;
    store.save(&state)?;
    let is_overruled = |before: &State| {
        before.policies != state.policies
            || before.operator_labels != state.operator_labels
            || before.engine_labels != state.engine_labels
    };
    // The next start would take these from the last run's copy, and so undo the edit.
    if before.as_ref().is_some_and(is_overruled) {
        let copy = runtime_copy_beside(socket);
        remove_if_present(&copy).with_context(|| format!("cannot delete {}", copy.display()))?;
    }
    output.note(&format!(
        "the state is written, and `weft launch` starts with it; the file as it was is {}",
        kept.display()
    ));
    Ok(())
}

/// Lets the user edit the previous state or an invalid text; `None` if they leave it unchanged.
fn edited(text: String, before: Option<&State>, dir: &Path, output: &mut Output) -> anyhow::Result<Option<State>> {
    let known = before.map(check::problems).unwrap_or_default();
    let (mut text, mut complaints) = match before {
        Some(state) => {
            let nicknames = nicknames_kept(state);
            (editable_text::write(state, &nicknames, LeaveOut::Promises)?, known.clone())
        }
        None => {
            let text = editable_text::body(&text);
            let why = editable_text::read(&text, None, dir).err();
            (text, why.into_iter().collect())
        }
    };
    loop {
        let changed = editable_text::body(&editor::edit(&editable_text::headed(&complaints, &text))?);
        if changed == text {
            return Ok(None);
        }
        text = changed;
        complaints = match editable_text::read(&text, before, dir) {
            Ok(state) => {
                let mut found = check::problems(&state);
                found.retain(|problem| !known.contains(problem));
                if found.is_empty() && is_meant(before, &state, output) {
                    return Ok(Some(state));
                }
                found
            }
            Err(why) => vec![why],
        };
        complaints.iter().for_each(|why| output.error(why, None));
        if !editor::agrees("Edit it again?", true) {
            bail!("the state stays as it was");
        }
    }
}

/// Whether a change does no harm, or is wanted all the same.
fn is_meant(before: Option<&State>, after: &State, output: &mut Output) -> bool {
    let dangers = check::dangers(before, after);
    dangers.iter().for_each(|danger| output.note(danger));
    dangers.is_empty() || editor::agrees("Write it all the same?", false)
}

/// The peers' nicknames: from the router if it is running, or else from the state.
fn nicknames(state: &State, socket: &Path) -> Nicknames {
    let mut nicknames = nicknames_kept(state);
    let client = Client::new(socket);
    let asked = block_on(async { timeout(ANSWER_TIMEOUT, client.status()).await });
    let report = asked.ok().and_then(|answer| answer.ok()?.ok());
    let peers = report.into_iter().flat_map(|report| report.router.peers);
    nicknames.extend(peers.map(|peer| (peer.name, peer.nickname)));
    nicknames
}

fn nicknames_kept(state: &State) -> Nicknames {
    let nodes = state.kubernetes_nodes.iter().filter_map(|(peer, node)| Some((peer.parse().ok()?, node.clone())));
    let mut nicknames: Nicknames = nodes.collect();
    for saved in state.pools.values().filter_map(|pool| pool.saved().ok()) {
        nicknames.insert(saved.us, "this host".to_owned());
    }
    nicknames
}
