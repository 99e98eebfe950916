//! The range of pod addresses: `--kubernetes-range` takes it from the cluster, and no new node starts with one that
//! contains the cluster's Services.
//!
//! | source | used |
//! | --- | --- |
//! | the ConfigMap of kube-proxy or kubeadm | whenever it names a range |
//! | the last launch | otherwise, since pods have its addresses |
//! | the nodes' `podCIDR`s, or `--ipalloc-range` | by a new node, see `Layout::choose` |

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;
use std::{env, thread};

use anyhow::{Context, bail};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;
use weft_api::Cidr;
use weft_ipam::Subnet;
use weft_kubernetes::{Account, ApiError, Client, Node, Object, ObjectList, Pod, ServiceCidr};
use weft_linux::system::executor::block_on;
use weft_settings::Settings;

use crate::state::Launched;

const RANGE_VARIABLE: &str = "WEFT_IPALLOC_RANGE";
/// The places where clusters name the pod range: a ConfigMap of `kube-system`, a YAML document in that, and a key.
/// kube-proxy's comes first, and wins.
const RANGE_CONFIG_MAPS: [(&str, &str, &str); 2] =
    [("kube-proxy", "config.conf", "clusterCIDR"), ("kubeadm-config", "ClusterConfiguration", "podSubnet")];
/// The timeout of one request to the API server. A router that has run before does not retry.
const API_REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const API_RETRY_DELAY: Duration = Duration::from_secs(2);
/// The prefixes of the pod ranges that distributions have by default, of which each node gets a /24 or a /64.
const USUAL_PREFIX_V4: u8 = 16;
const USUAL_PREFIX_V6: u8 = 56;
/// A sample of the nodes, and of the pods that have addresses, is enough to tell the range.
const NODE_SAMPLE_QUERY: &str = "limit=100";
const POD_SAMPLE_QUERY: &str = "limit=20&fieldSelector=spec.hostNetwork%3Dfalse,status.phase%3DRunning";

/// Runs this command again with the cluster's range in its environment, so that it is a setting like any other. Returns
/// if the range is there already, or is not to be taken from the cluster.
///
/// # Errors
/// There is no service account, the program cannot be run, or this node is new and its range contains Services.
pub fn adopt(settings: &Settings, report: impl Fn(&str)) -> anyhow::Result<()> {
    if !settings.kubernetes {
        return Ok(());
    }
    let account = Account::new(&settings.kubernetes_account, |name| env::var(name).ok());
    let last = Launched::last(&settings.state_dir);
    let is_new = last.is_none();
    let mut services = Vec::from_iter(account.as_ref().ok().and_then(api_server_address));

    if settings.kubernetes_range {
        let client = Client::new(account?);
        let range = match last {
            Some(last) => for_known_node(&client, last)?,
            None => wait_for_range(&client, &mut services, &settings.ipalloc_range, report)?,
        };
        if let Some(range) = range {
            restart_with_range(&range)?;
        }
    }

    if is_new {
        check_services(&settings.ipalloc_range, &services)?;
    }
    Ok(())
}

/// Returns the API server's address, which is that of a Service, as a range of one address.
fn api_server_address(account: &Account) -> Option<Cidr> {
    let address: IpAddr = account.host.parse().ok()?;
    Some(Cidr::of(address, if address.is_ipv4() { 32 } else { 128 }))
}

/// Returns the range for a node that has run before: the one that a ConfigMap names, or else that of the last launch.
fn for_known_node(client: &Client, last: Launched) -> anyhow::Result<Option<String>> {
    let configured_range = block_on(configured(client))?.ok().flatten();
    Ok(configured_range.or(last.into_settings().remove("ipalloc-range")))
}

/// Repeats [`for_new_node`] until the API server answers, and reports each failure.
fn wait_for_range(
    client: &Client,
    services: &mut Vec<Cidr>,
    given: &[Cidr],
    report: impl Fn(&str),
) -> anyhow::Result<Option<String>> {
    loop {
        match block_on(for_new_node(client, services, given))? {
            Ok(range) => return Ok(range),
            Err(error) => report(&format!("waiting for the API server to name the range of pods: {error}")),
        }
        thread::sleep(API_RETRY_DELAY);
    }
}

