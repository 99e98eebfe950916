//! `weft version`.

use clap::Args;
use serde::Serialize;

use crate::caller::{Caller, Done};
use crate::weave_name;

/// Print the version, and the router's if it differs
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Example:
  weft version")]
pub struct VersionArgs;

pub(super) async fn run(caller: &mut Caller) -> Done {
    #[derive(Serialize)]
    struct Version {
        weft: &'static str,
        router: Option<String>,
    }
    let router = caller
        .client
        .status()
        .await
        .ok()
        .map(|report| report.version);
    let (weft, weave) = (env!("CARGO_PKG_VERSION"), weave_name::VERSION);
    let text = match &router {
        _ if weave_name::is_called() => {
            caller.output.note(&format!("this is weft {weft}"));
            format!("weave script {weave}\nweave {weave}\n")
        }
        Some(router) if router != weft => format!("weft {weft}\nrouter {router}\n"),
        Some(_) | None => format!("weft {weft}\n"),
    };
    caller.show(&Version { weft, router }, |_| text)
}
