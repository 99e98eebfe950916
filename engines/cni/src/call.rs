//! The environment variables of a CNI call, which identify the container.

use std::collections::BTreeMap;
use std::env;
use std::path::PathBuf;

use weft_api::ContainerId;
use weft_api::cni::PREFIX;

use super::failure::Failure;

/// The container and the interface that a CNI call is about.
#[derive(Debug, Clone)]
pub(super) struct Call {
    /// The attachment's id.
    pub(super) id: ContainerId,
    /// The engine's id of the container.
    pub(super) container: String,
    pub(super) ifname: String,
    /// The path of the container's network namespace; `None` once the container has stopped.
    pub(super) netns: Option<PathBuf>,
    /// `CNI_ARGS`, by name.
    pub(super) args: BTreeMap<String, String>,
}

impl Call {
    /// Reads the call from the environment. `network` is the engine's name for the network.
    pub(super) fn from_environment(network: &str) -> Result<Self, Failure> {
        let container = variable("CNI_CONTAINERID")?;
        let ifname = variable("CNI_IFNAME")?;
        let netns = env::var_os("CNI_NETNS").filter(|path| !path.is_empty());
        Ok(Self {
            id: attachment_id(network, &container, &ifname)?,
            container,
            ifname,
            netns: netns.map(PathBuf::from),
            args: parse_args(&env::var("CNI_ARGS").unwrap_or_default()),
        })
    }

    /// Returns a value from `CNI_ARGS`, unless it is missing or empty.
    pub(super) fn arg(&self, name: &str) -> Option<&str> {
        self.args.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    #[cfg(test)]
    pub(super) fn with_args(args: &str) -> Self {
        Self {
            id: ContainerId::expose(),
            container: "c1".to_owned(),
            ifname: "eth0".to_owned(),
            netns: None,
            args: parse_args(args),
        }
    }
}

/// Returns the id under which the router records an attachment: a prefix and `NETWORK:CONTAINER:IFNAME`.
pub(super) fn attachment_id(network: &str, container: &str, ifname: &str) -> Result<ContainerId, Failure> {
    if let Err(error) = ContainerId::new(format!("{PREFIX}{network}")) {
        return Err(Failure::config(format!(
            "the network's name {network:?} cannot be part of an id ({error}): rename the network"
        )));
    }
    if let Err(error) = ContainerId::new(format!("{PREFIX}{ifname}")) {
        return Err(Failure::variable("CNI_IFNAME", error));
    }
    let id = format!("{PREFIX}{network}:{container}:{ifname}");
    ContainerId::new(id).map_err(|error| Failure::variable("CNI_CONTAINERID", error))
}

pub(super) fn variable(name: &'static str) -> Result<String, Failure> {
    env::var(name).ok().filter(|value| !value.is_empty()).ok_or_else(|| Failure::variable(name, "is missing"))
}

/// Parses the value of `CNI_ARGS`, such as `IgnoreUnknown=1;K8S_POD_NAME=web`.
fn parse_args(text: &str) -> BTreeMap<String, String> {
    text.split(';')
        .filter_map(|pair| pair.split_once('='))
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_attachment_id_is_blamed_on_network_container_or_interface() {
        for (network, container, ifname, blamed) in [
            ("my net", "c1", "eth0", "the network's name"),
            ("weft", "c 1", "eth0", "CNI_CONTAINERID"),
            ("weft", "c1", "eth 0", "CNI_IFNAME"),
        ] {
            let failure = format!("{:?}", attachment_id(network, container, ifname).unwrap_err());
            assert!(failure.contains(blamed), "{failure}");
        }
    }
}
