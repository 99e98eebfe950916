//! Attaches a container that Docker restarted with the addresses and options that it had before.

use std::time::Duration;

use weft_api::restart::Attachments;
use weft_api::{Cidr, Client, ContainerId};
use weft_attach::docker_client::{Docker, DockerError};
use weft_attach::find::{FindError, by_docker};
use weft_attach::{AddressSpec, AttachError, AttachOptions, Target, attach_found};

/// Attaches a container with the addresses that it holds. Succeeds if the container has exited meanwhile.
pub(super) async fn attach_again(
    router: &Client,
    docker: &Docker,
    id: &ContainerId,
    held: &[Cidr],
) -> Result<(), AttachError> {
    let container = match by_docker(docker, id.as_str()).await {
        Err(FindError::Docker(DockerError::NoContainer(_))) => return Ok(()),
        found => found?,
    };
    let target = Target::Docker(id.as_str().to_owned());
    for (addresses, options) in group_by_options(&router.attachments(id).await?, held) {
        match attach_found(router, &target, &container, &addresses, &options).await {
            Err(AttachError::NotRunning(_)) => return Ok(()),
            result => result.map(drop)?,
        }
    }
    Ok(())
}

/// Groups a container's addresses by the options with which they were attached. Addresses without saved options come
/// first, with the defaults.
fn group_by_options(saved: &Attachments, held: &[Cidr]) -> Vec<(Vec<AddressSpec>, AttachOptions)> {
    let plain = AttachOptions {
        timeout: Some(REATTACH_ADDRESS_TIMEOUT),
        // The router restores the container's earlier names, which the user may have chosen instead of Docker's.
        own_names: !saved.has_names,
        ..AttachOptions::default()
    };
    let mut rest = held.to_vec();
    let mut groups = Vec::new();
    for attachment in &saved.attachments {
        let addresses: Vec<Cidr>;
        (addresses, rest) = rest.into_iter().partition(|cidr| attachment.addresses.contains(&cidr.addr()));
        let options =
            AttachOptions { network: attachment.network.clone(), interface: attachment.options, ..plain.clone() };
        groups.push((addresses, options));
    }
    groups.insert(0, (rest, plain));
    groups.retain(|(addresses, _)| !addresses.is_empty());
    groups
        .into_iter()
        .map(|(addresses, options)| (addresses.into_iter().map(AddressSpec::Exact).collect(), options))
        .collect()
}

/// The time allowed for claiming a restarted container's address. Short, because the container already holds it.
const REATTACH_ADDRESS_TIMEOUT: Duration = Duration::from_secs(5);
