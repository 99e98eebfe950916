//! The names under which container engines and scripts for Weave Net run this program.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::ExitCode;

use weft_cni::{self as cni, netavark};
use weft_docker::runtime;
use weft_terminal::exit;
use weft_terminal::output::{Output, with_causes};
use weft_weave as weave;

/// Handles the commands that container engines run for each container. They must be very cheap, so they are recognized
/// by name alone.
pub(super) fn run(words: &[OsString]) -> Option<ExitCode> {
    let (called, rest) = words.split_first()?;
    let called = Path::new(called).file_name().unwrap_or_default();
    if called == weave::NAME {
        let error = exec_as_weave(rest);
        Output::new(false).error(&error, None);
        return Some(exit::ERROR.into());
    }
    if let Some(name @ (weave::cni::NET | weave::cni::IPAM)) = called.to_str() {
        return Some(weave::cni::run(name));
    }
    if called == runtime::NAME {
        return Some(runtime::run(rest));
    }
    if called == cni::NAME {
        return Some(cni::run());
    }
    if called == cni::loopback::NAME {
        return Some(cni::loopback::run());
    }
    if called == cni::portmap::NAME {
        return Some(cni::portmap::run());
    }
    if let Some(code) = netavark::run_if_called(rest) {
        return Some(code);
    }
    let (command, rest) = rest.split_first()?;
    match command.to_str()? {
        "runc" => Some(runtime::run(rest)),
        "hook" => Some(runtime::hook::run(rest)),
        _ => None,
    }
}

/// Replaces this process with the `weft` command that corresponds to a `weave` command. Returns only on failure, with
/// the error message.
fn exec_as_weave(arguments: &[OsString]) -> String {
    if let Some(message) = weave::invocation::removed(arguments) {
        return message;
    }
    let environment = match weave::invocation::HostSettings::of(arguments, |name| std::env::var_os(name)) {
        Ok(environment) => environment,
        Err(message) => return message,
    };
    if let Some(note) = environment.note {
        Output::new(false).note(note);
    }
    let program = std::env::current_exe().unwrap_or_else(|_| "weft".into());
    let error = environment.command(program.as_os_str(), arguments).exec();
    with_causes(&error.into())
}
