//! A client for Weave Net's local router: enough for a migration to read its state and register names.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use anyhow::{Context, bail};
use serde::Deserialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Its API address, unless `WEAVE_HTTP_ADDR` overrides it.
pub(super) const USUAL_ADDRESS: &str = "127.0.0.1:6784";
/// Its container, unless `WEAVE_CONTAINER_NAME` says otherwise.
const USUAL_CONTAINER: &str = "weave";
/// How long an answer may take.
const ANSWER: Duration = Duration::from_secs(10);
/// The longest answer, in bytes.
const MAX_ANSWER: u64 = 64 << 20;

/// The address and container of Weave Net's router.
#[derive(Debug, Clone)]
pub(super) struct WeaveNet {
    address: String,
    pub(super) container: String,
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
    pub(super) trusted_subnets: Option<Vec<String>>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Connection {
    address: String,
    state: String,
}

/// Its address allocation state.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Ipam {
    pub(super) range: String,
    pub(super) default_subnet: String,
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

    /// All names that have not been deleted.
    pub(super) fn names(&self) -> impl Iterator<Item = &Name> {
        self.dns
            .iter()
            .flat_map(|dns| dns.entries.iter().flatten())
            .filter(|name| name.tombstone == 0)
    }
}

/// The IP addresses of these `IP:PORT`, sorted and each once.
pub(super) fn ips<'a>(endpoints: impl Iterator<Item = &'a String>) -> Vec<String> {
    let ips: BTreeSet<&str> = endpoints
        .filter_map(|endpoint| endpoint.rsplit_once(':'))
        .map(|(ip, _port)| ip)
        .collect();
    ips.into_iter().map(str::to_owned).collect()
}

impl WeaveNet {
    /// The Weave Net router of this host.
    pub(super) fn of_host() -> Self {
        let variable = |name: &str, usual: &str| {
            std::env::var(name)
                .ok()
                .filter(|value| !value.is_empty())
                .unwrap_or_else(|| usual.to_owned())
        };
        Self {
            address: variable("WEAVE_HTTP_ADDR", USUAL_ADDRESS),
            container: variable("WEAVE_CONTAINER_NAME", USUAL_CONTAINER),
        }
    }

    pub(super) async fn report(&self) -> anyhow::Result<Report> {
        let report = self.call("GET", "/report").await?;
        serde_json::from_str(&report).context("Weave Net's report cannot be read")
    }

    /// Sends a request without a body; returns the body of the answer.
    pub(super) async fn call(&self, method: &str, path: &str) -> anyhow::Result<String> {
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
        let answer = exchanged
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
            .with_context(|| {
                format!("Weave Net does not answer on {address}. It must run while its host is moved: `weave launch` starts it")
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
