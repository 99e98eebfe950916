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
use weft_linux::system::process::stat_field;

/// How far up an engine is looked for: netavark and a wrapper script may be in between.
const ANCESTORS: usize = 3;
/// How long an engine may take to answer.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The longest answer that is read, in bytes.
const MAX_ANSWER: usize = 4 << 20;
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
/// The commands of engines that attach containers. What follows may be a container's own arguments.
const COMMANDS: &[&str] =
    &["run", "start", "restart", "init", "container", "pod", "kube", "play", "network", "system", "build", "internal"];

type Labels = BTreeMap<String, String>;

/// What an engine knows of a container.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Described {
    /// Its name, if the call does not have that.
    #[serde(skip)]
    pub(super) name: Option<String>,
    #[serde(default, alias = "Labels")]
    pub(super) labels: Option<Labels>,
    /// The id of its pod in podman.
    pod: Option<String>,
}

/// Asks about the container with this id. An engine that cannot be asked knows nothing.
///
/// # Errors
/// The engine is one that can be asked, and does not answer.
pub(super) async fn describe(container: &str) -> anyhow::Result<Described> {
    let parent = |pid: &u32| stat_field(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?, 4);
    for pid in std::iter::successors(Some(parent_id()), parent).take(ANCESTORS) {
        let read = |file| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
        let (own, line) = (format!("/proc/{pid}/exe"), read("cmdline"));
        match read("comm").trim() {
            "podman" => return of_podman(&own, &line, container).await,
            "ctr" => return of_containerd(&own, &line, container).await,
            "nerdctl" => return of_containerd("ctr", &line, container).await,
            _ => {}
        }
    }
    Ok(Described::default())
}

/// An entry of podman's event log.
#[derive(Debug, Deserialize)]
struct Event {
    #[serde(rename = "ID")]
    container: String,
    #[serde(default, rename = "Attributes")]
    labels: Option<Labels>,
}

/// podman holds the locks of the container and its pod meanwhile, for which `inspect` and `ps` would wait.
async fn of_podman(program: &str, line: &str, container: &str) -> anyhow::Result<Described> {
    let podman = |words: &[&str]| {
        let mut podman = Command::new(program);
        podman.arg0("podman").args(flags(line, PODMAN_FLAGS)).args(words);
        podman
    };
    let spec = ask(&mut podman(&["generate", "spec", container]), "").await;
    let mut found: Described = serde_json::from_str(&spec.context("podman generate spec")?)?;
    // `podman kube play` gives a pod's labels to all its containers but the one that has the network.
    let has_own = found.labels.iter().flatten().any(|(key, _)| key != PAUSE_IMAGE_LABEL);
    if let (Some(pod), false) = (&found.pod, has_own) {
        let mut events =
            podman(&["events", "--stream=false", "--format=json", "--filter=type=container", "--filter=event=create"]);
        let events = ask(&mut events, pod).await.context("podman events")?;
        found.labels = Some(shared_labels(&events, container)?);
    }
    Ok(found)
}

/// The labels that all containers of a pod have, by the events of their creation. That of its `infra` comes first.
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

/// The id is `NAMESPACE-CONTAINER`, and either part may have hyphens.
async fn of_containerd(program: &str, line: &str, id: &str) -> anyhow::Result<Described> {
    let mut asked = Ok(Described::default());
    for (at, _) in id.match_indices('-') {
        let (namespace, container) = (&id[..at], &id[at + 1..]);
        let mut ctr = Command::new(program);
        ctr.args(flags(line, CONTAINERD_FLAGS));
        let info = ask(ctr.args(["--namespace", namespace, "containers", "info", container]), "").await;
        asked = info.and_then(|info| Ok(serde_json::from_str::<Described>(&info)?));
        if let Ok(found) = &mut asked {
            let chosen = found.labels.as_ref().and_then(|labels| labels.get("nerdctl/name"));
            found.name = Some(chosen.map_or(container, String::as_str).to_owned());
            break;
        }
    }
    asked.context("ctr containers info")
}

/// These flags with their values, as far as they come before the command in a process's arguments.
fn flags<'a>(line: &'a str, wanted: &[&str]) -> Vec<&'a str> {
    let (mut words, mut found) = (line.split('\0').skip(1), Vec::new());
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

/// The lines with `wanted` in them that a command prints.
pub(super) async fn ask(command: &mut Command, wanted: &str) -> anyhow::Result<String> {
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    let output = child.stdout.take().context("it has no output")?;
    let wanted = wanted.to_owned();
    let reading = spawn_blocking(move || {
        let mut answer = String::new();
        for line in BufReader::new(output).lines() {
            answer.extend(Some(line? + "\n").filter(|line| line.contains(&wanted)));
            ensure!(answer.len() <= MAX_ANSWER, "its answer is too long");
        }
        Ok(answer)
    });
    let answer = timeout(TIMEOUT, reading).await;
    // It has ended, or has had its time.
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
