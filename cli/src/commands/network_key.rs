//! The commands of `weft admin` that move and replace the network key.

use std::fmt;
use std::fs::{File, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use serde::Serialize;
use weft_api::roster::{HostRole, ReplaceKey};
use weft_api::trust::{Lock, NetworkKey, Recover};
use weft_api::values::decoded;
use weft_linux::system::files;

use super::missed::Missed;
use crate::caller::{Caller, Done, is_interactive};
use crate::output::{joined, lines};

/// A key on its way to standard output.
#[derive(Serialize)]
struct Exported(NetworkKey);

impl fmt::Display for Exported {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.key)
    }
}

/// Prints the key. It is removed from this host only once it is safely written.
pub(super) async fn export(caller: &mut Caller, remove: bool) -> Done {
    let exported = Exported(caller.client.export_key().await?);
    let stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let is_file = stdout.metadata()?.is_file();
    if is_file && stdout.set_permissions(Permissions::from_mode(0o600)).is_err() {
        caller.output.note("the file cannot be made private: see to it that only you can read it");
    }
    caller.output.line(&exported).context("the key cannot be printed, and stays on this host")?;
    if remove {
        if is_file {
            stdout.sync_all().context("the key cannot be written, and stays on this host")?;
        }
        caller.client.lock(Lock { saved: true }).await?;
        caller.output.note("this host has forgotten the key: keep what was printed");
    }
    Ok(())
}

/// Gives this host the key in a file, for some `time` or for good. Comments and quotes around it do no harm.
pub(super) async fn unlock(caller: &mut Caller, file: &Path, time: Option<Duration>) -> Done {
    let file = if file == Path::new("-") { Path::new("/dev/stdin") } else { file };
    let bytes = files::read(file, files::MAX_SETTINGS)
        .with_context(|| format!("the network key cannot be read from {}", file.display()))?;
    let text = decoded(&bytes);
    let mut words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
    let key = words.find(|word| word.starts_with(NetworkKey::PREFIX)).unwrap_or_default().to_owned();
    Ok(caller.client.unlock(&NetworkKey { key, seconds: time.map(|time| time.as_secs()) }).await?)
}

/// Replaces the key by a successor.
pub(super) async fn rotate(caller: &mut Caller) -> Done {
    confirm_end_of_invitations(caller).await?;
    let replaced = caller.client.replace_keys(&ReplaceKey::Rotate).await?;
    caller.output.note(
        "the network key is replaced, and only this host holds the new one: keep a copy, `weft admin export >FILE`. A host that is down follows when it returns",
    );
    caller.show(&replaced, |_| String::new())
}

/// Makes a new key without the old one, and prints the line for the other hosts.
pub(super) async fn recover(caller: &mut Caller, replace: bool) -> Done {
    if is_interactive() {
        caller.output.note("this makes a new network key, and you will have to run a command on every other host");
        caller.confirm()?;
    }
    let public_key = if replace {
        let replaced = caller.client.replace_keys(&ReplaceKey::Recover).await?;
        note_what_stays(caller, &replaced.objects).await?;
        Some(replaced.public_key)
    } else {
        caller.output.note("the lost key still counts; `weft admin rotate` ends it once all hosts have the new one");
        caller.client.recover(&Recover::default()).await?.public_key
    };
    caller.output.note(
        "this host holds a new network key: keep a copy, `weft admin export >FILE`. Invitations have ended. The other hosts accept what it signs once you have run this on each, also on those that are down now:",
    );
    let flag = if replace { " --replace" } else { "" };
    let line = public_key.as_ref().map(|key| format!("weft admin recover{flag} {key}"));
    caller.show(&Recover { public_key }, |_| lines(line))
}

/// Trusts the key that another host has made.
pub(super) async fn trust(caller: &mut Caller, public_key: String, replace: bool) -> Done {
    let trusted = if replace {
        Recover { public_key: Some(caller.client.replace_keys(&ReplaceKey::Trust(public_key)).await?.public_key) }
    } else {
        caller.client.recover(&Recover { public_key: Some(public_key) }).await?
    };
    caller.show(&trusted, |_| String::new())
}

/// Names the open invitations, and on a terminal asks whether to go on.
async fn confirm_end_of_invitations(caller: &mut Caller) -> Done {
    let open = caller.client.trust().await?.invitations;
    if open.is_empty() {
        return Ok(());
    }
    let ids = joined(open.iter().map(|invitation| &invitation.id), ", ");
    caller.output.note(&format!("these invitations end with the key, so new hosts will need new ones: {ids}"));
    caller.confirm()
}

/// Lists all that the new key has signed, since a thief may have added to it.
async fn note_what_stays(caller: &mut Caller, objects: &[String]) -> Done {
    let hosts = caller.client.roster().await?.hosts;
    let names = hosts.iter().map(|host| match host.role == HostRole::Admin {
        true => format!("{} (admin)", host.nickname),
        false => host.nickname.clone(),
    });
    caller
        .output
        .note(&format!("these hosts stay; revoke those that are stolen or not yours: {}", joined(names, ", ")));
    if !objects.is_empty() {
        caller.output.note(&format!("these stay as they are; check them: {}", objects.join(", ")));
    }
    if let Some(missed) = Missed::find(&caller.client).await.summary() {
        caller.output.note(&missed);
    }
    Ok(())
}
