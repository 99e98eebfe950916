//! `weft report --bundle`: one text file with everything needed to diagnose a fault remotely.
//!
//! weft's own data contains no passwords or keys. The host data covers interfaces, routes, firewall and logs; the
//! environment and command lines of processes, which may hold secrets, are left out.

use std::fmt::Write as _;
use std::fs::{self, OpenOptions};
use std::io::{Read, Write as _};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use anyhow::Context;
use weft_api::Client;
use weft_terminal::caller::{Caller, CommandResult};
use weft_terminal::output::Paint;

use crate::commands::check::CheckResult;

/// Writes the diagnostic bundle to a file that only its owner can read.
pub(super) async fn run(caller: &mut Caller, path: &Path) -> CommandResult {
    let text = build_bundle(&caller.client).await;
    if path == Path::new("-") {
        return Ok(caller.output.text(&text)?);
    }
    let file = path.display();
    let mut open = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path).with_context(|| {
        format!("{file} cannot be written; name a file that does not exist yet, in a folder that does")
    })?;
    open.write_all(text.as_bytes())
        .inspect_err(|_| drop(fs::remove_file(path)))
        .with_context(|| format!("{file} cannot be written"))?;
    let note = format!("{file} is written: read it through before you send it");
    caller.output.note(&note);
    Ok(())
}

/// The commands that are run on the host.
const COMMANDS: &[&str] = &[
    "uname -a",
    "cat /etc/os-release",
    "uptime",
    "df -h /var/lib",
    "ip -details -statistics link",
    "ip address",
    "ip rule",
    "ip route show table all",
    "ip neighbour",
    "bridge fdb",
    "sysctl net.ipv4.ip_forward net.ipv6.conf.all.forwarding net.ipv4.conf.all.rp_filter",
    "nft list ruleset",
    "iptables-save",
    "docker version",
    "docker network ls",
    "docker ps --all --no-trunc --format '{{.ID}} {{.Names}} {{.Image}} {{.Status}} {{.Networks}}'",
    "journalctl --no-pager --lines 2000 --unit weft",
    "journalctl --no-pager --lines 300 --unit docker",
    "tail -n 2000 /var/lib/weft/weft.log",
    "dmesg --level err,warn",
];
/// The time that each command of the bundle may take.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of bytes of a command's output that are kept, counted from the end.
const MAX_OUTPUT_LEN: usize = 1 << 20;

/// Builds the text of the bundle. A section that is unavailable shows the reason instead.
async fn build_bundle(client: &Client) -> String {
    let mut text = String::new();
    let mut add = |title: &str, body: &str| {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "==== {title}\n{}\n", body.trim_end());
    };
    add("weft", env!("CARGO_PKG_VERSION"));
    let survey = client.survey().await;
    let check = survey.as_ref().map(|survey| CheckResult::new(survey.clone()).text(Paint::Plain, true));
    add("weft check", &text_or_error(check));
    add("weft debug report", &text_or_error(client.status().await.map(json)));
    add("what each host says", &text_or_error(survey.map(json)));
    add("metrics", &text_or_error(client.metrics().await));
    for command in COMMANDS {
        add(command, &output(command));
    }
    text
}

fn json(value: impl serde::Serialize) -> String {
    text_or_error(serde_json::to_string_pretty(&value))
}

fn text_or_error<E: std::fmt::Display>(result: Result<String, E>) -> String {
    result.unwrap_or_else(|error| format!("unavailable: {error}"))
}

/// Runs a command, and returns its standard output and error. Blocks the whole program meanwhile.
fn output(command: &str) -> String {
    let started = Command::new("sh")
        .args(["-c", &format!("PATH=$PATH:/usr/sbin:/sbin; exec {command} 2>&1")])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn();
    let mut child = match started {
        Ok(child) => child,
        Err(error) => return format!("unavailable: {error}"),
    };

    let (send, captured) = mpsc::channel();
    let stdout = child.stdout.take();
    thread::spawn(move || {
        let mut text = Vec::new();
        if let Some(mut stdout) = stdout {
            // The output up to an error is still useful.
            let _ = stdout.read_to_end(&mut text);
        }
        send.send(text)
    });
    let captured = captured.recv_timeout(COMMAND_TIMEOUT);
    // This fails if the process has already exited.
    let _ = child.kill();
    let _ = child.wait();
    let Ok(captured) = captured else {
        return format!("no answer within {} s", COMMAND_TIMEOUT.as_secs());
    };
    let start = captured.len().saturating_sub(MAX_OUTPUT_LEN);
    String::from_utf8_lossy(captured.get(start..).unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bundle_without_a_router_still_has_the_host_sections() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let folder = tempfile::tempdir().unwrap();
        let client = Client::new(folder.path().join("weft.sock"));
        let text = runtime.block_on(build_bundle(&client));
        assert!(text.contains("==== weft debug report\nunavailable: "), "{text}");
        assert!(text.contains("==== uname -a\nLinux "), "{text}");
    }
}
