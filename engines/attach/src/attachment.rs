//! Creates one container interface, between the two router calls that record it and confirm it.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use weft_api::endpoint::{self, Attach, Attached};
use weft_api::interface::InterfaceOptions;
use weft_api::policy::selectable;
use weft_api::{CallError, Cidr, Client, ContainerId, restart};
use weft_linux::container::attach::{AttachError as InterfaceError, AttachSpec, Attached as Interface, InterfaceView};
use weft_linux::container::gateway_routes::{self, Routes};
use weft_linux::net::netns::NetNs;
use weft_wire::MacAddr;

use super::bandwidth::{BANDWIDTH_LABEL, parse_bandwidth};
use super::error::AttachError;
use super::ifname::{IFNAME, host_ifname, is_ifname};
use super::obtain;

/// The time that a router which has lost a container's record gets to reserve the addresses again, in milliseconds.
const RECLAIM_TIMEOUT_MS: u64 = 5_000;

/// A subnet and its next hop.
pub(crate) type Route = (Cidr, IpAddr);

/// The settings of a new container interface that are applied locally and not sent to the router.
#[derive(Debug)]
pub struct InterfaceRequest<'a> {
    /// The container that gets the interface.
    pub container: &'a ContainerId,
    /// The addresses that the container holds already.
    pub held: Vec<Cidr>,
    /// The container's network namespace.
    pub ns: &'a NetNs,
    /// The interface's name in the container.
    pub ifname: String,
    /// The MAC address if the interface has to be created; `None` chooses a random one.
    pub mac: Option<MacAddr>,
    /// The options of the interface.
    pub options: InterfaceOptions,
    /// True if the bridge may send the container's frames back to the container (hairpin mode).
    pub hairpin: bool,
}

/// An attachment that the router has recorded. It ends with [`confirm`](Self::confirm) or [`undo`](Self::undo).
#[derive(Debug)]
pub struct Attachment<'a> {
    client: &'a Client,
    wanted: InterfaceRequest<'a>,
    request: Attach,
    /// The interface as it will be, with the addresses that it had before.
    interface: endpoint::Interface,
    /// The container's links before the attach.
    views: Vec<InterfaceView>,
    /// The router's answer, and further notes for the user.
    pub attached: Attached,
    /// True if the interface may have been changed, so that a rollback has to restore it.
    is_touched: bool,
}

impl<'a> Attachment<'a> {
    /// Asks the router to record the interface and assign its addresses. The interface must not exist until its
    /// policies are in force.
    pub async fn begin(
        client: &'a Client,
        mut wanted: InterfaceRequest<'a>,
        mut request: Attach,
    ) -> Result<Self, AttachError> {
        let views = weft_linux::container::attach::inspect(wanted.ns, "").await?;
        let port = host_ifname(wanted.container, &request.network, wanted.ns.inode().map_err(AttachError::Namespace)?);
        let interface = match views.iter().find(|view| view.name == wanted.ifname) {
            Some(view) => endpoint::Interface::new(view.mac, port, addresses_of(view).map(Cidr::addr).collect()),
            None => endpoint::Interface::new(wanted.mac.map_or_else(random_mac, Ok)?, port, Vec::new()),
        };
        if wanted.options.bandwidth.is_none() && interface.addresses.is_empty() {
            wanted.options.bandwidth = bandwidth_by_label(request.labels.engine.as_ref())?;
        }

        request.interface = Some(interface.clone());
        request.labels.engine = request.labels.engine.map(selectable);
        let attached = obtain::send(client, wanted.container, &request, &wanted.held).await?;
        Ok(Self { client, wanted, request, interface, views, attached, is_touched: false })
    }

    /// Creates the interface with its addresses and extra routes, completely or not at all.
    pub async fn create_interface(&mut self, routes: Vec<Route>) -> Result<Interface, AttachError> {
        self.refuse_same_subnet()?;
        let result = weft_linux::container::attach::attach(self.wanted.ns, &self.interface_spec(routes)).await;
        // A foreign interface has none of our configuration and must be left alone.
        self.is_touched = !matches!(result, Err(InterfaceError::Foreign { .. }));
        let created = result?;

        // An interface that was attached under another id before keeps its port.
        self.interface.port.clone_from(&created.host_ifname);
        self.route_through_gateways().await;
        Ok(created)
    }

