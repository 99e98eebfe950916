//! Creates one container interface, in steps that can be rolled back.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use weft_api::policy::is_health_only;
use weft_api::types::{Bind, JoinNetwork, Network, RemoveNames};
use weft_api::{CallError, Cidr, Client, ContainerId};
use weft_linux::container::attach::{AttachError as InterfaceError, AttachSpec, Attached as Interface, InterfaceView};
use weft_linux::container::gateway_routes::{self, Routes};
use weft_linux::net::netns::NetNs;
use weft_wire::{MacAddr, NetworkKey};

use super::bandwidth::{BANDWIDTH_LABEL, bits};
use super::binding::{plan_interface, register_binding};
use super::error::AttachError;
use super::ifname::{IFNAME, host_ifname, is_ifname};
use crate::AddressSpec;
use crate::attach::obtain::Obtained;
use crate::calls::{add_name, own_names, remove_names};

/// A subnet and its next hop.
pub(crate) type Route = ((IpAddr, u8), IpAddr);

/// The interface that is wanted.
#[derive(Debug)]
pub(crate) struct InterfaceRequest<'a> {
    pub(crate) container: &'a ContainerId,
    pub(crate) ns: &'a NetNs,
    pub(crate) network: NetworkKey,
    /// Its name in the container.
    pub(crate) ifname: String,
    /// Its MAC if it is made anew; none = one drawn at random.
    pub(crate) mac: Option<MacAddr>,
    /// Whether multicast leaves by it.
    pub(crate) multicast_route: bool,
    /// Whether the container gets its names and a route to the resolver.
    pub(crate) dns: bool,
    pub(crate) names: Names,
    /// How long to wait for addresses; none = for ever.
    pub(crate) timeout: Option<Duration>,
    /// The labels that its engine knows.
    pub(crate) engine_labels: Option<BTreeMap<String, String>>,
    /// Those that an operator gives it; none = as before.
    pub(crate) operator_labels: Option<BTreeMap<String, String>>,
    /// Bits a second; none = what its label says.
    pub(crate) bandwidth: Option<u64>,
    /// Whether frames that it sends may come back to it.
    pub(crate) hairpin: bool,
}

/// The names to register.
#[derive(Debug)]
pub(crate) enum Names {
    /// An explicitly requested name; attaching fails if it cannot be registered.
    Asked(String),
    /// Names from the engine; any that are invalid here are skipped.
    Given(Vec<String>),
    /// The container's existing names.
    AsBefore,
}

impl Names {
    fn are_asked(&self) -> bool {
        matches!(self, Self::Asked(_))
    }
}

/// An attachment in progress.
#[derive(Debug)]
pub(crate) struct Attachment<'a> {
    client: &'a Client,
    wanted: InterfaceRequest<'a>,
    pub(crate) network: Network,
    /// Whether the container was not in the network before.
    joined: bool,
    obtained: Obtained<'a>,
    /// The labels that an operator had given the container, if it was given others.
    pub(crate) former_labels: Option<BTreeMap<String, String>>,
    /// The addresses that may have been put on an interface which did not have them before; none if no interface was
    /// touched.
    added: Option<Vec<Cidr>>,
    /// The names that were registered, at least for some addresses.
    pub(crate) names: Vec<String>,
    /// Notes about anything unexpected.
    pub(crate) notes: Vec<String>,
}

impl<'a> Attachment<'a> {
    /// Joins the host to the network; it is already in `default`, the default one. `obtained` has the addresses that
    /// the container already holds.
    pub(crate) async fn begin(
        client: &'a Client,
        wanted: InterfaceRequest<'a>,
        obtained: Obtained<'a>,
        default: Network,
    ) -> Result<Self, CallError> {
        let (network, joined) = join(client, &wanted.network, wanted.container, default).await?;
        Ok(Self {
            client,
            wanted,
            network,
            joined,
            obtained,
            former_labels: None,
            added: None,
            names: Vec::new(),
            notes: Vec::new(),
        })
    }

