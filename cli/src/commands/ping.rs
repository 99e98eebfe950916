//! `weft trace` with one argument: shows the path to a container, service or host, whether it answers, and if not,
//! which step fails.
//!
//! ```text
//!   name ─▶ address ─▶ host ─▶ path ─▶ container
//! ```

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use serde::Serialize;
use thiserror::Error;
use weft_api::Client;
use weft_api::inspection::Inspect;
use weft_api::report::{Connection, ConnectionState, Overlay, Reach, Report};
use weft_api::service::Protocol;
use weft_api::survey::Place;
use weft_linux::container::poller::Poller;
use weft_terminal::output::{micros, ms};
use weft_wire::frame::ETHERNET_HEADER;
use weft_wire::{NetworkKey, PeerName};

use super::{host, network};
use crate::lookup::{Names, Resolved};

const NO_BRIDGE: &str = "cannot send from this host's bridge";
/// The time that a container has to answer one probe.
const PING_TIMEOUT: Duration = Duration::from_secs(3);

/// The result of a successful ping of one container or host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Pong {
    /// The container's address; `None` if a host was pinged.
    pub address: Option<IpAddr>,
    /// The host that was pinged, or that runs the container.
    pub host: String,
    #[serde(flatten)]
    pub path: Path,
    /// Time until the container answered, in microseconds.
    pub answer_us: Option<u64>,
    /// Time until the container answered a frame of the network's maximum size, in microseconds.
    pub full_frame_us: Option<u64>,
    /// The size of the largest frame in bytes, without its Ethernet header.
    pub mtu: u16,
}

/// The path to a host, in words.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Path {
    /// The description in the text of `weft trace`.
    #[serde(skip)]
    pub text: String,
    /// The description in JSON, whose wording scripts parse.
    way: String,
}

impl Pong {
    pub(super) fn line(&self) -> String {
        let host = &self.host;
        let path = &self.path.text;
        match self.address.zip(self.answer_us) {
            Some((address, answer)) => {
                format!("{address} on {host}: answers in {}; {path}", ms(answer))
            }
            None => format!("{host}: {path}"),
        }
    }
}

/// The error for a container that answers its own host, but not this one.
#[derive(Debug, Error)]
#[error(
    "{address} answers on {host}, but not from here: check that UDP port {port} is open between the hosts, and that their firewalls let bridged traffic pass"
)]
pub(super) struct LostBetweenHosts {
    address: IpAddr,
    host: String,
    port: u16,
}

/// Pings all containers of a name or a service, or a host.
///
/// # Errors
/// The name is unknown, the host is unreachable, or a container does not answer.
pub(super) async fn ping(client: &Client, target: &str) -> anyhow::Result<Vec<Pong>> {
    let names = Names::read(client).await?;
    let report = &names.report;
    let addresses = match names.find(&[], target).await? {
        Resolved::Addresses(addresses) => addresses,
        Resolved::Service(service) => names.backends(service, None).map_err(|why| anyhow!(why))?.0.to_vec(),
        Resolved::Host(peer, reach) => {
            return Ok(vec![Pong {
                address: None,
                host: report.router.host_name(peer),
                path: path(report, peer, reach, true)?,
                answer_us: None,
                full_frame_us: None,
                mtu: report.network.mtu,
            }]);
        }
    };
    let mut pongs = Vec::new();
    for ip in addresses {
        pongs.extend(address(client, &names, ip).await?);
    }
    Ok(pongs)
}

/// Pings the containers that have an address.
pub(super) async fn address(client: &Client, names: &Names, address: IpAddr) -> anyhow::Result<Vec<Pong>> {
    let places = client.locate(address).await?.places;
    if places.is_empty() {
        bail!(names.no_container_message(address));
    }
    let mut pongs = Vec::new();
    for place in &places {
        pongs.push(container(client, &names.report, place).await?);
    }
    Ok(pongs)
}

/// Pings one container.
pub(super) async fn container(client: &Client, report: &Report, place: &Place) -> anyhow::Result<Pong> {
    let address = place.address;
    let host = place.nickname.clone();
    let mtu = report.network.mtu;
    let may_be_fast = place.network == NetworkKey::Default
        || host::fastdp_networks(client, place.peer).await.contains(&place.network);
    let path = path(report, place.peer, place.reachable, may_be_fast)?;
    let Some(bridge) = &place.bridge else {
        let network = network::name(&place.network);
        bail!(
            "{address} is in the network {network}, which this host is not in: only containers of that network reach it (`weft attach --network {network}`)"
        );
    };

    let poller = Poller::open(bridge, place.mac, address).await.context(NO_BRIDGE)?;
    let poll = async |len| poller.poll(len, PING_TIMEOUT).await.context(NO_BRIDGE);
    let Some(answer) = poll(0).await? else {
        return Err(why_silent(client, place).await?);
    };
    let full = poll(usize::from(mtu) + ETHERNET_HEADER).await?.with_context(|| {
        format!("{address} answers, but packets of {mtu} bytes are lost on the way to {host}: `weft check` shows the MTU between the hosts")
    })?;
    Ok(Pong {
        address: Some(address),
        host,
        path,
        answer_us: Some(micros(answer)),
        full_frame_us: Some(micros(full)),
        mtu,
    })
}

