//! `DEL` and `GC`: release containers' resources.
//!
//! If `DEL` fails, an engine either abandons the container or retries forever, so it never fails. If the router is
//! down, a file records whose addresses to free, and the next call frees them.

use std::fs;
use std::path::PathBuf;

use weft_api::types::RemoveNames;
use weft_api::{Client, ContainerId};
use weft_linux::netns::NetNs;
use weft_linux::{Netlink, NetlinkError};

use super::config::{Call, Config};
use super::failure::Failure;
use super::note;
use crate::attach::CNI_PREFIX;

/// Detaches a container, or what remains of it.
pub(super) async fn del(client: &Client, call: &Call) {
    let ns = call.netns.as_ref().and_then(|path| NetNs::open(path).ok());
    if let Some(ns) = ns {
        if let Err(error) = weft_linux::attach::detach(&ns, &call.ifname, None).await {
            note(&format!("{} stays: {error}", call.ifname));
        }
    }
    if !free(client, &call.id).await {
        remember(client, &call.id);
    }
}

/// Frees everything an attachment held; returns whether the router was reachable.
async fn free(client: &Client, id: &ContainerId) -> bool {
    let names = RemoveNames {
        container: Some(id.clone()),
        ..RemoveNames::default()
    };
    // Both wait for the disk, so together. Where names are switched off there are none to remove.
    let (_, freed) = tokio::join!(client.remove_names(&names), client.free_all(id));
    match freed {
        Err(error) if error.is_absence() => false,
        Err(error) => {
            note(&format!("{id} keeps its addresses: {error}"));
            true
        }
        Ok(_) => true,
    }
}

/// Frees attachments that the engine no longer lists.
pub(super) async fn collect(client: &Client, config: &Config) -> Result<(), Failure> {
    free_leftovers(client).await;
    let Some(valid) = config.valid() else {
        return Ok(());
    };
    let report = client.status().await?;
    let ours = format!("{CNI_PREFIX}{}:", config.name);
    let mut held: Vec<ContainerId> = report.holders().map(|h| h.container.clone()).collect();
    held.retain(|id| id.as_str().starts_with(&ours) && !valid.contains(id));
    held.dedup();
    for id in held {
        free(client, &id).await;
        if let Err(error) = remove_interface(&id).await {
            note(&format!("{id} keeps its interface: {error}"));
        }
    }
    Ok(())
}

/// Deletes an attachment's veth pair if its namespace still exists. It would stay on the network with a freed address,
/// and without its policies.
async fn remove_interface(id: &ContainerId) -> Result<(), NetlinkError> {
    let netlink = Netlink::new()?;
    for port in netlink.list_noted(id.as_str()).await? {
        if netlink.note(&port).await?.as_deref() == Some(id.as_str()) {
            netlink.del_link(&port).await?;
        }
    }
    Ok(())
}

/// Frees what could not be freed while the router was away.
pub(super) async fn free_leftovers(client: &Client) {
    for entry in fs::read_dir(leftovers(client))
        .into_iter()
        .flatten()
        .flatten()
    {
        let id = fs::read_to_string(entry.path())
            .ok()
            .and_then(|id| ContainerId::new(id).ok());
        let freed = match &id {
            Some(id) => free(client, id).await,
            None => true,
        };
        if freed {
            let _ = fs::remove_file(entry.path());
        }
    }
}

fn remember(client: &Client, id: &ContainerId) {
    let dir = leftovers(client);
    let file: String = id
        .as_str()
        .chars()
        .filter(char::is_ascii_alphanumeric)
        .collect();
    let kept = fs::create_dir_all(&dir).and_then(|()| fs::write(dir.join(file), id.as_str()));
    if let Err(error) = kept {
        note(&format!(
            "{id} keeps its addresses until `weft detach`: {error}"
        ));
    }
}

/// Beside the control socket, which is root's alone, and gone after a reboot like all containers.
fn leftovers(client: &Client) -> PathBuf {
    client.socket().with_file_name("cni-leftovers")
}
