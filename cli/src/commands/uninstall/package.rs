//! `weft uninstall --package`: what a package does before its program is deleted.
//!
//! The host keeps its place in the network, for a later installation, and so do its containers. Whatever they do not
//! need goes, and Docker is left so that it never waits for weft.

use weft_api::CallError;
use weft_attach::docker_client::Docker;
use weft_docker::driver::{is_our_driver, remove_gateway_bridge};
use weft_docker::proxy::{place, socket_beside};
use weft_process::stop::wait_until_stopped;
use weft_terminal::caller::{Caller, CommandResult};

use super::super::env::docker_socket;
use super::super::reset::{self, ResetArgs};
use super::{dependents, describe_absent, possible_drivers, project_advice};

pub(super) async fn run(caller: &mut Caller, args: &ResetArgs) -> CommandResult {
    let proxy = socket_beside(caller.client.socket());
    let socket = docker_socket(&proxy)?;
    let docker = Docker::open_at(&socket).await.ok();
    let dependents = dependents(caller, docker.as_ref(), &[]).await?;
    let advice = project_advice(docker.as_ref()).await;

    // The plugin creates the network `weft` again for as long as a router runs.
    match caller.client.stop().await {
        Ok(()) => wait_until_stopped(&caller.client).await?,
        Err(CallError::NotRunning { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    let needed_drivers = match &docker {
        Some(docker) => docker.remove_unused_networks(is_our_driver).await?,
        None => possible_drivers(),
    };
    // A running dockerd keeps calling the socket that it knows, and would wait for it at each stop of a container.
    if docker.is_none() || needed_drivers.is_empty() {
        reset::stop_plugin(&args.plugin_socket, args.bridge.as_str()).await?;
    }
    if dependents.is_empty() && needed_drivers.is_empty() {
        remove_gateway_bridge(&socket).await?;
        let notes = reset::remove_links(args).await?;
        caller.print_notes(&notes);
    }
    place::remove_proxy(&proxy);

    if !dependents.is_empty() {
        caller.print_notes(&dependents);
        caller.output.note("these containers lose the other hosts, and may not start again until weft is installed");
    }
    caller.print_notes(&Vec::from_iter(advice));
    describe_absent(caller, needed_drivers)
}
