//! A client for Weave Net's local router: enough for a migration to read its state and register names.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::{Arg, Args, Command};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use weft_api::Cidr;
use weft_engines::docker_client::Service;

use crate::LaunchArgs;
use crate::commands::weave::variable;

/// Its API address, unless `WEAVE_HTTP_ADDR` overrides it.
pub(super) const USUAL_ADDRESS: &str = "127.0.0.1:6784";
/// How long an answer may take.
const ANSWER: Duration = Duration::from_secs(10);
/// The longest answer, in bytes.
const MAX_ANSWER: u64 = 64 << 20;

/// The API of Weave Net's router.
#[derive(Debug, Clone)]
pub(super) struct WeaveNet {
    address: String,
}

/// Its status report.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Report {
    pub(super) router: Router,
    #[serde(rename = "IPAM")]
    pub(super) ipam: Option<Ipam>,
    #[serde(rename = "DNS")]
    pub(super) dns: Option<Dns>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Router {
    pub(super) name: String,
    pub(super) nick_name: String,
    pub(super) port: u16,
    connections: Option<Vec<Connection>>,
    pub(super) targets: Option<Vec<String>>,
    pub(super) trusted_subnets: Option<Vec<String>>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Connection {
    address: String,
    state: String,
    #[serde(default)]
    attrs: Value,
}

/// Addresses that it has given to one container of this host.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Owned {
    /// The container's id, or the address itself for a container of the plugin.
    #[serde(rename = "containerid")]
    pub(super) container: String,
    pub(super) addrs: Vec<Cidr>,
}

/// Its address allocation state.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Ipam {
    pub(super) range: Cidr,
    pub(super) default_subnet: Cidr,
    pub(super) entries: Option<Vec<Entry>>,
}

/// A part of the range, and its owner.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Entry {
    /// The first address.
    #[serde(default)]
    pub(super) token: String,
    pub(super) size: u32,
    pub(super) peer: String,
    /// Empty if that peer has not been heard of since the last start.
    #[serde(default)]
    pub(super) nickname: String,
    /// Whether that peer is within reach.
    pub(super) is_known_peer: Option<bool>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Dns {
    pub(super) domain: String,
    pub(super) address: String,
    entries: Option<Vec<Name>>,
}

/// A DNS record.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Name {
    pub(super) hostname: String,
    pub(super) origin: String,
    #[serde(rename = "ContainerID")]
    pub(super) container: String,
    pub(super) address: String,
    /// When it was deleted, in Unix seconds.
    #[serde(default)]
    tombstone: i64,
}

impl Report {
    /// The IP addresses of the hosts it is connected with.
    pub(super) fn neighbours(&self) -> Vec<String> {
        let connections = self.router.connections.iter().flatten();
        let established = connections.filter(|connection| connection.state == "established");
        ips(established.map(|connection| &connection.address))
    }

    /// Whether the kernel carries the frames of any connection.
    pub(super) fn has_fast_datapath(&self) -> bool {
        let mut connections = self.router.connections.iter().flatten();
        connections.any(|connection| connection.attrs["name"] == "fastdp")
    }

    /// All parts of the range.
    pub(super) fn parts(&self) -> impl Iterator<Item = &Entry> {
        self.ipam.iter().flat_map(|ipam| ipam.entries.iter().flatten())
    }

    /// All names that have not been deleted.
    pub(super) fn names(&self) -> impl Iterator<Item = &Name> {
        self.dns.iter().flat_map(|dns| dns.entries.iter().flatten()).filter(|name| name.tombstone == 0)
    }
}

/// The IP addresses of these `IP:PORT`, sorted and each once.
pub(super) fn ips<'a>(endpoints: impl Iterator<Item = &'a String>) -> Vec<String> {
    let ips: BTreeSet<&str> =
        endpoints.filter_map(|endpoint| endpoint.rsplit_once(':')).map(|(ip, _port)| ip).collect();
    ips.into_iter().map(str::to_owned).collect()
}

