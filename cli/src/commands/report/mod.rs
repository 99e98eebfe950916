//! `weft report`: everything about the router, as JSON, through a template, or as a bundle.

mod bundle;
mod template;

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use weft_terminal::caller::{Caller, CommandResult};
use weft_weave as weave;

use self::template::fill;

/// Print the router's full state as JSON, or write a support bundle
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  weft debug report --format '{{.router.nickname}}'   one field
  weft debug report --bundle weft.txt")]
pub struct ReportArgs {
    /// Print this template, with {{PATH}} replaced from the JSON
    ///
    /// A path is names and list positions with dots between, such as {{router.name}} or
    /// {{router.peers.0.nickname}}. Text is printed as it is, all else as JSON. {{range}}, {{if}}, {{len}}, {{json}}
    /// and the rest of Docker's template syntax work too.
    #[arg(short, long, value_name = "TEXT")]
    pub format: Option<String>,
    /// Write a file for a bug report: state, metrics, interfaces, routes, firewall, logs
    ///
    /// The file has names and addresses, but no passwords or keys. `-` is standard output.
    #[arg(long, value_name = "FILE", conflicts_with = "format")]
    pub bundle: Option<PathBuf>,
}

pub(super) async fn run(caller: &mut Caller, args: ReportArgs) -> CommandResult {
    match args.bundle {
        Some(file) => bundle::run(caller, &file).await,
        None => show(caller, args.format).await,
    }
}

async fn show(caller: &mut Caller, format: Option<String>) -> CommandResult {
    // Without a template the report is JSON, which has escapes of its own.
    let client = caller.client.escaping(format.is_some());
    let report = client.status().await?;
    let weave_report = weave::is_called_as_weave().then(|| weave::report::report(&report));
    let Some(template) = format else {
        let done = match weave_report {
            Some(weave_report) => caller.output.json(&weave_report),
            None => caller.output.json(&report),
        };
        return Ok(done?);
    };
    let report = weave_report
        .map_or_else(|| serde_json::to_value(&report), Ok)
        .context("the report cannot be turned into JSON")?;
    let mut text = fill(&template, &report)?;
    if !text.ends_with('\n') {
        text.push('\n');
    }
    Ok(caller.output.text(&text)?)
}
