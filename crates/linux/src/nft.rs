//! Runs `nft` scripts, each atomically and with a timeout.

use std::convert::identity;
use std::ffi::OsStr;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use thiserror::Error;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::netns::{NetNs, run_in_background};

/// Why a script was not applied; nothing was changed.
#[derive(Debug, Error)]
pub(crate) enum NftError {
    /// There is no such tool.
    #[error("there is no `nft` on this host")]
    NoTool,
    /// `nft` cannot be run, or timed out; the script may still have been applied.
    #[error("cannot run `nft`: {0}")]
    Run(#[source] io::Error),
    /// It or the kernel refused.
    #[error("`nft` ended with {status}: {said}")]
    Refused {
        /// How it ended.
        status: ExitStatus,
        /// What it said.
        said: String,
    },
}

/// Runs a script on another thread.
pub(crate) async fn apply(script: String) -> Result<(), NftError> {
    call(None, &["-f", "-"], script, CALL_TIMEOUT)
        .await
        .map(drop)
}

/// The same in another network namespace.
pub(crate) async fn apply_in(ns: &NetNs, script: String) -> Result<(), NftError> {
    call(Some(ns), &["-f", "-"], script, CALL_TIMEOUT)
        .await
        .map(drop)
}

/// The same with a longer timeout, for changes that no user waits for: ten thousand rules take a while.
pub(crate) async fn apply_in_background(script: String) -> Result<(), NftError> {
    call(None, &["-f", "-"], script, BACKGROUND_TIMEOUT)
        .await
        .map(drop)
}

/// Runs `nft` with these arguments and returns its output.
pub(crate) async fn ask(words: &[&str]) -> Result<String, NftError> {
    let printed = call(None, words, String::new(), BACKGROUND_TIMEOUT).await?;
    Ok(String::from_utf8_lossy(&printed).into_owned())
}

async fn call(
    ns: Option<&NetNs>,
    words: &[&str],
    input: String,
    within: Duration,
) -> Result<Vec<u8>, NftError> {
    let started = match ns {
        Some(ns) => {
            let words: Vec<String> = words.iter().map(|&word| word.to_owned()).collect();
            run_in_background(ns, move || start(&words))
                .await
                .and_then(identity)
        }
        None => start(words),
    };
    let mut child = match started {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(NftError::NoTool),
        started => started.map_err(NftError::Run)?,
    };
    let group = Pid::from_raw(child.id() as i32);
    let finished = spawn_blocking(move || {
        if let Some(mut stdin) = child.stdin.take() {
            // If it ends without reading all, its status says why.
            let _ = stdin.write_all(input.as_bytes());
        }
        child.wait_with_output()
    });
    let Ok(finished) = timeout(within, finished).await else {
        // Kill its whole process group. Do not wait for it: it may hang in the kernel.
        let _ = killpg(group, Signal::SIGKILL);
        let said = format!(
            "it did not end within {} s; is the host's rule set very large?",
            within.as_secs()
        );
        return Err(NftError::Run(io::Error::new(io::ErrorKind::TimedOut, said)));
    };
    let output = finished.map_err(io::Error::other).and_then(identity);
    match output {
        Err(error) => Err(NftError::Run(error)),
        Ok(output) if output.status.success() => Ok(output.stdout),
        Ok(output) => Err(NftError::Refused {
            status: output.status,
            said: first_line(&output.stderr),
        }),
    }
}

fn start(words: &[impl AsRef<OsStr>]) -> io::Result<Child> {
    let start = |tool: &str| {
        Command::new(tool)
            .args(words)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0)
            .spawn()
    };
    // An ordinary user's PATH, which `su` keeps, lacks /usr/sbin.
    match start("nft") {
        Err(error) if error.kind() == io::ErrorKind::NotFound => start("/usr/sbin/nft"),
        started => started,
    }
}

/// The first line of a tool's error output; the rest is rarely useful.
pub(crate) fn first_line(stderr: &[u8]) -> String {
    let text = String::from_utf8_lossy(stderr);
    text.lines()
        .next()
        .unwrap_or("nothing said")
        .trim()
        .to_owned()
}

/// Timeout of a call that a user waits for.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of any other call.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(60);
