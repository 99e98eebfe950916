//! Notes on what an attached container loses when it is given other labels.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use weft_api::Client;
use weft_api::policy::is_health_only;
use weft_linux::net::netns::NetNs;

use super::ifname::IFNAME;
use crate::Target;

/// The addresses of a container, and the policies that select it.
#[derive(Debug, Default)]
pub(super) struct Selected {
    addresses: Vec<IpAddr>,
    policies: BTreeSet<String>,
}

impl Selected {
    /// Asks the router, unless the container is not attached yet.
    pub(super) async fn observe(client: &Client, ns: &NetNs) -> Self {
        let views = weft_linux::container::attach::inspect(ns, IFNAME).await;
        let addresses: Vec<IpAddr> =
            views.iter().flatten().flat_map(|view| &view.addresses).map(|cidr| cidr.addr()).collect();
        Self::of(client, addresses).await
    }

    /// The same for the container with these addresses.
    pub(super) async fn of(client: &Client, addresses: Vec<IpAddr>) -> Self {
        if addresses.is_empty() {
            return Self::default();
        }
        Self { policies: selecting(client, &addresses).await.unwrap_or_default(), addresses }
    }

    /// The note on the policies that have ceased to select the container since, if there are any.
    pub(super) async fn lost_policies(&self, client: &Client, target: &Target) -> Option<String> {
        if self.policies.is_empty() {
            return None;
        }
        let now = selecting(client, &self.addresses).await?;
        let lost: Vec<&str> = self.policies.difference(&now).map(String::as_str).collect();
        let lost = Some(lost.join(", ")).filter(|lost| !lost.is_empty())?;
        Some(format!("these policies no longer select {target}: {lost}"))
    }
}

async fn selecting(client: &Client, addresses: &[IpAddr]) -> Option<BTreeSet<String>> {
    let all = client.policies().await.ok()?.policies.into_iter();
    let selecting = all.filter(|policy| addresses.iter().any(|a| policy.containers.contains(a)));
    Some(selecting.map(|policy| policy.name).collect())
}

/// The note on the `former` labels that those `given` have replaced, if there are any.
pub(super) fn lost_labels(
    target: &Target,
    former: &BTreeMap<String, String>,
    given: &BTreeMap<String, String>,
) -> Option<String> {
    let lost: Vec<String> =
        former.iter().filter(|(k, v)| given.get(*k) != Some(v)).map(|(key, value)| format!("{key}={value}")).collect();
    (!lost.is_empty() && !is_health_only(given)).then(|| {
        format!(
            "{target} no longer has {}: --label replaces all earlier labels, so repeat those that are to stay",
            lost.join(", ")
        )
    })
}
