//! A disk cache of the API server's data, used by a router that starts while the server is down.
//!
//! It is only a copy, so an unreadable file counts as missing.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tracing::warn;

use super::view::{NamespaceInfo, NodeInfo, View, read_policy};
use crate::state::private_file;

/// `weft reset` deletes both.
const FILE: &str = "kubernetes.json";
const FRESH: &str = ".state-kubernetes";

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct SavedView {
    nodes: BTreeMap<String, Option<IpAddr>>,
    namespaces: BTreeMap<String, NamespaceInfo>,
    policies: Vec<KeptPolicy>,
}

#[derive(Debug, Serialize, Deserialize)]
struct KeptPolicy {
    since: u64,
    manifest: Value,
}

/// The cached view; empty if the file is missing or unreadable.
pub(super) fn load(dir: &Path) -> View {
    let kept = private_file::load::<SavedView>(dir, FILE).unwrap_or_else(|error| {
        warn!(%error, "{} cannot be read: everything is fetched from the Kubernetes API server again", dir.join(FILE).display());
        None
    });
    kept.map_or_else(View::default, View::from)
}

/// Saves a view atomically.
pub(super) fn save(dir: &Path, view: &View) -> io::Result<()> {
    private_file::save(dir, FRESH, FILE, &SavedView::from(view))
}

impl View {
    /// Whether both are the same on the disk.
    pub(super) fn is_kept_as(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.nodes, &other.nodes)
            && Arc::ptr_eq(&self.namespaces, &other.namespaces)
            && Arc::ptr_eq(&self.policies, &other.policies)
            && Arc::ptr_eq(&self.cluster_policies, &other.cluster_policies)
    }
}

impl From<&View> for SavedView {
    fn from(view: &View) -> Self {
        let (nodes, namespaces) = (view.nodes.iter(), view.namespaces.iter());
        let policies =
            view.all_policies().map(|info| KeptPolicy { since: info.since, manifest: info.policy.to_json() });
        Self {
            nodes: nodes.map(|((_, name), info)| (name.clone(), info.address)).collect(),
            namespaces: namespaces.map(|((_, name), info)| (name.clone(), info.clone())).collect(),
            policies: policies.collect(),
        }
    }
}

impl From<SavedView> for View {
    fn from(kept: SavedView) -> Self {
        let name = |name: String| (String::new(), name);
        let policies = kept.policies.into_iter().filter_map(|mut kept| {
            let part = |at| Some(kept.manifest.pointer(at)?.as_str()?.to_owned());
            let name = (part("/metadata/namespace").unwrap_or_default(), part("/metadata/name")?);
            let spec = kept.manifest.get_mut("spec").map(Value::take);
            let info = read_policy(name.clone(), spec.unwrap_or_default(), kept.since)?;
            Some((name, info))
        });
        let (of_cluster, policies) = policies.partition(|((namespace, _), _)| namespace.is_empty());
        Self {
            cluster_policies: Arc::new(of_cluster),
            nodes: Arc::new(
                kept.nodes
                    .into_iter()
                    .map(|(n, address)| (name(n), NodeInfo { address, uid: None, is_network_unavailable: false }))
                    .collect(),
            ),
            namespaces: Arc::new(kept.namespaces.into_iter().map(|(n, info)| (name(n), info)).collect()),
            policies: Arc::new(policies),
            is_resumed: true,
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::Instant;

    use serde_json::json;
    use weft_kubernetes::{Namespace, NetworkPolicy, Node, Update};

    use super::*;

    #[test]
    fn the_next_run_knows_what_this_one_was_told() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!load(dir.path()).is_resumed);
        let (mut view, now) = (View::default(), Instant::now());
        let metadata = json!({ "name": "a", "uid": "1", "labels": { "team": "x" } });
        let node = json!({ "metadata": metadata, "status": { "addresses": [{ "type": "InternalIP", "address": "fd00::1" }] } });
        view.apply(Update::<Node>::Set(serde_json::from_value(node).unwrap()), now);
        let namespace = serde_json::from_value(json!({ "metadata": metadata })).unwrap();
        view.apply(Update::<Namespace>::Set(namespace), now);
        let policy = json!({ "metadata": { "name": "p", "namespace": "a" }, "spec": { "podSelector": {} } });
        let policy = serde_json::from_value(policy).unwrap();
        view.apply(Update::<NetworkPolicy>::Set(policy), now);
        let spec = json!({ "tier": "Admin", "priority": 1, "subject": { "namespaces": {} } });
        let policy = serde_json::from_value(json!({ "metadata": { "name": "p" }, "spec": spec })).unwrap();
        view.apply(Update::<weft_kubernetes::ClusterNetworkPolicy>::Set(policy), now);
        for _ in 0..2 {
            save(dir.path(), &view).unwrap();
        }

        let again = load(dir.path());
        assert!(again.is_resumed);
        let node = &again.nodes[&(String::new(), "a".to_owned())];
        assert_eq!((again.nodes.len(), node.address, &node.uid), (1, "fd00::1".parse().ok(), &None));
        assert_eq!(again.namespaces, view.namespaces);
        assert!(again.all_policies().eq(view.all_policies()) && again.cluster_policies.len() == 1);
        fs::write(dir.path().join(FILE), "{").unwrap();
        assert!(!load(dir.path()).is_resumed);
    }
}