/// Re-executes this command with the range in its environment. Returns `Ok` only if the range is there already.
fn restart_with_range(range: &str) -> anyhow::Result<()> {
    if env::var(RANGE_VARIABLE).is_ok_and(|current| current == range) {
        return Ok(());
    }
    let error = Command::new(env::current_exe()?).args(env::args_os().skip(1)).env(RANGE_VARIABLE, range).exec();
    Err(error).context("cannot start again with the cluster's range")
}

/// Fails if a range of pods overlaps the cluster's Services.
fn check_services(ranges: &[Cidr], services: &[Cidr]) -> anyhow::Result<()> {
    if let Some((range, services)) = first_overlap(ranges, services) {
        bail!(
            "the range of pods, {range}, overlaps the cluster's Services ({services}), so pods would reach none of them: set the chart's value `ranges`, or --ipalloc-range, to the cluster's pod range"
        );
    }
    Ok(())
}

/// Returns the range for a node that has never run, or `None` if the given one stays. Adds the ranges of Services to
/// `services`.
async fn for_new_node(client: &Client, services: &mut Vec<Cidr>, given: &[Cidr]) -> Result<Option<String>, ApiError> {
    let service_cidrs = list::<ServiceCidr>(client, "").await?;
    services.splice(..0, service_cidrs.iter().flat_map(ServiceCidr::ranges).filter_map(|range| range.parse().ok()));
    if let Some(range) = configured(client).await? {
        return Ok(Some(range));
    }
    let layout = Layout {
        services,
        nodes: &list(client, NODE_SAMPLE_QUERY).await?,
        pods: &list::<Pod>(client, POD_SAMPLE_QUERY).await?.iter().flat_map(Pod::running_addresses).collect::<Vec<_>>(),
    };
    let chosen = layout.choose(given);
    Ok(chosen.map(|ranges| ranges.iter().map(Cidr::to_string).collect::<Vec<_>>().join(",")))
}

/// The addresses of the cluster's Services, nodes and pods.
struct Layout<'a> {
    services: &'a [Cidr],
    nodes: &'a [Node],
    /// The addresses of some running pods.
    pods: &'a [IpAddr],
}

impl Layout<'_> {
    /// Returns the ranges that the nodes' `podCIDR`s are parts of, or `None` if the `given` ones are better. A range
    /// that pods use already comes first, since all nodes need the same one. No range is chosen that contains Services
    /// or nodes.
    fn choose(&self, given: &[Cidr]) -> Option<Vec<Cidr>> {
        let hints: BTreeSet<Vec<Cidr>> = self.nodes.iter().map(whole_ranges).collect();
        let hints: Vec<Vec<Cidr>> = hints.into_iter().filter(|hint| !hint.is_empty() && self.is_free(hint)).collect();
        if let Some(used) = hints.iter().find(|hint| self.has_pods(hint)) {
            return Some(used.clone());
        }
        if self.is_free(given) && self.has_pods(given) {
            return None;
        }
        hints.into_iter().next()
    }

    fn is_free(&self, ranges: &[Cidr]) -> bool {
        let mut nodes = self.nodes.iter().filter_map(Node::address);
        first_overlap(ranges, self.services).is_none() && !nodes.any(|node| contains(ranges, node))
    }

    fn has_pods(&self, ranges: &[Cidr]) -> bool {
        self.pods.iter().any(|pod| contains(ranges, *pod))
    }
}

/// Returns the ranges of the usual size around a node's `podCIDR`s.
fn whole_ranges(node: &Node) -> Vec<Cidr> {
    let mut ranges = Vec::new();
    for part in node.pod_ranges().iter().filter_map(|part| part.parse::<Cidr>().ok()) {
        let usual = if part.addr().is_ipv4() { USUAL_PREFIX_V4 } else { USUAL_PREFIX_V6 };
        ranges.push(Cidr::of(part.addr(), part.prefix().min(usual)).subnet());
    }
    ranges
}

fn contains(ranges: &[Cidr], address: IpAddr) -> bool {
    ranges.iter().any(|range| range.contains(address))
}

fn first_overlap(ranges: &[Cidr], others: &[Cidr]) -> Option<(Cidr, Cidr)> {
    let mut pairs = ranges.iter().flat_map(|range| others.iter().map(move |other| (*range, *other)));
    pairs.find(|(range, other)| overlaps(*range, *other))
}

