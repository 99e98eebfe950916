//! The API server's address and the service account's credentials, as provided to every pod.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use thiserror::Error;

/// An API server and the service account files used to access it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Account {
    /// The API server's host name or address; an IPv6 address has no brackets.
    pub host: String,
    /// The API server's TCP port.
    pub port: u16,
    /// The directory with `token` and `ca.crt`. Both are reread on every use, because they are rotated.
    pub files: PathBuf,
}

/// The reason why the API server's address cannot be read from the environment.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum AccountError {
    /// A variable that every pod should have is not set.
    #[error(
        "{0} is not set: run weft in a pod, or set KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT to where the API server is"
    )]
    Missing(&'static str),
    /// The variable `KUBERNETES_SERVICE_PORT` is not a port number.
    #[error("KUBERNETES_SERVICE_PORT is {0:?}, which is not a port")]
    Port(String),
}

impl Account {
    /// The directory in which Kubernetes mounts the service account in every container.
    pub const FILES: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

    /// Reads the server's address from the environment, using `variable`.
    ///
    /// # Errors
    /// A variable is missing or invalid.
    pub fn new(files: &Path, variable: impl Fn(&str) -> Option<String>) -> Result<Self, AccountError> {
        let read = |name| {
            let value = variable(name).filter(|value| !value.trim().is_empty());
            value.ok_or(AccountError::Missing(name))
        };
        let host = read("KUBERNETES_SERVICE_HOST")?;
        let port = read("KUBERNETES_SERVICE_PORT")?;
        let host = host.trim().trim_start_matches('[').trim_end_matches(']');
        Ok(Self {
            host: host.to_owned(),
            port: port.trim().parse().map_err(|_| AccountError::Port(port))?,
            files: files.to_owned(),
        })
    }

    /// Returns the server's host and port as they are written in a URL.
    pub(crate) fn authority(&self) -> String {
        let Self { host, port, .. } = self;
        match host.parse() {
            Ok(IpAddr::V6(_)) => format!("[{host}]:{port}"),
            Ok(IpAddr::V4(_)) | Err(_) => format!("{host}:{port}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(host: &str, port: &str) -> Result<Account, AccountError> {
        Account::new(Path::new("/a"), |name| {
            let value = if name.ends_with("HOST") { host } else { port };
            Some(value.to_owned())
        })
    }

    #[test]
    fn a_server_may_have_an_address_of_either_family_or_a_name() {
        for (host, authority) in [
            ("10.96.0.1", "10.96.0.1:443"),
            ("fd00::1", "[fd00::1]:443"),
            ("[fd00::1]", "[fd00::1]:443"),
            ("api.example.com", "api.example.com:443"),
        ] {
            assert_eq!(account(host, "443").unwrap().authority(), authority);
        }
    }

    #[test]
    fn a_missing_variable_or_an_invalid_port_is_named_in_the_error() {
        let missing = AccountError::Missing("KUBERNETES_SERVICE_HOST");
        assert_eq!(account("", "443"), Err(missing));
        let wrong = AccountError::Port("https".to_owned());
        assert_eq!(account("a", "https"), Err(wrong));
    }
}
