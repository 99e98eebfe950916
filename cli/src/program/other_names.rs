//! The names under which container engines and scripts for Weave Net run this program.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::ExitCode;

use weft_engines::cni::{self, netavark};
use weft_engines::docker::runtime;

use crate::commands::weave;
use crate::{Output, exit, with_causes};

/// Handles the commands that container engines run for each container. They must be very cheap, so they are recognized
/// by name alone.
pub(super) fn run(words: &[OsString]) -> Option<ExitCode> {
    let (called, rest) = words.split_first()?;
    let called = Path::new(called).file_name().unwrap_or_default();
    if called == weave::NAME {
        if let Some(why) = weave::invocation::removed(rest) {
            Output::new(false).error(&why, None);
            return Some(exit::ERROR.into());
        }
        let around = match weave::invocation::Surroundings::of(rest, |name| std::env::var_os(name)) {
            Ok(around) => around,
            Err(why) => {
                Output::new(false).error(&why, None);
                return Some(exit::ERROR.into());
            }
        };
        if let Some(note) = around.note {
            Output::new(false).note(note);
        }
        let program = std::env::current_exe().unwrap_or_else(|_| "weft".into());
        let mut command = around.command(program.as_os_str(), rest);
        // `exec` returns only on error.
        let error = anyhow::Error::from(command.exec());
        Output::new(false).error(&with_causes(&error), None);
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
    if called == cni::portmap::NAME {
        return Some(cni::portmap::run());
    }
    if let Some(code) = netavark::called(rest) {
        return Some(code);
    }
    let (command, rest) = rest.split_first()?;
    match command.to_str()? {
        "runc" => Some(runtime::run(rest)),
        "hook" => Some(runtime::hook::run(rest)),
        _ => None,
    }
}
