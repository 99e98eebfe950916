//! API handlers for services.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{delete, get};
use axum::{Json, Router};
use tokio::time::{Instant, sleep};
use weft_api::{Cidr, ContainerId, routes, service as api};
use weft_desired::service::{Service, check};

use super::inner_addresses::{default_subnets, inner_address};
use super::{Answer, Body, Node, Segment, ask};
use crate::event::{Failure, Request, ServiceView};
use crate::node::service_holder;
use weft_desired::service::overshadowed;

pub(super) fn routes() -> Router<Node> {
    let remove = ask(|Segment(name), reply| Request::RemoveService(name, reply));
    Router::new()
        .route(routes::SERVICES, get(services).put(apply))
        .route(routes::SERVICE, delete(remove))
        .route(routes::SERVICE_CLIENT, get(client))
}

async fn services(State(node): State<Node>) -> Answer<Json<api::Services>> {
    let services = infos(&node).await?;
    Ok(Json(api::Services { services }))
}

/// All services and their backends, computed outside the node's loop.
async fn infos(node: &Node) -> Answer<Vec<api::ServiceInfo>> {
    let look = |view: &ServiceView| view.services.iter().map(|one| info(one, view)).collect();
    node.examine(Request::Services, look).await
}

fn info((service, since): &(Arc<Service>, u64), view: &ServiceView) -> api::ServiceInfo {
    let (spec, balanced) = (service.spec(), view.candidates.balance(service));
    let mut trouble = Vec::new();
    if balanced.backends.is_empty() && balanced.ill.is_empty() {
        let labels = spec.labels.iter().map(|(k, v)| format!("{k}={v}"));
        let labels = labels.collect::<Vec<_>>().join(" ");
        trouble.push(format!(
            "connections are refused: no container that runs on weft's default network has {labels}"
        ));
    } else if balanced.backends.is_empty() {
        trouble.push("connections are refused: none of its containers is healthy".to_owned());
    }
    let ill = balanced.ill.iter().take(MAX_TOLD);
    let ill = ill.map(|(addr, health)| {
        format!("{addr} gets no new connections: its weft.health is {health}")
    });
    trouble.extend(ill);
    trouble.extend_from_slice(&view.trouble);
    let all = view.services.iter().map(|(service, _)| service);
    trouble.extend(overshadowed(service, all));
    api::ServiceInfo {
        service: spec.clone(),
        since: *since,
        backends: balanced.backends,
        trouble,
    }
}

async fn find(node: &Node, name: &str) -> Answer<Option<api::ServiceInfo>> {
    let mut infos = infos(node).await?.into_iter();
    Ok(infos.find(|info| info.service.name == name))
}

async fn apply(
    State(node): State<Node>,
    Body(mut spec): Body<api::Service>,
) -> Answer<Json<api::ServiceInfo>> {
    check(&spec).map_err(Failure::bad)?;
    spec.addresses = addresses(&node, &spec).await?;
    let name = spec.name.clone();
    let service = Service::new(spec).map_err(Failure::bad)?;
    node.ask(|reply| Request::ApplyService(service, reply))
        .await?;
    // By then other hosts have published their containers with labels that nothing selected by before.
    sleep(TOLD).await;
    let found = find(&node, &name).await?;
    let found = found.ok_or_else(|| Failure::missing("it was removed meanwhile"))?;
    Ok(Json(found))
}

/// The requested addresses, or else one per container address family; a service keeps those it had.
async fn addresses(node: &Node, spec: &api::Service) -> Answer<Vec<Cidr>> {
    let before = find(node, &spec.name).await?;
    let before = before.map_or_else(Vec::new, |info| info.service.addresses);
    let wanted: Vec<(bool, Option<Cidr>)> = match &spec.addresses[..] {
        [] => {
            let subnets = default_subnets(node).await?;
            subnets
                .map(|subnet| (subnet.addr().is_ipv4(), None))
                .collect()
        }
        wanted => { wanted.iter() }
            .map(|cidr| (cidr.addr().is_ipv4(), Some(*cidr)))
            .collect(),
    };
    let mut addresses = Vec::new();
    for (is_ipv4, wanted) in wanted {
        let mut before = before.iter().copied();
        let before = before.find(|cidr| cidr.addr().is_ipv4() == is_ipv4);
        let holder = service_holder(&spec.name).map_err(Failure::bad)?;
        addresses.push(inner_address(node, holder, wanted, before, is_ipv4).await?);
    }
    Ok(addresses)
}

/// Waits until a container has the rules for services: the caller is about to start it.
async fn client(
    State(node): State<Node>,
    Segment(container): Segment<ContainerId>,
) -> Answer<StatusCode> {
    let deadline = Instant::now() + MAX_START_DELAY;
    loop {
        let container = container.clone();
        let ask = |reply| Request::IsServiceClient(container, reply);
        if node.ask(ask).await? || Instant::now() >= deadline {
            return Ok(StatusCode::NO_CONTENT);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// How many unhealthy containers are listed.
const MAX_TOLD: usize = 4;
/// How long it takes until all hosts know a service and have published their containers.
const TOLD: Duration = Duration::from_millis(300);
/// The longest time that the start of a container is delayed for services.
const MAX_START_DELAY: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
