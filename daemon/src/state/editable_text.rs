//! Converts between the state and the text that `weft debug state` shows and edits.
//!
//! Invariant: an unchanged text parses back to the original state, whatever was left out.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;
use weft_peer::state::Pool;
use weft_wire::PeerName;

use super::store::parse;
use super::{PoolForm, PoolState, State, StateError, TrustState};

/// The placeholder for a secret that is left out.
const HIDDEN: &str = "(hidden)";
/// The first character of comment lines, which are for the person who edits the text.
const COMMENT_MARK: char = '#';
const HEADING: [&str; 2] = [
    "What weft keeps on this host. Save it and leave the editor to have it checked and written; the file as it was is kept.",
    "(hidden) stands for a secret, which stays as it is. Lines that begin with # are left out.",
];
/// The longest line that short values are joined to, in characters.
const MAX_LINE: usize = 240;

/// The nicknames of peers.
pub(super) type Nicknames = BTreeMap<PeerName, String>;

/// The parts of the state that are left out of its text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LeaveOut {
    /// The text has the whole state.
    Nothing,
    /// The host's key, the network's, and those made from passwords.
    Secrets,
    /// The secrets, and this host's Paxos promises, which must not be edited.
    Promises,
}

/// Returns the text of a state, with all address pools readable. A damaged pool stays as it is.
///
/// # Errors
/// The state cannot be written as JSON.
pub(super) fn write(state: &State, nicknames: &Nicknames, leave_out: LeaveOut) -> serde_json::Result<String> {
    let mut shown = state.clone();
    for pool in shown.pools.values_mut() {
        if let Ok(saved) = pool.saved() {
            pool.saved = PoolForm::Readable(Box::new(Pool::new(saved)));
        }
        if leave_out >= LeaveOut::Promises
            && let PoolForm::Readable(pool) = &mut pool.saved
        {
            pool.promises = None;
        }
    }
    if leave_out >= LeaveOut::Secrets {
        let password_keys = shown.passwords.values_mut().filter_map(|password| password.key.as_mut());
        let trust_secrets = shown.trust.iter_mut().flat_map(TrustState::secrets_mut);
        let generated_keys = shown.pairing.iter_mut().flat_map(|pairing| &mut pairing.passwords);
        for secret in password_keys.chain([&mut shown.secret]).chain(trust_secrets).chain(generated_keys) {
            HIDDEN.clone_into(secret);
        }
        for manifest in shown.invitations.values_mut().filter_map(|invitation| invitation.manifest.as_mut()) {
            if let Some(psk) = std::sync::Arc::make_mut(manifest).get_mut("psk") {
                *psk = HIDDEN.into();
            }
        }
    }
    let text = serde_json::to_string_pretty(&shown)?;
    Ok(join_short_values(&with_nicknames(&text, nicknames)))
}

