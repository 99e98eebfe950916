//! Rotates the network's password when its Secret changes, by the steps that an operator would take: add the new one,
//! wait until all hosts accept it, and remove the older ones. Every node does so, and whichever is first decides.

use std::path::PathBuf;
use std::time::Duration;

use tokio::time::Instant;
use weft_api::Client;
use weft_api::types::{AddPassword, RemovePassword};
use weft_settings::password::read_password;
use weft_terminal::caller::Caller;

use crate::commands::missed::MissedHosts;

/// The interval at which the password file is read, and an unfinished rotation is continued.
const PASSWORD_ROTATION_INTERVAL: Duration = Duration::from_secs(5);

/// The progress of rotating the network's password to the one in a file.
pub(super) struct Rotation {
    file: PathBuf,
    due: Instant,
    /// The password that was last added from the file, with its id until no older password is left.
    added: Option<(AddPassword, Option<String>)>,
    reported: String,
}

impl Rotation {
    pub(super) fn new(file: PathBuf) -> Self {
        Self { file, due: Instant::now(), added: None, reported: String::new() }
    }

    /// Takes the next step, if one is due.
    pub(super) async fn advance(&mut self, caller: &mut Caller) {
        if Instant::now() < self.due {
            return;
        }
        self.due = Instant::now() + PASSWORD_ROTATION_INTERVAL;
        let why = self.step(&caller.client).await.err().map_or_default(|error| error.to_string());
        if !why.is_empty() && why != self.reported {
            caller.output.note(&format!("the Secret's password is not the only one yet: {why}"));
        }
        self.reported = why;
    }

    async fn step(&mut self, client: &Client) -> anyhow::Result<()> {
        let password = AddPassword { password: read_password(&self.file)?.as_str().to_owned() };
        if self.added.as_ref().is_none_or(|(added, _)| *added != password) {
            let id = client.add_password(&password).await?;
            self.added = Some((password, Some(id)));
        }
        let Some((_, unfinished @ Some(_))) = &mut self.added else {
            return Ok(());
        };
        let all = client.passwords().await?;
        // If the password is missing, a newer one has replaced it, which this node's copy of the Secret will soon show.
        if let Some(ours) = all.passwords.iter().find(|entry| Some(&entry.id) == unfinished.as_ref()) {
            for older in all.passwords.iter().filter(|entry| entry.since < ours.since) {
                if let Some(missed) = MissedHosts::find(client).await.except_departed().summary() {
                    anyhow::bail!("{missed}");
                }
                anyhow::ensure!(ours.hosts == all.hosts, "not all hosts accept it yet");
                client.remove_password(&older.id, RemovePassword { force: false }).await?;
            }
        }
        *unfinished = None;
        Ok(())
    }
}
