//! API handlers for services.

use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{delete, get, put};
use axum::{Json, Router};
use weft_api::{ContainerId, routes, service as api};
use weft_gossip::Kind;
use weft_peer::{Failure, Goal, Peer, ServiceView};
use weft_rules::manifest::Manifest;
use weft_rules::service::check;

use super::diagnosis::wait_for;
use super::{Body, Reply, Segment, command, manifests};
use crate::daemon::{Completed, Handle};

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

async fn list(State(daemon): State<Handle>) -> Reply<Json<api::Services>> {
    let services = daemon.examine(view, |view| api::Services::new(view.describe_all(), view.ingress.clone()));
    Ok(Json(services.await?))
}

/// Returns the status of all services.
pub(super) async fn statuses(daemon: &Handle) -> Result<Vec<api::ServiceStatus>, Failure> {
    daemon.examine(view, ServiceView::describe_all).await
}

async fn apply(
    State(daemon): State<Handle>,
    Body(request): Body<api::ServiceSpec>,
) -> Reply<Completed<api::ServiceStatus>> {
    check(&request).map_err(Failure::bad)?;
    let name = request.name.clone();
    let applied = manifests::apply_one(&daemon, Manifest::Service(request)).await?;
    let taken_ports = wait_for(&daemon, Goal::Service(name.clone())).await?;
    let mut found = daemon
        .examine(view, move |view| view.describe(&name))
        .await?
        .ok_or_else(|| Failure::missing("it was removed meanwhile"))?;
    found.trouble.extend(taken_ports);
    Ok(applied.with(found))
}

async fn set_health(
    State(daemon): State<Handle>,
    Body(request): Body<api::SetHealth>,
) -> Reply<Completed<api::HealthSet>> {
    let Completed { value: addresses, is_changed } =
        daemon.complete(move |peer, now| peer.endpoints(now).set_health(&request)).await?;
    let backends = addresses.clone();
    let services = daemon.query(move |peer| peer.status().services_of(&backends)).await?;
    let behind = wait_for(&daemon, Goal::Drain(addresses.clone())).await?;
    Ok(Completed { value: api::HealthSet { addresses, services, behind }, is_changed })
}

fn view(peer: &Peer) -> ServiceView {
    peer.status().service_view()
}

/// Waits until a container has the rules for services: the caller is about to start it.
async fn client(State(daemon): State<Handle>, Segment(container): Segment<ContainerId>) -> Reply<StatusCode> {
    await_table(&daemon, container).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Waits, for at most [`MAX_START_DELAY`], until a local container has the table of services.
pub(super) async fn await_table(daemon: &Handle, container: ContainerId) -> Result<(), Failure> {
    let version = daemon.query(|peer| peer.desired().containers.version()).await?;
    daemon.until(MAX_START_DELAY, move |peer| peer.status().reaches_services(&container, version)).await
}
