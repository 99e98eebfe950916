//! The plugin `loopback`, which containerd calls for each pod, and which several distributions leave to the network.

use std::path::Path;
use std::process::ExitCode;

use serde_json::json;
use weft_linux::net::netns::{NetNs, with_netlink};

use super::call::variable;
use super::failure::Failure;
use super::{respond, supported_versions, version_of};

/// The program name under which weft acts as this plugin.
pub const NAME: &str = "loopback";

/// Runs the command given by the environment and standard input, and prints the result.
pub fn run() -> ExitCode {
    respond(async |config| match variable("CNI_COMMAND")?.as_str() {
        "VERSION" => Ok(supported_versions(config)),
        "ADD" => add(config).await,
        // The interface ends with its namespace.
        _ => Ok(String::new()),
    })
}

async fn add(config: &str) -> Result<String, Failure> {
    let path = variable("CNI_NETNS")?;
    let ns = NetNs::open(Path::new(&path)).map_err(Failure::attaching)?;
    let done = with_netlink(&ns, async |_, inside| inside.set_up("lo").await).await;
    done.map_err(Failure::attaching)?.map_err(Failure::attaching)?;
    Ok(json!({ "cniVersion": version_of(config), "interfaces": [{ "name": "lo", "sandbox": path }] }).to_string())
}
