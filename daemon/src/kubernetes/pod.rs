//! Pods, as a container engine names them and as policies see them.

use std::fmt::{self, Write};

use weft_api::policy::{NAMESPACE_LABEL, POD_NAME_LABEL, POD_UID_LABEL, PORTS_LABEL, selectable};
use weft_api::service::{HEALTH_LABEL, STOPPING};
use weft_kubernetes::Pod;
use weft_rules::policy::Labels;

/// An object's namespace and name. The namespace is empty for cluster-wide objects.
pub(crate) type Name = (String, String);

/// The longest list of ports that fits in a label, in bytes.
const MAX_PORTS_LABEL_LEN: usize = 1000;

/// A pod as its container engine names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PodRef {
    pub(crate) name: Name,
    /// The pod's unique id; empty if the engine does not provide it.
    pub(crate) uid: String,
}

impl PodRef {
    /// Returns the pod that a container belongs to, according to its engine's labels.
    pub(crate) fn of(labels: &Labels) -> Option<Self> {
        let name = labels.get(POD_NAME_LABEL)?.clone();
        let namespace = labels.get(NAMESPACE_LABEL)?.clone();
        let uid = labels.get(POD_UID_LABEL).cloned().unwrap_or_default();
        Some(Self { name: (namespace, name), uid })
    }

    /// Returns whether this reference matches the UID of a pod of the API server. A reference without a UID always
    /// does.
    pub(crate) fn matches(&self, pod: &Pod) -> bool {
        self.uid.is_empty() || pod.has_uid(&self.uid)
    }

    /// Returns the pod's path on the API server, or an error if its name is invalid.
    pub(crate) fn path(&self) -> Result<String, &'static str> {
        let (namespace, name) = &self.name;
        if !is_name(namespace) || !is_name(name) {
            return Err("no pod can have this name");
        }
        Ok(format!("/api/v1/namespaces/{namespace}/pods/{name}"))
    }
}

fn is_name(text: &str) -> bool {
    !text.starts_with('.') && text.bytes().all(is_name_byte)
}

/// Returns whether a byte may occur in the name of a Kubernetes object.
pub(crate) fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'.')
}

impl fmt::Display for PodRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.name.0, self.name.1)
    }
}

/// Returns the labels by which policies select a pod: its own, and synthetic ones for the other properties that
/// policies match. A pod cannot forge the synthetic ones.
pub(crate) fn labels(pod: &Pod) -> Labels {
    let metadata = &pod.metadata;
    let synthetic = [
        (NAMESPACE_LABEL, metadata.namespace.clone()),
        (PORTS_LABEL, ports(pod)),
        (POD_NAME_LABEL, metadata.name.clone()),
        (POD_UID_LABEL, metadata.uid.clone()),
    ];
    let mut labels = metadata.labels.clone();
    labels.extend(synthetic.map(|(key, value)| (key.to_owned(), value)));
    if metadata.deletion_timestamp.is_some() {
        labels.insert(HEALTH_LABEL.to_owned(), STOPPING.to_owned());
    }
    selectable(labels)
}

/// Formats a pod's named ports like `web=80/tcp,dns=53/udp`, leaving out those that do not fit in a label.
fn ports(pod: &Pod) -> String {
    let mut ports = String::new();
    for port in pod.named_ports() {
        let before = ports.len();
        let comma = if ports.is_empty() { "" } else { "," };
        let protocol = port.protocol.to_ascii_lowercase();
        // Writing to a string cannot fail.
        let _ = write!(ports, "{comma}{}={}/{protocol}", port.name, port.container_port);
        if ports.len() > MAX_PORTS_LABEL_LEN {
            ports.truncate(before);
        }
    }
    ports
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_cannot_forge_its_synthetic_labels() {
        let mut own = json!({ "role": "web", NAMESPACE_LABEL: "other", POD_UID_LABEL: "other" });
        for number in 0..300 {
            own[format!("a{number}")] = json!("");
        }
        let pod = json!({
            "metadata": { "name": "web-0", "namespace": "shop", "uid": "1", "labels": own },
            "spec": { "containers": [{ "ports": [
                { "name": "http", "containerPort": 80 },
                { "name": "dns", "containerPort": 53, "protocol": "UDP" },
            ] }] },
        });
        let pod: Pod = serde_json::from_value(pod).unwrap();
        let labels = labels(&pod);
        assert_eq!(labels["role"], "web");
        assert_eq!(labels[NAMESPACE_LABEL], "shop");
        assert_eq!(labels[PORTS_LABEL], "http=80/tcp,dns=53/udp");
        let found = PodRef::of(&labels).unwrap();
        assert!(found.matches(&pod));
        assert_eq!(found.path().unwrap(), "/api/v1/namespaces/shop/pods/web-0");
        let other = PodRef { uid: "2".to_owned(), ..found };
        assert!(!other.matches(&pod));
        assert_eq!(PodRef::of(&Labels::new()), None);
    }

    #[test]
    fn an_invalid_pod_name_has_no_api_path() {
        for name in ["../../secrets", "a?b", "a/b", ".", "A"] {
            let name = ("shop".to_owned(), name.to_owned());
            let pod = PodRef { name, uid: String::new() };
            assert!(pod.path().is_err(), "{pod}");
        }
    }
}
