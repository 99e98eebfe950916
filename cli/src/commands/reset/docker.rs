//! The Docker part of a reset: the networks that use weft's driver, and the plugin that serves them.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::timeout;
use weft_attach::docker_client::{Docker, DockerError};
use weft_docker::driver::{is_our_driver, remove_docker_network, remove_gateway_bridge};
use weft_docker::plugin;
use weft_linux::system::process;
use weft_linux::system::socket::{self, EXIT_TIMEOUT};
use weft_settings::weave::uses_weave_names;

/// Removes Docker's network `weft`, which needs the plugin, then stops the plugin, and then removes the gateway bridge.
/// `docker` is Docker's own socket.
pub(super) async fn remove_plugin(
    socket: &Path,
    bridge: &str,
    docker: Result<PathBuf, DockerError>,
) -> anyhow::Result<Vec<String>> {
    if fs::symlink_metadata(socket).is_err() {
        // The socket was deleted, but our record of it remains.
        let _ = socket::remove(socket);
        return Ok(Vec::new());
    }
    if !socket::is_own(socket) {
        let socket = socket.display();
        return Ok(vec![format!("{socket} stays: it is not the socket of weft's plugin")]);
    }

    let network = plugin::docker_network(uses_weave_names(bridge));
    let mut notes = Vec::new();
    let without_network = async {
        let docker = docker?;
        notes.extend(containers_left(&docker).await);
        remove_docker_network(network, &docker).await.map(|()| docker)
    };
    let without_network = without_network.await;
    stop_plugin(socket, bridge).await?;
    let removed = async { remove_gateway_bridge(&without_network?).await }.await;
    notes.extend(removed.err().map(|error| not_removed(network, &error.to_string())));
    Ok(notes)
}

/// Stops the plugin by deleting its sockets, and waits for its exit. Until then, it maintains the gateway bridge.
pub(in crate::commands) async fn stop_plugin(socket: &Path, bridge: &str) -> anyhow::Result<()> {
    let pid = socket::listening_process(socket);
    for driver in plugin::drivers(uses_weave_names(bridge)) {
        let link = socket.with_file_name(format!("{driver}.sock"));
        if fs::read_link(&link).is_ok_and(|to| Some(to.as_os_str()) == socket.file_name()) {
            let _ = fs::remove_file(link);
        }
    }
    socket::remove(socket)?;
    socket::remove(&plugin::socket_for_bridges(socket))?;
    if let Some(pid) = pid {
        let _ = timeout(EXIT_TIMEOUT + plugin::FINISH_TIMEOUT, process::wait_for_exit(pid)).await;
    }
    Ok(())
}

fn not_removed(network: &str, why: &str) -> String {
    format!(
        "Docker keeps its network {network}: {why}; remove it with `docker network rm {network}` after the next `weft launch`"
    )
}

/// Returns advice on the containers that are still on Docker networks of weft's driver. Returns `None` if Docker does
/// not answer, since the removal of the network then reports that.
async fn containers_left(docker: &Path) -> Option<String> {
    let listing = async {
        let docker = Docker::open_at(docker).await?;
        docker.containers_on(is_our_driver).await
    };
    let found = timeout(LIST_TIMEOUT, listing).await.ok()?.ok()?;
    let listed: Vec<_> = found.iter().map(|(network, names)| format!("{} ({network})", names.join(", "))).collect();
    if listed.is_empty() {
        return None;
    }
    Some(format!(
        "these containers are on Docker networks of weft's: they have lost that interface, and start again only after the next `weft launch`: {}. To start one without weft, run `docker stop CONTAINER`, then `docker network disconnect NETWORK CONTAINER`",
        listed.join("; ")
    ))
}

/// The time that Docker may take to list its networks and containers.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);
