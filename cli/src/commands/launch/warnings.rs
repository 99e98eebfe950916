//! The warnings of `weft launch` about settings that are valid, but risky or without effect.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use clap::Command;
use weft_daemon::state::Launched;
use weft_settings::{Password, Settings, Source};
use weft_weave as weave;

use crate::variables;

const WEAK_PASSWORD: &str = "this password can be guessed by an attacker who gets a router to connect to them. `weft password` makes a better one.";

/// Returns notes on flags and variables that are ignored or possibly unintended. `definition` is clap's definition of
/// the whole command line.
pub(super) fn about_unused(settings: &Settings, definition: &Command) -> Vec<String> {
    let mut notes = weave::launch_notes(settings);
    if settings.ipalloc_range.is_empty() {
        let place = settings.source("ipalloc-range").and_then(Source::place);
        notes.extend(place.map(|place| format!("{place} is empty: this host gives out no addresses")));
    }
    let set = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    notes.extend(variables::unknown_variable_warnings(definition, set));
    notes
}

/// Returns warnings about the password, about settings that the `last` launch had, and about this process.
pub(super) fn about_settings(
    settings: &Settings,
    password: Option<&Password>,
    is_certified: bool,
    last: Option<&Launched>,
) -> Vec<String> {
    let mut warnings = Vec::new();
    if !is_certified && password.is_some_and(|password| strength_bits(password.as_str()) < WEAK_PASSWORD_BITS) {
        warnings.push(WEAK_PASSWORD.to_owned());
    }
    warnings.extend(password.and_then(quoted_password_warning).map(str::to_owned));
    warnings.extend(readable_password_warning(settings));
    if !settings.no_resume {
        warnings.extend(last.and_then(|last| omitted_flags_warning(&last.missing(settings))));
    }
    warnings.extend(vrf_warning(settings));
    warnings
}

/// Returns a warning if the password is in quotation marks, which `docker run --env-file` keeps, unlike a shell or
/// systemd.
fn quoted_password_warning(password: &Password) -> Option<&'static str> {
    let password = password.as_str();
    let is_quoted = password.len() > 1
        && ['"', '\''].into_iter().any(|mark| password.starts_with(mark) && password.ends_with(mark));
    if !is_quoted {
        return None;
    }
    Some(
        "the password begins and ends with a quotation mark, and both count as part of it: hosts that have it without them are refused. In a file for `docker run --env-file`, write it without quotation marks.",
    )
}

/// Returns a warning if every socket of this process is bound to one device, as under `ip vrf exec`.
fn vrf_warning(settings: &Settings) -> Option<String> {
    if settings.no_dns {
        return None;
    }
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::DGRAM, None).ok()?;
    let device = socket.device().ok()??;
    Some(format!(
        "all sockets of this router are bound to the VRF {}, so containers resolve no names: launch it outside the VRF, or with --no-dns",
        String::from_utf8_lossy(&device)
    ))
}

/// Returns a warning about flags of the last run that were not given this time.
fn omitted_flags_warning(flags: &[String]) -> Option<String> {
    if flags.is_empty() {
        return None;
    }
    Some(format!(
        "this host was launched with {} last time, and now uses the defaults. If that is not intended, run `weft restart` with those flags.",
        flags.join(" ")
    ))
}

/// Returns a warning if other users can read the file with the password.
fn readable_password_warning(settings: &Settings) -> Option<String> {
    let file = match (&settings.password_file, settings.source("password")) {
        (Some(path), _) | (None, Some(Source::File { path, .. })) => path,
        (None, _) => return None,
    };
    // Secrets mounted by a container engine are private to the container.
    let is_mounted = file.starts_with("/run/secrets");
    let mode = fs::metadata(file).ok()?.permissions().mode();
    if mode & 0o004 == 0 || is_mounted {
        return None;
    }
    let file = file.display();
    Some(format!("every user of this host can read the network's password in {file}: `chmod 600 {file}`"))
}

/// The strength below which a password is weak. The Argon2id settings in use allow about 2^26 guesses per day and core.
const WEAK_PASSWORD_BITS: f64 = 60.0;

/// Estimates a password's strength as if it were random characters of the classes that it uses. Real words are weaker.
fn strength_bits(password: &str) -> f64 {
    type Kind = fn(char) -> bool;
    let kinds: [(Kind, u32); 4] = [
        (|c| c.is_ascii_lowercase(), 26),
        (|c| c.is_ascii_uppercase(), 26),
        (|c| c.is_ascii_digit(), 10),
        (|c| !c.is_ascii_alphanumeric(), 32),
    ];
    let alphabet: u32 =
        kinds.iter().filter(|(is_of_kind, _)| password.chars().any(is_of_kind)).map(|(_, size)| size).sum();
    let length = u32::try_from(password.chars().count()).unwrap_or(u32::MAX);
    f64::from(length) * f64::from(alphabet.max(1)).log2()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_and_simple_passwords_are_weak() {
        assert!(strength_bits("wEaVe123") < WEAK_PASSWORD_BITS);
        assert!(strength_bits("correcthorse") < WEAK_PASSWORD_BITS);
        assert!(strength_bits("4f9b2c1e8d7a6b5c4f9b2c1e8d7a6b5c") > 128.0);
        assert!(strength_bits("") < WEAK_PASSWORD_BITS);
    }

    #[test]
    fn quotation_marks_around_a_password_cause_a_warning() {
        for (password, is_odd) in [("'abc'", true), ("\"abc\"", true), ("'abc", false), ("'", false)] {
            assert_eq!(quoted_password_warning(&Password::from(password)).is_some(), is_odd, "{password}");
        }
    }
}
