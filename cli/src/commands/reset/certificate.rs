//! The part of a reset for networks with certificates: it never loses a network key.

use std::fs;
use std::path::Path;

use anyhow::Context;
use serde_json::Value;
use weft_api::Client;
use weft_api::roster::{HostRole, ListedHost};
use weft_api::trust::NetworkKey;
use weft_api::values::decoded_lossy;
use weft_linux::system::files;
use weft_trust::{Certificate, Role};

use super::{STATE_FILE, delete};

/// The certificate of a host that is about to be reset, and what the rest of its network depends on it for.
pub(super) struct Membership {
    certificate: Certificate,
    has_key: bool,
    /// The roster; empty if the router does not run.
    roster: Vec<ListedHost>,
}

impl Membership {
    /// Reads the host's membership from its state and its router. Returns `None` if the host has no certificate.
    pub(super) async fn find(client: &Client, state_dir: &Path) -> Option<Self> {
        let trust = read_trust(&state_dir.join(STATE_FILE))?;
        Some(Self {
            certificate: trust.get("certificate")?.as_str()?.parse().ok()?,
            has_key: network_key(&trust).is_some(),
            roster: client.roster().await.map_or_default(|roster| roster.hosts),
        })
    }

    /// Returns a warning if this host is the only holder of the network key, or the last admin.
    pub(super) fn warning(&self) -> Option<&'static str> {
        let admins: Vec<_> = self.roster.iter().filter(|host| host.role == HostRole::Admin).collect();
        if self.has_only_key() {
            Some(
                "no other host holds the network key. The reset keeps it in a file here, but it is better to move it first: run `weft admin export >FILE` here, and `weft admin unlock --keep FILE` on a host that stays",
            )
        } else if !self.is_last() && matches!(admins[..], [admin] if admin.name == self.certificate.subject.name) {
            Some(
                "this is the last admin host: to make another host an admin, run `weft admin unlock --keep FILE` there with the network key",
            )
        } else {
            None
        }
    }

    /// Returns a note if the host's certificate may stay valid after the reset. Only a running router knows.
    pub(super) fn remaining_certificate(&self) -> Option<String> {
        let name = self.certificate.subject.name;
        let is_listed = self.roster.is_empty() || self.roster.iter().any(|host| host.name == name);
        if !is_listed || self.is_last() || self.certificate.role == Role::Ephemeral {
            return None;
        }
        Some(format!(
            "until an admin has revoked this host's certificate, a backup of its state could still connect: run `weft host revoke {name}` on an admin host"
        ))
    }

    fn has_only_key(&self) -> bool {
        self.has_key && !self.is_last() && !self.others().any(|host| host.holds_key)
    }

    /// Returns whether the roster is known and lists no other host.
    fn is_last(&self) -> bool {
        !self.roster.is_empty() && self.others().next().is_none()
    }

    fn others(&self) -> impl Iterator<Item = &ListedHost> {
        self.roster.iter().filter(|host| host.name != self.certificate.subject.name)
    }
}

/// Writes the network keys that may be the only ones into files of their own, and deletes the states that were set
/// aside as another host's. Returns notes that say where the keys are.
pub(super) fn keep_keys(state_dir: &Path, membership: Option<&Membership>) -> anyhow::Result<Vec<String>> {
    let entries = fs::read_dir(state_dir).into_iter().flatten().flatten();
    let copies: Vec<_> = entries.filter(is_cloned_state).map(|entry| entry.path()).collect();
    let own = membership.is_none_or(Membership::has_only_key).then(|| state_dir.join(STATE_FILE));

    let mut notes = Vec::new();
    for state in own.iter().chain(&copies) {
        if let Some(key) = read_trust(state).as_ref().and_then(network_key) {
            notes.push(keep_key(state_dir, &key)?);
        }
    }
    notes.dedup();
    for copy in &copies {
        delete(copy)?;
    }
    Ok(notes)
}

/// Returns whether a file is named `cloned-SECONDS.json`, like a state that was set aside as another host's.
fn is_cloned_state(entry: &fs::DirEntry) -> bool {
    let name = entry.file_name();
    let seconds = name.to_str().and_then(|name| name.strip_circumfix("cloned-", ".json"));
    seconds.is_some_and(|seconds| seconds.parse::<i64>().is_ok())
}

/// Writes a network key into the first file that is free or has it already, and returns a note that names the file.
fn keep_key(state_dir: &Path, key: &str) -> anyhow::Result<String> {
    let mut path = state_dir.join("network.key");
    for number in 2.. {
        if !path.exists() || fs::read_to_string(&path).is_ok_and(|text| text == key) {
            break;
        }
        path = state_dir.join(format!("network-{number}.key"));
    }
    let shown = path.display();
    files::write(&path, 0o600, key.as_bytes()).with_context(|| format!("cannot keep the network key as {shown}"))?;
    Ok(format!(
        "the network key is kept as {shown}: give it to a host that stays with `weft admin unlock --keep FILE`, and delete it here"
    ))
}

/// Reads the section `trust` of a state file, so that an invalid value in another section does not hide it.
fn read_trust(state: &Path) -> Option<Value> {
    let bytes = files::read(state, files::MAX_RECORDS_FILE_SIZE).ok()?;
    serde_json::from_str::<Value>(&decoded_lossy(&bytes)).ok()?.get_mut("trust").map(Value::take)
}

/// Returns the network key in a state's `trust` section, as `weft admin export` prints it.
fn network_key(trust: &Value) -> Option<String> {
    Some(format!("{}{}\n", NetworkKey::PREFIX, trust.get("network_key")?.as_str()?))
}
