//! Collects the names and labels of a CNI attachment from the call, the configuration and the engine.

use std::collections::{BTreeMap, BTreeSet};

use weft_api::policy::{LABELS_LOST, NAMESPACE_LABEL, POD_NAME_LABEL, POD_UID_LABEL};

use super::call::Call;
use super::config::Config;
use super::engine::ContainerMetadata;

/// The prefixes of the `CNI_ARGS` that do not become labels.
const RESERVED_ARG_PREFIXES: [&str; 3] = ["NOMAD_", "K8S_", "IgnoreUnknown"];

/// The length of the short container id that podman passes as an alias.
const SHORT_ID_LEN: usize = 12;

/// The DNS names of a CNI attachment, and the labels by which policies and services select it.
#[derive(Debug, Default)]
pub(super) struct Identity {
    names: Vec<String>,
    pub(super) labels: BTreeMap<String, String>,
}

impl Identity {
    /// Collects the names and labels. The network's labels override the container's, which may come from its image.
    /// Without `metadata` from the engine, the attachment gets the label [`LABELS_LOST`].
    pub(super) fn new(config: &Config, call: &Call, metadata: Option<ContainerMetadata>) -> Self {
        let (name, labels) = match metadata {
            Some(metadata) => (metadata.name, metadata.labels.unwrap_or_default()),
            None => (None, BTreeMap::from([(LABELS_LOST.to_owned(), String::new())])),
        };
        let mut identity = Self { names: name.into_iter().chain(config.aliases.clone()).collect(), labels };
        identity.add_allocation(call);
        identity.labels.extend(config.labels.clone());
        identity.add_pod(call);
        // Lists show the first name, and podman gives the beginning of the container's id as an alias.
        identity.names.sort_by_key(|name| name.len() >= SHORT_ID_LEN && call.container.starts_with(name.as_str()));
        identity
    }

    /// Adds the name `GROUP.JOB` of a Nomad allocation. Its labels are the arguments in the job's `cni` block.
    fn add_allocation(&mut self, call: &Call) {
        let (Some(job), Some(group)) = (call.arg("NOMAD_JOB_ID"), call.arg("NOMAD_GROUP_NAME")) else {
            return;
        };
        // A run of a periodic or parameterized job is `JOB/periodic-1767225600`.
        let job = job.split('/').next().unwrap_or(job);
        self.names.push(format!("{group}.{job}"));
        if let Some(namespace) = call.arg("NOMAD_NAMESPACE") {
            self.names.push(format!("{group}.{job}.{namespace}"));
            self.label(NAMESPACE_LABEL, namespace);
        }
        for (name, value) in call.args.iter().filter(|(name, _)| !is_reserved_arg(name)) {
            self.label(name, value);
        }
        self.label("nomad.job", job);
        self.label("nomad.group", group);
    }

    /// Adds the name `POD.NAMESPACE` of a pod, and the name and uid by which the router looks up its labels. podman
    /// gives only the name.
    fn add_pod(&mut self, call: &Call) {
        let pod = call.arg("K8S_POD_NAME");
        let Some(namespace) = call.arg("K8S_POD_NAMESPACE") else {
            self.names.splice(..0, pod.map(str::to_owned));
            return;
        };
        self.names.splice(..0, pod.map(|pod| format!("{pod}.{namespace}")));
        for (label, value) in
            [(NAMESPACE_LABEL, Some(namespace)), (POD_NAME_LABEL, pod), (POD_UID_LABEL, call.arg("K8S_POD_UID"))]
        {
            if let Some(value) = value {
                self.label(label, value);
            }
        }
    }

    fn label(&mut self, key: &str, value: &str) {
        self.labels.insert(key.to_owned(), value.to_owned());
    }

    /// Returns the names to register, the container's own first. A name with a dot gets the domain appended, so that it
    /// is not mistaken for a name in another domain.
    pub(super) fn names(&self, domain: Option<&str>) -> Vec<String> {
        let mut seen = BTreeSet::new();
        self.names
            .iter()
            .map(|name| match domain {
                Some(domain) if name.contains('.') => format!("{name}.{domain}"),
                Some(_) | None => name.clone(),
            })
            .filter(|name| seen.insert(name.clone()))
            .collect()
    }
}

fn is_reserved_arg(name: &str) -> bool {
    ["IP", "MAC"].contains(&name) || RESERVED_ARG_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::config::tests::config;

    fn identity(more: Value, args: &str, labels: Value) -> (Vec<String>, Value) {
        let metadata = serde_json::from_value(json!({ "labels": labels })).ok();
        let identity = Identity::new(&config(more).unwrap(), &Call::with_args(args), metadata);
        (identity.names(Some("weft.local.")), json!(identity.labels))
    }

    #[test]
    fn a_pods_name_includes_its_namespace_and_a_container_gets_its_aliases() {
        let (names, labels) = identity(json!({}), "K8S_POD_NAMESPACE=shop;K8S_POD_NAME=web-0;a=b", json!({}));
        assert_eq!(names, ["web-0.shop.weft.local."]);
        assert_eq!(labels, json!({ NAMESPACE_LABEL: "shop", POD_NAME_LABEL: "web-0" }));
        let aliases = json!({ "runtimeConfig": { "aliases": ["db", "c1"] } });
        assert_eq!(identity(aliases, "K8S_POD_NAME=c1", json!({})).0, ["c1", "db"]);
    }

    #[test]
    fn a_nomad_allocation_gets_names_and_labels_from_its_cni_args() {
        let args = "IgnoreUnknown=true;NOMAD_JOB_ID=shop/periodic-1;NOMAD_GROUP_NAME=api;NOMAD_NAMESPACE=prod;role=web;nomad.job=x";
        let (names, labels) = identity(json!({}), args, Value::Null);
        assert_eq!(names, ["api.shop.weft.local.", "api.shop.prod.weft.local."]);
        assert_eq!(
            labels,
            json!({ NAMESPACE_LABEL: "prod", "nomad.job": "shop", "nomad.group": "api", "role": "web" })
        );
    }

    #[test]
    fn network_labels_override_the_containers_and_unknown_labels_are_marked_as_lost() {
        let network = json!({ "namespace": "shop", "labels": { "tier": "front" } });
        let (_, labels) = identity(network, "", json!({ NAMESPACE_LABEL: "other", "role": "web" }));
        assert_eq!(labels, json!({ NAMESPACE_LABEL: "shop", "tier": "front", "role": "web" }));
        assert_eq!(identity(json!({}), "", json!(7)).1, json!({ LABELS_LOST: "" }));
    }
}