/// Finds out from a container's own host why the container has not answered, and returns the error to print.
async fn why_silent(client: &Client, place: &Place) -> anyhow::Result<anyhow::Error> {
    let address = place.address;
    let host = place.nickname.clone();
    let request = Inspect { container: address, protocol: Protocol::Tcp, connection: None };
    let inspected = client.inspect(&request).await;
    if inspected.as_ref().is_ok_and(|seen| !seen.answers) {
        return Ok(anyhow!(
            "{address} does not answer, even on its own host {host}: check that its interface is up, and its firewall"
        ));
    }
    // The router may have noticed more by now.
    let report = client.status().await?;
    let known = report.router.hosts().find(|(id, ..)| *id == place.peer);
    path(&report, place.peer, known.map_or(Reach::Unreachable, |(.., reach)| reach), false)?;
    Ok(match inspected {
        Ok(_) => {
            let port = report.router.port;
            LostBetweenHosts { address, host, port }.into()
        }
        Err(error) => {
            anyhow!("{address} on {host} does not answer, and {error}: run `weft check` to diagnose the hosts")
        }
    })
}

/// Describes the path to a host, for a network that `may_be_fast` or else stays off the fast datapath.
///
/// # Errors
/// The host is unreachable.
fn path(report: &Report, peer: PeerName, reach: Reach, may_be_fast: bool) -> anyhow::Result<Path> {
    let router = &report.router;
    let links = |to: PeerName| router.connections.iter().filter(move |c| c.peer == Some(to));
    let (mut text, mut way, next_hop) = match reach {
        Reach::Us => ("on this host".to_owned(), "on this host".to_owned(), None),
        Reach::Direct => ("direct".to_owned(), "direct".to_owned(), Some(peer)),
        Reach::Via(via) => {
            let name = router.host_name(via);
            (format!("via {name}"), format!("by way of {name}"), Some(via))
        }
        Reach::Unreachable => {
            let why =
                links(peer).map(|c| c.info.as_str()).find(|info| !info.is_empty()).unwrap_or("is weft running on it?");
            bail!("{} is down or unreachable: {why}", router.host_name(peer));
        }
    };

    let is_up = |link: &&Connection| link.state == ConnectionState::Established;
    if let Some(link) = next_hop.and_then(|hop| links(hop).find(is_up)) {
        let (transport, manner) = match link.overlay {
            Some(Overlay::Fastdp) if may_be_fast && reach == Reach::Direct => ("fastdp", "by the kernel (fastdp)"),
            Some(Overlay::Fastdp) => ("encrypted", "encrypted"),
            Some(Overlay::Udp) | None => (host::transport(link), "encrypted"),
        };
        text += &format!(", {transport}");
        way += &format!(", {manner}");
        if let Some(rtt) = link.rtt_us.map(ms) {
            text += &format!(", rtt {rtt}");
            way += &format!(", {rtt} away");
        }
        if let Some(mtu) = link.mtu {
            text += &format!(", MTU {mtu}");
            way += &format!(", frames up to {mtu} bytes unsplit");
        }
    }

    // Add the reason if the path uses TCP or a detour.
    let degraded_link = links(peer).find(is_up).filter(|link| link.over_tcp || next_hop != Some(peer));
    if let Some(link) = degraded_link {
        let why = match link.info.as_str() {
            "" => "the direct path is slower, or loses packets",
            info => info,
        };
        text += &format!("; {why}");
        way += &format!("; {why}");
    }
    Ok(Path { text, way })
}

#[cfg(test)]
mod tests {
    use weft_status::testing::busy;

    use super::*;

    #[test]
    fn path_description_matches_the_reachability_of_each_host() {
        let report = busy();
        for (peer, nickname, reach) in report.router.hosts() {
            match (reach, path(&report, peer, reach, true)) {
                (Reach::Us, Ok(path)) => assert_eq!(path.way, "on this host"),
                (Reach::Direct, Ok(path)) => assert!(path.way.starts_with("direct"), "{path:?}"),
                (Reach::Via(_), Ok(path)) => {
                    assert!(path.text.starts_with("via host") && path.way.starts_with("by way of host"));
                }
                (Reach::Unreachable, Err(error)) => {
                    assert!(error.to_string().starts_with(nickname), "{error}");
                }
                (reach, other) => panic!("{reach:?}: {other:?}"),
            }
        }
    }
}
