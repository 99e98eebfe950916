//! Asks the engine that has called the plugin about a container, since a call carries no labels.
//!
//! The engine is found among the plugin's ancestors, and its own program is run again with the flags that choose its
//! store. So no daemon and no socket is needed, and the labels are in force before the container's first packet.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::process::{CommandExt, parent_id};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde::Deserialize;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use weft_linux::system::process::stat;

/// The number of ancestor processes that are searched for an engine: netavark and a wrapper script may be in between.
const MAX_ENGINE_ANCESTORS: usize = 3;
/// The time that an engine's command may take to print its output.
const ENGINE_QUERY_TIMEOUT: Duration = Duration::from_secs(20);
/// The most output that is kept from an engine's command, in bytes.
const MAX_ENGINE_OUTPUT_SIZE: usize = 4 << 20;
/// The flags by which podman finds its containers.
const PODMAN_FLAGS: &[&str] = &[
    "--root",
    "--runroot",
    "--imagestore",
    "--storage-driver",
    "--storage-opt",
    "--tmpdir",
    "--db-backend",
    "--module",
];
/// The label of the image that podman builds for the container that holds a pod's network.
const PAUSE_IMAGE_LABEL: &str = "io.buildah.version";
/// The flags by which containerd is found.
const CONTAINERD_FLAGS: &[&str] = &["--address", "-a"];
/// The subcommands of engines that attach containers. The arguments after one may be the container's own.
const COMMANDS: &[&str] =
    &["run", "start", "restart", "init", "container", "pod", "kube", "play", "network", "system", "build", "internal"];

type Labels = BTreeMap<String, String>;

/// The name and labels of a container, as its engine reports them.
#[derive(Debug, Default, Deserialize)]
pub(super) struct ContainerMetadata {
    /// The container's name, for engines whose CNI call does not include it.
    #[serde(skip)]
    pub(super) name: Option<String>,
    #[serde(default, alias = "Labels")]
    pub(super) labels: Option<Labels>,
    /// The id of the container's pod in podman.
    pod: Option<String>,
}

/// Asks the calling engine for the metadata of the container with this id. The metadata is empty unless the engine is
/// podman, ctr or nerdctl.
///
/// # Errors
/// The engine's command fails or times out.
pub(super) async fn describe(container: &str) -> anyhow::Result<ContainerMetadata> {
    for pid in std::iter::successors(Some(parent_id()), |pid| parent_of(*pid)).take(MAX_ENGINE_ANCESTORS) {
        let program = format!("/proc/{pid}/exe");
        let cmdline = read_proc_file(pid, "cmdline");
        match read_proc_file(pid, "comm").trim() {
            "podman" => return query_podman(&program, &cmdline, container).await,
            "ctr" => return query_containerd(&program, &cmdline, container).await,
            "nerdctl" => return query_containerd("ctr", &cmdline, container).await,
            _ => {}
        }
    }
    Ok(ContainerMetadata::default())
}

fn parent_of(pid: u32) -> Option<u32> {
    Some(stat(pid)?.ppid.cast_unsigned())
}

fn read_proc_file(pid: u32, file: &str) -> String {
    fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default()
}

/// An entry of podman's event log.
#[derive(Debug, Deserialize)]
struct Event {
    #[serde(rename = "ID")]
    container: String,
    #[serde(default, rename = "Attributes")]
    labels: Option<Labels>,
}

/// Asks podman for a container's labels. It avoids `inspect` and `ps`, which would wait for the locks that the calling
/// podman holds on the container and its pod.
async fn query_podman(program: &str, cmdline: &str, container: &str) -> anyhow::Result<ContainerMetadata> {
    let podman = |words: &[&str]| {
        let mut podman = Command::new(program);
        podman.arg0("podman").args(flags(cmdline, PODMAN_FLAGS)).args(words);
        podman
    };
    let spec = read_output(&mut podman(&["generate", "spec", container]), "").await;
    let mut found: ContainerMetadata = serde_json::from_str(&spec.context("podman generate spec")?)?;
    // `podman kube play` gives a pod's labels to all its containers but the one that has the network.
    let has_own_labels = found.labels.iter().flatten().any(|(key, _)| key != PAUSE_IMAGE_LABEL);
    if has_own_labels {
        return Ok(found);
    }
    if let Some(pod) = &found.pod {
        let mut events =
            podman(&["events", "--stream=false", "--format=json", "--filter=type=container", "--filter=event=create"]);
        let events = read_output(&mut events, pod).await.context("podman events")?;
        found.labels = Some(shared_labels(&events, container)?);
    }
    Ok(found)
}

