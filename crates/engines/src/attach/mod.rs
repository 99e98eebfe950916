//! Attaching a container: addresses from the router, an interface on the bridge, names.
//!
//! ```text
//!   find the container ──▶ Attach ──▶ make the interface ──▶ Attach again, as made
//!                                        └─ on a failure: Detach::Undo
//! ```
//! Ctrl-C while addresses are waited for, which may be long, counts as a failure.
//!
//! [`Target`] and [`AddressSpec`] are what people type; [`find`] turns the first into a [`Container`]. [`detach`],
//! [`expose`], [`names`] and [`list`] are one command each.

mod attachment;
mod bandwidth;
mod by_cni;
pub mod detach;
mod error;
pub mod expose;
pub mod find;
pub mod health;
mod ifname;
pub mod list;
pub mod names;
pub(crate) mod obtain;
mod relabel;
pub mod target;

use std::collections::BTreeMap;
use std::fs::File;
use std::time::Duration;

use weft_api::endpoint::Names;
use weft_api::policy::{SetLabels, is_health_only};
use weft_api::service::HEALTH_LABEL;
use weft_api::types::Network;
use weft_api::{CallError, Cidr, Client, ContainerId, restart};
use weft_linux::Netlink;
use weft_linux::container::ports::NotedPorts;
use weft_linux::net::netns::NetNs;
use weft_wire::NetworkKey;

use crate::{AddressSpec, Container, Target};

pub(crate) use attachment::{Attachment, InterfaceRequest, addresses_of, overlap};
pub use bandwidth::bits;
pub use error::AttachError;
pub(crate) use ifname::is_ifname;
pub use ifname::{HOST_PREFIX, IFNAME, ifname};

/// How long to wait for another process that is attaching the same container.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// How a container is attached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttachOptions {
    /// The name it gets; none = what Docker calls it.
    pub name: Option<String>,
    /// Whether to use its Docker names if no name is given.
    pub own_names: bool,
    /// Whether multicast goes over the network.
    pub multicast_route: bool,
    /// Whether it gets a name and a route to the resolver.
    pub dns: bool,
    /// How long to wait for addresses; none = until the caller gives up.
    pub timeout: Option<Duration>,
    /// The network it is put on.
    pub network: NetworkKey,
    /// Labels for policies to select on, in addition to Docker's; none = unchanged.
    pub labels: BTreeMap<String, String>,
    /// Rate limit in bits per second, for each direction; none = what its label says.
    pub bandwidth: Option<u64>,
}

impl Default for AttachOptions {
    fn default() -> Self {
        Self {
            name: None,
            own_names: true,
            multicast_route: true,
            dns: true,
            timeout: None,
            network: NetworkKey::Default,
            labels: BTreeMap::new(),
            bandwidth: None,
        }
    }
}

/// The result of attaching.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attached {
    /// The addresses asked for, in that order.
    pub addresses: Vec<Cidr>,
    /// The names registered.
    pub names: Vec<String>,
    /// Notes about anything unexpected.
    pub notes: Vec<String>,
}

/// Puts a container on the network, or gives it further addresses. One that its engine has attached can get labels.
///
/// # Errors
/// See [`AttachError`]; partial changes are rolled back.
pub async fn attach(
    client: &Client,
    target: &Target,
    addresses: &[AddressSpec],
    options: &AttachOptions,
) -> Result<Attached, AttachError> {
    let found = Container::find(target).await;
    let only_labels =
        AttachOptions { labels: options.labels.clone(), timeout: options.timeout, ..AttachOptions::default() };
    let is_dockers = found.as_ref().is_ok_and(|found| found.docker.is_some());
    if !is_dockers && addresses.is_empty() && !options.labels.is_empty() && *options == only_labels {
        let attachments = by_cni::of(client, target, &found).await;
        if !attachments.is_empty() {
            return by_cni::label(client, target, attachments, &options.labels).await;
        }
    }
    attach_found(client, target, &found?, addresses, options).await
}

