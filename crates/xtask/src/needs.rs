//! The requirements of some tests that a machine may lack: root, Prometheus, and the programs of earlier releases.
//!
//! No test skips itself. Such a test is ignored or in a target that a plain `cargo test` leaves out, and
//! `cargo xtask test` runs it if the machine has what it needs. Otherwise the run ends by naming it as not run.

use std::env;
use std::process::Command;

use crate::capture::stdout_of;
use crate::is_root;

/// The name prefixes of the tests in `tests/netns` that create no lab, and so run without root.
const WITHOUT_ROOT: &[&str] = &[
    "advice::setting_up_the_plugin_says_so",
    "advice::the_usage_of_the_lab",
    "alerts::each_alert_fires",
    "helper::helper",
    "outside_names::server",
    "policy_model::the_compiler_gives_the_verdicts",
    "released_commands::every_released_command",
    "released_commands::the_list_has_all",
];

/// A requirement of some tests that a machine may lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Need {
    Root,
    Prometheus,
    AnyRelease,
    FirstRelease,
    ReleaseWithCertificates,
}

impl Need {
    /// Returns the name prefixes of the ignored tests in `tests/netns` that have this need.
    fn ignored_tests(self) -> &'static [&'static str] {
        match self {
            Self::Root => &[],
            Self::Prometheus => &["alerts::each_alert_fires", "alerts::a_real_prometheus"],
            Self::AnyRelease => &["released_commands::the_list_has_all"],
            Self::FirstRelease => &["missed_hosts::a_host_that_is_too_old"],
            Self::ReleaseWithCertificates => &["certificates::a_released_network", "scopes::a_released_router"],
        }
    }

    /// Returns the message that names the tests that do not run if this need is unmet.
    fn not_run_message(self) -> String {
        let tests = self.ignored_tests().join(", ");
        match self {
            Self::Root => {
                "not run without root: the ignored unit tests, and those in tests/netns with a lab".to_owned()
            }
            Self::Prometheus => format!("not run without Prometheus: {tests}"),
            Self::AnyRelease => format!("not run without a release in WEFT_RELEASED: {tests}"),
            Self::FirstRelease => format!("not run without release 0.1 in WEFT_RELEASED: {tests}"),
            Self::ReleaseWithCertificates => {
                format!("not run without a release that invites in WEFT_RELEASED: {tests}")
            }
        }
    }

    /// Returns whether CI must meet this need. A clone of the repository has no programs of earlier releases.
    fn is_required_in_ci(self) -> bool {
        matches!(self, Self::Root | Self::Prometheus)
    }
}

/// The needs that this machine does not meet.
#[derive(Debug)]
pub(crate) struct UnmetNeeds(Vec<Need>);

impl UnmetNeeds {
    /// Finds the unmet needs from the current user and `WEFT_RELEASED`.
    pub(crate) fn find(has_prometheus: bool) -> Self {
        let released = env::var("WEFT_RELEASED").unwrap_or_default();
        let needs = [
            (Need::Root, is_root()),
            (Need::Prometheus, has_prometheus),
            (Need::AnyRelease, !released.is_empty()),
            (Need::FirstRelease, released.split_terminator(':').any(is_first_release)),
            (Need::ReleaseWithCertificates, released.split_terminator(':').any(has_certificates)),
        ];
        Self(needs.into_iter().filter(|(_, is_met)| !is_met).map(|(need, _)| need).collect())
    }

    pub(crate) fn has_root(&self) -> bool {
        !self.0.contains(&Need::Root)
    }

    /// Returns the arguments that select the unit tests that can run. Ignored unit tests need only root.
    pub(crate) fn unit_arguments(&self) -> &'static [&'static str] {
        if self.has_root() { &["--include-ignored"] } else { &[] }
    }

    /// Returns the arguments that select the tests in `tests/netns` that can run.
    pub(crate) fn netns_arguments(&self) -> Vec<String> {
        let mut arguments = vec!["--include-ignored".to_owned()];
        arguments.extend(self.0.iter().flat_map(|need| need.ignored_tests()).map(|test| format!("--skip={test}")));
        if !self.has_root() {
            arguments.extend(WITHOUT_ROOT.iter().map(|test| (*test).to_owned()));
        }
        arguments
    }

    /// Prints which tests were not run, and returns the lines that count as failures because `CI` is set.
    pub(crate) fn report(&self) -> Vec<String> {
        for need in &self.0 {
            println!("xtask: {}", need.not_run_message());
        }
        if env::var_os("CI").is_none() {
            return Vec::new();
        }
        self.0.iter().filter(|need| need.is_required_in_ci()).map(|need| need.not_run_message()).collect()
    }
}

fn is_first_release(program: &str) -> bool {
    stdout_of(Command::new(program).arg("--version")).is_ok_and(|version| version.contains(" 0.1."))
}

fn has_certificates(program: &str) -> bool {
    stdout_of(Command::new(program).args(["invite", "--help"])).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_test_runs_if_all_needs_are_met() {
        let unmet = UnmetNeeds(Vec::new());
        assert_eq!(unmet.unit_arguments(), ["--include-ignored"]);
        assert_eq!(unmet.netns_arguments(), ["--include-ignored"]);
    }

    #[test]
    fn tests_whose_needs_are_not_met_are_left_out() {
        let unmet = UnmetNeeds(vec![Need::Root, Need::AnyRelease]);
        assert!(unmet.unit_arguments().is_empty());
        let arguments = unmet.netns_arguments();
        assert_eq!(arguments[..2], ["--include-ignored", "--skip=released_commands::the_list_has_all"]);
        assert_eq!(arguments[2..], *WITHOUT_ROOT);
    }
}
