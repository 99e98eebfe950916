//! Containers that serve the host, as Weave Net's router does.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use serde_json::json;
use weft_api::types::is_engine_id;

use super::model::ContainerDetails;
use super::restart::RESTARTING;
use super::{Docker, DockerError, escape};

/// What such a container was started with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    /// Whether it runs.
    pub running: bool,
    /// When Docker starts it by itself, as `docker run --restart` says it.
    pub restart: String,
    /// Its variables, as NAME=VALUE.
    pub variables: Vec<String>,
    /// What its program was called with.
    pub arguments: Vec<String>,
}

impl Service {
    /// The value of a variable, unless that is empty.
    pub fn variable(&self, name: &str) -> Option<&str> {
        let mut pairs = self
            .variables
            .iter()
            .filter_map(|pair| pair.split_once('='));
        let found = pairs.find(|(known, _)| *known == name);
        found
            .map(|(_, value)| value)
            .filter(|value| !value.is_empty())
    }

    /// What follows a flag, with a blank or an equals sign between them.
    pub fn argument(&self, flag: &str) -> Option<&str> {
        let mut rest = self.arguments.iter();
        let found = rest.find_map(|argument| argument.strip_prefix(flag))?;
        match found.strip_prefix('=') {
            Some(value) => Some(value),
            None => rest.next().map(String::as_str).filter(|_| found.is_empty()),
        }
    }
}

/// A container's `/etc/hosts`, and what the container is called there.
#[derive(Debug)]
pub(crate) struct HostsFile {
    pub(crate) path: PathBuf,
    /// Whether the engine made it, for this container or for the one whose network it shares. Else somebody mounted it there,
    /// and it may be the host's own.
    pub(crate) is_own: bool,
    pub(crate) hostname: String,
    pub(crate) domain: String,
}

impl Docker {
    /// # Errors
    /// The daemon does not answer, or there is no such container.
    pub(crate) async fn hosts_file(&self, name: &str) -> Result<HostsFile, DockerError> {
        let found: ContainerDetails = self.details(name).read().await?;
        if found.hosts_path.is_empty() {
            return Err(DockerError::Incomplete {
                name: name.to_owned(),
                field: "path of /etc/hosts",
            });
        }
        let (id, path) = (found.id, PathBuf::from(found.hosts_path));
        let is_its = !id.is_empty() && path.ancestors().skip(1).any(|dir| dir.ends_with(&id));
        Ok(HostsFile {
            is_own: is_its || is_of_a_container(&path),
            path,
            hostname: found.config.hostname,
            domain: found.config.domain,
        })
    }

    /// Where a container's `resolv.conf` is on the host, and the servers that it was given with `--dns`.
    pub(crate) async fn dns_settings(
        &self,
        name: &str,
    ) -> Result<(PathBuf, Vec<String>), DockerError> {
        let found: ContainerDetails = self.details(name).read().await?;
        Ok((found.resolv_conf_path, found.host_config.dns))
    }

    /// The container called so; none if there is none.
    pub async fn service(&self, name: &str) -> Result<Option<Service>, DockerError> {
        let found = self.details(name).find::<ContainerDetails>().await?;
        Ok(found.map(|found| Service {
            running: found.state.is_some_and(|state| state.running),
            restart: found.host_config.restart_policy.name,
            variables: found.config.env,
            arguments: found.args,
        }))
    }

    /// Sets a container's restart policy, in the form of [`Service::restart`].
    ///
    /// # Errors
    /// The daemon does not answer, or there is no such container.
    pub async fn set_restart(&self, name: &str, restart: &str) -> Result<(), DockerError> {
        // Docker 20.10 gives a container without a policy an empty one.
        let is_known = restart.is_empty() || RESTARTING.contains(&restart);
        let policy = if is_known { restart } else { "no" };
        let change = json!({ "RestartPolicy": { "Name": policy } });
        let path = format!("/containers/{}/update", escape(name));
        Ok(self.post(&path).json(&change).run().await?)
    }

    /// Stops a container, and kills it after `seconds`.
    ///
    /// # Errors
    /// The daemon does not answer, or there is no such container.
    pub async fn stop(&self, name: &str, seconds: i32) -> Result<(), DockerError> {
        let path = format!("/containers/{}/stop?t={seconds}", escape(name));
        Ok(self.post(&path).run().await?)
    }
}

/// Whether this is where Docker keeps the `/etc/hosts` of a container, whichever: `.../containers/ID/hosts`.
fn is_of_a_container(path: &Path) -> bool {
    let folder = path.parent().filter(|_| path.ends_with("hosts"));
    let id = folder.and_then(Path::file_name).and_then(OsStr::to_str);
    let all = folder.and_then(Path::parent);
    id.is_some_and(is_engine_id) && all.is_some_and(|all| all.ends_with("containers"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_and_variables_are_found_in_either_form() {
        let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
        let service = Service {
            running: true,
            restart: "always".to_owned(),
            variables: texts(&["PATH=/bin", "WEAVE_PASSWORD=a=b", "EMPTY="]),
            arguments: texts(&["--port", "6783", "--mtu=8916", "--no-dns"]),
        };
        assert_eq!(service.variable("WEAVE_PASSWORD"), Some("a=b"));
        assert_eq!(service.variable("EMPTY"), None);
        assert_eq!(service.argument("--port"), Some("6783"));
        assert_eq!(service.argument("--mtu"), Some("8916"));
        assert_eq!(service.argument("--no"), None);
        assert_eq!(service.argument("--no-dns"), None);
    }
}
