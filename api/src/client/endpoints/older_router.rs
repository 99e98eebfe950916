//! Attach and detach for a router of release 0.2.0 or earlier, which needs a separate call for each step.
//!
//! A new program meets such a router only between its installation and the handover. This file can go once upgrades
//! from those releases are no longer supported.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use weft_wire::NetworkKey;

use crate::cni::CniSettings;
use crate::endpoint::{AddressSpec, Attach, Attached, Detach, Endpoint, Endpoints, Interface, Names};
use crate::restart::SuspendNames;
use crate::types::{AddName, JoinNetwork, Refusal, RemoveNames};
use crate::{CallError, Called, Cidr, Client, ContainerId, Report};

pub(super) async fn attach(client: &Client, id: &ContainerId, request: &Attach) -> Called<Attached> {
    let held = client.addresses(id).await?;
    let attached = attach_in_steps(client, id, request).await;
    if attached.is_err() && !request.is_made {
        let keep = held.iter().map(|cidr| cidr.addr()).collect();
        // The caller gets the error of the attach, not that of the rollback.
        let _ = detach(client, id, &Detach::Undo { keep }).await;
    }
    attached
}

async fn attach_in_steps(client: &Client, id: &ContainerId, request: &Attach) -> Called<Attached> {
    let network = if request.network == NetworkKey::Default {
        client.network().await?
    } else if request.addresses.is_empty() {
        client.network_of(&request.network).await?
    } else {
        client.join_network(&request.network, id, &JoinNetwork::default()).await?
    };
    let mut attached = Attached::new(network);

    let limit = request.timeout_ms.map_or(Duration::MAX, Duration::from_millis);
    let obtained = tokio::time::timeout(limit, obtain_addresses(client, id, request, &attached)).await;
    attached.addresses = obtained.map_err(|_| refused(Attach::TIMED_OUT, "no address came in time"))??;

    if let Some(interface) = &request.interface {
        bind(client, id, request, interface, &mut attached).await?;
    }
    add_names(client, id, &request.names, &mut attached).await?;
    if let Some(attachment) = &request.at_restart {
        client.keep_attachment(id, attachment).await?;
    }
    if request.interface.is_some() && !request.addresses.is_empty() && request.network == NetworkKey::Default {
        if request.is_made {
            client.reach_services(id).await?;
        } else {
            attached.routes = client.gateway_routes(id).await?.routes;
        }
    }
    Ok(attached)
}

async fn obtain_addresses(
    client: &Client,
    id: &ContainerId,
    request: &Attach,
    attached: &Attached,
) -> Called<Vec<Cidr>> {
    let mut addresses = Vec::new();
    for wanted in &request.addresses {
        for spec in wanted.resolve(attached.network.default_subnets(), request.without_ipv6) {
            let obtained = match spec {
                AddressSpec::Exact(cidr) => client.claim(id, cidr).await,
                AddressSpec::Subnet(subnet) => client.allocate(id, Some(subnet)).await,
                AddressSpec::DefaultSubnet => client.allocate(id, None).await,
            };
            let cidr = obtained.map_err(|error| in_context(error, &wanted.to_string()))?;
            if !addresses.contains(&cidr) {
                addresses.push(cidr);
            }
        }
    }
    Ok(addresses)
}

/// Registers the interface and its labels, and waits for its policies.
async fn bind(
    client: &Client,
    id: &ContainerId,
    request: &Attach,
    interface: &Interface,
    attached: &mut Attached,
) -> Called<()> {
    let binding = interface.binding(id, &request.network, &attached.addresses).map_err(|error| refused(400, error))?;
    if matches!(request.names, Names::Chosen(_)) {
        let suspended = RemoveNames { container: Some(id.clone()), suspended: true, ..RemoveNames::default() };
        unless_refused(client.remove_names(&suspended).await.map(drop))?;
    }
    if let Err(error) = client.bind(&binding).await {
        attached.notes.push(format!("other hosts do not know its MAC until it sends something: {error}"));
    }

    let mut engine = request.labels.engine.clone();
    if id.is_cni()
        && let Some(labels) = &mut engine
    {
        CniSettings::new(request.ports.clone(), &request.ignored_keys).write(labels);
    }
    let former = client.set_labels(id, engine, request.labels.operator.clone()).await;
    let context = "cannot attach a container until its labels are stored and any policies apply";
    attached.former_labels = former.map_err(|error| in_context(error, context))?.operator;
    Ok(())
}

