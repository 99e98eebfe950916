//! Converts between the state and the text that `weft state` shows and edits.
//!
//! Invariant: an unchanged text parses back to the original state, whatever was left out.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;
use weft_peer::state::Pool;
use weft_wire::PeerName;

use super::store::parse;
use super::{Form, PoolState, State, StateError, TrustState};

/// What stands for a secret that is left out.
const HIDDEN: &str = "(hidden)";
/// The first character of lines for the person who edits the text.
const REMARK: char = '#';
const HEADING: [&str; 2] = [
    "What weft keeps on this host. Save it and leave the editor to have it checked and written; the file as it was is kept.",
    "(hidden) stands for a secret, which stays as it is. Lines that begin with # are left out.",
];
/// The longest line that short values are joined to, in characters.
const MAX_LINE: usize = 240;

/// The nicknames of peers.
pub(super) type Nicknames = BTreeMap<PeerName, String>;

/// What is left out of a text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LeaveOut {
    /// Nothing.
    Nothing,
    /// The host's key, the network's, and those made from passwords.
    Secrets,
    /// Also the promises of this host, which must not be edited.
    Promises,
}

/// The text of a state, with all address pools readable. A damaged pool stays as it is.
///
/// # Errors
/// The state cannot be written as JSON.
pub(super) fn write(state: &State, nicknames: &Nicknames, leave_out: LeaveOut) -> serde_json::Result<String> {
    let mut shown = state.clone();
    for pool in shown.pools.values_mut() {
        if let Ok(saved) = pool.saved() {
            pool.saved = Form::Readable(Box::new(Pool::new(saved)));
        }
        if leave_out >= LeaveOut::Promises {
            if let Form::Readable(pool) = &mut pool.saved {
                pool.promises = None;
            }
        }
    }
    if leave_out >= LeaveOut::Secrets {
        let keys = shown.passwords.values_mut();
        let keys = keys.filter_map(|password| password.key.as_mut());
        keys.chain([&mut shown.secret])
            .chain(shown.trust.iter_mut().flat_map(TrustState::secrets_mut))
            .for_each(|secret| HIDDEN.clone_into(secret));
        for manifest in shown.invitations.values_mut().filter_map(|invitation| invitation.manifest.as_mut()) {
            if let Some(psk) = std::sync::Arc::make_mut(manifest).get_mut("psk") {
                *psk = HIDDEN.into();
            }
        }
    }
    let text = serde_json::to_string_pretty(&shown)?;
    Ok(joined(&with_nicknames(&text, nicknames)))
}

/// Indented JSON with nicknames in brackets behind the names of peers, as far as address pools have them: there
/// they are read as [`PeerName`], which ignores the brackets.
fn with_nicknames(json: &str, nicknames: &Nicknames) -> String {
    let mut part = "";
    let lines = json.lines().map(|line| {
        if !line.starts_with("   ") {
            part = line;
        }
        let is_peer = part.starts_with("  \"pools\"") && !line.contains("\"container\": ");
        let text = line.rsplit('"').nth(1).filter(|_| is_peer);
        let nickname = text.and_then(|text| nicknames.get(&text.parse::<PeerName>().ok()?));
        let Some((name, nickname)) = text.zip(nickname) else {
            return line.to_owned();
        };
        let both = Value::from(format!("{name}({nickname})")).to_string();
        line.replace(&format!("\"{name}\""), &both)
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// A text as it is edited: with instructions above it, and with what is wrong.
pub(super) fn headed(complaints: &[String], text: &str) -> String {
    let complaints = complaints.iter().map(|why| why.replace('\n', " "));
    let heading = HEADING.map(str::to_owned).into_iter().chain(complaints);
    let heading: String = heading.map(|line| format!("{REMARK} {line}\n")).collect();
    heading + text
}

/// The text without these lines.
pub(super) fn body(headed: &str) -> String {
    let lines = headed.lines();
    let lines = lines.filter(|line| !line.trim_start().starts_with(REMARK));
    lines.map(|line| format!("{line}\n")).collect()
}

/// The state that a text makes. What the text leaves out stays as it was `before`.
///
/// # Errors
/// What is wrong with the text, and in which line of the edited file.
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
        if password.key.as_deref() == Some(HIDDEN) {
            if let Some(known) = before.passwords.get(id) {
                password.key.clone_from(&known.key);
            }
        }
    }
    for (range, pool) in &mut state.pools {
        if let Form::Readable(pool) = &mut pool.saved {
            if pool.promises.is_none() {
                if let Some(Ok(saved)) = before.pools.get(range).map(PoolState::saved) {
                    pool.promises = Pool::new(saved).promises;
                }
            }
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

/// Indented JSON with each innermost list or object, and each item of a list, on one line, if it is short enough.
fn joined(json: &str) -> String {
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

/// The lines after the first one of an innermost list or object, or of an item of a list.
fn inner<'a>(first: &str, after: &'a [&'a str]) -> Option<&'a [&'a str]> {
    let depth = |line: &str| line.len() - line.trim_start().len();
    let end = after.iter().position(|line| depth(line) <= depth(first))?;
    let inner = after.get(..=end)?;
    let is_item = first.trim_start().len() == 1;
    let joins = opens(first) && (is_item || !inner.iter().any(|line| opens(line)));
    joins.then_some(inner)
}

fn opens(line: &str) -> bool {
    line.ends_with(['{', '['])
}

fn closes(line: &str) -> bool {
    line.trim_start().starts_with(['}', ']'])
}

#[cfg(test)]
mod tests;