    /// Confirms to the router that the interface exists. A router that restarted after [`begin`](Self::begin) has
    /// dropped the interface from the record, and records it again.
    pub async fn confirm(&self, at_restart: Option<restart::Attachment>) -> Result<(), AttachError> {
        let mut request = self.request.clone().made(&self.attached.addresses);
        request.interface = Some(self.interface.clone());
        request.timeout_ms = Some(RECLAIM_TIMEOUT_MS);
        request.at_restart = at_restart;
        match self.client.attach(self.wanted.container, &request).await {
            Err(refusal @ CallError::Refused { .. }) => Err(refusal.into()),
            // The next router finds the interface when it starts.
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Removes what this attachment added to the interface and to the router's record, and nothing else.
    pub async fn undo(&self) {
        let InterfaceRequest { container, held, ns, ifname, .. } = &self.wanted;
        if self.is_touched {
            let mut added = self.attached.addresses.clone();
            added.retain(|cidr| !held.contains(cidr) && !self.interface.addresses.contains(&cidr.addr()));
            // If this fails, the interface goes with its namespace.
            let _ = weft_linux::container::attach::detach(ns, ifname, Some(&added)).await;
        }
        obtain::undo(self.client, container, held).await;
    }

    /// Installs the container's gateway routes before its first packet. The router maintains them afterwards, and
    /// installs them if this fails.
    async fn route_through_gateways(&mut self) {
        let routes: Routes = self.attached.routes.iter().map(|route| (route.to, route.via)).collect();
        if routes.is_empty() {
            return;
        }
        if let Err(error) = gateway_routes::set(self.wanted.ns, routes).await {
            self.attached.notes.push(format!("the container does not use its gateway yet: {error}"));
        }
    }

    /// Fails if another of weft's interfaces in the container is in the subnet of a new address: only one of the two
    /// would be used.
    fn refuse_same_subnet(&self) -> Result<(), AttachError> {
        let ours = self.views.iter().filter(|view| view.name.starts_with(IFNAME));
        let taken: Vec<Cidr> = ours.clone().flat_map(addresses_of).collect();
        for view in ours.filter(|view| is_ifname(&view.name) && view.name != self.wanted.ifname) {
            let mut addresses = self.attached.addresses.iter().copied();
            if let Some(wanted) = addresses.find(|wanted| addresses_of(view).any(|existing| existing.overlaps(*wanted)))
            {
                return Err(AttachError::SameSubnet { wanted, ifname: view.name.clone(), free: free_subnet(&taken) });
            }
        }
        Ok(())
    }

    fn interface_spec(&self, routes: Vec<Route>) -> AttachSpec {
        let network = &self.attached.network;
        AttachSpec {
            bridge: network.bridge.clone(),
            host_ifname: self.interface.port.clone(),
            ifname: self.wanted.ifname.clone(),
            mac: self.interface.mac,
            addresses: self.attached.addresses.clone(),
            mtu: network.mtu.into(),
            trains: !network.fast,
            options: self.wanted.options,
            resolver: network.dns,
            routes,
            // The router recognises by this alias that the container still has an interface.
            alias: self.wanted.container.to_string(),
            hairpin: self.wanted.hairpin,
        }
    }
}

fn bandwidth_by_label(labels: Option<&BTreeMap<String, String>>) -> Result<Option<u64>, AttachError> {
    labels.and_then(|labels| labels.get(BANDWIDTH_LABEL)).map(|text| parse_bandwidth(text)).transpose()
}

/// Returns a MAC address of 46 random bits, locally administered and unicast.
fn random_mac() -> Result<MacAddr, getrandom::Error> {
    let mut bytes = [0; 6];
    getrandom::fill(&mut bytes)?;
    let [first, ..] = &mut bytes;
    *first = (*first & !1) | 2;
    Ok(MacAddr::from_bytes(bytes))
}

/// Returns the IP addresses of an interface.
pub fn addresses_of(view: &InterfaceView) -> impl Iterator<Item = Cidr> {
    view.addresses.iter().copied()
}

/// Suggests a subnet `10.N.0.0/16` that overlaps none of a container's addresses, for use in an error message.
fn free_subnet(taken: &[Cidr]) -> Cidr {
    (50..=250)
        .map(private_subnet)
        .find(|subnet| !taken.iter().any(|address| address.overlaps(*subnet)))
        .unwrap_or_else(|| private_subnet(50))
}

fn private_subnet(second_byte: u8) -> Cidr {
    Cidr::of(Ipv4Addr::new(10, second_byte, 0, 0).into(), 16)
}