/// Adds nicknames in brackets behind the names of peers in indented JSON. Only the address pools are changed: there the
/// names are read as [`PeerName`], which ignores the brackets.
fn with_nicknames(json: &str, nicknames: &Nicknames) -> String {
    let mut section = "";
    let lines = json.lines().map(|line| {
        if !line.starts_with("   ") {
            section = line;
        }
        if !section.starts_with("  \"pools\"") || line.contains("\"container\": ") {
            return line.to_owned();
        }
        let text = line.rsplit('"').nth(1);
        let nickname = text.and_then(|text| nicknames.get(&text.parse::<PeerName>().ok()?));
        let Some((name, nickname)) = text.zip(nickname) else {
            return line.to_owned();
        };
        let both = Value::from(format!("{name}({nickname})")).to_string();
        line.replace(&format!("\"{name}\""), &both)
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Prefixes a text with comment lines that give instructions and list its problems.
pub(super) fn headed(complaints: &[String], text: &str) -> String {
    let complaints = complaints.iter().map(|why| why.replace('\n', " "));
    let heading = HEADING.map(str::to_owned).into_iter().chain(complaints);
    let heading: String = heading.map(|line| format!("{COMMENT_MARK} {line}\n")).collect();
    heading + text
}

/// Returns an edited text without its comment lines.
pub(super) fn body(headed: &str) -> String {
    let lines = headed.lines().filter(|line| !line.trim_start().starts_with(COMMENT_MARK));
    lines.map(|line| format!("{line}\n")).collect()
}

/// Parses an edited text. The parts that it leaves out are taken from `before`.
///
/// # Errors
/// A description of the problem, with its line in the edited file.
pub(super) fn read(text: &str, before: Option<&State>, dir: &Path) -> Result<State, String> {
    let above = "\n".repeat(HEADING.len() + 1);
    let text = without_last_commas(text);
    let parsed = parse(dir, &(above + &text));
    let mut state = parsed.map_err(|error| {
        if let StateError::Damaged { reason, .. } = error {
            return reason;
        }
        error.to_string()
    })?;
    if let Some(before) = before {
        fill_in(&mut state, before);
    }
    state.pack()?;
    Ok(state)
}

fn fill_in(state: &mut State, before: &State) {
    if state.secret == HIDDEN {
        state.secret.clone_from(&before.secret);
    }
    if let Some((trust, known)) = state.trust.as_mut().zip(before.trust.clone()) {
        if trust.psks.iter().any(|psk| psk == HIDDEN) {
            trust.psks = known.psks;
        }
        if trust.network_key.as_deref() == Some(HIDDEN) {
            trust.network_key = known.network_key;
        }
    }
    for (id, password) in &mut state.passwords {
        if password.key.as_deref() == Some(HIDDEN)
            && let Some(known) = before.passwords.get(id)
        {
            password.key.clone_from(&known.key);
        }
    }
    for (range, pool) in &mut state.pools {
        if let PoolForm::Readable(pool) = &mut pool.saved
            && pool.promises.is_none()
            && let Some(Ok(saved)) = before.pools.get(range).map(PoolState::saved)
        {
            pool.promises = Pool::new(saved).promises;
        }
    }
}

/// Removes commas behind the last item of a list, which JSON does not allow: they remain when the last line of
/// a list is deleted.
fn without_last_commas(text: &str) -> String {
    let mut lines: Vec<&str> = text.lines().collect();
    let mut is_last = false;
    let written = lines.iter_mut().filter(|line| !line.trim().is_empty());
    for line in written.rev() {
        if is_last {
            *line = line.trim_end().trim_end_matches(',');
        }
        is_last = closes(line);
    }
    lines.join("\n")
}

/// Joins each innermost list or object of indented JSON, and each item of a list, into one line if that is short
/// enough.
fn join_short_values(json: &str) -> String {
    let lines: Vec<&str> = json.lines().collect();
    let mut rest = lines.as_slice();
    let mut text = String::new();
    while let Some((first, after)) = rest.split_first() {
        let inner = inner(first, after).unwrap_or_default();
        let words = inner.iter().map(|line| line.trim_start());
        let line = [*first].into_iter().chain(words).collect::<Vec<_>>().join(" ");
        let is_short = line.len() <= MAX_LINE;
        text.push_str(if is_short { &line } else { first });
        text.push('\n');
        let taken = if is_short { inner.len() } else { 0 };
        rest = after.get(taken..).unwrap_or_default();
    }
    text
}

/// Returns the remaining lines of an innermost list or object, or of an item of a list, that starts with `first`.
fn inner<'a>(first: &str, after: &'a [&'a str]) -> Option<&'a [&'a str]> {
    let end = after.iter().position(|line| depth(line) <= depth(first))?;
    let inner = after.get(..=end)?;
    let is_item = first.trim_start().len() == 1;
    let joins = opens(first) && (is_item || !inner.iter().any(|line| opens(line)));
    joins.then_some(inner)
}

/// Returns the indentation of a line.
fn depth(line: &str) -> usize {
    line.len() - line.trim_start().len()
}

fn opens(line: &str) -> bool {
    line.ends_with(['{', '['])
}

fn closes(line: &str) -> bool {
    line.trim_start().starts_with(['}', ']'])
}

#[cfg(test)]
mod tests;
