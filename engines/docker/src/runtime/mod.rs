//! `weft-runc`: an OCI runtime that attaches the containers it starts, and otherwise behaves as runc.
//!
//! ```text
//!   dockerd -> containerd -> weft-runc create -> runc create -> [hook: weft hook attach] -> first process
//!                                  |                                     |
//!                          adds two hooks to                     address, ethwe, names;
//!                          the bundle's config.json              a failure fails the start
//! ```
//! It runs at every step of a container's life, so it does very little: commands other than `create`, `start` and
//! `restore` are passed straight on. It never changes an argument, and it ignores containers that share the host's or
//! another container's network.
//!
//! Settings come from the environment, which runc passes on from dockerd: `WEFT_SOCKET` is the router's control socket,
//! and `WEFT_RUNC` the runc to call.

mod attach_at_start;
pub(crate) mod bundle;
mod command;
pub(crate) mod files;
pub mod hook;
pub mod hosts;
pub mod late;
pub(crate) mod record;
pub(crate) mod resolv_conf;

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, anyhow, ensure};
use weft_api::values::one_line;

use crate::files::io_error_context;
pub(crate) use attach_at_start::address_timeout;
pub use bundle::Bundle;
use command::RuncCommand;

/// The program name under which weft acts as an OCI runtime.
pub const NAME: &str = "weft-runc";

/// Runs runc with these arguments, which exclude the program name. Returns only on failure.
pub fn run(arguments: &[OsString]) -> ExitCode {
    let command = RuncCommand::parse(arguments);
    let error = match prepare(&command).and_then(|()| runc()) {
        Ok(runc) => {
            let error = Command::new(&runc).args(arguments).exec();
            io_error_context("start", &runc)(error)
        }
        Err(error) => error,
    };
    report_error(&command, &error);
    ExitCode::FAILURE
}

fn prepare(command: &RuncCommand) -> anyhow::Result<()> {
    if let Some((id, dir)) = command.container_to_start() {
        attach_at_start::rewrite_hosts_before_start(dir, id);
        return Ok(());
    }
    if let Some(dir) = command.bundle_to_restore() {
        ensure!(!Bundle::open(dir)?.wants_network(), CHECKPOINT_UNSUPPORTED);
        return Ok(());
    }
    let Some(dir) = command.bundle_to_create() else {
        return Ok(());
    };
    let mut bundle = Bundle::open(dir)?;
    if bundle.wants_network() {
        let program = env::current_exe().map_err(|error| anyhow!("cannot tell where the weft program is: {error}"))?;
        bundle.add_hooks(&program, env::var_os(SOCKET_VARIABLE).as_deref());
        bundle.save()?;
    }
    Ok(())
}

/// Reports an error on standard error and in runc's log, whose last entry containerd shows.
fn report_error(command: &RuncCommand, error: &anyhow::Error) {
    let _ = writeln!(io::stderr(), "weft: {}", one_line(&error.to_string()));
    if let Some(log) = command.log() {
        let line = serde_json::json!({ "level": "error", "msg": format!("weft: {error}") });
        let open = File::options().create(true).append(true).open(log);
        let _ = open.and_then(|mut file| writeln!(file, "{line}"));
    }
}

/// Returns the path of the real runc: `WEFT_RUNC`, or else the first in `PATH` that is not this program.
fn runc() -> anyhow::Result<PathBuf> {
    if let Some(runc) = env::var_os("WEFT_RUNC").filter(|path| !path.is_empty()) {
        return Ok(PathBuf::from(runc));
    }
    let path = env::var_os("PATH").unwrap_or_default();
    let own_inode = fs::metadata("/proc/self/exe").ok().map(|own_inode| (own_inode.dev(), own_inode.ino()));
    find_runc(&path, own_inode).context(NO_RUNC)
}

fn find_runc(path: &OsStr, own_inode: Option<(u64, u64)>) -> Option<PathBuf> {
    let usual = USUAL_DIRS.iter().map(PathBuf::from);
    env::split_paths(path)
        .chain(usual)
        .map(|dir| dir.join("runc"))
        .find(|candidate| is_other_program(candidate, own_inode))
}

fn is_other_program(path: &Path, own_inode: Option<(u64, u64)>) -> bool {
    fs::metadata(path).is_ok_and(|meta| {
        let is_executable = meta.is_file() && meta.permissions().mode() & 0o111 != 0;
        is_executable && Some((meta.dev(), meta.ino())) != own_inode
    })
}

const SOCKET_VARIABLE: &str = "WEFT_SOCKET";
const NO_RUNC: &str =
    "there is no runc in PATH or the usual directories: install runc, or set WEFT_RUNC in dockerd's environment";
const CHECKPOINT_UNSUPPORTED: &str = "a container of weft's runtime cannot be restored from a checkpoint, since runc does not call weft then: start it without --checkpoint, or make it with --runtime=runc";
/// The directories searched for runc after `PATH`, because dockerd may run with an almost empty environment.
const USUAL_DIRS: [&str; 5] = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runc_is_found_in_path_and_never_ourselves() {
        let dir = tempfile::TempDir::new().unwrap();
        let create_runc = |name: &str, mode: u32| {
            let at = dir.path().join(name);
            fs::create_dir(&at).unwrap();
            let file = at.join("runc");
            fs::write(&file, "").unwrap();
            fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
            file
        };
        let no_program = create_runc("a", 0o644);
        let us = create_runc("b", 0o755);
        let real = create_runc("c", 0o755);
        let dirs = [&no_program, &us, &real].map(|file| file.parent().unwrap().to_owned());
        let path = env::join_paths(dirs).unwrap();
        let own_inode = fs::metadata(&us).unwrap();
        assert_eq!(find_runc(&path, Some((own_inode.dev(), own_inode.ino()))), Some(real));
        assert_eq!(find_runc(&path, None), Some(us));
    }

    #[test]
    fn a_failure_is_written_to_runcs_log() {
        let dir = tempfile::TempDir::new().unwrap();
        let log = dir.path().join("log.json");
        let arguments =
            ["--log", log.to_str().unwrap(), "create", "--bundle", "/nonexistent", "c1"].map(OsString::from);
        let command = RuncCommand::parse(&arguments);
        let error = prepare(&command).unwrap_err();
        report_error(&command, &error);
        let text: serde_json::Value = serde_json::from_slice(&fs::read(&log).unwrap()).unwrap();
        let message = text["msg"].as_str().unwrap();
        assert!(message.starts_with("weft: cannot read /nonexistent/config.json"), "{message}");
        assert_eq!(text["level"], "error");
    }

    #[test]
    fn a_checkpoint_is_refused_only_to_a_container_that_wants_the_network() {
        let dir = tempfile::TempDir::new().unwrap();
        let restore = |cidr: &str| {
            let config = serde_json::json!({
                "linux": { "namespaces": [{ "type": "network" }] },
                "process": { "env": [format!("WEFT_CIDR={cidr}")] },
            });
            fs::write(dir.path().join("config.json"), config.to_string()).unwrap();
            let arguments = ["restore", "--bundle", dir.path().to_str().unwrap(), "c1"];
            prepare(&RuncCommand::parse(&arguments.map(OsString::from)))
        };
        assert_eq!(restore("net:default").unwrap_err().to_string(), CHECKPOINT_UNSUPPORTED);
        restore("none").unwrap();
    }
}
