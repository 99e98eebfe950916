//! `weft ping`: shows the path to a container or host, whether it answers, and if not, which step fails.
//!
//! ```text
//!   name ─▶ address ─▶ host ─▶ path ─▶ container
//! ```
//!
//! The container itself is probed, with a unicast poll from this host's bridge, so the reply travels the same path as
//! frames between containers.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use clap::Args;
use serde::Serialize;
use tokio::time::timeout;
use weft_api::Client;
use weft_api::project::Claim;
use weft_api::report::{Connection, ConnectionState, Overlay, Peer, Reach, Report};
use weft_api::survey::Place;
use weft_linux::Netlink;
use weft_linux::attach::inspect;
use weft_linux::netns::NetNs;
use weft_linux::packet::{PacketReceiver, PacketSender};
use weft_wire::frame::ETHERNET_HEADER;
use weft_wire::{Frame, MacAddr, PeerName, unicast_poll};

use crate::caller::{Caller, Done, Missing};
use crate::output::{lines, ms};

/// Arguments of `ping`.
#[derive(Debug, Clone, Args)]
pub struct PingArgs {
    /// Name or address of a container, or name of a host
    #[arg(value_name = "NAME")]
    pub(super) target: String,
}

pub(super) async fn run(caller: &mut Caller, target: &str) -> Done {
    let pongs = ping(&caller.client, target).await?;
    caller.show(&pongs, |pongs| lines(pongs))
}

/// One container or host that answered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Pong {
    /// The address; none for a host.
    pub address: Option<IpAddr>,
    /// The host it is, or is on.
    pub host: String,
    /// The path that frames take.
    pub way: String,
    /// Time until the container answered, in microseconds.
    pub answer_us: Option<u64>,
    /// The same for a frame of the network's maximum size.
    pub full_frame_us: Option<u64>,
    /// Bytes of such a frame, without its Ethernet header.
    pub mtu: u16,
}

impl Display for Pong {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { host, way, mtu, .. } = self;
        let Some((address, answer)) = self.address.zip(self.answer_us) else {
            return write!(f, "{host}: {way}");
        };
        write!(f, "{address} on {host}: answers in {}", ms(answer))?;
        if let Some(full) = self.full_frame_us {
            write!(f, ", a frame of {mtu} bytes in {}", ms(full))?;
        }
        write!(f, "; {way}")
    }
}

/// What was asked for.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PingTarget<'a> {
    Addresses(Vec<IpAddr>),
    Host(&'a Peer),
}

/// Pings a container by name or address, or a host by name.
///
/// # Errors
/// The step that fails.
pub(crate) async fn ping(client: &Client, target: &str) -> anyhow::Result<Vec<Pong>> {
    let report = client.status().await?;
    let addresses = match find(&report, target) {
        Some(PingTarget::Addresses(addresses)) => addresses,
        Some(PingTarget::Host(peer)) => return Ok(vec![host(&report, peer)?]),
        None => return Err(missing(&report, target)),
    };
    let mut pongs = Vec::new();
    for address in addresses {
        let located = client.locate(address).await?;
        if located.places.is_empty() {
            bail!(nobody(address));
        }
        for place in &located.places {
            pongs.push(container(&report, place).await?);
        }
    }
    Ok(pongs)
}

/// The message for an address that no container has.
pub(crate) fn nobody(address: IpAddr) -> String {
    format!(
        "no container has the address {address}: it has stopped, or was never attached; `weft ps` on its host lists the attached ones"
    )
}

/// The error for an unknown name.
pub(crate) fn unknown(name: &str) -> anyhow::Error {
    let text = format!(
        "no container and no host is called {name}: `weft dns list` lists all names, `weft host list` all hosts"
    );
    Missing(text).into()
}

/// The error for a target that is not found: it may be a host that is gone but still owns addresses.
fn missing(report: &Report, target: &str) -> anyhow::Error {
    let mut owners = report.all_pools().flat_map(|ipam| &ipam.owners);
    if owners.any(|owner| !owner.reachable && owner.nickname == target) {
        return anyhow!("{target} is not reached: no route leads there: is weft running on it?");
    }
    unknown(target)
}