/// Returns the labels that all containers of a pod share, from their creation events. The event of the `infra`
/// container comes first, so the log is complete if it has that one.
fn shared_labels(events: &str, infra: &str) -> anyhow::Result<Labels> {
    let events = events.lines().map(serde_json::from_str);
    let (own, others): (Vec<Event>, Vec<Event>) =
        events.collect::<Result<Vec<Event>, _>>()?.into_iter().partition(|event| event.container == infra);
    ensure!(!own.is_empty(), "podman's event log does not go back to the pod's creation");
    let shared = others.into_iter().filter_map(|event| event.labels).reduce(|mut shared, next| {
        shared.retain(|key, value| next.get(key) == Some(value));
        shared
    });
    Ok(shared.unwrap_or_default())
}

/// Asks containerd for a container's name and labels. The id is `NAMESPACE-CONTAINER` and either part may have hyphens,
/// so every split is tried.
async fn query_containerd(program: &str, cmdline: &str, id: &str) -> anyhow::Result<ContainerMetadata> {
    let mut result = Ok(ContainerMetadata::default());
    for (at, _) in id.match_indices('-') {
        let namespace = &id[..at];
        let container = &id[at + 1..];
        let mut ctr = Command::new(program);
        ctr.args(flags(cmdline, CONTAINERD_FLAGS));
        let info = read_output(ctr.args(["--namespace", namespace, "containers", "info", container]), "").await;
        result = info.and_then(|info| Ok(serde_json::from_str::<ContainerMetadata>(&info)?));
        if let Ok(found) = &mut result {
            let chosen = found.labels.as_ref().and_then(|labels| labels.get("nerdctl/name"));
            found.name = Some(chosen.map_or(container, String::as_str).to_owned());
            break;
        }
    }
    result.context("ctr containers info")
}

/// Returns the `wanted` flags and their values from a NUL-separated command line, up to the engine's subcommand.
fn flags<'a>(line: &'a str, wanted: &[&str]) -> Vec<&'a str> {
    let mut words = line.split('\0').skip(1);
    let mut found = Vec::new();
    while let Some(word) = words.next() {
        if COMMANDS.contains(&word) {
            return found;
        } else if wanted.contains(&word) {
            found.extend([word].into_iter().chain(words.next()));
        } else if word.starts_with("--transient-store")
            || word.split_once('=').is_some_and(|(flag, _)| wanted.contains(&flag))
        {
            found.push(word);
        }
    }
    Vec::new()
}

/// Runs a command and returns the lines of its standard output that contain `wanted`. No such line is an error.
pub(super) async fn read_output(command: &mut Command, wanted: &str) -> anyhow::Result<String> {
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    let output = child.stdout.take().context("it has no output")?;
    let wanted = wanted.to_owned();
    let reading = spawn_blocking(move || {
        let mut answer = String::new();
        for line in BufReader::new(output).lines() {
            let line = line? + "\n";
            if line.contains(&wanted) {
                answer.push_str(&line);
            }
            ensure!(answer.len() <= MAX_ENGINE_OUTPUT_SIZE, "its answer is too long");
        }
        Ok(answer)
    });
    let answer = timeout(ENGINE_QUERY_TIMEOUT, reading).await;
    // The command has exited or timed out.
    let _ = child.kill();
    child.wait()?;
    let answer = answer.context("it does not answer")???;
    ensure!(!answer.is_empty(), "it does not know the container");
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_has_the_labels_that_its_containers_share_unless_the_log_is_cut() {
        let events = r#"{"ID":"infra","Attributes":{}}
            {"ID":"one","Attributes":{"app":"shop","vendor":"a"}}
            {"ID":"two","Attributes":{"app":"shop","vendor":"b"}}"#;
        assert_eq!(shared_labels(events, "infra").unwrap(), [("app".into(), "shop".into())].into());
        assert!(shared_labels(events.split_once('\n').unwrap().1, "infra").is_err());
    }

    #[test]
    fn only_the_engines_own_flags_are_repeated() {
        let repeated = |line: &str| flags(&line.replace(' ', "\0"), PODMAN_FLAGS).join(" ");
        assert_eq!(
            repeated("podman --root /r --syslog --log-level info --runroot=/s run image tool --root /x"),
            "--root /r --runroot=/s"
        );
        assert_eq!(repeated("podman unknown image --root /x"), "");
    }
}
