//! Makes the router that `weft launch` has started in the background come back after a reboot.
//!
//! The router is started first, so that wrong settings are never saved. The service then takes over from it.

use std::{env, path};

use weft_process::program::is_service;
use weft_settings::file::DEFAULT_CONFIG_PATH;
use weft_settings::{Password, Settings, Source, Value, table};

use crate::GlobalArgs;
use crate::env_file::{self, DEFAULT_ENV_FILE};
use crate::service::{self, Configuration, UNIT};

/// Returns whether this launch hands its router over to systemd: the host has it, and nothing else is in charge.
pub(super) fn is_wanted(global: &GlobalArgs, settings: &Settings) -> bool {
    !is_left_to_caller(settings) && service::is_available(&global.socket, &settings.state_dir)
}

/// Returns whether whatever has run this launch starts the router at boot.
pub(super) fn is_left_to_caller(settings: &Settings) -> bool {
    settings.no_service || settings.no_restart || is_service() || service::is_in_unit()
}

/// Hands the router over to systemd, and returns a note for the user. A failure is only noted, since the router runs.
pub(super) fn hand_over(settings: &Settings, password: Option<&Password>) -> String {
    become_service(settings, password).unwrap_or_else(|error| {
        format!("weft runs outside systemd, and may not start at the next boot: {error:#}. Fix that, then run `weft restart`")
    })
}

/// Saves the settings, and enables and starts the service. Returns a note for the user.
fn become_service(settings: &Settings, password: Option<&Password>) -> anyhow::Result<String> {
    let password = saved_password(settings, password)?;
    let mut values = service::given_values(settings);
    // The state has the peers, and `weft host forget` could not drop them from the file.
    values.retain(|value| value.definition.name != "peers");
    values.extend(&password);
    Configuration::with(&values, &env::current_dir()?)?.save()?;
    service::enable()?;
    // The service's own variables win over the saved settings, and would undo those of this launch.
    if env_file::has_entries()? {
        return Ok(format!(
            "weft is a service on this host, but this router runs outside it: `systemctl start weft` hands it over to systemd, with the settings in {DEFAULT_ENV_FILE}"
        ));
    }
    service::control("start", UNIT)?;
    let saved = settings.values().iter().filter(|value| service::is_saved(&value.source));
    let earlier = match Vec::from_iter(saved.map(|value| value.definition.name)).join(", ") {
        names if names.is_empty() => names,
        names => format!(", from which this launch has taken: {names}"),
    };
    Ok(format!("weft is a service of systemd, and starts at boot; its settings are in {DEFAULT_CONFIG_PATH}{earlier}"))
}

/// Returns the setting that gives the service this launch's password. That is the password itself unless its file is in
/// /etc: any other may be a pipe, be deleted, or not outlast a reboot.
fn saved_password(settings: &Settings, password: Option<&Password>) -> anyhow::Result<Option<Value>> {
    let Some(password) = password else {
        return Ok(None);
    };
    let origin = if settings.password_file.is_some() { "password-file" } else { "password" };
    if settings.source(origin).is_some_and(service::is_saved) {
        return Ok(None);
    }
    let (name, text) = match &settings.password_file {
        Some(path) if path::absolute(path)?.starts_with("/etc") => (origin, path.to_string_lossy()),
        Some(_) | None => ("password", password.as_str().into()),
    };
    Ok(Some(Value::new(table::find(name)?, Source::Flag, &text)?))
}