    /// The addresses asked for, in that order.
    pub(crate) fn addresses(&self) -> &[Cidr] {
        &self.obtained.all
    }

    /// Obtains the addresses, the only step that may be slow. Call [`undo`](Self::undo) after an error.
    pub(crate) async fn obtain(&mut self, addresses: &[AddressSpec]) -> Result<(), AttachError> {
        tokio::select! {
            done = self.obtained.obtain(addresses, &self.network) => Ok(done?),
            _ = tokio::signal::ctrl_c() => Err(AttachError::Interrupted),
            timeout = at_most(self.wanted.timeout) => Err(AttachError::NoAddressYet(timeout)),
        }
    }

    /// Makes the interface with the addresses that were obtained and further routes, whole or not at all. After an error
    /// [`undo`](Self::undo) is due.
    pub(crate) async fn make(&mut self, routes: Vec<Route>) -> Result<Interface, AttachError> {
        let InterfaceRequest { ns, ifname, mac, .. } = &self.wanted;
        let views = weft_linux::container::attach::inspect(ns, "").await?;
        self.refuse_same_subnet(&views)?;
        let (mac, has) = plan_interface(&views, ifname, *mac)?;
        let spec = self.interface_spec(mac, has.is_empty(), routes)?;
        let mut added = self.obtained.fresh();
        added.retain(|cidr| !has.contains(&cidr.addr()));
        let binding = self.binding(mac, &spec.host_ifname, has);
        // The router would refuse the binding, and an interface without one escapes its policies.
        if binding.addresses.len() > Bind::MAX_ADDRESSES {
            return Err(AttachError::TooManyAddresses(binding.addresses.len()));
        }
        self.forget_former_names().await;
        self.announce(&binding).await?;
        let attached = weft_linux::container::attach::attach(self.wanted.ns, &spec).await;
        // A foreign interface has none of our configuration and must be left alone.
        let is_foreign = matches!(attached, Err(InterfaceError::Foreign { .. }));
        self.added = (!is_foreign).then_some(added);
        let attached = attached?;
        if attached.host_ifname != binding.port {
            // It was attached under another id before.
            let port = attached.host_ifname.clone();
            register_binding(self.client, &Bind { port, ..binding }).await;
        }
        // These are not undone, so they wait until nothing can fail any more.
        let fresh = self.obtained.fresh();
        let held: Vec<Cidr> = self.addresses().iter().filter(|cidr| !fresh.contains(cidr)).copied().collect();
        let registered = self.register(&held).await;
        self.take_names(registered)?;
        if self.wanted.network == NetworkKey::Default {
            self.route().await;
            // The router goes on with it if this fails.
            let _ = self.client.reach_services(self.wanted.container).await;
        }
        Ok(attached)
    }

    /// Registers an interface with the router before creating it. It must not exist until its policies are in force,
    /// which happens when labels are set for a known interface.
    async fn announce(&mut self, binding: &Bind) -> Result<(), AttachError> {
        let wanted = &self.wanted;
        let enforced = async {
            let note = register_binding(self.client, binding).await;
            let (engine, operator) = (wanted.engine_labels.clone(), wanted.operator_labels.clone());
            let former = self.client.set_labels(wanted.container, engine, operator);
            (note, former.await)
        };
        // Both requests wait for the disk, so run them concurrently.
        let fresh = self.obtained.fresh();
        let ((note, former), registered) = tokio::join!(enforced, self.register(&fresh));
        self.notes.extend(note);
        if let Ok(former) = &former {
            let is_other = wanted.operator_labels.is_some();
            self.former_labels = is_other.then(|| former.operator.clone());
        }
        let named = self.take_names(registered);
        former.map_err(AttachError::Policies)?;
        named
    }

    /// A requested name replaces those the container had before it stopped, which would otherwise return with the
    /// interface.
    async fn forget_former_names(&self) {
        if self.wanted.names.are_asked() {
            let former = RemoveNames {
                container: Some(self.wanted.container.clone()),
                suspended: true,
                ..RemoveNames::default()
            };
            // A router of a release that keeps none refuses.
            let _ = self.client.remove_names(&former).await;
        }
    }

