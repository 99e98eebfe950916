//! The names and labels of an attachment, from all that its engine says.

use std::collections::{BTreeMap, BTreeSet};

use weft_api::policy::{LABELS_LOST, NAMESPACE_LABEL, POD_NAME_LABEL, POD_UID_LABEL};

use super::call::Call;
use super::config::Config;
use super::engine::Described;

/// The arguments that are not labels, by their beginnings.
const OWN_ARGS: [&str; 3] = ["NOMAD_", "K8S_", "IgnoreUnknown"];

/// How many digits of a container's id podman makes a name of.
const SHORT_ID: usize = 12;

/// What an attachment is called and selected by.
#[derive(Debug, Default)]
pub(super) struct Identity {
    names: Vec<String>,
    pub(super) labels: BTreeMap<String, String>,
}

impl Identity {
    /// The labels of the network outrank the container's, which its image may have brought. If the engine has not
    /// `described` it, it has [`LABELS_LOST`].
    pub(super) fn new(config: &Config, call: &Call, described: Option<Described>) -> Self {
        let lost = || BTreeMap::from([(LABELS_LOST.to_owned(), String::new())]);
        let (name, labels) = described.map_or_else(|| (None, lost()), |it| (it.name, it.labels.unwrap_or_default()));
        let mut identity = Self { names: name.into_iter().chain(config.aliases.clone()).collect(), labels };
        identity.add_allocation(call);
        identity.labels.extend(config.labels.clone());
        identity.add_pod(call);
        // Lists show the first name, and podman gives the beginning of the container's id as an alias.
        identity.names.sort_by_key(|name| name.len() >= SHORT_ID && call.container.starts_with(name.as_str()));
        identity
    }

    /// An allocation of Nomad is `GROUP.JOB`. Its labels are the arguments in the job's `cni` block.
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
        let is_own = |name: &str| ["IP", "MAC"].contains(&name) || OWN_ARGS.iter().any(|own| name.starts_with(own));
        for (name, value) in call.args.iter().filter(|(name, _)| !is_own(name)) {
            self.label(name, value);
        }
        self.label("nomad.job", job);
        self.label("nomad.group", group);
    }

    /// A pod is `POD.NAMESPACE`, and the router looks up its labels by name and uid. podman gives only the name.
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

    /// The names to register, the container's own first. One with a dot is written whole, so that it is not taken for one of another domain.
    pub(super) fn names(&self, domain: Option<&str>) -> Vec<String> {
        let whole = |name: &String| match domain {
            Some(domain) if name.contains('.') => format!("{name}.{domain}"),
            Some(_) | None => name.clone(),
        };
        let mut seen = BTreeSet::new();
        self.names.iter().map(whole).filter(|name| seen.insert(name.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::cni::config::tests::config;

    fn identity(more: Value, args: &str, labels: Value) -> (Vec<String>, Value) {
        let described = serde_json::from_value(json!({ "labels": labels })).ok();
        let identity = Identity::new(&config(more).unwrap(), &Call::with_args(args), described);
        (identity.names(Some("weft.local.")), json!(identity.labels))
    }

    #[test]
    fn a_pod_is_called_by_its_namespace_too_and_a_container_by_its_aliases() {
        let (names, labels) = identity(json!({}), "K8S_POD_NAMESPACE=shop;K8S_POD_NAME=web-0;a=b", json!({}));
        assert_eq!(names, ["web-0.shop.weft.local."]);
        assert_eq!(labels, json!({ NAMESPACE_LABEL: "shop", POD_NAME_LABEL: "web-0" }));
        let aliases = json!({ "runtimeConfig": { "aliases": ["db", "c1"] } });
        assert_eq!(identity(aliases, "K8S_POD_NAME=c1", json!({})).0, ["c1", "db"]);
    }

    #[test]
    fn an_allocation_has_its_group_job_namespace_and_arguments() {
        let args = "IgnoreUnknown=true;NOMAD_JOB_ID=shop/periodic-1;NOMAD_GROUP_NAME=api;NOMAD_NAMESPACE=prod;role=web;nomad.job=x";
        let (names, labels) = identity(json!({}), args, Value::Null);
        assert_eq!(names, ["api.shop.weft.local.", "api.shop.prod.weft.local."]);
        assert_eq!(
            labels,
            json!({ NAMESPACE_LABEL: "prod", "nomad.job": "shop", "nomad.group": "api", "role": "web" })
        );
    }

    #[test]
    fn the_network_outranks_the_image_and_unknown_labels_are_not_taken_for_none() {
        let network = json!({ "namespace": "shop", "labels": { "tier": "front" } });
        let (_, labels) = identity(network, "", json!({ NAMESPACE_LABEL: "other", "role": "web" }));
        assert_eq!(labels, json!({ NAMESPACE_LABEL: "shop", "tier": "front", "role": "web" }));
        assert_eq!(identity(json!({}), "", json!(7)).1, json!({ LABELS_LOST: "" }));
    }
}