/// Ensures that each requested subnet has a range, like Docker's `--subnet`: a subnet outside all ranges becomes a new
/// one. Does nothing if address allocation is off.
///
/// # Errors
/// Such a range cannot be created.
pub async fn make_ranges(client: &Client, addresses: &[AddressSpec]) -> Result<(), CallError> {
    let subnets: Vec<Cidr> = addresses
        .iter()
        .filter_map(|spec| match spec {
            AddressSpec::Subnet(subnet) => Some(*subnet),
            AddressSpec::Exact(_) | AddressSpec::DefaultSubnet => None,
        })
        .collect();
    if subnets.is_empty() || client.network().await?.pool.is_none() {
        return Ok(());
    }
    for subnet in subnets {
        match client.add_pool(subnet).await {
            // A range lies inside of the subnet: addresses are taken from that.
            Err(CallError::Refused { status: 409, .. }) | Ok(_) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Whether a container has an interface of Docker's plugin: those are numbered.
pub(crate) async fn has_plugin_interface(ns: &NetNs) -> bool {
    let views = weft_linux::container::attach::inspect(ns, IFNAME).await;
    let is_numbered = |name: &str| name != IFNAME && !is_ifname(name);
    views.is_ok_and(|views| views.iter().any(|view| is_numbered(&view.name)))
}

/// [`attach`] for a container that is found already; the target is what errors call it.
///
/// # Errors
/// See [`AttachError`]; partial changes are rolled back.
pub async fn attach_found(
    client: &Client,
    target: &Target,
    container: &Container,
    addresses: &[AddressSpec],
    options: &AttachOptions,
) -> Result<Attached, AttachError> {
    let ns = foreign_namespace(target, container)?;
    let _alone = lock(ns).await;
    let (network, held) = tokio::try_join!(client.network(), client.addresses(&container.id))?;
    if !held.is_empty() {
        remove_stale_ports(&container.id, ns).await;
    }
    if let (Some(name), None, true) = (&options.name, &network.domain, options.dns) {
        return Err(AttachError::NoDns(name.clone()));
    }
    if !options.labels.is_empty() && has_plugin_interface(ns).await {
        let Some(health) = options.labels.get(HEALTH_LABEL).filter(|_| is_health_only(&options.labels)) else {
            return Err(AttachError::LabelledByDocker(target.clone()));
        };
        let set = health::set_health(client, &target.to_string(), Some(health)).await?;
        let views = weft_linux::container::attach::inspect(ns, IFNAME).await.unwrap_or_default();
        let own = views.iter().flat_map(|view| &view.addresses).filter(|cidr| set.addresses.contains(&cidr.addr()));
        let addresses = own.copied().collect();
        return Ok(Attached { addresses, names: Vec::new(), notes: Vec::new() });
    }
    let mut request = obtain::request(addresses, &network, options.timeout)?;
    request.network = options.network.clone();
    request.names = wanted_names(container, options, &network);
    request.labels = SetLabels {
        engine: container.docker.as_ref().map(|docker| docker.labels.clone()),
        operator: Some(options.labels.clone()).filter(|labels| !labels.is_empty()),
    };
    let wanted = InterfaceRequest {
        container: &container.id,
        held,
        ns,
        ifname: ifname(&options.network),
        mac: None,
        multicast_route: options.multicast_route,
        dns: options.dns,
        bandwidth: options.bandwidth,
        hairpin: false,
    };
    let selected = if options.labels.is_empty() {
        relabel::Selected::default()
    } else {
        relabel::Selected::observe(client, ns).await
    };
    make_ranges(client, addresses).await?;
    let mut attachment = Attachment::begin(client, wanted, request).await?;
    let at_restart = container.docker.is_some().then(|| at_restart(&attachment.attached.addresses, options));
    let making = async {
        attachment.make(Vec::new()).await?;
        attachment.confirm(at_restart).await
    };
    if let Err(error) = making.await {
        attachment.undo().await;
        return Err(error);
    }
    let mut attached = attachment.attached;
    if !options.labels.is_empty() {
        attached.notes.extend(relabel::lost_labels(target, &attached.former_labels, &options.labels));
        attached.notes.extend(selected.lost_policies(client, target).await);
    }
    Ok(Attached { addresses: attached.addresses, names: attached.names, notes: attached.notes })
}

fn wanted_names(container: &Container, options: &AttachOptions, network: &Network) -> Names {
    let Some(domain) = network.domain.as_ref().filter(|_| options.dns) else {
        return Names::Unchanged;
    };
    match (&options.name, &container.docker) {
        (Some(name), _) => Names::Chosen(name.clone()),
        (None, _) if !options.own_names => Names::Unchanged,
        (None, None) => Names::OfEngine(Vec::new()),
        (None, Some(docker)) => {
            let primary = names::primary(docker, domain);
            let mut all = names::of_container(docker, domain);
            all.sort_by_key(|name| Some(name) != primary.as_ref());
            Names::OfEngine(all)
        }
    }
}

/// Keeps other processes from attaching the same container meanwhile. The wait is bounded, since the container itself
/// can take the lock.
async fn lock(ns: &NetNs) -> Option<File> {
    let taken = async {
        loop {
            match ns.try_lock() {
                Ok(None) => tokio::time::sleep(Duration::from_millis(10)).await,
                done => return done.ok().flatten(),
            }
        }
    };
    tokio::time::timeout(LOCK_TIMEOUT, taken).await.ok()?
}

/// Deletes the interfaces in namespaces that the container has left. If this fails, they go with those namespaces.
async fn remove_stale_ports(id: &ContainerId, present: &NetNs) {
    let Ok(links) = Netlink::new() else { return };
    if let Ok(ports) = NotedPorts::list(&links, id.as_str()).await {
        let _ = ports.remove_stale(&links, Some(present)).await;
    }
}

/// What Docker does not know of a container that it may restart.
fn at_restart(addresses: &[Cidr], options: &AttachOptions) -> restart::Attachment {
    restart::Attachment {
        addresses: addresses.iter().map(|cidr| cidr.addr()).collect(),
        network: options.network.clone(),
        multicast_route: options.multicast_route,
        dns: options.dns,
        bandwidth: options.bandwidth,
    }
}

/// The namespace of a running container that is not the host itself.
fn foreign_namespace<'a>(target: &Target, found: &'a Container) -> Result<&'a NetNs, AttachError> {
    let not_running = || match target {
        Target::NetNs(path) => AttachError::NoNamespace(path.clone()),
        Target::Docker(_) | Target::Pid(_) => AttachError::NotRunning(target.clone()),
    };
    let ns = found.ns.as_ref().ok_or_else(not_running)?;
    let own = NetNs::current().map_err(AttachError::Namespace)?;
    if ns.is_same(&own) {
        return Err(AttachError::HostNetwork(target.clone()));
    }
    Ok(ns)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{FakeRouter, Netns, cidr, container, on_a_host, on_interface};

    fn specs(texts: &[&str]) -> Vec<AddressSpec> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    fn named(name: Option<&str>) -> AttachOptions {
        AttachOptions { name: name.map(str::to_owned), ..AttachOptions::default() }
    }

    #[test]
    #[ignore = "needs root"]
    fn a_container_gets_addresses_an_interface_and_a_name() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            let Netns { ns, target, .. } = &container();
            let wanted = specs(&["net:default", "10.99.0.5/24"]);
            let options = named(Some("c1"));
            let done = attach(&router.client, target, &wanted, &options).await;
            let attached = done.unwrap();
            assert_eq!(attached.addresses, [cidr("10.32.0.1/16"), cidr("10.99.0.5/24")]);
            assert_eq!(on_interface(ns).await.unwrap(), attached.addresses);
            let [one, other] = ["10.32.0.1", "10.99.0.5"].map(|a| a.parse().unwrap());
            assert_eq!(router.names(), [("c1".to_owned(), one), ("c1".to_owned(), other)]);
            let interface = &weft_linux::container::attach::inspect(ns, IFNAME).await.unwrap()[0];
            let [binding] = &router.bindings()[..] else {
                panic!("{:?}", router.bindings());
            };
            assert_eq!((binding.mac, &binding.addresses[..]), (interface.mac, &[one, other][..]));
            assert!(weft_linux::Netlink::new().unwrap().exists(&binding.port).await.unwrap());
            let again = attach(&router.client, target, &wanted, &options).await;
            assert_eq!(again.unwrap(), attached);
            assert_eq!(router.bindings(), std::slice::from_ref(binding));
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_container_is_attached_though_the_router_takes_no_binding() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            router.books().refuse_bindings = true;
            let Netns { ns, target, .. } = &container();
            let done = attach(&router.client, target, &[], &named(None)).await;
            let note = "other hosts do not know its MAC until it sends something: that is too much";
            assert_eq!(done.unwrap().notes, [note]);
            assert!(on_interface(ns).await.is_some());
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_65th_address_is_refused_and_the_others_stay() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            let Netns { ns, target, .. } = &container();
            let address = |n| format!("10.99.0.{n}/24").parse().unwrap();
            let most: Vec<AddressSpec> = (1..=64).map(address).collect();
            let first = attach(&router.client, target, &most, &named(None)).await;
            let first = first.unwrap().addresses;
            let done = attach(&router.client, target, &[address(65)], &named(None)).await;
            let error = done.unwrap_err().to_string();
            assert!(error.contains("at most 64 addresses"), "{error}");
            assert_eq!(router.held(), first);
            assert_eq!(on_interface(ns).await, Some(first));
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_name_that_is_refused_undoes_all() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            router.books().refuse_names = true;
            let Netns { ns, target, .. } = &container();
            let done = attach(&router.client, target, &[], &named(Some("c_1"))).await;
            let error = done.unwrap_err().to_string();
            assert_eq!(error, "the name c_1 is not registered: that is no name");
            assert_eq!(router.bindings(), []);
            assert_eq!((router.held(), on_interface(ns).await), (vec![], None));
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_chosen_name_replaces_those_from_before_a_stop_and_no_others() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            let Netns { target, .. } = &container();
            let names = || router.names().into_iter().map(|(name, _)| name).collect::<Vec<_>>();
            let attach_as = async |name: &str| {
                let done = attach(&router.client, target, &[], &named(Some(name))).await;
                done.unwrap();
            };
            attach_as("blue").await;
            let id = router.bindings()[0].container.clone();
            let all = restart::SuspendNames::default();
            router.client.suspend_names(&id, &all).await.unwrap();
            assert!(names().is_empty());
            attach_as("green").await;
            assert_eq!(names(), ["green"]);
            attach_as("red").await;
            assert_eq!(names(), ["green", "red"]);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_missing_bridge_undoes_all() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            router.books().network.bridge = "other".to_owned();
            let Netns { ns, target, .. } = &container();
            let done = attach(&router.client, target, &[], &named(None)).await;
            assert!(matches!(done, Err(AttachError::Interface(_))), "{done:?}");
            assert_eq!((router.held(), on_interface(ns).await), (vec![], None));
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_claim_that_is_refused_gives_back_what_was_got_before_it() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            router.books().refuse_claims = true;
            let Netns { ns, target, .. } = &container();
            let wanted = specs(&["net:default", "10.32.7.7/16"]);
            let done = attach(&router.client, target, &wanted, &named(None)).await;
            assert_eq!(done.unwrap_err().to_string(), "ip:10.32.7.7/16: host2 owns it");
            assert_eq!((router.held(), on_interface(ns).await), (vec![], None));
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn undoing_a_second_attach_leaves_the_first() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            let Netns { ns, target, .. } = &container();
            let first = attach(&router.client, target, &[], &named(Some("c1"))).await;
            let first = first.unwrap().addresses;
            router.books().refuse_names = true;
            let wanted = specs(&["net:default", "net:10.40.0.0/24"]);
            let done = attach(&router.client, target, &wanted, &named(Some("c2"))).await;
            assert_eq!(done.unwrap_err().to_string(), "the name c2 is not registered: that is no name");
            assert_eq!(router.held(), first);
            assert_eq!(on_interface(ns).await, Some(first));
            assert_eq!(router.names().len(), 1);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn undoing_leaves_an_address_that_the_interface_had_without_the_router() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            let Netns { ns, target, .. } = &container();
            let wanted = specs(&["10.32.7.7/16"]);
            let first = attach(&router.client, target, &wanted, &named(None)).await;
            // As after a migration from Weave Net, or a reset.
            let other = FakeRouter::start();
            other.books().network.bridge = "other".to_owned();
            let done = attach(&other.client, target, &wanted, &named(None)).await;
            assert!(matches!(done, Err(AttachError::Interface(_))), "{done:?}");
            assert_eq!(other.held(), []);
            assert_eq!(on_interface(ns).await, Some(first.unwrap().addresses));
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_foreign_interface_of_our_name_is_left_alone() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            let Netns { ns, target, .. } = &container();
            let links = weft_linux::Netlink::new().unwrap();
            links.add_veth("theirs", IFNAME).await.unwrap();
            links.add_bridge("docker0").await.unwrap();
            links.set_master("theirs", "docker0").await.unwrap();
            links.set_ns(IFNAME, ns).await.unwrap();
            let done = attach(&router.client, target, &[], &named(None)).await;
            assert!(matches!(done, Err(AttachError::Interface(_))), "{done:?}");
            assert_eq!((router.held(), on_interface(ns).await), (vec![], Some(vec![])));
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn the_host_itself_is_not_attached() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            let target: Target = "netns:/proc/thread-self/ns/net".parse().unwrap();
            let done = attach(&router.client, &target, &[], &named(None)).await;
            let error = done.unwrap_err().to_string();
            assert!(error.contains("weft attach --host"), "{error}");
            let gone: Target = "netns:none-such".parse().unwrap();
            let done = attach(&router.client, &gone, &[], &named(None)).await;
            assert!(matches!(done, Err(AttachError::NoNamespace(_))), "{done:?}");
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn what_is_switched_off_is_said() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            router.books().network.pool = None;
            router.books().network.domain = None;
            let Netns { target, .. } = &container();
            let done = attach(&router.client, target, &[], &named(None)).await;
            let error = done.unwrap_err().to_string();
            assert!(error.contains("address allocation is switched off"), "{error}");
            let done = attach(&router.client, target, &[], &named(Some("c1"))).await;
            assert!(matches!(done, Err(AttachError::NoDns(_))), "{done:?}");
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_container_is_on_two_networks_unless_they_have_one_subnet() {
        on_a_host(|| async {
            let links = weft_linux::Netlink::new().unwrap();
            links.add_bridge("weft-other").await.unwrap();
            let router = FakeRouter::start();
            let Netns { ns, target, .. } = &container();
            let on_blue = AttachOptions { network: NetworkKey::named("blue").unwrap(), ..AttachOptions::default() };
            attach(&router.client, target, &[], &named(None)).await.unwrap();
            let same = specs(&["10.32.7.7/16"]);
            let refused = attach(&router.client, target, &same, &on_blue).await;
            let message = refused.unwrap_err().to_string();
            assert!(message.contains("interface ethwe on another network"), "{message}");
            assert_eq!(router.held().len(), 1);

            let apart = specs(&["10.50.0.7/16"]);
            attach(&router.client, target, &apart, &on_blue).await.unwrap();
            let views = weft_linux::container::attach::inspect(ns, IFNAME).await.unwrap();
            let names: Vec<_> = views.iter().map(|view| &*view.name).collect();
            assert_eq!(names, ["ethwe", "ethwe-blue"]);
            assert_eq!(router.books().users.len(), 1);

            let taken = crate::attach::detach::detach(&router.client, target, &apart).await;
            assert_eq!(taken.unwrap(), [cidr("10.50.0.7/16")]);
            assert_eq!(router.held(), [cidr("10.32.0.1/16")]);
            assert_eq!(on_interface(ns).await.unwrap().len(), 1);
        });
    }
}
