//! Waits for the sockets through which Docker and its users find weft: those of the network plugin and of the proxy.
//!
//! The sockets are served by processes that the router starts. The next command after `weft launch` is often `docker
//! run`; without these sockets it fails, or creates a container that is not on the network. So the router reports that
//! it is up only when they are open.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};
use weft_settings::Settings;

use crate::proxy::place;
use crate::{driver, plugin, proxy_process as proxy};

/// The sockets that a router's child processes open on this host.
#[derive(Debug)]
pub struct DockerSockets {
    plugin: Option<PathBuf>,
    proxy: Option<PathBuf>,
    /// The proxy's arguments.
    flags: Vec<OsString>,
}

impl DockerSockets {
    /// Returns the sockets expected for these settings and the router with this control socket.
    pub fn expected(settings: &Settings, router: &Path) -> Self {
        let has_plugin = !settings.no_plugin && plugin::is_docker_installed();
        Self {
            plugin: has_plugin.then(|| settings.plugin_socket.clone()),
            proxy: proxy::expected_socket(settings, router),
            flags: settings.proxy.arguments(),
        }
    }

    /// Waits until all sockets are open, for up to half a minute. A process that cannot open its socket logs the
    /// reason.
    pub async fn open(&self) {
        let all = async {
            for socket in [&self.plugin, &self.proxy].into_iter().flatten() {
                // A proxy of another program, or with other arguments, ends first.
                while UnixStream::connect(socket).await.is_err() || place::is_outdated(socket, &self.flags) {
                    sleep(POLL_INTERVAL).await;
                }
            }
        };
        let _ = timeout(SOCKET_OPEN_TIMEOUT, all).await;
    }

    /// Waits until all sockets are open, and then until the plugin has [checked](Self::checked) Docker.
    pub async fn network(&self) {
        self.open().await;
        self.checked().await;
    }

    /// Waits until Docker has the network `weft` or the failure is known, and the router has the plugin's warnings. The
    /// wait is short, since dockerd may hang.
    pub async fn checked(&self) {
        if let Some(plugin) = &self.plugin {
            let _ = timeout(DOCKER_NETWORK_TIMEOUT, ask_for_network(plugin)).await;
        }
    }
}

async fn ask_for_network(plugin: &Path) -> io::Result<usize> {
    let mut plugin = UnixStream::connect(plugin).await?;
    let call =
        format!("POST /{} HTTP/1.1\r\nHost: weft\r\nContent-Length: 0\r\nConnection: close\r\n\r\n", driver::READY);
    plugin.write_all(call.as_bytes()).await?;
    plugin.read_to_end(&mut Vec::new()).await
}

/// The time that the plugin and the proxy have to open their sockets. A busy host takes seconds to start a process.
const SOCKET_OPEN_TIMEOUT: Duration = Duration::from_secs(30);
const DOCKER_NETWORK_TIMEOUT: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[cfg(test)]
mod tests {
    use tokio::net::UnixListener;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn open_waits_for_all_sockets_until_its_timeout() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let sockets = DockerSockets { plugin: Some(path("plugin")), proxy: Some(path("proxy")), flags: Vec::new() };
        let started = tokio::time::Instant::now();
        let later = async {
            sleep(Duration::from_secs(2)).await;
            let plugin = UnixListener::bind(path("plugin")).unwrap();
            sleep(Duration::from_secs(8)).await;
            (plugin, UnixListener::bind(path("proxy")).unwrap())
        };
        let ((), opened) = tokio::join!(sockets.open(), later);
        assert_eq!(started.elapsed().as_secs(), 10);
        drop(opened);
        sockets.open().await;
        assert_eq!(started.elapsed().as_secs(), 40);
    }
}
