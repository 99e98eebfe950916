//! `weft lab exec`: runs a command in a node, with our standard streams and its exit status.
//!
//! This process joins the node's namespaces and starts the command, which is therefore in its pid namespace too. It
//! then waits, and forwards termination signals to the command.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Command, ExitCode, ExitStatus};
use std::{env, io};

use anyhow::{Context, Result};
use weft_linux::system::sandbox::{CaughtSignal, NamespacesOf, Signals, send_signal, with_unblocked_signals};

use super::layout::Node;
use super::mounts::BIN;
use super::running::Lab;
use super::state::LabName;
use super::{process, say};

/// Run a command on a host, in a container, or on the virtual LAN
///
/// The exit status is the command's own, or 125 if the lab is not up or has no such node, 126 if the
/// command cannot be run, 127 if it is not found, and 128 + N if signal N killed it.
/// WEFT_* variables other than WEFT_PASSWORD are not passed on, because they configure this machine.
#[derive(Debug, clap::Args)]
pub(crate) struct ExecArgs {
    #[command(flatten)]
    pub(crate) lab: super::NameArgs,
    /// The node to run it on: host1, host2, …; c1, c2, …; or lan
    node: Node,
    /// The command; a shell if none is given
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

/// The exit status for a failure before the command could run. These three statuses are those of `env` and `chroot`.
const SETUP_FAILED: u8 = 125;
const CANNOT_RUN: u8 = 126;
const NOT_FOUND: u8 = 127;

const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Runs `weft lab exec`.
pub(crate) fn run(args: &ExecArgs) -> ExitCode {
    join(&args.lab.name, args.node).and_then(|()| run_here(&args.command)).unwrap_or_else(|error| {
        say::progress(&format!("weft lab exec: {error:#}"));
        ExitCode::from(SETUP_FAILED)
    })
}

/// Moves this process into a node's namespaces, and keeps its working directory if the node has it.
fn join(name: &LabName, node: Node) -> Result<()> {
    let lab = Lab::find(name)?;
    let folder = env::current_dir().ok();
    let pid = lab.init_pid(node)?;
    let started = process::started(pid);
    let namespaces = NamespacesOf::open(pid)?;
    // The namespaces are open now: if the pid is still the same process, they are the right ones.
    anyhow::ensure!(started.is_some() && process::started(pid) == started, "{node} has just exited");
    namespaces.join()?;
    if folder.is_none_or(|folder| env::set_current_dir(folder).is_err()) {
        env::set_current_dir("/").context("cannot change to the directory /")?;
    }
    Ok(())
}

/// Runs a command, or a shell if `words` is empty, and returns its exit status.
fn run_here(words: &[OsString]) -> Result<ExitCode> {
    let shell = OsString::from("sh");
    let (program, arguments) = words.split_first().unwrap_or((&shell, &[]));
    let mut command = Command::new(program);
    command.args(arguments).env("PATH", path(env::var_os("PATH")));
    for (name, _) in env::vars_os().filter(|(name, _)| is_withheld_variable(name)) {
        command.env_remove(name);
    }
    // The Docker of this machine, if there is one, is not the emulated host's.
    command.env("WEFT_NO_PLUGIN", "true");
    // This machine's settings are not those of a host in the lab.
    command.env("WEFT_CONFIG", "");
    with_unblocked_signals(&mut command);

    let signals = Signals::block().context("cannot block signals")?;
    let child = match command.spawn() {
        Ok(child) => child,
        Err(error) => {
            say::progress(&format!("weft lab exec: cannot run {}: {error}", Path::new(program).display()));
            let not_found = error.kind() == io::ErrorKind::NotFound;
            let code = if not_found { NOT_FOUND } else { CANNOT_RUN };
            return Ok(ExitCode::from(code));
        }
    };
    wait(child, &signals).map(exit_code)
}

/// Returns the command's `PATH`: weft's directory first, then the caller's path.
fn path(callers: Option<OsString>) -> OsString {
    let mut path = OsString::from(BIN);
    path.push(":");
    path.push(callers.unwrap_or_else(|| DEFAULT_PATH.into()));
    path
}

/// Returns whether a variable configures weft on this machine, and so must not reach the lab.
fn is_withheld_variable(name: &std::ffi::OsStr) -> bool {
    name.as_encoded_bytes().starts_with(b"WEFT_") && name != "WEFT_PASSWORD"
}

/// Waits for the child to exit, and forwards termination signals to it meanwhile.
fn wait(mut child: Child, signals: &Signals) -> Result<ExitStatus> {
    loop {
        if let Some(status) = child.try_wait().context("cannot wait for the command")? {
            return Ok(status);
        }
        match signals.next().context("cannot wait for signals")? {
            CaughtSignal::Child | CaughtSignal::Keyboard => {}
            CaughtSignal::Terminate(signal) => send_signal(child.id(), signal).context("cannot pass a signal on")?,
        }
    }
}

fn exit_code(status: ExitStatus) -> ExitCode {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    ExitCode::from(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(SETUP_FAILED))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_password_is_passed_on() {
        assert!(is_withheld_variable("WEFT_SOCKET".as_ref()) && is_withheld_variable("WEFT_LAB".as_ref()));
        assert!(!is_withheld_variable("WEFT_PASSWORD".as_ref()) && !is_withheld_variable("HOME".as_ref()));
    }

    #[test]
    fn the_weft_program_is_found_first() {
        assert_eq!(path(Some("/a:/b".into())), OsString::from("/run/lab/bin:/a:/b"));
        assert!(path(None).to_string_lossy().ends_with(":/bin"));
    }

    #[test]
    fn exit_codes_are_those_of_a_shell() {
        assert_eq!(exit_code(ExitStatus::from_raw(0)), ExitCode::from(0));
        assert_eq!(exit_code(ExitStatus::from_raw(7 << 8)), ExitCode::from(7));
        assert_eq!(exit_code(ExitStatus::from_raw(9)), ExitCode::from(137));
    }
}
