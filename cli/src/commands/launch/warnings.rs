//! What `weft launch` says about settings that are valid, but risky or without effect.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use clap::Command;
use weft_daemon::state::Launched;
use weft_settings::{Password, Settings, Source};

use crate::commands::weave;
use crate::variables;

/// Notes on flags and variables that are ignored or possibly unintended. `definition` is that of the whole command line.
pub(super) fn about_unused(settings: &Settings, definition: &Command) -> Vec<String> {
    let mut notes = weave::launch_notes(settings);
    if settings.ipalloc_range.is_empty() {
        let place = settings.source("ipalloc-range").and_then(Source::place);
        notes.extend(place.map(|place| format!("{place} is empty: this host gives out no addresses")));
    }
    let set = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    notes.extend(variables::unknown(definition, set));
    notes
}

/// Warnings about the password, about settings that the `last` launch had, and about this process.
pub(super) fn about_settings(
    settings: &Settings,
    password: Option<&Password>,
    is_certified: bool,
    last: Option<&Launched>,
) -> Vec<String> {
    let mut warnings = Vec::new();
    if !is_certified {
        warnings.extend(weakness(password).map(str::to_owned));
    }
    warnings.extend(password.and_then(quoted).map(str::to_owned));
    warnings.extend(exposure(settings));
    if !settings.no_resume {
        warnings.extend(last.and_then(|last| forgotten(&last.missing(settings))));
    }
    warnings.extend(confinement(settings));
    warnings
}

/// What is wrong with a password, or with having none.
fn weakness(password: Option<&Password>) -> Option<&'static str> {
    match password {
        None => Some(
            "no password: traffic is encrypted, but anybody who reaches the port can join. On a host that is alone, `weft invite` closes the network; otherwise give all hosts a password from `weft password new`.",
        ),
        Some(password) if strength_bits(password.as_str()) < WEAK_BITS => Some(
            "this password can be guessed by an attacker who gets a router to connect to them. `weft password` makes a better one.",
        ),
        Some(_) => None,
    }
}

/// What is odd about a password as `docker run --env-file` reads it from a file that was written for a shell or for systemd.
fn quoted(password: &Password) -> Option<&'static str> {
    let password = password.as_str();
    let is_between = |mark| password.len() > 1 && password.starts_with(mark) && password.ends_with(mark);
    ['"', '\''].into_iter().any(is_between).then_some(
        "the password begins and ends with a quotation mark, which is taken for a part of it: hosts that read it without are refused. In a file for `docker run --env-file`, write it without quotation marks.",
    )
}

/// A warning if every socket of this process is bound to one device, as under `ip vrf exec`.
fn confinement(settings: &Settings) -> Option<String> {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::DGRAM, None).ok()?;
    let device = socket.device().ok()?.filter(|_| !settings.no_dns)?;
    Some(format!(
        "all sockets of this router are bound to the VRF {}, so containers resolve no names: launch it outside the VRF, or with --no-dns",
        String::from_utf8_lossy(&device)
    ))
}

/// A warning about settings of the last run that were not given this time.
fn forgotten(flags: &[String]) -> Option<String> {
    (!flags.is_empty()).then(|| {
        format!(
            "this host was launched with {} last time, and now the defaults hold. Unless that is meant, run `weft restart` with them.",
            flags.join(" ")
        )
    })
}

/// A warning if other users can read the password's source.
fn exposure(settings: &Settings) -> Option<String> {
    let file = match (&settings.password_file, settings.source("password")) {
        (Some(path), _) | (None, Some(Source::File { path, .. })) => path,
        (None, _) => return None,
    };
    // Secrets mounted by a container engine are private to the container.
    let is_mounted = file.starts_with("/run/secrets");
    let mode = fs::metadata(file).ok()?.permissions().mode();
    (mode & 0o004 != 0 && !is_mounted).then(|| {
        let file = file.display();
        format!("every user of this host can read the network's password in {file}: `chmod 600 {file}`")
    })
}

/// Below this many bits a password is said to be weak (mechanics of the Argon2id settings in use:
/// about 2^26 guesses a day and core).
const WEAK_BITS: f64 = 60.0;

/// How many bits a password of random characters of the kinds it uses would have; words have less.
fn strength_bits(password: &str) -> f64 {
    type Kind = fn(char) -> bool;
    let kinds: [(Kind, u32); 4] = [
        (|c| c.is_ascii_lowercase(), 26),
        (|c| c.is_ascii_uppercase(), 26),
        (|c| c.is_ascii_digit(), 10),
        (|c| !c.is_ascii_alphanumeric(), 32),
    ];
    let alphabet: u32 = kinds.iter().filter(|(is, _)| password.chars().any(is)).map(|(_, n)| n).sum();
    let length = u32::try_from(password.chars().count()).unwrap_or(u32::MAX);
    f64::from(length) * f64::from(alphabet.max(1)).log2()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_and_simple_passwords_are_weak() {
        assert!(strength_bits("wEaVe123") < WEAK_BITS);
        assert!(strength_bits("correcthorse") < WEAK_BITS);
        assert!(strength_bits("4f9b2c1e8d7a6b5c4f9b2c1e8d7a6b5c") > 128.0);
        assert!(strength_bits("") < WEAK_BITS);
    }

    #[test]
    fn quotation_marks_around_a_password_are_told_of() {
        for (password, is_odd) in [("'abc'", true), ("\"abc\"", true), ("'abc", false), ("'", false)] {
            assert_eq!(quoted(&Password::from(password)).is_some(), is_odd, "{password}");
        }
    }
}
