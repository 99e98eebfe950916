//! API handlers for services.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{delete, get, put};
use axum::{Json, Router};
use tokio::time::{Instant, sleep};
use weft_api::service::WithOptions;
use weft_api::survey::Silence;
use weft_api::{Cidr, ContainerId, routes, service as api};
use weft_desired::policy::Labels;
use weft_desired::service::{Service, balance, check, overshadowed};
use weft_gossip::Kind;
use weft_peer::{Failure, Followed, Peer, ServiceState, ServiceView};

use super::gateways::{CARRY_TIMEOUT, PROBE_DELAY};
use super::{Body, Reply, Segment, addresses, command, diagnosis};
use crate::daemon::Handle;

/// How long hosts are given to follow a drain, and how often they are asked.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(15);
const FOLLOW_POLL: Duration = Duration::from_millis(100);
/// How long a host of release 0.2.0 is given, which does not say whether it has followed.
const FOLLOW_DELAY: Duration = Duration::from_secs(2);
/// How many unhealthy containers are listed.
const MAX_LISTED: usize = 4;
/// How long it takes until all hosts know a service and have published their containers. They do not report that.
const PUBLISH_DELAY: Duration = Duration::from_millis(300);
/// The longest time that the start of a container is delayed for services.
const MAX_START_DELAY: Duration = Duration::from_secs(2);

pub(super) fn routes() -> Router<Handle> {
    let remove = command(|peer, Segment::<String>(name), now| peer.remove(Kind::Service, &name, now));
    Router::new()
        .route(routes::SERVICES, get(list).put(apply))
        .route(routes::SERVICE, delete(remove))
        .route(routes::BACKEND, put(set_health))
        .route(routes::SERVICE_CLIENT, get(client))
}

async fn list(State(daemon): State<Handle>) -> Reply<Json<api::ServicesWithOptions>> {
    let all = |view: &ServiceView| Vec::from_iter(view.services.iter().map(|one| with_options(one, view)));
    Ok(Json(daemon.examine(|peer| peer.status().service_view(), all).await?.into()))
}

/// The status of all services.
pub(super) async fn statuses(daemon: &Handle) -> Result<Vec<api::ServiceStatus>, Failure> {
    let all = |view: &ServiceView| view.services.iter().map(|one| status(one, view)).collect();
    daemon.examine(|peer| peer.status().service_view(), all).await
}

fn with_options(state: &ServiceState, view: &ServiceView) -> WithOptions<api::ServiceStatus> {
    WithOptions { options: state.service.options().clone(), service: status(state, view) }
}

fn status(state: &ServiceState, view: &ServiceView) -> api::ServiceStatus {
    let service = &state.service;
    let (spec, balanced) = (service.spec(), balance(service, &view.rules.reached, &view.rules.lost));
    let mut trouble = Vec::new();
    if balanced.backends.is_empty() && balanced.ill.is_empty() {
        let labels = spec.labels.iter().map(|(k, v)| format!("{k}={v}"));
        let labels = labels.collect::<Vec<_>>().join(" ");
        trouble.push(match selected(service, view).next() {
            Some(addr) => format!("connections are refused: {addr} has {labels}, but is in another subnet; add the service with --address net:SUBNET"),
            None => format!("connections are refused: no container that runs has {labels}"),
        });
    } else if balanced.backends.is_empty() {
        trouble.push("connections are refused: none of its containers is healthy".to_owned());
    }
    let ill = balanced.ill.iter().take(MAX_LISTED);
    trouble.extend(ill.map(|(addr, health)| format!("{addr} gets no new connections: its weft.health is {health}")));
    let apart = balanced.backends.iter().find(|addr| view.rules.elsewhere.contains_key(addr));
    let apart = apart.filter(|_| service.publication().is_some());
    trouble
        .extend(apart.map(|addr| format!("{addr} gets no connections from outside: it is not on the default network")));
    trouble.extend_from_slice(&state.trouble);
    trouble.extend_from_slice(&view.trouble);
    trouble.extend(overshadowed(service, view.services.iter().map(|one| &one.service)));
    api::ServiceStatus {
        info: api::ServiceInfo {
            service: spec.clone(),
            since: state.since.unwrap_or_default(),
            backends: balanced.backends,
            trouble,
        },
        declared: state.since.is_none(),
        publish: service.publication().cloned(),
        carrier: state.carrier.clone(),
    }
}

