//! API handlers for gateways.

use axum::extract::State;
use axum::routing::{delete, get};
use axum::{Json, Router};
use weft_api::{ContainerId, gateway as api, routes};
use weft_gossip::Kind;
use weft_peer::{Failure, GatewayView, Goal, Peer};
use weft_rules::gateway::{GatewayError, check};
use weft_rules::manifest::Manifest;

use super::diagnosis::wait_for;
use super::{Body, Reply, Segment, command, manifests};
use crate::daemon::{Completed, Handle};

pub(super) fn routes() -> Router<Handle> {
    let remove = command(|peer, Segment::<String>(name), now| peer.remove(Kind::Gateway, &name, now));
    Router::new()
        .route(routes::GATEWAYS, get(list).put(apply))
        .route(routes::GATEWAY, delete(remove))
        .route(routes::GATEWAY_ROUTES, get(container_routes))
}

pub(super) async fn list(State(daemon): State<Handle>) -> Reply<Json<api::Gateways>> {
    Ok(Json(api::Gateways { gateways: daemon.examine(view, GatewayView::describe_all).await? }))
}

async fn apply(State(daemon): State<Handle>, Body(spec): Body<api::Gateway>) -> Reply<Completed<api::GatewayInfo>> {
    check(&spec).map_err(refusal)?;
    let name = spec.name.clone();
    let applied = manifests::apply_one(&daemon, Manifest::Gateway(spec)).await?;
    wait_for(&daemon, Goal::Gateway(name.clone())).await?;
    let found = daemon.examine(view, move |view| view.describe(&name)).await?;
    Ok(applied.with(found.ok_or_else(|| Failure::missing("it was removed meanwhile"))?))
}

fn view(peer: &Peer) -> GatewayView {
    peer.status().gateway_view()
}

fn refusal(error: GatewayError) -> Failure {
    if matches!(error, GatewayError::NoHosts) {
        return Failure::bad(error).hint("name them with --host, the preferred one first");
    }
    Failure::bad(error)
}

/// Returns a container's gateway routes. The caller is about to let the container send, so this waits until the active
/// gateway host knows of it.
async fn container_routes(
    State(daemon): State<Handle>,
    Segment(container): Segment<ContainerId>,
) -> Reply<Json<api::GatewayRoutes>> {
    Ok(Json(routes_of(&daemon, container).await?))
}

/// Returns a local container's routes through gateways, once it may use them.
pub(super) async fn routes_of(daemon: &Handle, container: ContainerId) -> Result<api::GatewayRoutes, Failure> {
    wait_for(daemon, Goal::GatewayRoutes(container.clone())).await?;
    daemon.query(move |peer| peer.status().gateway_routes(&container)).await
}
