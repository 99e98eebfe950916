//! Attaches a container from outside the router: addresses from its API, an interface on the bridge, and names.
//!
//! The router keeps each container's [record](weft_api::endpoint) and owns the bridge; the process that attaches it
//! creates the interface, in its own namespaces. So anything with a network namespace can be attached.
//!
//! ```text
//!   find the container ──▶ Attach ──▶ create the interface ──▶ Attach again, to confirm
//!                                        └─ on a failure: Detach::Undo
//! ```
//! Ctrl-C while addresses are waited for, which may be long, counts as a failure.
//!
//! [`Target`] and [`AddressSpec`] are what people type; [`find`] turns the first into an [`AttachableContainer`].
//! [`detach`], [`expose`], [`names`] and [`list`] are one command each. [`docker_client`] is here, below all engines,
//! because any container may be named as Docker names it.
//!
//! Invariant: a command that fails releases everything it acquired.
#![forbid(unsafe_code)]

mod attachment;
mod bandwidth;
mod by_cni;
pub mod calls;
pub mod detach;
pub mod docker_client;
mod error;
pub mod expose;
pub mod find;
pub mod health_override;
mod ifname;
pub mod list;
pub mod names;
pub mod obtain;
mod relabel;
pub mod target;
#[cfg(any(test, feature = "testing"))]
#[allow(missing_docs, clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "only tests use it")]
pub mod testing;

use std::collections::BTreeMap;
use std::fs::File;
use std::time::Duration;

use weft_api::endpoint::Names;
pub use weft_api::endpoint::{AddressSpec, ParseAddressError};
use weft_api::interface::InterfaceOptions;
use weft_api::policy::{SetLabels, is_health_only};
use weft_api::service::HEALTH_LABEL;
use weft_api::types::Network;
use weft_api::{CallError, Cidr, Client, ContainerId, restart};
use weft_linux::Netlink;
use weft_linux::container::ports::AliasedPorts;
use weft_linux::net::netns::NetNs;
use weft_wire::NetworkKey;

pub use attachment::{Attachment, InterfaceRequest, addresses_of};
pub use bandwidth::parse_bandwidth;
pub use docker_client::DockerNames;
pub use error::AttachError;
pub use find::AttachableContainer;
pub use ifname::is_ifname;
pub use ifname::{HOST_PREFIX, IFNAME, ifname};
pub use target::{ParseTargetError, Target};

/// The longest wait for another process that is attaching the same container.
const ATTACH_LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// The options for attaching a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttachOptions {
    /// The DNS name to register; `None` registers the container's Docker names.
    pub name: Option<String>,
    /// True if the container's Docker names are registered when `name` is `None`.
    pub own_names: bool,
    /// The options of the interface.
    pub interface: InterfaceOptions,
    /// The longest wait for addresses; `None` waits until the caller gives up.
    pub timeout: Option<Duration>,
    /// The network to attach the container to.
    pub network: NetworkKey,
    /// Labels for policies to select on, in addition to Docker's. If empty, the labels stay unchanged.
    pub labels: BTreeMap<String, String>,
}

