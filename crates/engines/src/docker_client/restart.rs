//! Containers that failed to restart because weft was not ready when Docker started them.
//!
//! Docker tries only once, whatever the restart policy: the policy applies only after a successful start.

use super::model::ContainerDetails;
use super::{DaemonError, Docker, DockerError, escape};

/// Substrings of Docker's error that show weft prevented a start: our error prefix, and Docker's messages for a missing
/// or unresponsive plugin.
const OUR_WORDS: [&str; 3] = ["weft: ", "plugin \"weft\" not found", "plugins%2Fweft.sock"];
/// What stands before our errors if Docker puts its own words there.
const BEFORE_OURS: &str = ": ";
/// The prefix of the zero timestamp.
const NEVER: &str = "0001-01-01";
/// The restart policies by which Docker starts a container again.
pub(super) const RESTARTING: [&str; 3] = ["always", "unless-stopped", "on-failure"];

impl DockerError {
    /// Whether Docker itself refused, and will again, as opposed to weft's plugin, which may be waiting for the router.
    pub(crate) fn is_refusal(&self) -> bool {
        let Self::Api(DaemonError::Refused { message, .. }) = self else {
            return false;
        };
        let [begin, ..] = OUR_WORDS;
        let is_ours = |at: usize| at == 0 || message[..at].ends_with(BEFORE_OURS);
        let by_plugin = { message.match_indices(begin) }.any(|(at, _)| is_ours(at));
        let without_plugin = OUR_WORDS[1..].iter().any(|words| message.contains(words));
        !by_plugin && !without_plugin
    }
}

impl Docker {
    /// Ids and names of containers that should restart but that Docker failed to start because of weft. `network` names
    /// Docker's weft network. Containers that never ran or were stopped have no such error.
    pub async fn given_up(&self, network: &str) -> Result<Vec<(String, String)>, DockerError> {
        let mut found = Vec::new();
        for summary in self.list("status", "exited").await? {
            // A container that Docker failed to start never has exit code 0.
            let well = summary.status.contains("(0)");
            let Some(id) = summary.id.filter(|_| !well) else {
                continue;
            };
            let details = self.details(&id).find().await?;
            if let Some(details) = details.filter(|found| is_given_up(found, network)) {
                found.push((id, details.name.trim_start_matches('/').to_owned()));
            }
        }
        Ok(found)
    }

    /// Starts a container.
    ///
    /// # Errors
    /// The daemon does not answer, or cannot start it.
    pub async fn start(&self, name: &str) -> Result<(), DockerError> {
        let path = format!("/containers/{}/start", escape(name));
        Ok(self.post(&path).run().await?)
    }
}

/// See [`Docker::given_up`].
fn is_given_up(found: &ContainerDetails, network: &str) -> bool {
    let Some(state) = &found.state else {
        return false;
    };
    let error = &state.error;
    let on_ours = found.network_settings.networks.contains_key(network);
    let network_was_gone = error.starts_with("network ") && error.ends_with(" not found");
    let because_of_us =
        (on_ours && network_was_gone) || OUR_WORDS.iter().any(|ours| error.contains(ours));
    let ran = !state.started_at.is_empty() && !state.started_at.starts_with(NEVER);
    let again = RESTARTING.contains(&found.host_config.restart_policy.name.as_str());
    because_of_us && ran && again
}
