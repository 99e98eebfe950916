//! The CNI plugin: what podman, containerd, CRI-O and Kubernetes call for each container.
//!
//! ```text
//!   CNI_COMMAND=ADD … weft-cni < network.conf        the specification, 0.3.0 to 1.1.0
//! ```
//!
//! `call` and `config` parse the input, and `answer` builds the output. `add` creates an interface with what `identity`,
//! `addresses` and `host` provide, and `del` removes it. `netavark` does the same for podman's protocol, and `portmap`
//! adapts that plugin. The program is `weft` itself, named [`NAME`].
//!
//! Invariants: a failed `ADD` leaves nothing behind; `DEL` always succeeds; neither touches another interface or route
//! of the container.

mod add;
mod addresses;
mod answer;
mod call;
pub mod chain;
mod config;
mod del;
mod engine;
mod failure;
mod host;
mod identity;
pub mod netavark;
pub mod portmap;
pub mod setup;

use std::io::{Read, Write};
use std::process::ExitCode;
use std::time::Duration;

use serde_json::{Value, json};
use weft_api::Client;
use weft_linux::system::executor::block_on;

use call::{Call, variable};
use config::{Config, VERSIONS};
use failure::Failure;
use weft_api::values::one_line;

/// What the program is called as a plugin.
pub const NAME: &str = "weft-cni";
/// The longest configuration that is read, in bytes.
const MAX_CONFIG: u64 = 1 << 20;
/// How long to wait for a container's address.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the command given by the environment and standard input, and prints the result.
pub fn run() -> ExitCode {
    // A container waits for this. Where many start at once, it would wait for the start of all others, too.
    let _ = weft_linux::system::priority::raise();
    let mut text = String::new();
    let read = std::io::stdin().take(MAX_CONFIG).read_to_string(&mut text);
    let answer = read.and_then(|_| block_on(answer_to(&text))).unwrap_or_else(|error| Err(Failure::io(&error)));
    let (printed, code) = match answer {
        Ok(answer) => (answer, ExitCode::SUCCESS),
        Err(failure) => (failure.json(&version_of(&text)), ExitCode::FAILURE),
    };
    // A write fails only if the caller has stopped waiting.
    let _ = writeln!(std::io::stdout(), "{printed}");
    code
}

/// The version an answer is to have: that of the question, if it can be read at all.
fn version_of(text: &str) -> String {
    let question = serde_json::from_str::<Value>(text).ok();
    question.and_then(|q| Some(q.get("cniVersion")?.as_str()?.to_owned())).unwrap_or_else(|| "1.0.0".to_owned())
}

async fn answer_to(text: &str) -> Result<String, Failure> {
    let command = variable("CNI_COMMAND")?;
    if command == "VERSION" {
        let version = version_of(text);
        return Ok(json!({ "cniVersion": version, "supportedVersions": VERSIONS }).to_string());
    }
    let json: Value = serde_json::from_str(text).map_err(Failure::config)?;
    let client = Client::new(config::socket(&json));
    let network = json["name"].as_str().unwrap_or_default().to_owned();
    let is_node = json["services"] == true;
    let in_words = |failure: Failure| if is_node { failure.on_node() } else { failure };
    match command.as_str() {
        "ADD" => {
            let mut config = Config::parse(json)?;
            let (version, before) = (config.cni_version.clone(), config.prev_result.take());
            let made = add::add(&client.patient(), config, &Call::of_environment(&network)?).await;
            return Ok(made.map_err(in_words)?.json(&version, before));
        }
        "DEL" => del::del(&client, &Call::of_environment(&network)?.id).await,
        "CHECK" => add::check(&client, &Call::of_environment(&network)?).await?,
        "GC" => del::collect(&client, &network, &json).await?,
        "STATUS" => {
            Config::parse(json)?;
            let ready = client.patient().ready().await;
            ready.map_err(|error| in_words(Failure::from(error).not_ready()))?;
        }
        _ => return Err(Failure::variable("CNI_COMMAND", "is not a known command")),
    }
    Ok(String::new())
}

/// Says what went wrong beside the answer; engines log it.
fn note(text: &str) {
    // There is nowhere to report a failure to write.
    let _ = writeln!(std::io::stderr(), "weft: {}", one_line(text));
}