/// Resolves a target as an address, then as a name, then as a host.
pub(crate) fn find<'a>(report: &'a Report, target: &str) -> Option<PingTarget<'a>> {
    if let Ok(address) = target.parse() {
        return Some(PingTarget::Addresses(vec![address]));
    }
    let wanted = target.trim_end_matches('.').to_lowercase();
    let domain = report.dns.as_ref().map_or("", |dns| &dns.domain);
    let full = format!("{wanted}.{}", domain.trim_end_matches('.'));
    let entries = report.dns.iter().flat_map(|dns| &dns.entries);
    let named = entries.filter(|entry| {
        let name = entry.name.trim_end_matches('.').to_lowercase();
        name == wanted || name == full
    });
    let addresses: Vec<IpAddr> = named.map(|entry| entry.address).collect();
    if !addresses.is_empty() {
        return Some(PingTarget::Addresses(addresses));
    }
    let mut peers = report.router.peers.iter();
    let peer = peers
        .find(|peer| peer.nickname.to_lowercase() == wanted || peer.name.to_string() == wanted)?;
    Some(PingTarget::Host(peer))
}

/// The addresses of a container, by its name or one of them.
///
/// # Errors
/// There is none, or it is a host.
pub(crate) fn addresses(report: &Report, target: &str) -> anyhow::Result<Vec<IpAddr>> {
    match find(report, target) {
        Some(PingTarget::Addresses(addresses)) => Ok(addresses),
        Some(PingTarget::Host(_)) => {
            bail!("{target} is a host: name a container, or its address")
        }
        None => Err(unknown(target)),
    }
}

/// The addresses of a container, by the name or address that the container at `client` uses for it.
///
/// # Errors
/// As [`addresses`]; or the client's Compose project has the name, but no container with it runs.
pub(crate) fn addresses_for(
    report: &Report,
    client: &[IpAddr],
    target: &str,
) -> anyhow::Result<Vec<IpAddr>> {
    let Some(dns) = &report.dns else {
        return addresses(report, target);
    };
    let domain = dns.domain.trim_end_matches('.');
    let claims: BTreeSet<Claim> = dns
        .entries
        .iter()
        .filter_map(|entry| Claim::parse(&entry.name, domain))
        .collect();
    let own: Vec<&str> = dns
        .entries
        .iter()
        .filter(|entry| client.contains(&entry.address))
        .map(|entry| entry.name.trim_end_matches('.'))
        .collect();
    let is_own = |claim: &&Claim| own.contains(&claim.qualified(domain).as_str());
    let name = target.trim_end_matches('.').to_lowercase();
    let name = name.strip_suffix(&format!(".{domain}")).unwrap_or(&name);
    let claim = claims.iter().find(is_own).map(|own| Claim {
        project: own.project.clone(),
        name: name.to_owned(),
    });
    match claim.filter(|claim| claims.contains(claim)) {
        None => addresses(report, target),
        Some(claim) => addresses(report, &claim.qualified(domain)).map_err(|_| {
            let project = claim.project;
            Missing(format!(
                "{target} of the project {project} is not running on weft's network: start it"
            ))
            .into()
        }),
    }
}

fn host(report: &Report, peer: &Peer) -> anyhow::Result<Pong> {
    Ok(Pong {
        address: None,
        way: way(report, peer.name, &peer.nickname, peer.reachable)?,
        host: peer.nickname.clone(),
        answer_us: None,
        full_frame_us: None,
        mtu: report.network.mtu,
    })
}

pub(crate) async fn container(report: &Report, place: &Place) -> anyhow::Result<Pong> {
    let (address, host, mtu) = (place.address, place.nickname.clone(), report.network.mtu);
    let way = way(report, place.peer, &host, place.reachable)?;
    let Some(bridge) = &place.bridge else {
        let network = &place.network;
        bail!(
            "{address} is in the network {network}, which this host is not in: containers reach it that are in it, too (`weft attach --network {network}`)"
        );
    };
    let poller = Poller::open(bridge, place).await.context(NO_BRIDGE)?;
    let answer =
        poller.poll(0).await.context(NO_BRIDGE)?.with_context(|| {
            format!("{address} does not answer, though frames get to {host}: has the container stopped, or is its interface down? See `weft ps` on {host}")
        })?;
    let full = poller
        .poll(usize::from(mtu) + ETHERNET_HEADER)
        .await
        .context(NO_BRIDGE)?
        .with_context(|| format!("{address} answers, but frames of {mtu} bytes are lost on the way to {host}: a link between the hosts is narrower; launch all hosts with a smaller --mtu"))?;
    Ok(Pong {
        address: Some(address),
        host,
        way,
        answer_us: Some(micros(answer)),
        full_frame_us: Some(micros(full)),
        mtu,
    })
}