    /// Notes which names were registered.
    fn take_names(&mut self, registered: Vec<(String, Result<(), CallError>)>) -> Result<(), AttachError> {
        let mut refused = None;
        for (name, done) in registered {
            match done {
                Err(CallError::Refused { refusal, .. }) if !self.wanted.names.are_asked() => {
                    let note = format!("a name was not registered: {}", refusal.error);
                    self.notes.push(note);
                    continue;
                }
                Err(source) => {
                    let name = name.clone();
                    refused = Some(AttachError::Name { name, source });
                }
                Ok(()) => {}
            }
            if !self.names.contains(&name) {
                self.names.push(name);
            }
        }
        refused.map_or(Ok(()), Err)
    }

    /// Installs the container's gateway routes before its first packet. The router maintains them afterwards, and
    /// installs them if this fails.
    async fn route(&mut self) {
        let Ok(found) = self.client.gateway_routes(self.wanted.container).await else {
            return;
        };
        let routes: Routes = found.routes.iter().map(|route| (route.to, route.via)).collect();
        if !routes.is_empty() {
            if let Err(error) = gateway_routes::set(self.wanted.ns, routes).await {
                let note = format!("the container does not use its gateway yet: {error}");
                self.notes.push(note);
            }
        }
    }

    fn binding(&self, mac: MacAddr, port: &str, has: Vec<IpAddr>) -> Bind {
        let mut addresses: Vec<IpAddr> = self.addresses().iter().map(|cidr| cidr.addr()).collect();
        addresses.extend(has);
        addresses.sort_unstable();
        addresses.dedup();
        Bind {
            container: self.wanted.container.clone(),
            network: self.wanted.network.clone(),
            mac,
            port: port.to_owned(),
            addresses,
        }
    }

    /// Two interfaces in one subnet, but on two networks, would leave one of them without use.
    fn refuse_same_subnet(&self, views: &[InterfaceView]) -> Result<(), AttachError> {
        let ours = views.iter().filter(|view| view.name.starts_with(IFNAME));
        let taken: Vec<Cidr> = ours.clone().flat_map(addresses_of).collect();
        let others = |view: &&InterfaceView| is_ifname(&view.name) && view.name != self.wanted.ifname;
        for view in ours.filter(others) {
            let meets = |wanted: &&Cidr| addresses_of(view).any(|there| overlap(there, **wanted));
            if let Some(wanted) = self.addresses().iter().find(meets) {
                return Err(AttachError::SameSubnet {
                    wanted: *wanted,
                    ifname: view.name.clone(),
                    free: free_subnet(&taken),
                });
            }
        }
        Ok(())
    }

    fn interface_spec(&self, mac: MacAddr, is_new: bool, routes: Vec<Route>) -> Result<AttachSpec, AttachError> {
        let container = self.wanted.container;
        let inode = self.wanted.ns.inode().map_err(AttachError::Namespace)?;
        Ok(AttachSpec {
            bridge: self.network.bridge.clone(),
            host_ifname: host_ifname(container, &self.wanted.network, inode),
            ifname: self.wanted.ifname.clone(),
            mac,
            addresses: pairs(self.addresses()),
            mtu: self.network.mtu.into(),
            trains: !self.network.fast,
            multicast_route: self.wanted.multicast_route,
            dns: self.network.dns.filter(|_| self.wanted.dns),
            bandwidth: self.bandwidth(is_new)?,
            routes,
            // The cleanup of dead containers uses this note to see that the container still exists.
            note: container.to_string(),
            reflect: self.wanted.hairpin,
        })
    }

    /// What was asked for; for a new interface, else what the container's label says.
    fn bandwidth(&self, is_new: bool) -> Result<Option<u64>, AttachError> {
        let labels = self.wanted.engine_labels.as_ref().filter(|_| is_new);
        let label = labels.and_then(|labels| labels.get(BANDWIDTH_LABEL));
        match self.wanted.bandwidth {
            Some(asked) => Ok(Some(asked)),
            None => label.map(|text| bits(text)).transpose(),
        }
    }

