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
use weft_attach::docker_client::ContainerSettings;
use weft_weave::variable;

use crate::LaunchArgs;

/// The address of Weave Net's API, unless `WEAVE_HTTP_ADDR` or `--http-addr` overrides it.
pub(super) const DEFAULT_API_ADDRESS: &str = "127.0.0.1:6784";
/// The time that Weave Net may take to respond to a request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest response that is read, in bytes.
const MAX_RESPONSE_LEN: u64 = 64 << 20;

/// The API of Weave Net's router.
#[derive(Debug, Clone)]
pub(super) struct WeaveNet {
    address: String,
}

/// The status report of Weave Net's router.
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

/// The addresses that Weave Net has given to one container of this host.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Allocation {
    /// The container's id, or the address itself for a container of the plugin.
    #[serde(rename = "containerid")]
    pub(super) container: String,
    pub(super) addrs: Vec<Cidr>,
}

/// The state of Weave Net's address allocator.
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
    /// The first address of the part.
    #[serde(default)]
    pub(super) token: String,
    pub(super) size: u32,
    pub(super) peer: String,
    /// The owner's nickname; empty if the owner has not been seen since the router started.
    #[serde(default)]
    pub(super) nickname: String,
    /// True if the owner is reachable.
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
    /// The time at which the record was deleted, in Unix seconds; 0 if it is live.
    #[serde(default)]
    tombstone: i64,
}

impl Report {
    /// Returns the IP addresses of the hosts that Weave Net's router is connected to.
    pub(super) fn neighbours(&self) -> Vec<String> {
        let connections = self.router.connections.iter().flatten();
        let established = connections.filter(|connection| connection.state == "established");
        ips(established.map(|connection| &connection.address))
    }

    /// Returns whether any connection uses Weave Net's fast datapath.
    pub(super) fn has_fast_datapath(&self) -> bool {
        self.router.connections.iter().flatten().any(|connection| connection.attrs["name"] == "fastdp")
    }

    /// Returns all parts of the address range, with their owners.
    pub(super) fn parts(&self) -> impl Iterator<Item = &Entry> {
        self.ipam.iter().flat_map(|ipam| ipam.entries.iter().flatten())
    }

    /// Returns all DNS records that have not been deleted.
    pub(super) fn names(&self) -> impl Iterator<Item = &Name> {
        self.dns.iter().flat_map(|dns| dns.entries.iter().flatten()).filter(|name| name.tombstone == 0)
    }
}

/// Returns the IP addresses of `IP:PORT` endpoints, sorted and without duplicates.
pub(super) fn ips<'a>(endpoints: impl Iterator<Item = &'a String>) -> Vec<String> {
    let ips: BTreeSet<&str> =
        endpoints.filter_map(|endpoint| endpoint.rsplit_once(':')).map(|(ip, _port)| ip).collect();
    ips.into_iter().map(str::to_owned).collect()
}

/// Returns the flags among the router's arguments in order, as names without hyphens and values. A switch has `true`.
pub(super) fn flags(arguments: &[String]) -> Vec<(String, String)> {
    // `weft launch` accepts all of Weave Net's flags, so it knows which take a value.
    let launch = LaunchArgs::augment_args(Command::new("launch"));
    let mut flags = Vec::new();
    let mut words = arguments.iter();
    while let Some(word) = words.next() {
        let short = word.strip_prefix('-').filter(|rest| rest.starts_with('H'));
        let Some(flag) = word.strip_prefix("--").or(short) else {
            continue;
        };
        let (name, value) = match flag.split_once('=') {
            Some(both) => both,
            None if takes_value(&launch, flag) => (flag, words.next().map_or("", String::as_str)),
            None => (flag, "true"),
        };
        flags.push((name.to_owned(), value.to_owned()));
    }
    flags
}

/// Returns whether the flag with this name takes the next argument as its value.
fn takes_value(launch: &Command, name: &str) -> bool {
    name == "H"
        || launch
            .get_arguments()
            .any(|arg| has_name(arg, name) && arg.get_action().takes_values() && !arg.is_require_equals_set())
}

fn has_name(arg: &Arg, name: &str) -> bool {
    arg.get_long() == Some(name) || arg.get_all_aliases().unwrap_or_default().contains(&name)
}

impl WeaveNet {
    /// Creates a client for the Weave Net router in this container.
    pub(super) fn of(service: &ContainerSettings) -> Self {
        let given =
            flags(&service.arguments).into_iter().rfind(|(name, _)| name == "http-addr").map(|(_, address)| address);
        let address = variable("WEAVE_HTTP_ADDR").or(given);
        Self { address: address.unwrap_or_else(|| DEFAULT_API_ADDRESS.to_owned()) }
    }

    /// Fetches the addresses that Weave Net has allocated on this host.
    pub(super) async fn owned(&self, report: &Report) -> anyhow::Result<Vec<Allocation>> {
        #[derive(Deserialize)]
        struct List {
            owned: Option<Vec<Allocation>>,
        }
        if report.ipam.is_none() {
            return Ok(Vec::new());
        }
        let list: List = serde_json::from_str(&self.call("GET", "/ip").await?)
            .context("Weave Net's list of addresses cannot be read")?;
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
            let mut response = Vec::new();
            stream.take(MAX_RESPONSE_LEN).read_to_end(&mut response).await?;
            Ok::<_, io::Error>(response)
        };
        let exchanged = timeout(RESPONSE_TIMEOUT, exchange).await;
        let response = exchanged.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).with_context(|| {
            format!(
                "Weave Net does not answer on {address}. It must run while its host is moved: `weave launch` starts it"
            )
        })?;

        let response = String::from_utf8_lossy(&response);
        let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
        let status_line = head.lines().next().unwrap_or_default();
        let code = status_line.split(' ').nth(1);
        if code.is_some_and(|code| code.starts_with('2')) {
            return Ok(body.to_owned());
        }
        let response = format!("{status_line} {}", body.trim());
        bail!("Weave Net on {address} answers {path} with {response:?}")
    }
}
