//! What some tests need and a machine may lack.
//!
//! No test skips itself. It names its needs as the reason for which `cargo test` ignores it, such as "needs root and
//! Prometheus", and xtask either meets them or reports the test as not run.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::ffi::OsString;
use std::fs::File;
use std::path::Path;
use std::process::Command;

use crate::capture::stdout_of;
use crate::{is_root, prometheus, released, require_packages};

/// The environment variables through which tests find other programs.
pub(crate) type Variables = Vec<(&'static str, OsString)>;

/// A requirement of some tests that a machine may lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// Root's right to create namespaces and devices, and the tools that tests run there.
    Root,
    BridgeFilter,
    Prometheus,
    Ansible,
    LastRelease,
    /// More processor time than a run after each edit should take. Every machine has it.
    Time,
}

/// The programs that tests run in namespaces, each with its Debian package.
const TOOLS: &[(&str, &str)] = &[
    ("nft", "nftables"),
    ("iptables", "iptables"),
    ("ip", "iproute2"),
    ("conntrack", "conntrack"),
    ("ethtool", "ethtool"),
    ("sysctl", "procps"),
    ("strace", "strace"),
    ("curl", "curl"),
    ("/usr/bin/python3", "python3"),
];

impl Need {
    const ALL: [Self; 6] =
        [Self::Root, Self::BridgeFilter, Self::Prometheus, Self::Ansible, Self::LastRelease, Self::Time];

    /// Returns the words by which a test names the need.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Root => "root",
            Self::BridgeFilter => "br_netfilter",
            Self::Prometheus => "Prometheus",
            Self::Ansible => "Ansible",
            Self::LastRelease => "the last release",
            Self::Time => "time",
        }
    }

    /// Parses the reason for which a test is ignored.
    pub(crate) fn parse_list(reason: &str) -> Result<Vec<Self>, String> {
        let names = reason.strip_prefix("needs ").unwrap_or(reason).split(" and ");
        let needs: Option<_> = names.map(|name| Self::ALL.into_iter().find(|need| need.name() == name)).collect();
        needs.ok_or_else(|| format!("{reason:?} is no list of these needs: {}", Self::ALL.map(Self::name).join(", ")))
    }

    /// Meets the need and returns the variables that tell tests of it, or says what the user can do.
    fn meet(self) -> Result<Variables, String> {
        match self {
            Self::Root => prepare_for_namespaces().map(|()| Vec::new()),
            Self::BridgeFilter if Path::new("/proc/sys/net/bridge").exists() => Ok(Vec::new()),
            // Loading the module could cut off the user's virtual machines, so that is the user's decision.
            Self::BridgeFilter => {
                Err("`modprobe br_netfilter` loads it, and makes this machine's firewall filter its bridges".to_owned())
            }
            Self::Prometheus => Ok(vec![("WEFT_TEST_PROMETHEUS", prometheus::programs()?.into())]),
            Self::Ansible => require_packages(&[("ansible-playbook", "ansible-core")]).map(|()| Vec::new()),
            Self::LastRelease => Ok(vec![(released::VARIABLE, released::program()?.into())]),
            Self::Time => Ok(Vec::new()),
        }
    }
}

/// Checks that this process can run routers in namespaces, and installs the tools that tests use there.
pub fn prepare_for_namespaces() -> Result<(), String> {
    if !is_root() {
        return Err("test hosts are network namespaces, so run this as root".to_owned());
    }
    if stdout_of(Command::new("unshare").args(["--net", "--pid", "--fork", "--mount-proc", "true"])).is_err() {
        return Err("root may not create namespaces here, so start a container with `--privileged`".to_owned());
    }
    if let Err(error) = File::options().write(true).open("/dev/net/tun") {
        return Err(format!("/dev/net/tun: {error}; run `modprobe tun`, or give a container that device"));
    }
    require_packages(TOOLS)
}

/// The outcome of meeting the needs of some tests.
#[derive(Debug, Default)]
pub(crate) struct Provisions {
    pub(crate) variables: Variables,
    /// The needs that this machine does not meet, each with what the user can do.
    pub(crate) unmet: BTreeMap<Need, String>,
}

impl Provisions {
    /// Meets each of these needs once, as far as this machine can.
    pub(crate) fn make(needs: impl Iterator<Item = Need>) -> Self {
        let mut provisions = Self::default();
        for need in BTreeSet::from_iter(needs) {
            match need.meet() {
                Ok(variables) => provisions.variables.extend(variables),
                Err(why) => {
                    provisions.unmet.insert(need, why);
                }
            }
        }
        provisions
    }

    /// Returns the first of a test's needs that this machine does not meet.
    pub(crate) fn first_unmet(&self, needs: &[Need]) -> Option<Need> {
        needs.iter().copied().find(|need| self.unmet.contains_key(need))
    }

    /// Names the tests that were not run, each under the need that it lacks. In CI, that is a failure.
    pub(crate) fn report(&self, left_out: &[(&str, Need)]) -> Result<(), String> {
        for (need, why) in &self.unmet {
            let names: Vec<_> = left_out.iter().filter(|(_, lacking)| lacking == need).map(|(name, _)| *name).collect();
            if !names.is_empty() {
                println!("not run: {}", names.join("\nnot run: "));
                println!("== not run without {}: the {} above; {why}", need.name(), names.len());
            }
        }
        match left_out.first() {
            Some((_, need)) if env::var_os("CI").is_some() => {
                Err(format!("CI must run the tests that need {}", need.name()))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_lists_known_needs_or_is_refused() {
        assert_eq!(Need::parse_list("needs root and the last release"), Ok(vec![Need::Root, Need::LastRelease]));
        for reason in ["", "fails sometimes", "needs root and luck"] {
            assert!(Need::parse_list(reason).is_err(), "{reason}");
        }
    }

    #[test]
    fn a_test_is_left_out_if_any_of_its_needs_is_unmet() {
        let provisions = Provisions { unmet: [(Need::LastRelease, String::new())].into(), variables: Vec::new() };
        assert_eq!(provisions.first_unmet(&[Need::Root]), None);
        assert_eq!(provisions.first_unmet(&[Need::Root, Need::LastRelease]), Some(Need::LastRelease));
    }
}