/// The flags among the router's arguments, in order, each without its hyphens and with its value. A switch has `true`.
pub(super) fn flags(arguments: &[String]) -> Vec<(String, String)> {
    // `weft launch` knows all of them.
    let launch = LaunchArgs::augment_args(Command::new("launch"));
    let is_called = |arg: &Arg, name: &str| {
        let aliases = arg.get_all_aliases().unwrap_or_default();
        arg.get_long() == Some(name) || aliases.contains(&name)
    };
    let takes_value = |name: &str| {
        let mut args = launch.get_arguments().filter(|arg| is_called(arg, name));
        name == "H" || args.any(|arg| arg.get_action().takes_values() && !arg.is_require_equals_set())
    };
    let (mut flags, mut words) = (Vec::new(), arguments.iter());
    while let Some(word) = words.next() {
        let short = word.strip_prefix('-').filter(|rest| rest.starts_with('H'));
        let Some(flag) = word.strip_prefix("--").or(short) else {
            continue;
        };
        let (name, value) = match flag.split_once('=') {
            Some(both) => both,
            None if takes_value(flag) => (flag, words.next().map_or("", String::as_str)),
            None => (flag, "true"),
        };
        flags.push((name.to_owned(), value.to_owned()));
    }
    flags
}

impl WeaveNet {
    /// The router in this container.
    pub(super) fn of(service: &Service) -> Self {
        let mut flags = flags(&service.arguments).into_iter();
        let given = flags.rfind(|(name, _)| name == "http-addr").map(|(_, at)| at);
        let address = variable("WEAVE_HTTP_ADDR").or(given);
        Self { address: address.unwrap_or_else(|| USUAL_ADDRESS.to_owned()) }
    }

    /// The addresses that it has given out on this host.
    pub(super) async fn owned(&self, report: &Report) -> anyhow::Result<Vec<Owned>> {
        #[derive(Deserialize)]
        struct List {
            owned: Option<Vec<Owned>>,
        }
        if report.ipam.is_none() {
            return Ok(Vec::new());
        }
        let list = serde_json::from_str::<List>(&self.call("GET", "/ip").await?);
        let list = list.context("Weave Net's list of addresses cannot be read")?;
        Ok(list.owned.unwrap_or_default())
    }

    /// Adds a name with `PUT`, or removes it with `DELETE`.
    pub(super) async fn name(&self, method: &str, holder: &str, (name, addr): (&str, IpAddr)) -> anyhow::Result<()> {
        let path = format!("/name/{holder}/{addr}?fqdn={name}");
        self.call(method, &path).await.map(drop)
    }

    /// Gives the host an address on the bridge, as `weave expose` does.
    pub(super) async fn expose(&self, cidr: Cidr, masquerade: bool) -> anyhow::Result<()> {
        let query = if masquerade { "" } else { "?skipNAT=true" };
        self.call("POST", &format!("/expose/{cidr}{query}")).await.map(drop)
    }

    pub(super) async fn report(&self) -> anyhow::Result<Report> {
        let report = self.call("GET", "/report").await?;
        serde_json::from_str(&report).context("Weave Net's report cannot be read")
    }

    /// Sends a request without a body; returns the body of the answer.
    async fn call(&self, method: &str, path: &str) -> anyhow::Result<String> {
        let address = &self.address;
        let exchange = async {
            let mut stream = TcpStream::connect(address).await?;
            // With HTTP/1.0 the response ends when the connection closes.
            let request = format!("{method} {path} HTTP/1.0\r\nAccept: application/json\r\n\r\n");
            stream.write_all(request.as_bytes()).await?;
            let mut answer = Vec::new();
            stream.take(MAX_ANSWER).read_to_end(&mut answer).await?;
            Ok::<_, io::Error>(answer)
        };
        let exchanged = timeout(ANSWER, exchange).await;
        let answer = exchanged.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).with_context(|| {
            format!(
                "Weave Net does not answer on {address}. It must run while its host is moved: `weave launch` starts it"
            )
        })?;
        let answer = String::from_utf8_lossy(&answer);
        let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((&answer, ""));
        let first = head.lines().next().unwrap_or_default();
        let code = first.split(' ').nth(1);
        if code.is_some_and(|code| code.starts_with('2')) {
            return Ok(body.to_owned());
        }
        let answer = format!("{first} {}", body.trim());
        bail!("Weave Net on {address} answers {path} with {answer:?}")
    }
}
