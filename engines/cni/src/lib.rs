//! The CNI plugin: what podman, containerd, CRI-O and Kubernetes call for each container.
//!
//! ```text
//!   CNI_COMMAND=ADD … weft-cni < network.conf        the specification, 0.3.0 to 1.1.0
//! ```
//!
//! `call` and `config` parse the input, and `add_result` builds the output. `add` creates an interface with what `identity`,
//! `addresses` and `host` provide, and `del` removes it. `netavark` does the same for podman's protocol, and `portmap`
//! adapts that plugin. [`setup`] and [`podman`] write the engines' files. The program is `weft` itself, named [`NAME`].
//!
//! Invariants: a failed `ADD` leaves nothing behind; `DEL` always succeeds; neither touches another interface or route
//! of the container.
#![forbid(unsafe_code)]

mod add;
mod add_result;
mod addresses;
mod call;
pub mod chain;
mod config;
mod del;
mod engine;
mod failure;
mod host;
mod identity;
pub mod loopback;
pub mod netavark;
pub mod podman;
pub mod portmap;
pub mod rootless;
pub mod setup;

use std::io::{Read, Write};
use std::process::ExitCode;
use std::time::Duration;

use serde_json::{Value, json};
use weft_api::Client;
use weft_api::values::one_line;
use weft_linux::system::executor::block_on;

use call::{Call, variable};
use config::{Config, VERSIONS};
use failure::Failure;

/// The program name under which weft acts as the CNI plugin.
pub const NAME: &str = "weft-cni";
/// The longest configuration that is read, in bytes.
const MAX_CONFIG_SIZE: u64 = 1 << 20;
/// The longest time that `ADD` waits for a container's address.
const CNI_ADDRESS_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the command given by the environment and standard input, and prints the result.
pub fn run() -> ExitCode {
    respond(run_command)
}

/// Passes standard input to a plugin, and prints its result or failure.
fn respond(plugin: impl AsyncFnOnce(&str) -> Result<String, Failure>) -> ExitCode {
    // A container's start waits for this process. At normal priority it would be delayed by all other containers that
    // start at the same time.
    let _ = weft_linux::system::priority::raise_second_highest();
    let mut text = String::new();
    let read = std::io::stdin().take(MAX_CONFIG_SIZE).read_to_string(&mut text);
    let result = read.and_then(|_| block_on(plugin(&text))).unwrap_or_else(|error| Err(Failure::io(&error)));
    let (stdout, code) = match result {
        Ok(result) => (result, ExitCode::SUCCESS),
        Err(failure) => (failure.json(&version_of(&text)), ExitCode::FAILURE),
    };
    // A write fails only if the caller has stopped waiting.
    let _ = writeln!(std::io::stdout(), "{stdout}");
    code
}

/// Returns the CNI version for the response: that of the configuration, or 1.0.0 if it cannot be read.
fn version_of(text: &str) -> String {
    let config: Value = serde_json::from_str(text).unwrap_or_default();
    config["cniVersion"].as_str().unwrap_or("1.0.0").to_owned()
}

fn supported_versions(config: &str) -> String {
    json!({ "cniVersion": version_of(config), "supportedVersions": VERSIONS }).to_string()
}

async fn run_command(text: &str) -> Result<String, Failure> {
    let command = variable("CNI_COMMAND")?;
    if command == "VERSION" {
        return Ok(supported_versions(text));
    }
    let json: Value = serde_json::from_str(text).map_err(Failure::config)?;
    let client = Client::new(config::socket(&json));
    let network = json["name"].as_str().unwrap_or_default().to_owned();
    let is_node = json["services"] == true;
    let reword_on_node = |failure: Failure| if is_node { failure.on_node() } else { failure };
    match command.as_str() {
        "ADD" => {
            let mut config = Config::parse(json)?;
            let version = config.cni_version.clone();
            let previous = config.prev_result.take();
            let result = add::add(&client.patient(), config, &Call::from_environment(&network)?).await;
            return Ok(result.map_err(reword_on_node)?.json(&version, previous));
        }
        "DEL" => del::del(&client, &Call::from_environment(&network)?.id).await,
        "CHECK" => add::check(&client, &Call::from_environment(&network)?).await?,
        "GC" => del::collect_garbage(&client, &network, &json).await?,
        "STATUS" => {
            Config::parse(json)?;
            let ready = client.patient().ready().await;
            ready.map_err(|error| reword_on_node(Failure::from(error).not_ready()))?;
        }
        _ => return Err(Failure::variable("CNI_COMMAND", "is not a known command")),
    }
    Ok(String::new())
}

/// Writes a warning to standard error, which engines log.
fn warn(text: &str) {
    // There is nowhere to report a failure to write.
    let _ = writeln!(std::io::stderr(), "weft: {}", one_line(text));
}