/// The addresses of the containers that have a service's labels, in whatever subnet.
fn selected<'a>(service: &'a Service, view: &'a ServiceView) -> impl Iterator<Item = &'a IpAddr> {
    let containers =
        view.rules.reached.iter().filter(|one| one.labels.as_ref().is_some_and(|labels| service.selects(labels)));
    containers.flat_map(|one| &one.addresses)
}

async fn apply(
    State(daemon): State<Handle>,
    Body(request): Body<WithOptions<api::Definition>>,
) -> Reply<Json<WithOptions<api::ServiceStatus>>> {
    let mut definition = request.service;
    check(&definition).map_err(Failure::bad)?;
    definition.service.addresses = addresses_of(&daemon, &definition.service).await?;
    let name = definition.service.name.clone();
    let is_published = definition.publish.is_some();
    let floats = definition.publish.as_ref().is_some_and(|it| it.address.is_some());
    let service = Service::new(definition).map_err(Failure::bad)?.with_options(request.options);
    daemon.command(|peer, now| peer.apply_service(service, now)).await?;
    if floats {
        let name = name.clone();
        daemon.until(CARRY_TIMEOUT, move |peer| peer.status().is_floating(&name)).await?;
    }
    sleep(if floats { PROBE_DELAY } else { PUBLISH_DELAY }).await;
    let mut taken_ports = Vec::new();
    if is_published && !floats {
        taken_ports = ports_taken_elsewhere(&daemon, &name).await?;
    }
    let find = move |view: &ServiceView| {
        let found = view.services.iter().find(|one| one.service.spec().name == name);
        found.map(|one| with_options(one, view))
    };
    let found = daemon.examine(|peer| peer.status().service_view(), find).await?;
    let mut found = found.ok_or_else(|| Failure::missing("it was removed meanwhile"))?;
    found.service.info.trouble.extend(taken_ports);
    Ok(Json(found))
}

/// The warnings of other hosts about their programs whose ports a service has just taken. A host that is slow to
/// follow tells `weft check` later.
async fn ports_taken_elsewhere(daemon: &Handle, service: &str) -> Result<Vec<String>, Failure> {
    let begun = Instant::now();
    loop {
        let (_, answers) = diagnosis::ask(daemon, Peer::survey).await?;
        let own = daemon.query(|peer| peer.status().followed()).await?;
        let others = answers.values().filter_map(|details| details.followed.as_ref());
        if others.chain([&own]).all(|host| host.is_current) || begun.elapsed() > FOLLOW_DELAY {
            let warnings = answers.into_values().filter_map(|mut details| details.taken_ports.remove(service));
            return Ok(warnings.flatten().collect());
        }
        sleep(FOLLOW_POLL).await;
    }
}

/// The requested addresses, or else one per container address family; a service keeps those it had.
async fn addresses_of(daemon: &Handle, spec: &api::Service) -> Result<Vec<Cidr>, Failure> {
    let name = spec.name.clone();
    let before = daemon.query(move |peer| peer.status().service(&name)).await?;
    let before = before.map(|service| service.spec().addresses.clone()).unwrap_or_default();
    let is_chosen = !spec.addresses.is_empty();
    let wanted = match is_chosen {
        true => spec.addresses.clone(),
        false => subnets_of(daemon, spec).await?,
    };
    let mut all = Vec::new();
    for cidr in wanted {
        let is_ipv4 = cidr.addr().is_ipv4();
        let before = before.iter().find(|cidr| cidr.addr().is_ipv4() == is_ipv4).copied();
        let wanted = Some(cidr).filter(|_| is_chosen || before.is_none());
        all.push(addresses::of_object(daemon, (Kind::Service, &spec.name), wanted, before, is_ipv4).await?);
    }
    Ok(all)
}

