//! `DEL` and `GC`: release containers' resources.
//!
//! If `DEL` fails, an engine either abandons the container or retries forever, so it never fails, whatever the
//! configuration says. A router that is down frees the addresses by itself when it finds the interface gone.

use serde_json::Value;
use weft_api::cni::PREFIX;
use weft_api::endpoint::{Detach, Endpoint};
use weft_api::{Client, ContainerId};
use weft_linux::{Netlink, NetlinkError};

use super::call::attachment_id;
use super::failure::Failure;
use super::warn;

/// Removes an attachment, or what remains of it.
pub(super) async fn del(client: &Client, id: &ContainerId) {
    if let Err(error) = remove_interface(id).await {
        warn(&format!("{id} keeps its interface: {error}"));
        return;
    }
    let freed = client.detach(id, &Detach::All).await;
    if let Some(error) = freed.err().filter(|error| !error.is_absence()) {
        warn(&format!("{id} keeps its addresses for now: {error}"));
    }
}

/// Handles `GC`: removes the attachments to a network that the engine no longer lists. Go writes an empty list as
/// `null`.
pub(super) async fn collect_garbage(client: &Client, network: &str, config: &Value) -> Result<(), Failure> {
    let Some(listed) = config.get("cni.dev/valid-attachments").filter(|list| list.is_array() || list.is_null()) else {
        return Ok(());
    };
    let valid = listed
        .as_array()
        .into_iter()
        .flatten()
        .map(|entry| attachment_id(network, entry["containerID"].as_str()?, entry["ifname"].as_str()?).ok())
        .collect::<Option<Vec<ContainerId>>>()
        .ok_or_else(|| Failure::config("an attachment has no `containerID` or `ifname`"))?;

    let network_prefix = format!("{PREFIX}{network}:");
    for Endpoint { id, .. } in client.endpoints().await?.endpoints {
        if id.as_str().starts_with(&network_prefix) && !valid.contains(&id) {
            del(client, &id).await;
        }
    }
    Ok(())
}

/// Deletes an attachment's veth pair, found by the alias of the host's end: after a failed `ADD`, the interface of that
/// name in the container may be another plugin's.
pub(super) async fn remove_interface(id: &ContainerId) -> Result<(), NetlinkError> {
    let netlink = Netlink::new()?;
    for port in netlink.list_links_by_alias_prefix(id.as_str()).await? {
        if netlink.alias(&port).await?.as_deref() == Some(id.as_str()) {
            netlink.del_link(&port).await?;
        }
    }
    Ok(())
}
