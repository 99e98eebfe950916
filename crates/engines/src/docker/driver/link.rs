//! An endpoint's interface: a veth pair made in the host's namespace, one end on the bridge; dockerd
//! moves the other into the container.
//!
//! Both names are derived from the endpoint's id, so an end left behind by a crash can be found. The host's end has
//! weft's usual prefix, so `weft reset` finds it too.
//!
//! The note on the host's end lists the endpoint's addresses, and is a [`SandboxNote`] once a container has joined.
//! The note on the container's end records what Docker will configure, so that it can
//! be restored.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use weft_api::Cidr;
use weft_linux::container::attach::by_engine::{expect_addresses, expect_routes};
use weft_linux::container::sandboxes::SandboxNote;
use weft_linux::switch::fdb::fdb_keep;
use weft_linux::{Netlink, NetlinkError};
use weft_wire::MacAddr;

use super::{PluginError, Role};
use crate::attach::{HOST_PREFIX, overlap};

/// What the container's ends begin with while they are on the host.
const GUEST_PREFIX: &str = "weftpg";
/// How many digits of an endpoint's id are in the names: all that fit, 36 bits.
const DIGITS: usize = 9;

/// The names of both ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Ends {
    pub(super) host: String,
    pub(super) guest: String,
}

impl Ends {
    /// Those of an endpoint.
    pub(super) fn of(endpoint: &str) -> Result<Self, PluginError> {
        let digits = endpoint.get(..DIGITS).unwrap_or(endpoint);
        if digits.is_empty() || !digits.bytes().all(|c| c.is_ascii_alphanumeric()) {
            return Err(PluginError::Endpoint(endpoint.to_owned()));
        }
        Ok(Self { host: format!("{HOST_PREFIX}{digits}"), guest: format!("{GUEST_PREFIX}{digits}") })
    }

    /// Makes the pair, in the place of one that may be there. The note at the host's end says which
    /// addresses are the endpoint's, as long as there is an interface that may have them.
    pub(super) async fn make(
        &self,
        bridge: &str,
        mtu: u16,
        mac: MacAddr,
        addresses: &[Cidr],
    ) -> Result<(), PluginError> {
        let links = Netlink::new()?;
        if !links.exists(bridge).await? {
            return Err(PluginError::NoBridge(bridge.to_owned()));
        }
        links.del_link(&self.host).await?;
        links.add_veth(&self.host, &self.guest).await?;
        let done = async {
            let texts: Vec<String> = addresses.iter().map(Cidr::to_string).collect();
            links.set_note(&self.host, &texts.join(" ")).await?;
            for end in [&self.host, &self.guest] {
                links.set_mtu(end, mtu.into()).await?;
            }
            links.set_no_own_addresses(&self.host).await?;
            links.allow_big_tcp(&self.host).await;
            links.set_master(&self.host, bridge).await?;
            links.set_up(&self.host).await?;
            expect_addresses(&links, &self.guest, mac, mtu.into(), addresses).await?;
            fdb_keep(&links, mac, &self.host).await
        };
        let done = done.await;
        if done.is_err() {
            // What is left is replaced by the next try, or removed with the endpoint.
            let _ = links.del_link(&self.host).await;
        }
        Ok(done?)
    }

    /// Notes whose interface it becomes, by the container's sandbox; says whether that has another one of
    /// ours, and which addresses this one has. `None` if there is no such pair.
    pub(super) async fn join(&self, sandbox: &str, role: Role) -> Result<Option<(bool, Vec<Cidr>)>, PluginError> {
        let links = Netlink::new()?;
        let Some(note) = links.note(&self.host).await? else {
            return Ok(None);
        };
        let addresses: Vec<Cidr> = noted_addresses(&note).collect();
        if sandbox.is_empty() {
            return Ok(Some((false, addresses)));
        }
        let of_sandbox = format!("{sandbox} ");
        let ends = links.list_noted(&of_sandbox).await?;
        for end in ends.iter().filter(|end| **end != self.host) {
            // dockerd would refuse the second route, and not say what to do.
            let other = links.note(end).await?.unwrap_or_default();
            if let Some(has) = noted_addresses(&other).find(|has| addresses.iter().any(|new| overlap(*has, *new))) {
                return Err(PluginError::NetworksOverlap(has.subnet()));
            }
        }
        if !note.starts_with(&of_sandbox) {
            let note =
                SandboxNote { key: sandbox.to_owned(), addresses: addresses.clone(), is_local: role == Role::Host };
            links.set_note(&self.host, &note.to_string()).await?;
        }
        Ok(Some((ends.iter().any(|end| *end != self.host), addresses)))
    }

    /// Notes which routes Docker will give the container's end, for whoever puts them back.
    pub(super) async fn expect_routes(&self, multicast: bool, dns: Option<Ipv4Addr>) -> Result<(), PluginError> {
        Ok(expect_routes(&Netlink::new()?, &self.guest, multicast, dns).await?)
    }

    /// Takes the pair away, wherever the container's end is by then.
    pub(super) async fn remove(&self) -> Result<(), PluginError> {
        Ok(Netlink::new()?.del_link(&self.host).await?)
    }
}

/// What the host's end of an endpoint's interface is called; none if the id cannot be one.
pub fn host_end(endpoint: &str) -> Option<String> {
    Some(Ends::of(endpoint).ok()?.host)
}

/// The addresses of all endpoints there are, of whatever network.
pub(crate) async fn addresses_in_use() -> Result<BTreeSet<IpAddr>, NetlinkError> {
    let notes = Netlink::new()?.list_notes(HOST_PREFIX).await?;
    let addresses = notes.iter().flat_map(|note| noted_addresses(note));
    Ok(addresses.map(Cidr::addr).collect())
}

fn noted_addresses(note: &str) -> impl Iterator<Item = Cidr> {
    note.split(' ').filter_map(|word| word.parse().ok())
}
