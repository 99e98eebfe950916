//! `weft version`: prints the versions of this program and of the running router.

use clap::Args;
use serde::Serialize;
use weft_terminal::caller::{Caller, CommandResult};
use weft_weave as weave;

/// Print the version, and the router's if it differs
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Example:
  weft version")]
pub struct VersionArgs {
    /// The commit that the program is built from, if that is known. `main` fills it in.
    #[arg(skip)]
    pub commit: Option<&'static str>,
}

pub(super) async fn run(caller: &mut Caller, args: &VersionArgs) -> CommandResult {
    #[derive(Serialize)]
    struct Version {
        weft: &'static str,
        commit: Option<&'static str>,
        router: Option<String>,
    }
    let router = caller.client.status().await.ok().map(|report| report.version);
    let weft = env!("CARGO_PKG_VERSION");
    let weave = weave::VERSION;
    let commit = args.commit;
    // Scripts take the version from the second column.
    let own = match commit {
        Some(commit) => format!("weft {weft} (commit {commit})"),
        None => format!("weft {weft}"),
    };
    let text = match &router {
        _ if weave::is_called_as_weave() => {
            caller.output.note(&format!("this is {own}"));
            format!("weave script {weave}\nweave {weave}\n")
        }
        Some(router) if router != weft => format!("{own}\nrouter {router}\n"),
        Some(_) | None => format!("{own}\n"),
    };
    caller.show(&Version { weft, commit, router }, |_| text)
}
