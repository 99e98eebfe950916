//! Re-executing this program, with the right arguments and environment.

use std::env;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use anyhow::Context;
use weft_settings::{Password, Settings};

use crate::log;

/// The variable with the network's password.
pub const PASSWORD: &str = "WEFT_PASSWORD";
/// The variable with an invitation, for `weft join`.
pub const TOKEN: &str = "WEFT_TOKEN";
/// The flag `--foreground`. It is a switch: its value, if it has one, is in the same argument.
const FOREGROUND: &str = "--foreground";
/// Environment variables that other processes must not inherit.
const SECRETS: [&str; 2] = [PASSWORD, "NOTIFY_SOCKET"];
/// The variable with extra arguments. They were given to the first process, and some do not apply to the next.
const ARGS_VARIABLE: &str = "WEFT_ARGS";

/// The variable that marks a router that `weft launch` has put into the background.
pub const DETACHED: &str = "WEFT_DETACHED";
/// The variable that marks a router that was replaced and waits until it is needed again.
pub const STANDING_BY: &str = "WEFT_STANDING_BY";

/// The name of the router's systemd service.
pub const UNIT: &str = "weft.service";

/// Starts this program over with the password in the environment, if it is among the arguments.
///
/// # Errors
/// The program cannot be run.
pub fn hide_password(settings: &Settings) -> anyhow::Result<()> {
    let given: Vec<_> = env::args_os().skip(1).collect();
    let kept = without_flags(&["--password"], &given);
    let Some(password) = &settings.password else {
        return Ok(());
    };
    if kept.len() == given.len() {
        return Ok(());
    }
    let error = Command::new("/proc/self/exe")
        .arg0("weft")
        .args(kept)
        .env_remove(ARGS_VARIABLE)
        .env(PASSWORD, password.as_str())
        .exec();
    Err(error).context("cannot start over without the password among the arguments")
}

/// Returns a command that runs this program with the same arguments, always in the foreground: a background run would
/// restart itself forever. The password file may be a pipe that can be read only once, so its contents are passed on.
pub fn relaunch_command(password: Option<&Password>) -> Command {
    let given: Vec<_> = env::args_os().skip(1).collect();
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0("weft")
        .args(without_flags(&["--password-file", FOREGROUND], &given))
        .env("WEFT_FOREGROUND", "true")
        .env_remove("WEFT_PASSWORD_FILE")
        .env_remove(STANDING_BY)
        // The descriptors that systemd has passed are used up.
        .env_remove("LISTEN_PID")
        .env_remove(ARGS_VARIABLE)
        .envs(password.map(|password| (PASSWORD, password.as_str())));
    command
}

/// Returns a command that runs this program with other arguments, as a process that may outlive the router. It inherits
/// no secrets, and a Ctrl-C meant for the router does not stop it.
pub fn companion<const N: usize>(words: [&str; N]) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("weft").args(words);
    for secret in SECRETS {
        command.env_remove(secret);
    }
    log::pass_format_on(&mut command);
    // A separate process group does not receive Ctrl-C.
    command.stdin(Stdio::null()).process_group(0);
    command
}

/// Re-executes the router as if it were launched now; returns only on failure.
pub fn start_over(password: Option<&Password>) -> anyhow::Error {
    let error = relaunch_command(password).exec();
    anyhow::Error::from(error).context("cannot start the router over")
}

/// Re-executes the router to wait until it is needed again, which ends all its threads and closes all its files; returns
/// only on failure.
pub fn stand_by(password: Option<&Password>) -> anyhow::Error {
    let error = relaunch_command(password).env(STANDING_BY, "true").exec();
    anyhow::Error::from(error).context("cannot stand by")
}

/// Returns whether systemd runs this process and accepts its notifications.
pub fn is_service() -> bool {
    env::var_os("NOTIFY_SOCKET").is_some()
}

/// Returns the arguments without these flags and their values.
fn without_flags(flags: &[&str], arguments: &[OsString]) -> Vec<OsString> {
    let mut kept = Vec::new();
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        let bytes = argument.as_encoded_bytes();
        if bytes == b"--" {
            kept.push(argument.clone());
            kept.extend(rest.cloned());
            break;
        }
        let value = flags.iter().find_map(|&flag| Some((flag, bytes.strip_prefix(flag.as_bytes())?)));
        match value {
            Some((FOREGROUND, b"") | (_, [b'=', ..])) => {}
            Some((_, b"")) => drop(rest.next()),
            Some(_) | None => kept.push(argument.clone()),
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_is_removed_with_its_value() {
        let args = |list: &[&str]| list.iter().map(OsString::from).collect::<Vec<_>>();
        let given =
            args(&["launch", "--password", "x", "--password=y", "--password-file", "f", "h", "--", "--password", "z"]);
        let kept = args(&["launch", "--password-file", "f", "h", "--", "--password", "z"]);
        assert_eq!(without_flags(&["--password"], &given), kept);
        let kept = args(&["launch", "--password", "x", "--password=y", "h", "--", "--password", "z"]);
        assert_eq!(without_flags(&["--password-file"], &given), kept);
    }

    #[test]
    fn a_re_executed_router_always_runs_in_the_foreground() {
        for typed in ["--foreground", "--foreground=false", "--foreground=true"] {
            let given = ["launch", typed, "h1"].map(OsString::from);
            assert_eq!(without_flags(&[FOREGROUND], &given), ["launch", "h1"], "{typed}");
        }
        let command = relaunch_command(None);
        let mut variables = command.get_envs();
        assert!(variables.any(|set| set == ("WEFT_FOREGROUND".as_ref(), Some("true".as_ref()))));
    }
}
