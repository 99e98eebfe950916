//! The commands of `weft admin` that move and replace the network key.

use std::fs::{File, Permissions};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;
use std::{fmt, io};

use anyhow::Context;
use serde::Serialize;
use weft_api::roster::{Change, HostRole, ReplaceKey};
use weft_api::trust::{Lock, NetworkKey, Recover};
use weft_linux::system::files;
use weft_terminal::caller::{Caller, CommandResult, is_interactive};
use weft_terminal::output::{joined, lines};

use super::missed::MissedHosts;

/// The network key in the form that `weft admin export` prints.
#[derive(Serialize)]
struct Exported {
    #[serde(flatten)]
    key: NetworkKey,
    changed: bool,
}

impl fmt::Display for Exported {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.key.key)
    }
}

/// Prints the key. It is removed from this host only once it is safely written.
pub(super) async fn export(caller: &mut Caller, remove: bool) -> CommandResult {
    let exported = Exported { key: caller.client.export_key().await?, changed: remove };
    let stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let is_file = stdout.metadata()?.is_file();
    if is_file && stdout.set_permissions(Permissions::from_mode(0o600)).is_err() {
        caller.output.note("the file cannot be made private: make sure that only you can read it");
    }
    caller.output.line(&exported).context("the key cannot be printed, and stays on this host")?;
    if remove {
        if is_file {
            stdout.sync_all().context("the key cannot be written, and stays on this host")?;
        }
        caller.client.lock(Lock { saved: true }).await?;
        caller.output.note("the network key is deleted from this host: keep the exported copy safe");
    }
    Ok(())
}

/// Unlocks the network key in a file on this host, for `time` or permanently. Ignores comments and quotes around the key.
pub(super) async fn unlock(caller: &mut Caller, file: &Path, time: Option<Duration>) -> CommandResult {
    let file = if file == Path::new("-") { Path::new("/dev/stdin") } else { file };
    let text = files::read_text(file, files::MAX_SETTINGS_FILE_SIZE)
        .with_context(|| format!("the network key cannot be read from {}", file.display()))?;
    let mut words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
    let key = words.find(|word| word.starts_with(NetworkKey::PREFIX)).unwrap_or_default().to_owned();
    Ok(caller.client.unlock(&NetworkKey { key, seconds: time.map(|time| time.as_secs()) }).await?)
}

/// Replaces the key by a successor.
pub(super) async fn rotate(caller: &mut Caller) -> CommandResult {
    confirm_end_of_invitations(caller).await?;
    let replaced = caller.client.replace_keys(&ReplaceKey::Rotate).await?;
    caller.output.note(
        "the network key is replaced, and only this host holds the new one: keep a copy with `weft admin export >FILE`. A host that is down switches to the new key when it returns",
    );
    caller.show(&replaced, |_| String::new())
}

/// Creates a new network key without the old one, and prints the line for the other hosts.
pub(super) async fn recover(caller: &mut Caller, replace: bool) -> CommandResult {
    if is_interactive() {
        caller.output.note("this creates a new network key, and you will have to run a command on every other host");
        caller.confirm()?;
    }
    let public_key = if replace {
        let replaced = caller.client.replace_keys(&ReplaceKey::Recover).await?;
        warn_of_re_signed_items(caller, &replaced.objects).await?;
        Some(replaced.public_key)
    } else {
        caller.output.note(
            "the lost key is still valid: once all hosts have the new one, run `weft admin rotate` to invalidate it",
        );
        caller.client.recover(&Recover::default()).await?.public_key
    };
    caller.output.note(
        "this host holds a new network key: keep a copy with `weft admin export >FILE`. All invitations are cancelled. To make the other hosts accept the new key, run this on each of them, including those that are down now:",
    );
    let flag = if replace { " --replace" } else { "" };
    let line = public_key.as_ref().map(|key| format!("weft admin recover{flag} {key}"));
    caller.show(&Recover { public_key }, |_| lines(line))
}

/// Trusts the key that another host has created.
pub(super) async fn trust(caller: &mut Caller, public_key: String, replace: bool) -> CommandResult {
    let trusted = if replace {
        caller.announce(&Change::TrustOnly(public_key.clone())).await?;
        Recover { public_key: Some(caller.client.replace_keys(&ReplaceKey::Trust(public_key)).await?.public_key) }
    } else {
        caller.client.recover(&Recover { public_key: Some(public_key) }).await?
    };
    caller.show(&trusted, |_| String::new())
}

/// Lists the open invitations, which a new key cancels, and on a terminal asks for confirmation.
async fn confirm_end_of_invitations(caller: &mut Caller) -> CommandResult {
    let open = caller.client.trust().await?.invitations;
    if open.is_empty() {
        return Ok(());
    }
    let ids = joined(open.iter().map(|invitation| &invitation.id), ", ");
    caller.output.note(&format!("replacing the key cancels these invitations, so new hosts will need new ones: {ids}"));
    caller.confirm()
}

/// Lists the hosts and objects that the new key has signed, since a thief of the old key may have added some.
async fn warn_of_re_signed_items(caller: &mut Caller, objects: &[String]) -> CommandResult {
    let hosts = caller.client.roster().await?.hosts;
    let names = hosts.iter().map(|host| {
        if host.role == HostRole::Admin { format!("{} (admin)", host.nickname) } else { host.nickname.clone() }
    });
    caller.output.note(&format!(
        "these hosts stay in the network; revoke any that are stolen or not yours: {}",
        joined(names, ", ")
    ));
    if !objects.is_empty() {
        caller.output.note(&format!("these objects stay in effect; check them: {}", objects.join(", ")));
    }
    if let Some(missed) = MissedHosts::find(&caller.client).await.summary() {
        caller.output.note(&missed);
    }
    Ok(())
}