fn overlaps(range: Cidr, other: Cidr) -> bool {
    match (Subnet::around(range.addr(), range.prefix()), Subnet::around(other.addr(), other.prefix())) {
        (Some(range), Some(other)) => range.overlaps(other),
        _ => false,
    }
}

/// Returns the pod range that one of the [`RANGE_CONFIG_MAPS`] names.
async fn configured(client: &Client) -> Result<Option<String>, ApiError> {
    for (map, document, key) in RANGE_CONFIG_MAPS {
        let found: Value = match get(client, &format!("/api/v1/namespaces/kube-system/configmaps/{map}")).await {
            Err(ApiError::Refused { status: 404, .. }) => continue,
            found => found?,
        };
        if let Some(range) = value_of(found["data"][document].as_str().unwrap_or_default(), key) {
            return Ok(Some(range.to_owned()));
        }
    }
    Ok(None)
}

/// Returns the first page of a list, which is empty if the cluster lacks the kind, or weft's role is too old to read
/// it.
async fn list<T: Object>(client: &Client, query: &str) -> Result<Vec<T>, ApiError> {
    match get::<ObjectList<T>>(client, &format!("{}?{query}", T::PATH)).await {
        Err(ApiError::Refused { status: 403 | 404, .. }) => Ok(Vec::new()),
        page => Ok(page?.items),
    }
}

async fn get<T: DeserializeOwned>(client: &Client, path: &str) -> Result<T, ApiError> {
    timeout(API_REQUEST_TIMEOUT, client.get(path)).await.unwrap_or(Err(ApiError::Silent(API_REQUEST_TIMEOUT)))
}

/// Returns the value of a key in YAML as Kubernetes writes it, unless it is empty.
fn value_of<'a>(document: &'a str, key: &str) -> Option<&'a str> {
    let value = document.lines().find_map(|line| line.trim().strip_prefix(key)?.strip_prefix(':'))?;
    Some(value.split('#').next()?.trim().trim_matches(['"', '\''])).filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_yaml_value_is_found_unless_it_is_empty() {
        let document = "networking:\n  podSubnet: \"10.244.0.0/16,fd00::/56\" # pods\nclusterCIDR: \"\"\n";
        assert_eq!(value_of(document, "podSubnet"), Some("10.244.0.0/16,fd00::/56"));
        assert_eq!(value_of(document, "clusterCIDR"), None);
    }

    #[test]
    fn a_new_node_derives_the_range_from_pod_cidrs_unless_that_conflicts() {
        // The Services, a node's parts, a running pod, and the choice. The given range is 10.32.0.0/12.
        for (services, parts, pod, chosen) in [
            ("10.43.0.0/16", "10.42.3.0/24", "", "10.42.0.0/16"),
            ("10.43.0.0/16", "10.42.3.0/24,fd00:42:0:3::/64", "", "10.42.0.0/16,fd00:42::/56"),
            ("10.96.0.0/12", "10.244.1.0/24", "", "10.244.0.0/16"),
            // Other nodes use the given range already, which wins only if it contains no Services.
            ("10.96.0.0/12", "10.244.1.0/24", "10.40.0.7", ""),
            ("10.43.0.0/16", "10.42.3.0/24", "10.40.0.7", "10.42.0.0/16"),
            // The cluster's range is smaller than usual, and has the Services or the nodes beside it.
            ("10.0.128.0/20", "10.0.1.0/24", "", ""),
            ("10.96.0.0/12", "192.168.1.0/24", "", ""),
            ("10.43.0.0/16", "", "", ""),
        ] {
            let address = json!({ "type": "InternalIP", "address": "192.168.100.1" });
            let node = json!({ "spec": { "podCIDRs": cidrs(parts) }, "status": { "addresses": [address] } });
            let nodes = [serde_json::from_value(node).unwrap()];
            let pods: Vec<IpAddr> = pod.parse().into_iter().collect();
            let layout = Layout { services: &cidrs(services), nodes: &nodes, pods: &pods };
            assert_eq!(
                layout.choose(&cidrs("10.32.0.0/12")).unwrap_or_default(),
                cidrs(chosen),
                "{services} {parts} {pod}"
            );
        }
    }

    fn cidrs(list: &str) -> Vec<Cidr> {
        list.split_terminator(',').map(|cidr| cidr.parse().unwrap()).collect()
    }
}
