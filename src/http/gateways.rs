//! API handlers for gateways.

use std::time::Duration;

use axum::extract::State;
use axum::routing::{delete, get};
use axum::{Json, Router};
use tokio::time::{Instant, sleep};
use weft_api::{Cidr, ContainerId, gateway as api, routes};
use weft_desired::gateway::{Gateway, GatewayError, check};

use super::inner_addresses::inner_address;
use super::{Answer, Body, Node, Segment, ask};
use crate::event::{Failure, GatewayState, GatewayView, Request};
use crate::node::gateway_holder;

pub(super) fn routes() -> Router<Node> {
    let remove = ask(|Segment(name), reply| Request::RemoveGateway(name, reply));
    Router::new()
        .route(routes::GATEWAYS, get(gateways).put(apply))
        .route(routes::GATEWAY, delete(remove))
        .route(routes::GATEWAY_ROUTES, get(container_routes))
}

async fn gateways(State(node): State<Node>) -> Answer<Json<api::Gateways>> {
    let gateways = infos(&node).await?;
    Ok(Json(api::Gateways { gateways }))
}

/// All gateways and their users, computed outside the node's loop.
async fn infos(node: &Node) -> Answer<Vec<api::GatewayInfo>> {
    let look = |view: &GatewayView| view.gateways.iter().map(|one| info(one, view)).collect();
    node.examine(Request::Gateways, look).await
}

fn info(state: &GatewayState, view: &GatewayView) -> api::GatewayInfo {
    let users = view.containers.iter().filter_map(|container| {
        let labels = container.labels.as_ref()?;
        state.gateway.user(labels, &container.addresses)
    });
    api::GatewayInfo {
        gateway: state.gateway.spec().clone(),
        since: state.since,
        carrier: state.carrier.clone(),
        containers: users.collect(),
        trouble: state.trouble.clone(),
    }
}

async fn apply(
    State(node): State<Node>,
    Body(mut spec): Body<api::Gateway>,
) -> Answer<Json<api::GatewayInfo>> {
    check(&spec).map_err(refusal)?;
    spec.inner = Some(address_of(&node, &spec).await?);
    let name = spec.name.clone();
    let gateway = Gateway::new(spec).map_err(refusal)?;
    node.ask(|reply| Request::ApplyGateway(gateway, reply))
        .await?;
    // Wait, so that the caller gets the outcome and not just an acknowledgement.
    let deadline = Instant::now() + CARRY_TIMEOUT;
    loop {
        let found = find(&node, &name).await?;
        let found = found.ok_or_else(|| Failure::missing("it was removed meanwhile"))?;
        if found.carrier.is_some() || Instant::now() >= deadline {
            return Ok(Json(found));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn find(node: &Node, name: &str) -> Answer<Option<api::GatewayInfo>> {
    let mut infos = infos(node).await?.into_iter();
    Ok(infos.find(|info| info.gateway.name == name))
}

/// The requested address, that of the gateway being replaced, or a new one.
async fn address_of(node: &Node, spec: &api::Gateway) -> Answer<Cidr> {
    let before = find(node, &spec.name).await?;
    let before = before.and_then(|info| info.gateway.inner);
    let is_ipv4 = spec.to.iter().any(|to| to.addr().is_ipv4());
    let holder = gateway_holder(&spec.name).map_err(Failure::bad)?;
    inner_address(node, holder, spec.inner, before, is_ipv4).await
}

fn refusal(error: GatewayError) -> Failure {
    if matches!(error, GatewayError::NoHosts) {
        return Failure::bad(error).hint("name them with --host, the preferred one first");
    }
    Failure::bad(error)
}

/// The caller is about to let the container send, so the active gateway host must know of it by then.
async fn container_routes(
    State(node): State<Node>,
    Segment(container): Segment<ContainerId>,
) -> Answer<Json<api::GatewayRoutes>> {
    let ask = |reply| Request::GatewayRoutes(container, reply);
    let found = node.ask(ask).await?;
    if !found.routes.is_empty() {
        sleep(RULES_DELAY).await;
    }
    Ok(Json(found))
}

/// How long to wait until a host carries a new gateway.
const CARRY_TIMEOUT: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the gateway's host needs to add a new container to its rules.
const RULES_DELAY: Duration = Duration::from_millis(300);