async fn add_names(client: &Client, id: &ContainerId, names: &Names, attached: &mut Attached) -> Called<()> {
    let to_register = match names {
        Names::Unchanged => Vec::new(),
        Names::Chosen(name) => vec![name.clone()],
        Names::OfEngine(names) if names.is_empty() => {
            let records = endpoints(client.status().await?);
            let present = records.names().filter(|name| name.container == *id).map(|name| name.name.clone());
            present.collect::<BTreeSet<_>>().into_iter().collect()
        }
        Names::OfEngine(names) => names.clone(),
    };
    for name in to_register {
        match add_name(client, id, &name, &attached.addresses).await {
            Ok(()) => attached.names.push(name),
            Err(CallError::Refused { refusal, .. }) if matches!(names, Names::OfEngine(_)) => {
                attached.notes.push(format!("a name was not registered: {}", refusal.error));
            }
            Err(error) => return Err(in_context(error, &format!("the name {name} is not registered"))),
        }
    }
    Ok(())
}

async fn add_name(client: &Client, id: &ContainerId, name: &str, addresses: &[Cidr]) -> Called<()> {
    for cidr in addresses {
        client.add_name(&AddName { name: name.to_owned(), container: id.clone(), addr: cidr.addr() }).await?;
    }
    Ok(())
}

pub(super) async fn detach(client: &Client, id: &ContainerId, request: &Detach) -> Called<()> {
    match request {
        Detach::All => {
            remove_names(client, id, None).await?;
            client.free_all(id).await?;
            for used in client.networks_of(id).await? {
                client.leave_network(&used.network.key, id).await?;
            }
            Ok(())
        }
        Detach::Addresses(addresses) => free(client, id, addresses).await,
        Detach::Stop { of_engine } => {
            unless_refused(client.suspend_names(id, &SuspendNames { of_engine: of_engine.clone() }).await)?;
            unless_refused(client.unbind(id).await)
        }
        Detach::Undo { keep } => {
            let held = client.addresses(id).await?;
            let added: Vec<IpAddr> = held.into_iter().map(Cidr::addr).filter(|addr| !keep.contains(addr)).collect();
            free(client, id, &added).await
        }
    }
}

async fn free(client: &Client, id: &ContainerId, addresses: &[IpAddr]) -> Called<()> {
    for addr in addresses {
        remove_names(client, id, Some(*addr)).await?;
        match client.free(id, *addr).await {
            Err(error) if error.is_not_found() => {}
            freed => freed?,
        }
    }
    Ok(())
}

async fn remove_names(client: &Client, id: &ContainerId, addr: Option<IpAddr>) -> Called<()> {
    let filter = RemoveNames { container: Some(id.clone()), addr, ..RemoveNames::default() };
    unless_refused(client.remove_names(&filter).await.map(drop))
}

/// Rebuilds the container records from a status report. The report lacks published ports, and interfaces without an
/// allocated address.
pub(super) fn endpoints(report: Report) -> Endpoints {
    let mut records = BTreeMap::new();
    for holder in report.holders() {
        let endpoint = find_or_add_record(&mut records, &holder.container);
        endpoint.addresses.push(holder.cidr);
        let mac = report.router.macs.iter().find(|mac| mac.addresses.contains(&holder.cidr.addr()));
        if let Some(mac) = mac
            && endpoint.interfaces.iter().all(|interface| interface.mac != mac.mac)
        {
            endpoint.interfaces.push(Interface::new(mac.mac, String::new(), mac.addresses.clone()));
        }
    }

    for entry in report.dns.iter().flat_map(|dns| &dns.entries).filter(|entry| entry.origin == report.router.name) {
        let name = entry.name.trim_end_matches('.').to_owned();
        let name = AddName { name, container: entry.container.clone(), addr: entry.address };
        find_or_add_record(&mut records, &entry.container).names.push(name);
    }

    for id in report.unlabelled.iter().filter_map(|id| ContainerId::new(id).ok()) {
        find_or_add_record(&mut records, &id).lacks_labels = true;
    }

    let fenced = report.all_pools().filter(|pool| pool.fenced).map(|pool| pool.range).collect();
    Endpoints::new(report.router.name, report.network, fenced, records.into_values().collect())
}

fn find_or_add_record<'a>(records: &'a mut BTreeMap<ContainerId, Endpoint>, id: &ContainerId) -> &'a mut Endpoint {
    records.entry(id.clone()).or_insert_with(|| Endpoint::new(id.clone()))
}

/// Treats a refusal as success, for calls to features that may be turned off, such as DNS.
fn unless_refused(result: Called<()>) -> Called<()> {
    match result {
        Err(CallError::Refused { .. }) => Ok(()),
        result => result,
    }
}

fn refused(status: u16, error: impl ToString) -> CallError {
    CallError::Refused { status, refusal: Refusal { error: error.to_string(), hint: None } }
}

/// Prefixes a refusal's message with the step that failed, as a router of this release does.
fn in_context(mut error: CallError, context: &str) -> CallError {
    if let CallError::Refused { refusal, .. } = &mut error {
        refusal.error = format!("{context}: {}", refusal.error);
    }
    error
}