/// Describes the path that frames take to a host.
fn way(report: &Report, peer: PeerName, host: &str, reach: Reach) -> anyhow::Result<String> {
    let connections = &report.router.connections;
    let links = |to: PeerName| connections.iter().filter(move |c| c.peer == Some(to));
    let (route, next_hop) = match reach {
        Reach::Us => return Ok("on this host".to_owned()),
        Reach::Direct => ("direct".to_owned(), peer),
        Reach::Via(via) => (format!("by way of {}", report.router.host_name(via)), via),
        Reach::Unreachable => {
            let why = links(peer)
                .map(|c| c.info.as_str())
                .find(|info| !info.is_empty())
                .unwrap_or("no route leads there; is weft running on it?");
            bail!("{host} is not reached: {why}");
        }
    };
    let link = links(next_hop)
        .find(|c| c.state == ConnectionState::Established)
        .map(describe)
        .unwrap_or_default();
    Ok(format!("{route}, {link}"))
}

fn describe(link: &Connection) -> String {
    let mut text = match link.overlay {
        Some(Overlay::Fastdp) => "by the kernel (fastdp)".to_owned(),
        Some(Overlay::Udp) | None => "encrypted".to_owned(),
    };
    if let Some(rtt) = link.rtt_us {
        text += &format!(", {} away", ms(rtt));
    }
    if let Some(mtu) = link.mtu {
        text += &format!(", frames up to {mtu} bytes unsplit");
    }
    text
}

/// Polls one container from this host's bridge.
struct Poller {
    sender: PacketSender,
    receiver: PacketReceiver,
    index: u32,
    mac: MacAddr,
    owner: MacAddr,
    address: IpAddr,
}

impl Poller {
    async fn open(bridge: &str, place: &Place) -> anyhow::Result<Self> {
        let index = Netlink::new()?.link_index(bridge).await?;
        let links = inspect(&NetNs::current()?, bridge).await?;
        let link = links.into_iter().find(|link| link.name == bridge);
        let address = place.address;
        Ok(Self {
            sender: PacketSender::new()?,
            receiver: PacketReceiver::open(index, unicast_poll::ethertype(address))?,
            index,
            mac: link.context("it is gone")?.mac,
            owner: place.mac,
            address,
        })
    }

    /// How long the answer to a frame of `len` bytes took, if one came.
    async fn poll(&self, len: usize) -> std::io::Result<Option<Duration>> {
        let frame = unicast_poll::poll(self.mac, self.owner, self.address, len);
        for _ in 0..ATTEMPTS {
            let begin = Instant::now();
            self.sender.send(self.index, &frame)?;
            if timeout(ANSWER_TIMEOUT, self.answer()).await.is_ok() {
                return Ok(Some(begin.elapsed()));
            }
        }
        Ok(None)
    }

    async fn answer(&self) {
        let mut buf = [0; 2048];
        while let Ok(len) = self.receiver.next(&mut buf).await {
            let frame = buf
                .get(..len)
                .and_then(|bytes| Frame::new_checked(bytes).ok());
            if frame.is_some_and(|frame| unicast_poll::is_reply(&frame, self.address)) {
                return;
            }
        }
        std::future::pending().await
    }
}

pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

const NO_BRIDGE: &str = "cannot send from this host's bridge";
/// The number of polls before a container counts as unresponsive, and the timeout of each.
const ATTEMPTS: u32 = 3;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{busy, peer};

    #[test]
    fn addresses_names_and_hosts_are_told_apart() {
        let report = busy();
        let address = |text: &str| Some(PingTarget::Addresses(vec![text.parse().unwrap()]));
        assert_eq!(find(&report, "10.9.9.9"), address("10.9.9.9"));
        let entry = &report.dns.as_ref().unwrap().entries[0];
        for typed in [entry.name.clone(), entry.name.to_uppercase()] {
            let Some(PingTarget::Addresses(found)) = find(&report, &typed) else {
                panic!("{typed}");
            };
            assert!(found.contains(&entry.address));
        }
        let Some(PingTarget::Host(found)) = find(&report, "HOST2") else {
            panic!("there is a host2");
        };
        assert_eq!(found.name, peer(2));
        assert_eq!(find(&report, "nothing"), None);
    }

    #[test]
    fn the_way_is_named_and_so_is_what_is_in_it() {
        let report = busy();
        for known in &report.router.peers {
            match (known.reachable, host(&report, known)) {
                (Reach::Us, Ok(pong)) => assert_eq!(pong.way, "on this host"),
                (Reach::Direct, Ok(pong)) => assert!(pong.way.starts_with("direct, "), "{pong}"),
                (Reach::Via(_), Ok(pong)) => assert!(pong.way.contains("by way of host"), "{pong}"),
                (Reach::Unreachable, Err(error)) => {
                    assert!(error.to_string().starts_with(&known.nickname), "{error}");
                }
                (reach, other) => panic!("{reach:?}: {other:?}"),
            }
        }
    }
}
