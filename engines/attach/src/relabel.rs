//! Notes on what an attached container loses when it is given other labels.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use weft_api::Client;
use weft_api::policy::is_health_only;
use weft_linux::net::netns::NetNs;

use super::ifname::IFNAME;
use crate::Target;

/// The policies that selected a container before it was relabelled, and the container's addresses.
#[derive(Debug, Default)]
pub(super) struct SelectingPolicies {
    addresses: Vec<IpAddr>,
    policies: BTreeSet<String>,
}

impl SelectingPolicies {
    /// Asks the router which policies select the container in this namespace. An unattached container has none.
    pub(super) async fn observe(client: &Client, ns: &NetNs) -> Self {
        let views = weft_linux::container::attach::inspect(ns, IFNAME).await;
        let addresses: Vec<IpAddr> =
            views.iter().flatten().flat_map(|view| &view.addresses).map(|cidr| cidr.addr()).collect();
        Self::for_addresses(client, addresses).await
    }

    /// Asks the router which policies select the container with these addresses.
    pub(super) async fn for_addresses(client: &Client, addresses: Vec<IpAddr>) -> Self {
        if addresses.is_empty() {
            return Self::default();
        }
        Self { policies: selecting(client, &addresses).await.unwrap_or_default(), addresses }
    }

    /// Returns a note for the user that names the policies which no longer select the container, if there are any.
    pub(super) async fn lost_policies(&self, client: &Client, target: &Target) -> Option<String> {
        if self.policies.is_empty() {
            return None;
        }
        let now = selecting(client, &self.addresses).await?;
        let lost: Vec<&str> = self.policies.difference(&now).map(String::as_str).collect();
        if lost.is_empty() {
            return None;
        }
        Some(format!("these policies no longer select {target}: {}", lost.join(", ")))
    }
}

async fn selecting(client: &Client, addresses: &[IpAddr]) -> Option<BTreeSet<String>> {
    let all = client.policies().await.ok()?.policies.into_iter();
    let selecting = all.filter(|policy| addresses.iter().any(|addr| policy.containers.contains(addr)));
    Some(selecting.map(|policy| policy.name).collect())
}

/// Returns a note for the user that names the `former` labels which the `given` ones have replaced, if there are any.
pub(super) fn lost_labels(
    target: &Target,
    former: &BTreeMap<String, String>,
    given: &BTreeMap<String, String>,
) -> Option<String> {
    let lost: Vec<String> = former
        .iter()
        .filter(|(key, value)| given.get(*key) != Some(value))
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    if lost.is_empty() || is_health_only(given) {
        return None;
    }
    let lost = lost.join(", ");
    Some(format!(
        "{target} no longer has {lost}: --label replaces all earlier labels, so repeat those that are to stay"
    ))
}
