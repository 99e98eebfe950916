//! The work behind `weft debug state`: the state as readable text, and a checked edit while the router is stopped.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use tokio::time::timeout;
use weft_api::Client;
use weft_linux::system::executor::block_on;
use weft_linux::system::files::remove_if_present;
use weft_settings::paths::runtime_copy_beside;

use super::editable_text::{self, LeaveOut, Nicknames};
use super::store::{parse, read_unlocked};
use super::{State, StateError, Store, check};
use crate::host::clock::now;

/// The time that a running router has to report the nicknames of peers.
const NICKNAMES_TIMEOUT: Duration = Duration::from_secs(2);

/// The person who edits the state.
pub trait Operator {
    /// Returns the text as edited.
    ///
    /// # Errors
    /// The edit was given up, or could not begin.
    fn edit(&mut self, text: &str) -> anyhow::Result<String>;
    /// Returns whether to edit a rejected text again. `problems` is empty if it was rejected only for its dangers.
    fn tries_again(&mut self, problems: &[String]) -> bool;
    /// Returns whether to write a valid state despite these dangers.
    fn accepts(&mut self, dangers: &[String]) -> bool;
}

/// Returns the state in a directory as readable JSON. A router on the socket contributes the names of peers.
///
/// # Errors
/// There is no state, or it cannot be read.
pub fn readable(dir: &Path, socket: &Path, with_secrets: bool) -> anyhow::Result<String> {
    let state = parse(dir, &stored_text(dir)?)?;
    let leave_out = if with_secrets { LeaveOut::Nothing } else { LeaveOut::Secrets };
    Ok(editable_text::write(&state, &nicknames(&state, socket), leave_out)?)
}

fn stored_text(dir: &Path) -> anyhow::Result<String> {
    read_unlocked(dir)?.with_context(|| {
        format!(
            "there is no state in {}: weft did not run on this host yet, or with another --state-dir",
            dir.display()
        )
    })
}

/// Lets the operator edit the state. If it was changed, returns the path of the copy of the previous file.
///
/// # Errors
/// There is no state, it cannot be read or written, or it is in use.
pub fn edit(dir: &Path, socket: &Path, operator: &mut impl Operator) -> anyhow::Result<Option<PathBuf>> {
    // Opening the store would create the directory.
    stored_text(dir)?;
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
    let Some(state) = edited(text, before.as_ref(), dir, operator)? else {
        return Ok(None);
    };
    let backup = store.keep_copy(now().unix_seconds())?;
    store.save(&state)?;
    let differs_from_runtime_copy = before.is_some_and(|before| {
        before.policies != state.policies
            || before.operator_labels != state.operator_labels
            || before.engine_labels != state.engine_labels
    });
    // The next start would take these from the last run's copy, and so undo the edit.
    if differs_from_runtime_copy {
        let copy = runtime_copy_beside(socket);
        remove_if_present(&copy).with_context(|| format!("cannot delete {}", copy.display()))?;
    }
    Ok(Some(backup))
}

/// Lets the user edit the previous state or an invalid text; `None` if they leave it unchanged.
fn edited(
    text: String,
    before: Option<&State>,
    dir: &Path,
    operator: &mut impl Operator,
) -> anyhow::Result<Option<State>> {
    let known = before.map_or_default(check::problems);
    let (mut text, mut complaints) = match before {
        Some(state) => {
            let nicknames = stored_nicknames(state);
            (editable_text::write(state, &nicknames, LeaveOut::Promises)?, known.clone())
        }
        None => {
            let text = editable_text::body(&text);
            let why = editable_text::read(&text, None, dir).err();
            (text, why.into_iter().collect())
        }
    };
    loop {
        let changed = editable_text::body(&operator.edit(&editable_text::headed(&complaints, &text))?);
        if changed == text {
            return Ok(None);
        }
        text = changed;
        complaints = match editable_text::read(&text, before, dir) {
            Ok(state) => {
                let mut found = check::problems(&state);
                found.retain(|problem| !known.contains(problem));
                if found.is_empty() && is_confirmed(before, &state, operator) {
                    return Ok(Some(state));
                }
                found
            }
            Err(why) => vec![why],
        };
        if !operator.tries_again(&complaints) {
            bail!("the state stays as it was");
        }
    }
}

/// Returns whether a change is harmless, or the operator accepts its dangers.
fn is_confirmed(before: Option<&State>, after: &State, operator: &mut impl Operator) -> bool {
    let dangers = check::dangers(before, after);
    dangers.is_empty() || operator.accepts(&dangers)
}

/// Returns the peers' nicknames: from the router if it is running, or else from the state.
fn nicknames(state: &State, socket: &Path) -> Nicknames {
    let mut nicknames = stored_nicknames(state);
    let client = Client::new(socket);
    let asked = block_on(async { timeout(NICKNAMES_TIMEOUT, client.status()).await });
    let report = asked.ok().and_then(|answer| answer.ok()?.ok());
    let peers = report.into_iter().flat_map(|report| report.router.peers);
    nicknames.extend(peers.map(|peer| (peer.name, peer.nickname)));
    nicknames
}

fn stored_nicknames(state: &State) -> Nicknames {
    let nodes = state.kubernetes_nodes.iter().filter_map(|(peer, node)| Some((peer.parse().ok()?, node.clone())));
    let mut nicknames: Nicknames = nodes.collect();
    for saved in state.pools.values().filter_map(|pool| pool.saved().ok()) {
        nicknames.insert(saved.us, "this host".to_owned());
    }
    nicknames
}
