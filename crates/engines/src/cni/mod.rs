//! The CNI plugin: what podman, containerd, CRI-O and Kubernetes call for each container.
//!
//! ```text
//!   CNI_COMMAND=ADD … weft-cni < network.conf        the specification, 0.3.0 to 1.1.0
//! ```
//!
//! `config` parses the input and `answer` builds the output; `add` creates an interface, `del` removes it and cleans
//! up; `netavark` does the same for podman's protocol, and `portmap` adapts that plugin. The program is `weft` itself, named [`NAME`].
//!
//! Invariants: a failed `ADD` leaves nothing behind; `DEL` always succeeds, and updates that did not reach the router
//! are sent with the next call.

mod add;
mod answer;
mod config;
mod del;
mod failure;
pub mod netavark;
pub mod portmap;
pub mod setup;

use std::io::{Read, Write};
use std::process::ExitCode;
use std::time::Duration;

use serde_json::json;
use weft_api::Client;
use weft_linux::executor::block_on;

use config::{Call, Config, VERSIONS, variable};
use failure::Failure;

/// What the program is called as a plugin.
pub const NAME: &str = "weft-cni";
/// The longest configuration that is read, in bytes.
const MAX_CONFIG: u64 = 1 << 20;
/// How long to wait for a container's address.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the command given by the environment and standard input, and prints the result.
pub fn run() -> ExitCode {
    // A container waits for this. Where many start at once, it would wait for the start of all others, too.
    let _ = weft_linux::priority::raise();
    let mut text = String::new();
    let read = std::io::stdin().take(MAX_CONFIG).read_to_string(&mut text);
    let answer = read
        .and_then(|_| block_on(answer_to(&text)))
        .unwrap_or_else(|error| Err(Failure::io(&error)));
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
    let question = serde_json::from_str::<serde_json::Value>(text).ok();
    question
        .and_then(|q| Some(q.get("cniVersion")?.as_str()?.to_owned()))
        .unwrap_or_else(|| "1.0.0".to_owned())
}

async fn answer_to(text: &str) -> Result<String, Failure> {
    let command = variable("CNI_COMMAND")?;
    if command == "VERSION" {
        let version = version_of(text);
        return Ok(json!({ "cniVersion": version, "supportedVersions": VERSIONS }).to_string());
    }
    let config = Config::parse(text)?;
    let client = Client::new(&config.socket);
    let in_words = |failure: Failure| {
        if config.services {
            failure.on_node()
        } else {
            failure
        }
    };
    match command.as_str() {
        "ADD" => {
            let (call, client) = (Call::of_environment(&config)?, client.patient());
            del::free_leftovers(&client).await;
            return Ok(add::add(&client, &config, &call)
                .await
                .map_err(in_words)?
                .json(&config));
        }
        "DEL" => del::del(&client, &Call::of_environment(&config)?).await,
        "CHECK" => add::check(&client, &Call::of_environment(&config)?).await?,
        "GC" => del::collect(&client, &config).await?,
        "STATUS" => {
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
    let _ = writeln!(std::io::stderr(), "weft: {text}");
}
