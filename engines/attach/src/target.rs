//! The syntax for naming a container.
//!
//! `pid:N` is the network namespace of a process, `netns:NAME` one that `ip netns add` made,
//! `netns:PATH` one at a path; anything else is the name or id of a Docker container.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use thiserror::Error;
use weft_api::ContainerId;
use weft_api::endpoint::Owner;

/// A container as the user names it on the command line.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Target {
    /// Name, id, or first digits of the id of a Docker container.
    Docker(String),
    /// The network namespace of the process with this PID.
    Pid(u32),
    /// The network namespace mounted at this absolute path.
    NetNs(PathBuf),
}

/// An error from parsing a [`Target`].
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ParseTargetError {
    /// The text after `pid:` is not a process number.
    #[error("{0:?} is not a process number, such as pid:4242")]
    Pid(String),
    /// The text after `netns:` is neither a name nor an absolute path.
    #[error("{0:?} is neither a name in {NETNS_DIR} nor an absolute path")]
    NetNs(String),
    /// The text is not a container name that Docker allows.
    #[error("{0:?} is not a container: give a Docker name or id, pid:N, netns:NAME or netns:/PATH")]
    Name(String),
}

impl Target {
    /// Returns the target that names the container with this id; `None` if the id is not a container's.
    pub fn of_id(id: &ContainerId) -> Option<Self> {
        match process_of(id) {
            Some((pid, _)) => Some(Self::Pid(pid)),
            None => id.as_str().parse().ok(),
        }
    }
}

impl FromStr for Target {
    type Err = ParseTargetError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Some(pid) = text.strip_prefix("pid:") {
            let number = pid.parse().ok().filter(|n| *n > 0);
            return number.map(Self::Pid).ok_or_else(|| ParseTargetError::Pid(pid.to_owned()));
        }
        if let Some(ns) = text.strip_prefix("netns:") {
            return netns_path(ns).map(Self::NetNs).ok_or_else(|| ParseTargetError::NetNs(ns.to_owned()));
        }
        if !is_docker_name(text) {
            return Err(ParseTargetError::Name(text.to_owned()));
        }
        Ok(Self::Docker(text.to_owned()))
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Docker(name) => f.write_str(name),
            Self::Pid(pid) => write!(f, "pid:{pid}"),
            Self::NetNs(path) => match path.strip_prefix(NETNS_DIR) {
                Ok(name) => write!(f, "netns:{}", name.display()),
                Err(_) => write!(f, "netns:{}", path.display()),
            },
        }
    }
}

fn netns_path(text: &str) -> Option<PathBuf> {
    if text.chars().any(|c| c.is_control() || c.is_whitespace()) {
        return None;
    }
    if text.starts_with('/') {
        return Some(PathBuf::from(text));
    }
    if text.is_empty() || text == "." || text == ".." || text.contains('/') {
        return None;
    }
    Some(PathBuf::from(NETNS_DIR).join(text))
}

/// Returns whether Docker allows this container name. It is checked here because it becomes part of an API path.
fn is_docker_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-'))
}

/// The directory in which `ip netns add` mounts named network namespaces.
pub const NETNS_DIR: &str = "/run/netns";

/// Extracts the PID and the start time from the id of a process.
pub(crate) fn process_of(id: &ContainerId) -> Option<(u32, u64)> {
    let (pid, start) = Owner::Process.key(id.as_str())?.split_once('-')?;
    Some((pid.parse().ok()?, start.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn docker_names_pids_and_namespace_names_and_paths_are_parsed() {
        let target = |text: &str| text.parse::<Target>().unwrap();
        assert_eq!(target("web-1"), Target::Docker("web-1".to_owned()));
        assert_eq!(target("pid:17"), Target::Pid(17));
        assert_eq!(target("netns:c1"), Target::NetNs("/run/netns/c1".into()));
        let path = Target::NetNs("/proc/1/ns/net".into());
        assert_eq!(target("netns:/proc/1/ns/net"), path);
    }

    #[test]
    fn a_container_id_converts_to_its_target() {
        let named = |id: &str| Target::of_id(&ContainerId::new(id).unwrap());
        assert_eq!(named("pid-17-4242"), Some(Target::Pid(17)));
        let path = Target::NetNs("/run/netns/c1".into());
        assert_eq!(named("netns:/run/netns/c1"), Some(path));
        assert_eq!(named("0123456789ab"), Some(Target::Docker("0123456789ab".to_owned())));
        assert_eq!(named(ContainerId::EXPOSE), None);
    }

    #[test]
    fn an_invalid_target_gives_the_error_of_its_form() {
        for text in ["pid:", "pid:0", "pid:-1", "pid:x"] {
            let error = text.parse::<Target>().unwrap_err();
            assert!(matches!(error, ParseTargetError::Pid(_)), "{text}");
        }
        for text in ["netns:", "netns:..", "netns:a/b", "netns:a b"] {
            let error = text.parse::<Target>().unwrap_err();
            assert!(matches!(error, ParseTargetError::NetNs(_)), "{text}");
        }
        for text in ["", "a/../b", "web?x", "10.0.0.1/8", "ip:10.0.0.1/8"] {
            let error = text.parse::<Target>().unwrap_err();
            assert!(matches!(error, ParseTargetError::Name(_)), "{text}");
        }
    }

    proptest! {
        #[test]
        fn a_displayed_target_parses_to_itself(text in "(pid:[0-9]{1,6}|netns:[a-z/.]{0,9}|[a-z0-9_.-]{1,9})") {
            if let Ok(target) = text.parse::<Target>() {
                prop_assert_eq!(target.to_string().parse(), Ok(target));
            }
        }
    }
}
