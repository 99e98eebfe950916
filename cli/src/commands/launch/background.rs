//! Starts the router in the background.
//!
//! The parent runs this program again in the foreground, with its output in a log file, and waits until the control
//! socket answers or the child exits. In that case the caller sees the child's last message.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, thread};

use anyhow::{Context, bail};
use weft_api::{Client, Report};
use weft_daemon::startup::{AlreadyRunning, log_file};
use weft_linux::system::executor::block_on;
use weft_process::crash;
use weft_process::program::{DETACHED, is_service, relaunch_command};
use weft_settings::{Password, Settings};
use weft_terminal::exit;

use crate::service::FATAL_ERROR_PREFIX;

/// The time that the router may take to answer after it was started.
const ROUTER_START_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns the report of the router on this socket, if one answers.
pub(super) fn running(socket: &Path) -> Option<Report> {
    block_on(Client::new(socket).status()).ok()?.ok()
}

/// Starts the router, and returns its first report.
pub(super) fn start(socket: &Path, settings: &Settings, password: Option<&Password>) -> anyhow::Result<Report> {
    let (path, mut log) = log_file::open(&settings.state_dir, socket)?;
    let from = log.seek(SeekFrom::End(0))?;
    let mut command = relaunch_command(password);
    // With its own process group, the router does not receive a Ctrl-C that is meant for the caller.
    command.env(DETACHED, "true").stdin(Stdio::null()).process_group(0);
    // A service that is reloaded goes on logging to the journal.
    let spawned = if is_service() {
        Spawned::orphan(&command)
    } else {
        command.stdout(log.try_clone()?).stderr(log).spawn().map(Spawned::Child)
    };
    let mut router = spawned.context("cannot start the router process")?;

    let started = Instant::now();
    while started.elapsed() < ROUTER_START_TIMEOUT {
        if is_router(router.id(), socket)
            && let Some(report) = running(socket)
        {
            if crash::is_restart_enabled(settings) {
                crash::spawn_watcher(router.id(), password)
                    .context("the router runs, but will not be started again after a crash")?;
            }
            return Ok(report);
        }
        if let Some(code) = router.ended()? {
            return Err(startup_error(code, &path, from));
        }
        thread::sleep(POLL_INTERVAL);
    }

    // Routers with sockets in the same directory share a PID file.
    if !settings.takeover
        && let Some(report) = running(socket)
    {
        return Ok(report);
    }
    give_up(&router, &path)
}

/// Returns whether the router at this socket is this process. Another that was launched at the same time may have won.
fn is_router(process: u32, socket: &Path) -> bool {
    fs::read_to_string(socket.with_file_name("weft.pid")).is_ok_and(|pid| pid.trim() == process.to_string())
}

fn give_up(router: &Spawned, log: &Path) -> anyhow::Result<Report> {
    weft_linux::system::process::kill(router.id())?;
    bail!(
        "the router did not answer within {} s and was killed; its log is {}",
        ROUTER_START_TIMEOUT.as_secs(),
        log.display()
    )
}

/// Returns the error that the router process logged, after offset `from`, before it exited.
fn startup_error(code: Option<i32>, log: &Path, from: u64) -> anyhow::Error {
    let message = last_error(log, from)
        .unwrap_or_else(|| format!("the router exited without a message; its log is {}", log.display()));
    if code == Some(exit::ALREADY_RUNNING.into()) {
        return AlreadyRunning("or `weft debug state edit` is open: another process holds its state".to_owned()).into();
    }
    anyhow::anyhow!(message)
}

fn last_error(log: &Path, from: u64) -> Option<String> {
    let mut file = File::open(log).ok()?;
    file.seek(SeekFrom::Start(from)).ok()?;
    let mut text = String::new();
    file.read_to_string(&mut text).ok()?;
    let at = text.rfind(FATAL_ERROR_PREFIX)?;
    Some(text.get(at + FATAL_ERROR_PREFIX.len()..)?.trim_end().to_owned())
}

/// The router's process: a child of this process, or of systemd.
enum Spawned {
    Child(Child),
    Orphan(u32),
}

impl Spawned {
    /// Starts this program as a command says, but as systemd's child. systemd waits for no other main process to end:
    /// it would kill the router at the next stop or restart.
    fn orphan(command: &Command) -> io::Result<Self> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", r#""$0" "$@" >&2 & echo $!"#]).arg(env::current_exe()?).args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => shell.env(name, value),
                None => shell.env_remove(name),
            };
        }
        let stdout = shell.stderr(Stdio::inherit()).output()?.stdout;
        String::from_utf8_lossy(&stdout).trim().parse().map(Self::Orphan).map_err(io::Error::other)
    }

    fn id(&self) -> u32 {
        match self {
            Self::Child(child) => child.id(),
            Self::Orphan(pid) => *pid,
        }
    }

    /// Returns `Some` once the process has exited, with its exit code if that is known.
    fn ended(&mut self) -> io::Result<Option<Option<i32>>> {
        Ok(match self {
            Self::Child(child) => child.try_wait()?.map(|status| status.code()),
            Self::Orphan(pid) if Path::new(&format!("/proc/{pid}")).exists() => None,
            Self::Orphan(_) => Some(None),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pid_file_distinguishes_our_router_from_another() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("weft.sock");
        assert!(!is_router(12, &socket));
        fs::write(dir.path().join("weft.pid"), "123\n").unwrap();
        assert!(is_router(123, &socket) && !is_router(12, &socket));
    }

    #[test]
    fn the_last_error_of_this_run_is_found_in_the_log() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("weft.log");
        fs::write(&path, "old\nweft: error: old\n").unwrap();
        let from = fs::metadata(&path).unwrap().len();
        assert_eq!(last_error(&path, from), None);
        let mut text = fs::read_to_string(&path).unwrap();
        text.push_str("INFO starting\nweft: error: cannot listen on TCP port 6783\n  because of this\n");
        fs::write(&path, text).unwrap();
        let message = last_error(&path, from).unwrap();
        assert_eq!(message, "cannot listen on TCP port 6783\n  because of this");
    }
}
