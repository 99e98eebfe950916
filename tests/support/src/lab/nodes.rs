//! The short way into the nodes of a lab. Tests run tens of thousands of commands, and starting the unoptimised weft
//! for `weft lab exec` takes longer than most of them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

use serde_json::Value;

use super::{Lab, without_settings};

/// A host, a container or the LAN.
#[derive(Debug)]
pub(super) struct Node {
    /// The id of the node's first process, as seen from outside the lab.
    pid: String,
}

impl Node {
    /// Builds a command that runs in the node, with the environment that `weft lab exec` would give it.
    pub(super) fn command(&self, words: &[&str]) -> Command {
        let enter = ["nsenter", "--target", &self.pid, "--net", "--mount", "--uts", "--pid", "--"];
        let mut command = without_settings(&[&enter, words].concat());
        command.env("PATH", format!("/run/lab/bin:{}", env::var("PATH").unwrap()));
        command.env("WEFT_NO_PLUGIN", "true").env("WEFT_CONFIG", "");
        command
    }

    /// Returns the path at which the test sees one of the node's files.
    pub(super) fn path(&self, inside: &str) -> PathBuf {
        format!("/proc/{}/root{inside}", self.pid).into()
    }
}

/// Finds all nodes of a lab that is up, by name. Hosts are children of the LAN, and containers of their hosts.
pub(super) fn find(lab: &Lab) -> BTreeMap<String, Node> {
    let record: Value =
        serde_json::from_str(&fs::read_to_string(format!("/run/weft-lab/{}/lab.json", lab.name())).unwrap()).unwrap();
    let mut nodes = BTreeMap::new();
    let mut pids = vec![record["pid"].to_string()];
    while let Some(pid) = pids.pop() {
        let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        if let [_, "lab", _, name, ..] = line.split('\0').collect::<Vec<_>>()[..] {
            let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap();
            pids.extend(children.split_whitespace().map(str::to_owned));
            nodes.insert(name.to_owned(), Node { pid });
        }
    }
    nodes
}
