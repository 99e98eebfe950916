//! Creates one container interface between the two calls by which the router keeps its record.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use weft_api::endpoint::{self, Attach, Attached};
use weft_api::policy::selectable;
use weft_api::{CallError, Cidr, Client, ContainerId, restart};
use weft_linux::container::attach::{AttachError as InterfaceError, AttachSpec, Attached as Interface, InterfaceView};
use weft_linux::container::gateway_routes::{self, Routes};
use weft_linux::net::netns::NetNs;
use weft_wire::MacAddr;

use super::bandwidth::{BANDWIDTH_LABEL, bits};
use super::error::AttachError;
use super::ifname::{IFNAME, host_ifname, is_ifname};
use super::obtain;

/// How long a router that has lost a container's record may take to give it its addresses again, in milliseconds.
const RECLAIM_TIMEOUT_MS: u64 = 5_000;

/// A subnet and its next hop.
pub(crate) type Route = (Cidr, IpAddr);

/// The interface that is wanted, as far as the router need not know it.
#[derive(Debug)]
pub(crate) struct InterfaceRequest<'a> {
    pub(crate) container: &'a ContainerId,
    /// The addresses that the container holds already.
    pub(crate) held: Vec<Cidr>,
    pub(crate) ns: &'a NetNs,
    /// Its name in the container.
    pub(crate) ifname: String,
    /// Its MAC if it is made anew; none = one drawn at random.
    pub(crate) mac: Option<MacAddr>,
    /// Whether multicast leaves by it.
    pub(crate) multicast_route: bool,
    /// Whether the container gets a route to the resolver.
    pub(crate) dns: bool,
    /// Bits a second; none = what its label says.
    pub(crate) bandwidth: Option<u64>,
    /// Whether frames that it sends may come back to it.
    pub(crate) hairpin: bool,
}

/// An attachment that the router has recorded. It ends with [`confirm`](Self::confirm) or [`undo`](Self::undo).
#[derive(Debug)]
pub(crate) struct Attachment<'a> {
    client: &'a Client,
    wanted: InterfaceRequest<'a>,
    request: Attach,
    /// The interface as it will be, with the addresses that it had before.
    interface: endpoint::Interface,
    /// The container's links before the attach.
    views: Vec<InterfaceView>,
    /// The router's answer, and further notes for the user.
    pub(crate) attached: Attached,
    /// Whether the interface may have been changed.
    is_touched: bool,
}

impl<'a> Attachment<'a> {
    /// Has the router record the interface. The interface must not exist until its policies are in force.
    pub(crate) async fn begin(
        client: &'a Client,
        mut wanted: InterfaceRequest<'a>,
        mut request: Attach,
    ) -> Result<Self, AttachError> {
        let views = weft_linux::container::attach::inspect(wanted.ns, "").await?;
        let port = host_ifname(wanted.container, &request.network, wanted.ns.inode().map_err(AttachError::Namespace)?);
        let interface = match views.iter().find(|view| view.name == wanted.ifname) {
            Some(view) => endpoint::Interface::new(view.mac, port, addresses_of(view).map(Cidr::addr).collect()),
            None => endpoint::Interface::new(wanted.mac.map_or_else(draw_mac, Ok)?, port, Vec::new()),
        };
        if wanted.bandwidth.is_none() && interface.addresses.is_empty() {
            wanted.bandwidth = bandwidth_by_label(request.labels.engine.as_ref())?;
        }
        request.interface = Some(interface.clone());
        request.labels.engine = request.labels.engine.map(selectable);
        let attached = obtain::send(client, wanted.container, &request, &wanted.held).await?;
        Ok(Self { client, wanted, request, interface, views, attached, is_touched: false })
    }

    /// Makes the interface with its addresses and further routes, whole or not at all.
    pub(crate) async fn make(&mut self, routes: Vec<Route>) -> Result<Interface, AttachError> {
        self.refuse_same_subnet()?;
        let made = weft_linux::container::attach::attach(self.wanted.ns, &self.interface_spec(routes)).await;
        // A foreign interface has none of our configuration and must be left alone.
        self.is_touched = !matches!(made, Err(InterfaceError::Foreign { .. }));
        let made = made?;
        // An interface that was attached under another id before keeps its port.
        self.interface.port.clone_from(&made.host_ifname);
        self.route_through_gateways().await;
        Ok(made)
    }

    /// Tells the router that the interface is there. One that has restarted meanwhile has dropped it from the record.
    pub(crate) async fn confirm(&self, at_restart: Option<restart::Attachment>) -> Result<(), AttachError> {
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

    /// Takes back what this attachment has added to the interface and to the record, and nothing else.
    pub(crate) async fn undo(&self) {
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

    /// Two interfaces in one subnet, but on two networks, would leave one of them without use.
    fn refuse_same_subnet(&self) -> Result<(), AttachError> {
        let ours = self.views.iter().filter(|view| view.name.starts_with(IFNAME));
        let taken: Vec<Cidr> = ours.clone().flat_map(addresses_of).collect();
        for view in ours.filter(|view| is_ifname(&view.name) && view.name != self.wanted.ifname) {
            let mut addresses = self.attached.addresses.iter().copied();
            if let Some(wanted) = addresses.find(|wanted| addresses_of(view).any(|there| overlap(there, *wanted))) {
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
            multicast_route: self.wanted.multicast_route,
            dns: network.dns.filter(|_| self.wanted.dns),
            bandwidth: self.wanted.bandwidth,
            routes,
            // By this note the router sees that the container still has an interface.
            note: self.wanted.container.to_string(),
            reflect: self.wanted.hairpin,
        }
    }
}

fn bandwidth_by_label(labels: Option<&BTreeMap<String, String>>) -> Result<Option<u64>, AttachError> {
    labels.and_then(|labels| labels.get(BANDWIDTH_LABEL)).map(|text| bits(text)).transpose()
}

/// A unique MAC: 46 random bits, locally administered and unicast.
fn draw_mac() -> Result<MacAddr, getrandom::Error> {
    let mut bytes = [0; 6];
    getrandom::fill(&mut bytes)?;
    let [first, ..] = &mut bytes;
    *first = (*first & !1) | 2;
    Ok(MacAddr::from_bytes(bytes))
}

/// The addresses of an interface.
pub(crate) fn addresses_of(view: &InterfaceView) -> impl Iterator<Item = Cidr> {
    view.addresses.iter().copied()
}

/// Whether two addresses are in one subnet for either of them.
pub(crate) fn overlap(one: Cidr, other: Cidr) -> bool {
    one.contains(other.addr()) || other.contains(one.addr())
}

/// A subnet for one more network of a container that has these addresses.
fn free_subnet(taken: &[Cidr]) -> Cidr {
    let subnet = |n: u8| Cidr::of(Ipv4Addr::new(10, n, 0, 0).into(), 16);
    let free = |subnet: &Cidr| !taken.iter().any(|taken| overlap(*taken, *subnet));
    (50..=250).map(subnet).find(free).unwrap_or_else(|| subnet(50))
}
