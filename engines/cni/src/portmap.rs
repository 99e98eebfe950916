//! Calls the plugin `portmap` in version 1.0.0 of the specification, whichever the engine speaks.
//!
//! An engine asks a network for its `STATUS`, and so learns that the node has no router, only in version 1.1.0. It then
//! calls all the network's plugins in that version, and a `portmap` before release 1.5 refuses. Results are the same in both.

use std::env;
use std::io::{self, Read, Write};
use std::process::{Command, ExitCode, Stdio};

use serde_json::Value;

use super::failure::Failure;
use super::{MAX_CONFIG_SIZE, version_of};

/// The program name under which weft acts as this wrapper of `portmap`.
pub const NAME: &str = "weft-portmap";
/// The directory in which Debian installs the standard CNI plugins.
pub(super) const DEBIAN_BIN_DIR: &str = "/usr/lib/cni";

/// Runs the command given by the environment and standard input, and prints the result.
pub fn run() -> ExitCode {
    let mut text = String::new();
    let read = io::stdin().take(MAX_CONFIG_SIZE).read_to_string(&mut text);
    let version = version_of(&text);
    let (stdout, has_succeeded) = match read.and_then(|_| call(&text)) {
        Ok((answer, has_succeeded)) => (with_version(&answer, &version), has_succeeded),
        Err(error) => (Failure::io(&error).json(&version), false),
    };
    // A write fails only if the caller has stopped waiting.
    let _ = io::stdout().write_all(stdout.as_bytes());
    if has_succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs `portmap`, and returns its standard output and whether it succeeded. `STATUS` and `GC` succeed without it.
fn call(config: &str) -> io::Result<(String, bool)> {
    if env::var("CNI_COMMAND").is_ok_and(|command| ["STATUS", "GC"].contains(&command.as_str())) {
        return Ok((String::new(), true));
    }
    let cni_path = env::var_os("CNI_PATH").unwrap_or_default();
    let program = env::split_paths(&cni_path)
        .chain([DEBIAN_BIN_DIR.into()])
        .map(|dir| dir.join("portmap"))
        .find(|path| path.exists())
        .ok_or_else(|| io::Error::other("there is no plugin `portmap` in CNI_PATH"))?;

    let mut child = Command::new(program).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    if let Some(mut input) = child.stdin.take() {
        // If portmap does not read its input, its output says why.
        let _ = input.write_all(with_version(config, "1.0.0").as_bytes());
    }
    let output = child.wait_with_output()?;
    Ok((String::from_utf8_lossy(&output.stdout).into_owned(), output.status.success()))
}

/// Returns a CNI configuration or result with its `cniVersion` fields set to `version`.
fn with_version(text: &str, version: &str) -> String {
    let Ok(mut json) = serde_json::from_str::<Value>(text) else {
        return text.to_owned();
    };
    for pointer in ["/cniVersion", "/prevResult/cniVersion"] {
        if let Some(field) = json.pointer_mut(pointer) {
            *field = version.into();
        }
    }
    json.to_string()
}
