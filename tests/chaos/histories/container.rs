//! What Docker says of the containers of a host.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use serde_json::Value;
use support::bed::COMMAND_TIMEOUT;

/// A container, running or not.
#[derive(Debug, Clone)]
pub(super) struct Container {
    pub(super) host: usize,
    /// The short id, which is also the host name and the text of the container's web page.
    pub(super) id: String,
    pub(super) name: String,
    /// The container's folder in `/proc`, while it runs.
    pub(super) process: Option<PathBuf>,
    /// The error of the last start.
    pub(super) error: String,
    pub(super) restart_policy: String,
    pub(super) labels: BTreeMap<String, String>,
    /// The container's interfaces, by the names of their networks.
    pub(super) endpoints: BTreeMap<String, Endpoint>,
    /// The host's ports that lead to the container.
    pub(super) ports: Vec<u16>,
}

/// A container's place on one network.
#[derive(Debug, Clone)]
pub(super) struct Endpoint {
    /// The address, while the container runs.
    pub(super) addr: Option<Ipv4Addr>,
    pub(super) names: BTreeSet<String>,
}

impl Container {
    /// Lists the containers of the host whose files are below `root`, by name.
    pub(super) fn all(host: usize, root: &Path) -> Vec<Self> {
        let listed = ask(root, "/containers/json?all=1");
        let details = listed
            .as_array()
            .unwrap()
            .iter()
            .map(|found| ask(root, &format!("/containers/{}/json", text(&found["Id"]))));
        let mut all: Vec<_> =
            details.filter(|found| found["State"].is_object()).map(|found| Self::of(host, root, &found)).collect();
        all.sort_by(|first, second| first.name.cmp(&second.name));
        all
    }

    fn of(host: usize, root: &Path, found: &Value) -> Self {
        let id = text(&found["Id"])[..12].to_owned();
        let name = text(&found["Name"])[1..].to_owned();
        let state = &found["State"];
        let process = (state["Status"] == "running").then(|| root.join(format!("proc/{}", state["Pid"])));
        let mut endpoints = BTreeMap::new();
        for (network, end) in fields(&found["NetworkSettings"]["Networks"]) {
            let aliases = end["Aliases"].as_array().into_iter().flatten().map(|alias| text(alias).to_owned());
            let addr = if process.is_some() { text(&end["IPAddress"]).parse().ok() } else { None };
            // A connection that has failed leaves an entry without an address.
            if addr.is_some() || process.is_none() {
                endpoints.insert(
                    network.clone(),
                    Endpoint { addr, names: aliases.chain([id.clone(), name.clone()]).collect() },
                );
            }
        }
        Self {
            host,
            id,
            name,
            process,
            error: text(&state["Error"]).to_owned(),
            restart_policy: text(&found["HostConfig"]["RestartPolicy"]["Name"]).to_owned(),
            labels: fields(&found["Config"]["Labels"])
                .map(|(key, value)| (key.clone(), text(value).to_owned()))
                .collect(),
            endpoints,
            ports: fields(&found["HostConfig"]["PortBindings"])
                .flat_map(|(_, to)| text(&to[0]["HostPort"]).parse())
                .collect(),
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.process.is_some()
    }

    pub(super) fn is_on(&self, network: &str) -> bool {
        self.endpoints.contains_key(network)
    }

    pub(super) fn is_of_compose(&self) -> bool {
        self.label("com.docker.compose.project").is_some()
    }

    pub(super) fn label(&self, key: &str) -> Option<&str> {
        self.labels.get(key).map(String::as_str)
    }

    /// Returns the container's present addresses, each with its network.
    pub(super) fn addresses(&self) -> impl Iterator<Item = (&str, Ipv4Addr)> {
        self.endpoints.iter().filter_map(|(network, end)| Some((network.as_str(), end.addr?)))
    }
}

fn ask(root: &Path, path: &str) -> Value {
    let mut docker = UnixStream::connect(root.join("run/docker.sock")).unwrap();
    docker.set_read_timeout(Some(COMMAND_TIMEOUT)).unwrap();
    docker.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).unwrap();
    let mut answer = String::new();
    docker.read_to_string(&mut answer).unwrap();
    serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn fields(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}