    /// Registers all names for these addresses; returns each result.
    async fn register(&self, addresses: &[Cidr]) -> Vec<(String, Result<(), CallError>)> {
        if self.network.domain.is_none() || !self.wanted.dns || addresses.is_empty() {
            return Vec::new();
        }
        let names = match &self.wanted.names {
            Names::Asked(name) => vec![name.clone()],
            Names::Given(names) if names.is_empty() => self.present_names().await,
            Names::Given(names) => names.clone(),
            Names::AsBefore => Vec::new(),
        };
        let one = async |name: String| {
            let add = |cidr: &Cidr| add_name(self.client, self.wanted.container, &name, cidr.addr());
            let done = try_join_all(addresses.iter().map(add)).await.map(drop);
            (name, done)
        };
        // A reverse lookup gives the name first that was registered first.
        let mut names = names.into_iter();
        let mut results = join_all(names.next().map(one)).await;
        results.extend(join_all(names.map(one)).await);
        results
    }

    /// The container's existing names, which also apply to an additional address.
    async fn present_names(&self) -> Vec<String> {
        let report = if self.obtained.held_any() { self.client.status().await.ok() } else { None };
        let own = report.iter().flat_map(own_names);
        let its = own.filter(|entry| entry.container == *self.wanted.container);
        its.map(|entry| entry.name.clone()).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Rolls back this attachment's changes and nothing else. Every step is attempted even if others fail; anything
    /// left over because the router was down shows in `weft status ipam`.
    pub(crate) async fn undo(&self) {
        let (wanted, container) = (&self.wanted, self.wanted.container);
        let fresh = self.obtained.fresh();
        for name in &self.names {
            for cidr in &fresh {
                let _ = remove_names(self.client, container, Some(name), Some(cidr.addr())).await;
            }
        }
        if let Some(added) = &self.added {
            let _ = weft_linux::container::attach::detach(wanted.ns, &wanted.ifname, Some(&pairs(added))).await;
        }
        if let Some(former) = self.former_labels.clone() {
            // Such labels would be added to the new ones instead of replacing them.
            if is_health_only(&former) {
                let none = Some(BTreeMap::new());
                let _ = self.client.set_labels(container, None, none).await;
            }
            let _ = self.client.set_labels(container, None, Some(former)).await;
        }
        self.obtained.release().await;
        if self.joined {
            let _ = self.client.leave_network(&wanted.network, container).await;
        }
    }
}

/// Joins the host to a network for a container; returns whether the container is new to it.
async fn join(
    client: &Client,
    key: &NetworkKey,
    id: &ContainerId,
    default: Network,
) -> Result<(Network, bool), CallError> {
    if *key == NetworkKey::Default {
        return Ok((default, false));
    }
    let used = client.networks_of(id).await?;
    let was_there = used.iter().any(|used| used.network.key == *key);
    let network = client.join_network(key, id, &JoinNetwork::default()).await?;
    Ok((network, !was_there))
}

/// The addresses of an interface.
pub(crate) fn addresses_of(view: &InterfaceView) -> impl Iterator<Item = Cidr> {
    view.addresses.iter().map(|(addr, prefix)| Cidr::of(*addr, *prefix))
}

/// Addresses with their prefix lengths, as `weft_linux` takes them.
pub(crate) fn pairs(addresses: &[Cidr]) -> Vec<(IpAddr, u8)> {
    addresses.iter().map(|c| (c.addr(), c.prefix())).collect()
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

/// Waits for the timeout and returns it; without one, waits forever.
async fn at_most(timeout: Option<Duration>) -> Duration {
    match timeout {
        Some(timeout) => {
            tokio::time::sleep(timeout).await;
            timeout
        }
        None => std::future::pending().await,
    }
}
