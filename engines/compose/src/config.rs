//! Lets Compose itself read a project, so that weft sees the settings that Compose will use.

use std::process::{Command, Output, Stdio};

use anyhow::{Context, ensure};
use serde::de::DeserializeOwned;

/// The variable that names the file with weft's settings for services.
pub(crate) const SERVICES_SELECTOR: &str = "WEFT_COMPOSE_SERVICES";
/// The value of such a variable for nothing.
pub(crate) const NONE: &str = "none.yaml";

/// Reads these services with those that they depend on, without weft's settings for them. `options` are those of Compose.
pub(crate) fn read_services<T: DeserializeOwned>(options: &[String], services: &[&str]) -> anyhow::Result<T> {
    let options = Vec::from_iter(options.iter().map(String::as_str));
    parse(&run(&options, services, &[(SERVICES_SELECTOR, NONE)])?)
}

/// Runs `docker compose config` with these options and variables, for these services or else for all.
pub(crate) fn run(options: &[&str], services: &[&str], variables: &[(&str, &str)]) -> anyhow::Result<Output> {
    let has_plugin = Command::new("docker").args(["compose", "version"]).output().is_ok_and(|run| run.status.success());
    let mut command = Command::new(if has_plugin { "docker" } else { "docker-compose" });
    command.args(has_plugin.then_some("compose")).args(options).args(["config", "--format", "json"]).args(services);
    command.envs(variables.iter().copied()).stdin(Stdio::null());
    command.output().context("cannot run `docker compose`: install Compose")
}

/// Parses the project that Compose has printed.
pub(crate) fn parse<T: DeserializeOwned>(output: &Output) -> anyhow::Result<T> {
    ensure!(output.status.success(), "`docker compose config` fails, or is of version 1: {}", complaint(output));
    serde_json::from_slice(&output.stdout)
        .context("`docker compose config` prints no project, so see whether Compose is installed")
}

/// Returns what Compose has said about a failure.
pub(crate) fn complaint(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).trim().to_owned()
}