impl Default for AttachOptions {
    fn default() -> Self {
        Self {
            name: None,
            own_names: true,
            interface: InterfaceOptions::default(),
            timeout: None,
            network: NetworkKey::Default,
            labels: BTreeMap::new(),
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
    /// True if the interface has got settings that the router does not know, such as a rate limit.
    pub has_changed_interface: bool,
}

/// Puts a container on the network, or gives it further addresses. For a container that its engine attached through
/// CNI, a request with only labels replaces its labels.
///
/// # Errors
/// See [`AttachError`]; partial changes are rolled back.
pub async fn attach(
    client: &Client,
    target: &Target,
    addresses: &[AddressSpec],
    options: &AttachOptions,
) -> Result<Attached, AttachError> {
    let found = AttachableContainer::find(target).await;
    let only_labels =
        AttachOptions { labels: options.labels.clone(), timeout: options.timeout, ..AttachOptions::default() };
    let is_docker_container = found.as_ref().is_ok_and(|found| found.docker.is_some());
    if !is_docker_container && addresses.is_empty() && !options.labels.is_empty() && *options == only_labels {
        let attachments = by_cni::attachments_of(client, target, &found).await;
        if !attachments.is_empty() {
            return by_cni::replace_labels(client, target, attachments, &options.labels).await;
        }
    }
    attach_found(client, target, &found?, addresses, options).await
}

/// Ensures that each requested subnet has a range, like Docker's `--subnet`: a subnet outside all ranges becomes a new
/// one. Does nothing if address allocation is off.
///
/// # Errors
/// Such a range cannot be created.
pub async fn ensure_ranges(client: &Client, addresses: &[AddressSpec]) -> Result<(), CallError> {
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
            // A conflict means that a range lies inside the subnet; addresses are taken from that range.
            Err(CallError::Refused { status: 409, .. }) | Ok(_) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Returns whether a container has an interface from Docker's plugin, which are numbered: `ethwe0`.
pub async fn has_plugin_interface(ns: &NetNs) -> bool {
    let views = weft_linux::container::attach::inspect(ns, IFNAME).await;
    views.is_ok_and(|views| views.iter().any(|view| !is_ifname(&view.name)))
}

/// Attaches a container that was already looked up, like [`attach`]. `target` names the container in errors.
///
/// # Errors
/// See [`AttachError`]; partial changes are rolled back.
pub async fn attach_found(
    client: &Client,
    target: &Target,
    container: &AttachableContainer,
    addresses: &[AddressSpec],
    options: &AttachOptions,
) -> Result<Attached, AttachError> {
    let ns = container_namespace(target, container)?;
    let _lock = lock(ns).await;
    let (network, held) = tokio::try_join!(client.network(), client.addresses(&container.id))?;
    if !held.is_empty() {
        remove_stale_ports(&container.id, ns).await;
    }

    if let Some(name) = &options.name
        && options.interface.dns
        && network.domain.is_none()
    {
        return Err(AttachError::NoDns(name.clone()));
    }
    if !options.labels.is_empty() && has_plugin_interface(ns).await {
        return label_plugin_container(client, target, ns, &options.labels).await;
    }

    let mut request = obtain::request(addresses, &network, options.timeout)?;
    request.network = options.network.clone();
    request.names = wanted_names(container, options, &network);
    request.labels = SetLabels {
        engine: container.docker.as_ref().map(|docker| docker.labels.clone()),
        operator: if options.labels.is_empty() { None } else { Some(options.labels.clone()) },
    };
    let wanted = InterfaceRequest {
        container: &container.id,
        held,
        ns,
        ifname: ifname(&options.network),
        mac: None,
        options: options.interface,
        hairpin: false,
    };
    let policies_before = if options.labels.is_empty() {
        relabel::SelectingPolicies::default()
    } else {
        relabel::SelectingPolicies::observe(client, ns).await
    };

    ensure_ranges(client, addresses).await?;
    let mut attachment = Attachment::begin(client, wanted, request).await?;
    let at_restart = container.docker.as_ref().map(|_| restart_settings(&attachment.attached.addresses, options));
    let create_and_confirm = async {
        let created = attachment.create_interface(Vec::new()).await?;
        attachment.confirm(at_restart).await.map(|()| created.has_new_settings)
    };
    let created = create_and_confirm.await;
    if created.is_err() {
        attachment.undo().await;
    }
    let has_changed_interface = created?;

    let mut attached = attachment.attached;
    if !options.labels.is_empty() {
        attached.notes.extend(relabel::lost_labels(target, &attached.former_labels, &options.labels));
        attached.notes.extend(policies_before.lost_policies(client, target).await);
    }
    Ok(Attached { addresses: attached.addresses, names: attached.names, notes: attached.notes, has_changed_interface })
}

/// Sets the health label of a container on a Docker network. Any other label is refused, since those come from Docker.
async fn label_plugin_container(
    client: &Client,
    target: &Target,
    ns: &NetNs,
    labels: &BTreeMap<String, String>,
) -> Result<Attached, AttachError> {
    let health = match labels.get(HEALTH_LABEL) {
        Some(health) if is_health_only(labels) => health,
        Some(_) | None => return Err(AttachError::LabelledByDocker(target.clone())),
    };
    let updated = health_override::set_health(client, &target.to_string(), Some(health)).await?;

    let views = weft_linux::container::attach::inspect(ns, IFNAME).await?;
    let addresses =
        views.iter().flat_map(addresses_of).filter(|cidr| updated.addresses.contains(&cidr.addr())).collect();
    Ok(Attached { addresses, names: Vec::new(), notes: Vec::new(), has_changed_interface: false })
}

fn wanted_names(container: &AttachableContainer, options: &AttachOptions, network: &Network) -> Names {
    if !options.interface.dns {
        return Names::Unchanged;
    }
    let Some(domain) = &network.domain else {
        return Names::Unchanged;
    };
    match (&options.name, &container.docker) {
        (Some(name), _) => Names::Chosen(name.clone()),
        (None, _) if !options.own_names => Names::Unchanged,
        (None, None) => Names::OfEngine(Vec::new()),
        (None, Some(docker)) => {
            let primary = names::primary_name(docker, domain);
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
                result => return result.ok().flatten(),
            }
        }
    };
    tokio::time::timeout(ATTACH_LOCK_TIMEOUT, taken).await.ok()?
}

/// Deletes the container's interfaces in namespaces that it has left. If this fails, they disappear with those
/// namespaces.
async fn remove_stale_ports(id: &ContainerId, present: &NetNs) {
    let Ok(links) = Netlink::new() else { return };
    if let Ok(ports) = AliasedPorts::list(&links, id.as_str()).await {
        let _ = ports.remove_stale(&links, Some(present)).await;
    }
}

/// Returns the settings that the router keeps in order to attach a Docker container again after it restarts.
fn restart_settings(addresses: &[Cidr], options: &AttachOptions) -> restart::Attachment {
    restart::Attachment {
        addresses: addresses.iter().map(|cidr| cidr.addr()).collect(),
        network: options.network.clone(),
        options: options.interface,
    }
}

/// Returns the container's network namespace, or an error if it is not running or shares the host's namespace.
fn container_namespace<'a>(target: &Target, found: &'a AttachableContainer) -> Result<&'a NetNs, AttachError> {
    let ns = found.ns.as_ref().ok_or_else(|| match target {
        Target::NetNs(path) => AttachError::NoNamespace(path.clone()),
        Target::Docker(_) | Target::Pid(_) => AttachError::NotRunning(target.clone()),
    })?;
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
            let result = attach(&router.client, target, &wanted, &options).await;
            let attached = result.unwrap();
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
            assert_eq!(again.unwrap(), Attached { has_changed_interface: false, ..attached });
            assert_eq!(router.bindings(), std::slice::from_ref(binding));
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_refused_mac_binding_is_noted_and_the_attach_succeeds() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            router.state().refuse_bindings = true;
            let Netns { ns, target, .. } = &container();
            let result = attach(&router.client, target, &[], &named(None)).await;
            let note = "other hosts do not know its MAC until it sends something: that is too much";
            assert_eq!(result.unwrap().notes, [note]);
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
            let first = attach(&router.client, target, &most, &named(None)).await.unwrap().addresses;
            let result = attach(&router.client, target, &[address(65)], &named(None)).await;
            let error = result.unwrap_err().to_string();
            assert!(error.contains("at most 64 addresses"), "{error}");
            assert_eq!(router.held(), first);
            assert_eq!(on_interface(ns).await, Some(first));
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_refused_name_rolls_the_attach_back() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            router.state().refuse_names = true;
            let Netns { ns, target, .. } = &container();
            let result = attach(&router.client, target, &[], &named(Some("c_1"))).await;
            let error = result.unwrap_err().to_string();
            assert_eq!(error, "the name c_1 is not registered: that is no name");
            assert_eq!(router.bindings(), []);
            assert_eq!((router.held(), on_interface(ns).await), (vec![], None));
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_chosen_name_replaces_suspended_names_but_adds_to_active_ones() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            let Netns { target, .. } = &container();
            let names = || router.names().into_iter().map(|(name, _)| name).collect::<Vec<_>>();
            let attach_as = async |name: &str| {
                attach(&router.client, target, &[], &named(Some(name))).await.unwrap();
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
    fn a_missing_bridge_rolls_the_attach_back() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            router.state().network.bridge = "other".to_owned();
            let Netns { ns, target, .. } = &container();
            let result = attach(&router.client, target, &[], &named(None)).await;
            assert!(matches!(result, Err(AttachError::Interface(_))), "{result:?}");
            assert_eq!((router.held(), on_interface(ns).await), (vec![], None));
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_refused_claim_frees_the_addresses_allocated_before_it() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            router.state().refuse_claims = true;
            let Netns { ns, target, .. } = &container();
            let wanted = specs(&["net:default", "10.32.7.7/16"]);
            let result = attach(&router.client, target, &wanted, &named(None)).await;
            assert_eq!(result.unwrap_err().to_string(), "ip:10.32.7.7/16: host2 owns it");
            assert_eq!((router.held(), on_interface(ns).await), (vec![], None));
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn undoing_a_second_attach_leaves_the_first() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            let Netns { ns, target, .. } = &container();
            let first = attach(&router.client, target, &[], &named(Some("c1"))).await.unwrap().addresses;
            router.state().refuse_names = true;
            let wanted = specs(&["net:default", "net:10.40.0.0/24"]);
            let result = attach(&router.client, target, &wanted, &named(Some("c2"))).await;
            assert_eq!(result.unwrap_err().to_string(), "the name c2 is not registered: that is no name");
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
            other.state().network.bridge = "other".to_owned();
            let result = attach(&other.client, target, &wanted, &named(None)).await;
            assert!(matches!(result, Err(AttachError::Interface(_))), "{result:?}");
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
            let result = attach(&router.client, target, &[], &named(None)).await;
            assert!(matches!(result, Err(AttachError::Interface(_))), "{result:?}");
            assert_eq!((router.held(), on_interface(ns).await), (vec![], Some(vec![])));
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn the_host_itself_is_not_attached() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            let target: Target = "netns:/proc/thread-self/ns/net".parse().unwrap();
            let result = attach(&router.client, &target, &[], &named(None)).await;
            let error = result.unwrap_err().to_string();
            assert!(error.contains("weft attach --host"), "{error}");
            let gone: Target = "netns:none-such".parse().unwrap();
            let result = attach(&router.client, &gone, &[], &named(None)).await;
            assert!(matches!(result, Err(AttachError::NoNamespace(_))), "{result:?}");
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn attach_errors_say_that_allocation_or_dns_is_switched_off() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            router.state().network.pool = None;
            router.state().network.domain = None;
            let Netns { target, .. } = &container();
            let result = attach(&router.client, target, &[], &named(None)).await;
            let error = result.unwrap_err().to_string();
            assert!(error.contains("address allocation is switched off"), "{error}");
            let result = attach(&router.client, target, &[], &named(Some("c1"))).await;
            assert!(matches!(result, Err(AttachError::NoDns(_))), "{result:?}");
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_container_joins_a_second_network_only_with_a_different_subnet() {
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
            assert_eq!(router.state().users.len(), 1);

            let taken = crate::detach::detach(&router.client, target, &apart).await;
            assert_eq!(taken.unwrap(), [cidr("10.50.0.7/16")]);
            assert_eq!(router.held(), [cidr("10.32.0.1/16")]);
            assert_eq!(on_interface(ns).await.unwrap().len(), 1);
        });
    }
}
