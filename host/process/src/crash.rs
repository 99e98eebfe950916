//! Starts a router again after a crash or a signal, where Docker's restart policy did that for Weave Net.
//!
//! A process beside the router waits for its end. A router that a command stops removes its PID file, and one that is
//! replaced leaves it to its successor, which has such a process of its own. So a PID file that names a dead process
//! means a crash. Removing it, as `weft stop` does, ends the attempts.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use std::{env, fs, io, thread};

use weft_linux::system::process::is_alive;
use weft_settings::weave::{AFTER_CRASH, uses_weave_names};
use weft_settings::{Password, Settings};

use super::program::{is_service, relaunch_command};
use super::supervisor::{Demand, Restart, Supervisor};

/// The variable with the router's process id, which turns `weft launch` into the process that watches for its crash.
const WATCHED_PID_VARIABLE: &str = "WEFT_WATCHED";
const CRASH_POLL_INTERVAL: Duration = Duration::from_millis(200);
const SUPERVISOR: Supervisor = Supervisor {
    name: "the launch after a crash",
    // A launch that succeeds starts a new watcher beside the new router.
    restart: Restart::OnFailure,
    shortest_pause: CRASH_POLL_INTERVAL,
    longest_pause: Duration::from_secs(30),
};

/// Returns whether a router with these settings is started again. A service is left to systemd.
pub fn is_restart_enabled(settings: &Settings) -> bool {
    uses_weave_names(settings.bridge.as_str()) && !settings.no_restart && !is_service()
}

/// Starts the process that waits for this router.
///
/// # Errors
/// The process cannot be started.
pub fn spawn_watcher(router: u32, password: Option<&Password>) -> io::Result<()> {
    let mut command = relaunch_command(password);
    command.env(WATCHED_PID_VARIABLE, router.to_string()).process_group(0);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.spawn().map(drop)
}

/// Returns the process id of the router that this process was started to watch, if any.
pub fn watched_pid() -> Option<u32> {
    env::var(WATCHED_PID_VARIABLE).ok()?.parse().ok()
}

/// Waits for the end of the router, and launches another if it has crashed. That one logs why it cannot start.
pub fn run(router: u32, socket: &Path, password: Option<&Password>) {
    while is_alive(router) {
        thread::sleep(CRASH_POLL_INTERVAL);
    }
    // A successor may still be writing the PID file.
    thread::sleep(CRASH_POLL_INTERVAL);
    SUPERVISOR.run(
        || if has_crashed(socket) { Demand::Now } else { Demand::Never },
        || {
            relaunch_command(password)
                .env_remove(WATCHED_PID_VARIABLE)
                .env("WEFT_FOREGROUND", "false")
                .env(AFTER_CRASH, "true")
                .spawn()
        },
    );
}

fn has_crashed(socket: &Path) -> bool {
    let pid_text = fs::read_to_string(socket.with_file_name("weft.pid")).unwrap_or_default();
    pid_text.trim().parse().is_ok_and(|pid| !is_alive(pid))
}
