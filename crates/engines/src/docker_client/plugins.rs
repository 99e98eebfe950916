//! Plugins that Docker itself runs.

use std::time::Duration;

use hyper::StatusCode;

use super::model::Plugin;
use super::{Docker, DockerError, escape};

/// How long Docker may take to unpack and compress tens of megabytes, on a small host with other work.
const CREATE_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a plugin may take until it answers Docker.
const PLUGIN_START_SECONDS: i32 = 20;

impl Docker {
    /// Whether Docker runs its plugin of this name; none if it has none.
    pub async fn plugin_is_enabled(&self, name: &str) -> Result<Option<bool>, DockerError> {
        let path = format!("/plugins/{}/json", escape(name));
        let found = self.get(&path).find::<Plugin>().await?;
        Ok(found.map(|found| found.enabled))
    }

    /// Makes a plugin of an archive with its `config.json` and its `rootfs`.
    pub async fn create_plugin(&self, name: &str, archive: Vec<u8>) -> Result<(), DockerError> {
        let create = self.post(&format!("/plugins/create?name={}", escape(name)));
        Ok(create.tar(archive).timeout(CREATE_TIMEOUT).run().await?)
    }

    /// Enables a plugin.
    ///
    /// # Errors
    /// The daemon does not answer, or the plugin does not come up.
    pub async fn enable_plugin(&self, name: &str) -> Result<(), DockerError> {
        // Docker refuses the call without a timeout.
        let path = format!(
            "/plugins/{}/enable?timeout={PLUGIN_START_SECONDS}",
            escape(name)
        );
        Ok(self.post(&path).run().await?)
    }

    /// Disables a plugin.
    ///
    /// # Errors
    /// The daemon does not answer, or networks use the plugin.
    pub async fn disable_plugin(&self, name: &str) -> Result<(), DockerError> {
        let path = format!("/plugins/{}/disable", escape(name));
        match self.post(&path).run().await {
            Err(error) if error.status() == Some(StatusCode::CONFLICT) => {
                let tagged = format!("{name}:latest");
                let networks = self.networks(|driver| driver == name || driver == tagged);
                let networks: Vec<_> = networks.await?.into_iter().map(|n| n.name).collect();
                if networks.is_empty() {
                    return Err(error.into());
                }
                let (plugin, networks) = (name.to_owned(), networks.join(" "));
                Err(DockerError::PluginInUse { plugin, networks })
            }
            done => Ok(done?),
        }
    }

    /// Removes a disabled plugin.
    pub async fn remove_plugin(&self, name: &str) -> Result<(), DockerError> {
        let path = format!("/plugins/{}", escape(name));
        Ok(self.delete(&path).run().await?)
    }
}
