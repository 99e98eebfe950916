//! Starts the containers that Docker failed to start because of weft, when the plugin's machine says so.

use weft_attach::docker_client::Docker;
use weft_plugin::{FailedStart, StartError};

use super::Watch;

impl Watch {
    /// Starts the containers that are due, one by one. Without a router none would start.
    pub(super) async fn retry_failed_starts(&self, docker: &Docker) -> anyhow::Result<()> {
        let machine = &self.driver.machine;
        let records = self.router.endpoints().await?;
        let given_up = docker.failed_restarts(self.network).await?;
        let given_up = given_up.into_iter().map(|(id, name)| FailedStart { id, name }).collect();
        machine.with(|plugin, now| plugin.handle_failed_starts(given_up, &records, now));
        while let Some(id) = machine.with(|plugin, _| plugin.poll_start()) {
            let started = docker.start(&id).await;
            let result =
                started.map_err(|error| StartError { text: error.to_string(), is_of_weft: !error.is_refusal() });
            machine.with(|plugin, now| plugin.handle_started(result, now));
        }
        Ok(())
    }
}
