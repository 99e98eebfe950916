//! `weft report`: everything about the router, as JSON, through a template, or as a bundle.

mod bundle;
mod template;

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;

use self::template::fill;
use crate::caller::{Caller, Done};
use crate::weave;
use crate::weave_name;

/// Print everything about the router as JSON
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  weft report --format '{{.router.nickname}}'   one field
  weft report --bundle weft.txt                 a support bundle, without secrets")]
pub struct ReportArgs {
    /// Print this text instead, {{PATH}} replaced by what is there in the JSON
    ///
    /// A path is names and list positions with dots between, such as {{router.name}} or
    /// {{router.peers.0.nickname}}. Text is printed as it is, all else as JSON. {{range}}, {{if}}, {{len}}, {{json}}
    /// and what else formats of Docker's have is understood, too.
    #[arg(short, long, value_name = "TEXT")]
    pub format: Option<String>,
    /// Write a file for a bug report instead: this, the other hosts' view, metrics, interfaces, routes, firewall, logs
    ///
    /// It has no passwords and keys; it does have names and addresses. `-` is standard output.
    #[arg(long, value_name = "FILE", conflicts_with = "format")]
    pub bundle: Option<PathBuf>,
}

pub(super) async fn run(caller: &mut Caller, args: ReportArgs) -> Done {
    match args.bundle {
        Some(file) => bundle::run(caller, &file).await,
        None => show(caller, args.format).await,
    }
}

async fn show(caller: &mut Caller, format: Option<String>) -> Done {
    let report = caller.client.status().await?;
    let theirs = weave_name::is_called().then(|| weave::report::report(&report));
    let Some(template) = format else {
        let done = match theirs {
            Some(theirs) => caller.output.json(&theirs),
            None => caller.output.json(&report),
        };
        return Ok(done?);
    };
    let report = theirs
        .map_or_else(|| serde_json::to_value(&report), Ok)
        .context("the report cannot be turned into JSON")?;
    let mut text = fill(&template, &report)?;
    if !text.ends_with('\n') {
        text.push('\n');
    }
    Ok(caller.output.text(&text)?)
}
