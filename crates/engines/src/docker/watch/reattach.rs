//! Containers that Docker restarted, attached as they were before.

use std::time::Duration;

use weft_api::restart::Attachments;
use weft_api::{Cidr, Client, ContainerId};

use crate::attach::find::{FindError, by_docker};
use crate::attach::{AttachError, AttachOptions, attach_found};
use crate::docker_client::{Docker, DockerError};
use crate::{AddressSpec, Target};

/// Attaches a container with the addresses that it holds. One that ended meanwhile needs nothing.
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
    for (addresses, options) in as_before(&router.attachments(id).await?, held) {
        match attach_found(router, &target, &container, &addresses, &options).await {
            Err(AttachError::NotRunning(_)) => return Ok(()),
            done => done.map(drop)?,
        }
    }
    Ok(())
}

/// How each address was attached: most without options.
fn as_before(kept: &Attachments, held: &[Cidr]) -> Vec<(Vec<AddressSpec>, AttachOptions)> {
    let plain = AttachOptions {
        timeout: Some(ADDRESS_TIMEOUT),
        // Those that it had come back by themselves; somebody may have chosen others than Docker's.
        own_names: !kept.has_names,
        ..AttachOptions::default()
    };
    let mut rest = held.to_vec();
    let mut ways = Vec::new();
    for attachment in &kept.attachments {
        let is_its = |cidr: &Cidr| attachment.addresses.contains(&cidr.addr());
        let addresses: Vec<Cidr>;
        (addresses, rest) = rest.into_iter().partition(is_its);
        let options = AttachOptions {
            network: attachment.network.clone(),
            multicast_route: attachment.multicast_route,
            dns: attachment.dns,
            bandwidth: attachment.bandwidth,
            ..plain.clone()
        };
        ways.push((addresses, options));
    }
    ways.insert(0, (rest, plain));
    ways.retain(|(addresses, _)| !addresses.is_empty());
    let exact = |addresses: Vec<Cidr>| addresses.into_iter().map(AddressSpec::Exact).collect();
    ways.into_iter().map(|(addresses, options)| (exact(addresses), options)).collect()
}

/// How long the address of a container that is attached again may take; it is its own already.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(5);
