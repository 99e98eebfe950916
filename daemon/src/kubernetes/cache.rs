//! A disk cache of the API server's data, used by a router that starts while the server is down.
//!
//! The cache is only a copy, so an unreadable file is treated as missing.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tracing::warn;
use weft_peer::ClusterPolicy;

use super::pod::Name;
use super::view::{NamespaceInfo, NodeInfo, View, read_policy};
use crate::state::private_file;

/// The cache file in the state directory. `weft reset` deletes it and its temporary file.
const FILE: &str = "kubernetes.json";
const TEMP_FILE: &str = ".state-kubernetes";

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct SavedView {
    nodes: BTreeMap<String, Option<IpAddr>>,
    namespaces: BTreeMap<String, NamespaceInfo>,
    policies: Vec<SavedPolicy>,
}

#[derive(Debug, Serialize, Deserialize)]
struct SavedPolicy {
    since: u64,
    manifest: Value,
}

/// Loads the cached view, or returns an empty one if the file is missing or unreadable.
pub(super) fn load(dir: &Path) -> View {
    let saved = private_file::load::<SavedView>(dir, FILE).unwrap_or_else(|error| {
        warn!(%error, "{} cannot be read: everything is fetched from the Kubernetes API server again", dir.join(FILE).display());
        None
    });
    saved.map_or_else(View::default, View::from)
}

/// Saves a view atomically.
pub(super) fn save(dir: &Path, view: &View) -> io::Result<()> {
    private_file::save(dir, TEMP_FILE, FILE, &SavedView::from(view))
}

impl View {
    /// Returns whether two views share all the parts that are cached on disk.
    pub(super) fn has_same_cached_parts(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.nodes, &other.nodes)
            && Arc::ptr_eq(&self.namespaces, &other.namespaces)
            && Arc::ptr_eq(&self.policies, &other.policies)
            && Arc::ptr_eq(&self.cluster_policies, &other.cluster_policies)
    }
}

impl From<&View> for SavedView {
    fn from(view: &View) -> Self {
        let policies =
            view.all_policies().map(|info| SavedPolicy { since: info.since, manifest: info.policy.to_json() });
        Self {
            nodes: view.nodes.iter().map(|((_, name), info)| (name.clone(), info.address)).collect(),
            namespaces: view.namespaces.iter().map(|((_, name), info)| (name.clone(), info.clone())).collect(),
            policies: policies.collect(),
        }
    }
}

impl SavedPolicy {
    /// Parses the saved manifest. Returns `None` if it has no valid name.
    fn restore(mut self) -> Option<(Name, ClusterPolicy)> {
        let namespace = self.manifest.pointer("/metadata/namespace").and_then(Value::as_str).unwrap_or_default();
        let name = self.manifest.pointer("/metadata/name")?.as_str()?;
        let key = (namespace.to_owned(), name.to_owned());
        let spec = self.manifest.get_mut("spec").map_or_default(Value::take);
        let policy = read_policy(key.clone(), spec, self.since)?;
        Some((key, policy))
    }
}

impl From<SavedView> for View {
    fn from(saved: SavedView) -> Self {
        let policies = saved.policies.into_iter().filter_map(SavedPolicy::restore);
        let (cluster_policies, policies) = policies.partition(|((namespace, _), _)| namespace.is_empty());
        Self {
            cluster_policies: Arc::new(cluster_policies),
            nodes: Arc::new(
                saved
                    .nodes
                    .into_iter()
                    .map(|(name, address)| {
                        ((String::new(), name), NodeInfo { address, uid: None, is_network_unavailable: false })
                    })
                    .collect(),
            ),
            namespaces: Arc::new(
                saved.namespaces.into_iter().map(|(name, info)| ((String::new(), name), info)).collect(),
            ),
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
    fn a_saved_view_is_loaded_by_the_next_run() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!load(dir.path()).is_resumed);
        let mut view = View::default();
        let now = Instant::now();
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

        let loaded = load(dir.path());
        assert!(loaded.is_resumed);
        let node = &loaded.nodes[&(String::new(), "a".to_owned())];
        assert_eq!((loaded.nodes.len(), node.address, &node.uid), (1, "fd00::1".parse().ok(), &None));
        assert_eq!(loaded.namespaces, view.namespaces);
        assert!(loaded.all_policies().eq(view.all_policies()) && loaded.cluster_policies.len() == 1);
        fs::write(dir.path().join(FILE), "{").unwrap();
        assert!(!load(dir.path()).is_resumed);
    }
}
