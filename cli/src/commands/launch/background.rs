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
use weft_daemon::process::crash;
use weft_daemon::process::program::{DETACHED, is_service, same_again};
use weft_daemon::startup::{AlreadyRunning, log_file};
use weft_linux::system::executor::block_on;
use weft_settings::{Password, Settings};

use crate::exit;
use crate::service::LAST_WORDS;

/// How long the router may take to answer after it was started.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(20);

/// The report of the router on this socket, if one answers.
pub(super) fn running(socket: &Path) -> Option<Report> {
    block_on(Client::new(socket).status()).ok()?.ok()
}

/// Starts the router, and returns its first report.
pub(super) fn start(socket: &Path, settings: &Settings, password: Option<&Password>) -> anyhow::Result<Report> {
    let (path, mut log) = log_file::open(&settings.state_dir, socket)?;
    let from = log.seek(SeekFrom::End(0))?;
    let mut command = same_again(password);
    // A group of its own: a Ctrl-C meant for the caller does not end the router.
    command.env(DETACHED, "true").stdin(Stdio::null()).process_group(0);
    // A service that is reloaded goes on logging to the journal.
    let router = match is_service() {
        true => Spawned::orphan(&command),
        false => command.stdout(log.try_clone()?).stderr(log).spawn().map(Spawned::Child),
    };
    let mut router = router.context("cannot start the router process")?;
    let started = Instant::now();
    while started.elapsed() < START_TIMEOUT {
        if is_router(router.id(), socket) {
            if let Some(report) = running(socket) {
                if crash::is_wanted(settings) {
                    let arranged = crash::arrange(router.id(), password);
                    arranged.context("the router runs, but will not be started again after a crash")?;
                }
                return Ok(report);
            }
        }
        if let Some(code) = router.ended()? {
            return Err(not_up(code, &path, from));
        }
        thread::sleep(POLL);
    }
    // Routers with sockets in the same directory share a PID file.
    let other = (!settings.takeover).then(|| running(socket)).flatten();
    other.map_or_else(|| give_up(&router, &path), Ok)
}

/// Whether the router at this socket is this process: another that was launched at the same time may be there first.
fn is_router(process: u32, socket: &Path) -> bool {
    let noted = fs::read_to_string(socket.with_file_name("weft.pid"));
    noted.is_ok_and(|noted| noted.trim() == process.to_string())
}

fn give_up(router: &Spawned, log: &Path) -> anyhow::Result<Report> {
    weft_linux::system::process::kill(router.id())?;
    bail!("the router did not answer within {} s and was ended; its log is {}", START_TIMEOUT.as_secs(), log.display())
}

/// The error that the child logged before exiting.
fn not_up(code: Option<i32>, log: &Path, from: u64) -> anyhow::Error {
    let said = last_error(log, from)
        .unwrap_or_else(|| format!("the router exited without a message; its log is {}", log.display()));
    if code == Some(exit::ALREADY_RUNNING.into()) {
        return AlreadyRunning("or `weft debug state edit` is open: another process holds its state".to_owned()).into();
    }
    anyhow::anyhow!(said)
}

fn last_error(log: &Path, from: u64) -> Option<String> {
    let mut file = File::open(log).ok()?;
    file.seek(SeekFrom::Start(from)).ok()?;
    let mut text = String::new();
    file.read_to_string(&mut text).ok()?;
    let at = text.rfind(LAST_WORDS)?;
    Some(text.get(at + LAST_WORDS.len()..)?.trim_end().to_owned())
}

/// A process that was started.
enum Spawned {
    Child(Child),
    Orphan(u32),
}

impl Spawned {
    /// Starts this program as a command says, but as systemd's child. systemd waits for no other main process to end: it
    /// would kill the router at the next stop or restart.
    fn orphan(command: &Command) -> io::Result<Self> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", r#""$0" "$@" >&2 & echo $!"#]).arg(env::current_exe()?).args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => shell.env(name, value),
                None => shell.env_remove(name),
            };
        }
        let said = shell.stderr(Stdio::inherit()).output()?.stdout;
        String::from_utf8_lossy(&said).trim().parse().map(Self::Orphan).map_err(io::Error::other)
    }

    fn id(&self) -> u32 {
        match self {
            Self::Child(child) => child.id(),
            Self::Orphan(pid) => *pid,
        }
    }

    /// Whether it has ended, with its exit code if that is known.
    fn ended(&mut self) -> io::Result<Option<Option<i32>>> {
        Ok(match self {
            Self::Child(child) => child.try_wait()?.map(|status| status.code()),
            Self::Orphan(pid) => (!Path::new(&format!("/proc/{pid}")).exists()).then_some(None),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_router_that_another_launched_is_told_from_ours() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("weft.sock");
        assert!(!is_router(12, &socket));
        fs::write(dir.path().join("weft.pid"), "123\n").unwrap();
        assert!(is_router(123, &socket) && !is_router(12, &socket));
    }

    #[test]
    fn the_childs_last_words_are_found() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("weft.log");
        fs::write(&path, "old\nweft: error: old\n").unwrap();
        let from = fs::metadata(&path).unwrap().len();
        assert_eq!(last_error(&path, from), None);
        let mut text = fs::read_to_string(&path).unwrap();
        text.push_str("INFO starting\nweft: error: cannot listen on TCP port 6783\n  because of this\n");
        fs::write(&path, text).unwrap();
        let said = last_error(&path, from).unwrap();
        assert_eq!(said, "cannot listen on TCP port 6783\n  because of this");
    }
}