/// The default subnets, unless all containers with the service's labels are in other ranges.
async fn subnets_of(daemon: &Handle, spec: &api::Service) -> Result<Vec<Cidr>, Failure> {
    let defaults = addresses::default_subnets(daemon).await?;
    let mut others = daemon.query(|peer| peer.desired().ranges.to_vec()).await?;
    others.retain(|range| !defaults.iter().any(|subnet| range.contains(subnet.addr())));
    if others.is_empty() {
        return Ok(defaults);
    }
    let labels = spec.labels.clone();
    daemon
        .call(move |daemon, now| daemon.peer.ask_for_labels(labels.keys().map(String::as_str).collect(), now))
        .await?;
    sleep(PUBLISH_DELAY).await;
    let containers = daemon.query(|peer| peer.status().gateway_view().containers).await?;
    let has_labels = |own: &Labels| spec.labels.iter().all(|(key, value)| own.get(key) == Some(value));
    let held =
        containers.iter().filter(|one| one.labels.as_ref().is_some_and(has_labels)).flat_map(|one| &one.addresses);
    let is_used = |subnet: &Cidr| held.clone().any(|addr| subnet.contains(*addr));
    others.retain(is_used);
    others.sort_unstable();
    others.dedup_by_key(|range| range.addr().is_ipv4());
    Ok(if others.is_empty() || defaults.iter().any(is_used) { defaults } else { others })
}

async fn set_health(State(daemon): State<Handle>, Body(request): Body<api::SetHealth>) -> Reply<Json<api::HealthSet>> {
    let addresses: Vec<IpAddr> = daemon.command(move |peer, now| peer.endpoints(now).set_health(&request)).await?;
    let own = addresses.clone();
    let selecting = move |view: &ServiceView| {
        let those = view.services.iter().filter(|one| selected(&one.service, view).any(|addr| own.contains(addr)));
        those.map(|one| one.service.spec().name.clone()).collect::<Vec<_>>()
    };
    let services = daemon.examine(|peer| peer.status().service_view(), selecting).await?;
    let (begun, mut behind) = (Instant::now(), Vec::new());
    while !services.is_empty() {
        behind = hosts_behind(&daemon, &addresses, begun.elapsed() < FOLLOW_DELAY).await?;
        if behind.is_empty() || begun.elapsed() > FOLLOW_TIMEOUT {
            break;
        }
        sleep(FOLLOW_POLL).await;
    }
    Ok(Json(api::HealthSet { addresses, services, behind }))
}

/// The hosts within reach whose kernels do not yet treat these addresses as this peer does.
async fn hosts_behind(daemon: &Handle, addresses: &[IpAddr], counts_older: bool) -> Result<Vec<String>, Failure> {
    let (survey, answers) = diagnosis::ask(daemon, Peer::survey).await?;
    let mut followed: BTreeMap<_, _> =
        answers.into_iter().filter_map(|(peer, details)| Some((peer, details.followed?))).collect();
    let (name, own) = daemon.query(|peer| (peer.config().name, peer.status().followed())).await?;
    let out =
        |host: &Followed| addresses.iter().filter(|addr| host.out_of_service.contains(addr)).collect::<BTreeSet<_>>();
    let expected = out(&own);
    followed.insert(name, own);
    let is_behind = |name| followed.get(name).map_or(counts_older, |host| !host.is_current || out(host) != expected);
    let behind = survey.hosts.iter().filter(|host| is_behind(&host.name)).map(|host| &host.nickname);
    let silent = survey.silent.iter().filter(|host| host.why == Silence::NoAnswer).map(|host| &host.nickname);
    Ok(behind.chain(silent).cloned().collect())
}

/// Waits until a container has the rules for services: the caller is about to start it.
async fn client(State(daemon): State<Handle>, Segment(container): Segment<ContainerId>) -> Reply<StatusCode> {
    await_table(&daemon, container).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Waits a moment until a local container has the table of services.
pub(super) async fn await_table(daemon: &Handle, container: ContainerId) -> Result<(), Failure> {
    let version = daemon.query(|peer| peer.desired().containers.version()).await?;
    daemon.until(MAX_START_DELAY, move |peer| peer.status().reaches_services(&container, version)).await
}
