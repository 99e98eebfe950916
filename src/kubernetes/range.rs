//! `--kubernetes-range`: the range of pod addresses, from the cluster's own configuration.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;
use std::{env, thread};

use anyhow::Context;
use serde_json::Value;
use tokio::time::timeout;
use weft_kubernetes::{Account, ApiError, Client};
use weft_linux::system::executor::block_on;
use weft_settings::Settings;

use crate::state::Launched;

const VARIABLE: &str = "WEFT_IPALLOC_RANGE";
/// Where clusters name it: a ConfigMap of `kube-system`, a YAML document in that, and a key. kube-proxy's is what counts.
const PLACES: [(&str, &str, &str); 2] =
    [("kube-proxy", "config.conf", "clusterCIDR"), ("kubeadm-config", "ClusterConfiguration", "podSubnet")];
/// A router that has run before does not wait longer for the API server.
const PATIENCE: Duration = Duration::from_secs(3);
const RETRY: Duration = Duration::from_secs(2);

/// Runs this command again with the range in its environment, so that it is a setting like any other. Returns if it is
/// there already, or the cluster names none.
///
/// # Errors
/// There is no service account, or the program cannot be run.
pub fn adopt(settings: &Settings, tell: impl Fn(&str)) -> anyhow::Result<()> {
    if !settings.kubernetes_range {
        return Ok(());
    }
    let client = Client::new(Account::new(&settings.kubernetes_account, |name| env::var(name).ok())?);
    let range = loop {
        match (
            block_on(async {
                timeout(PATIENCE, of_cluster(&client)).await.unwrap_or(Err(ApiError::Silent(PATIENCE)))
            })?,
            Launched::last(&settings.state_dir),
        ) {
            (Ok(named), _) => break named,
            (Err(_), Some(last)) => break last.into_settings().remove("ipalloc-range"),
            (Err(error), None) => tell(&format!("waiting for the API server to name the range of pods: {error}")),
        }
        thread::sleep(RETRY);
    };
    let Some(range) = range.filter(|range| env::var(VARIABLE).as_ref() != Ok(range)) else {
        return Ok(());
    };
    let error = Command::new(env::current_exe()?).args(env::args_os().skip(1)).env(VARIABLE, range).exec();
    Err(error).context("cannot start again with the cluster's range")
}

async fn of_cluster(client: &Client) -> Result<Option<String>, ApiError> {
    for (map, document, key) in PLACES {
        let found: Value = match client.get(&format!("/api/v1/namespaces/kube-system/configmaps/{map}")).await {
            Err(ApiError::Refused { status: 404, .. }) => continue,
            found => found?,
        };
        if let Some(range) = value_of(found["data"][document].as_str().unwrap_or_default(), key) {
            return Ok(Some(range.to_owned()));
        }
    }
    Ok(None)
}

/// The value of a key in YAML as Kubernetes writes it, unless it is empty.
fn value_of<'a>(document: &'a str, key: &str) -> Option<&'a str> {
    let value = document.lines().find_map(|line| line.trim().strip_prefix(key)?.strip_prefix(':'))?;
    Some(value.split('#').next()?.trim().trim_matches(['"', '\''])).filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_found_unless_it_is_empty() {
        let document = "networking:\n  podSubnet: \"10.244.0.0/16,fd00::/56\" # pods\nclusterCIDR: \"\"\n";
        assert_eq!(value_of(document, "podSubnet"), Some("10.244.0.0/16,fd00::/56"));
        assert_eq!(value_of(document, "clusterCIDR"), None);
    }
}
