//! API handlers for gateways.

use std::time::Duration;

use axum::extract::State;
use axum::routing::{delete, get};
use axum::{Json, Router};
use tokio::time::sleep;
use weft_api::{ContainerId, gateway as api, routes};
use weft_desired::gateway::{Gateway, GatewayError, check};
use weft_gossip::Kind;
use weft_peer::{Failure, GatewayState, GatewayView};

use super::{Body, Reply, Segment, addresses, command};
use crate::daemon::Handle;

/// How long to wait until a host carries a new gateway.
pub(super) const CARRY_TIMEOUT: Duration = Duration::from_secs(6);
/// How long a host asks the LAN for an address before it takes it, or says that it cannot.
pub(super) const PROBE_DELAY: Duration = Duration::from_millis(2500);
/// How long the gateway's host needs to add a new container to its rules. It does not report that.
const RULES_DELAY: Duration = Duration::from_millis(300);

pub(super) fn routes() -> Router<Handle> {
    let remove = command(|peer, Segment::<String>(name), now| peer.remove(Kind::Gateway, &name, now));
    Router::new()
        .route(routes::GATEWAYS, get(list).put(apply))
        .route(routes::GATEWAY, delete(remove))
        .route(routes::GATEWAY_ROUTES, get(container_routes))
}

pub(super) async fn list(State(daemon): State<Handle>) -> Reply<Json<api::Gateways>> {
    let all = |view: &GatewayView| view.gateways.iter().map(|one| info(one, view)).collect();
    Ok(Json(api::Gateways { gateways: daemon.examine(|peer| peer.status().gateway_view(), all).await? }))
}

fn info(state: &GatewayState, view: &GatewayView) -> api::GatewayInfo {
    api::GatewayInfo {
        gateway: state.gateway.spec().clone(),
        since: state.since,
        carrier: state.carrier.clone(),
        containers: state.gateway.users(&view.containers).collect(),
        trouble: state.trouble.clone(),
    }
}

async fn apply(State(daemon): State<Handle>, Body(mut spec): Body<api::Gateway>) -> Reply<Json<api::GatewayInfo>> {
    check(&spec).map_err(refusal)?;
    let [name, looked_up, awaited] = [(); 3].map(|()| spec.name.clone());
    let before =
        daemon.query(move |peer| peer.status().object::<Gateway>(&looked_up).and_then(|before| before.inner())).await?;
    let is_ipv4 = spec.to.iter().any(|to| to.addr().is_ipv4());
    spec.inner = Some(addresses::of_object(&daemon, (Kind::Gateway, &name), spec.inner, before, is_ipv4).await?);
    let has_address = spec.address.is_some();
    let gateway = Gateway::new(spec).map_err(refusal)?;
    daemon.command(|peer, now| peer.apply_gateway(gateway, now)).await?;
    // Wait, so that the caller gets the outcome and not just an acknowledgement.
    daemon.until(CARRY_TIMEOUT, move |peer| peer.status().carrier(&awaited).is_some()).await?;
    if has_address {
        sleep(PROBE_DELAY).await;
    }
    let find = move |view: &GatewayView| {
        view.gateways.iter().find(|one| one.gateway.spec().name == name).map(|one| info(one, view))
    };
    let found = daemon.examine(|peer| peer.status().gateway_view(), find).await?;
    Ok(Json(found.ok_or_else(|| Failure::missing("it was removed meanwhile"))?))
}

fn refusal(error: GatewayError) -> Failure {
    if matches!(error, GatewayError::NoHosts) {
        return Failure::bad(error).hint("name them with --host, the preferred one first");
    }
    Failure::bad(error)
}

/// The caller is about to let the container send, so the active gateway host must know of it by then.
async fn container_routes(
    State(daemon): State<Handle>,
    Segment(container): Segment<ContainerId>,
) -> Reply<Json<api::GatewayRoutes>> {
    Ok(Json(routes_of(&daemon, container).await?))
}

/// A local container's routes through gateways, once it may use them.
pub(super) async fn routes_of(daemon: &Handle, container: ContainerId) -> Result<api::GatewayRoutes, Failure> {
    let found = daemon.query(move |peer| peer.status().gateway_routes(&container)).await?;
    if !found.routes.is_empty() {
        sleep(RULES_DELAY).await;
    }
    Ok(found)
}
