//! The entry point by which this program performs one of the [`support::tasks`] for a test.

use std::env;
use std::process::Command;

use support::{Helper, tasks};

/// Performs the task if this process was started as a helper. Otherwise tests that a helper starts and stops.
#[test]
fn helper() {
    if !tasks::perform_task() {
        let this = Command::new(env::current_exe().unwrap());
        let reports = Helper::start(this, "the test's namespace", "udp-echo 127.0.0.1:0").end();
        assert!(reports.is_empty(), "{reports:?}");
    }
}
