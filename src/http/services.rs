//! API handlers for services.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{delete, get};
use axum::{Json, Router};
use tokio::time::sleep;
use weft_api::{Cidr, ContainerId, routes, service as api};
use weft_desired::service::{Service, balance, check, overshadowed};
use weft_gossip::Kind;
use weft_peer::{Failure, Peer, ServiceView};

use super::{Body, Reply, Segment, addresses, command};
use crate::daemon::Handle;

/// How many unhealthy containers are listed.
const MAX_LISTED: usize = 4;
/// How long it takes until all hosts know a service and have published their containers. They do not report that.
const PUBLISH_DELAY: Duration = Duration::from_millis(300);
/// The longest time that the start of a container is delayed for services.
const MAX_START_DELAY: Duration = Duration::from_secs(2);

pub(super) fn routes() -> Router<Handle> {
    let remove =
        command(|peer, Segment::<String>(name), now| peer.remove(Kind::Service, &name, now));
    Router::new()
        .route(routes::SERVICES, get(list).put(apply))
        .route(routes::SERVICE, delete(remove))
        .route(routes::SERVICE_CLIENT, get(client))
}

async fn list(State(daemon): State<Handle>) -> Reply<Json<api::Services>> {
    let all = |view: &ServiceView| view.services.iter().map(|one| info(one, view)).collect();
    Ok(Json(api::Services {
        services: daemon.examine(Peer::service_view, all).await?,
    }))
}

fn info((service, since): &(Arc<Service>, u64), view: &ServiceView) -> api::ServiceInfo {
    let (spec, balanced) = (
        service.spec(),
        balance(service, &view.rules.reached, &view.rules.lost),
    );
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
    let ill = balanced.ill.iter().take(MAX_LISTED);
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

async fn apply(
    State(daemon): State<Handle>,
    Body(mut spec): Body<api::Service>,
) -> Reply<Json<api::ServiceInfo>> {
    check(&spec).map_err(Failure::bad)?;
    spec.addresses = addresses_of(&daemon, &spec).await?;
    let name = spec.name.clone();
    let service = Service::new(spec).map_err(Failure::bad)?;
    daemon
        .command(|peer, now| peer.apply_service(service, now))
        .await?;
    sleep(PUBLISH_DELAY).await;
    let find = move |view: &ServiceView| {
        view.services
            .iter()
            .find(|(one, _)| one.spec().name == name)
            .map(|one| info(one, view))
    };
    let found = daemon.examine(Peer::service_view, find).await?;
    Ok(Json(found.ok_or_else(|| {
        Failure::missing("it was removed meanwhile")
    })?))
}

/// The requested addresses, or else one per container address family; a service keeps those it had.
async fn addresses_of(daemon: &Handle, spec: &api::Service) -> Result<Vec<Cidr>, Failure> {
    let name = spec.name.clone();
    let before = daemon
        .query(move |peer| peer.object::<Service>(&name))
        .await?;
    let is_chosen = !spec.addresses.is_empty();
    let families = if is_chosen {
        spec.addresses.clone()
    } else {
        addresses::default_subnets(daemon).await?
    };
    let mut all = Vec::new();
    for cidr in families {
        let is_ipv4 = cidr.addr().is_ipv4();
        let before = before
            .iter()
            .flat_map(|service| &service.spec().addresses)
            .find(|cidr| cidr.addr().is_ipv4() == is_ipv4)
            .copied();
        all.push(
            addresses::of_object(
                daemon,
                (Kind::Service, &spec.name),
                is_chosen.then_some(cidr),
                before,
                is_ipv4,
            )
            .await?,
        );
    }
    Ok(all)
}

/// Waits until a container has the rules for services: the caller is about to start it.
async fn client(
    State(daemon): State<Handle>,
    Segment(container): Segment<ContainerId>,
) -> Reply<StatusCode> {
    let version = daemon
        .query(|peer| peer.desired().containers.version())
        .await?;
    daemon
        .until(MAX_START_DELAY, move |peer| {
            peer.reaches_services(&container, version)
        })
        .await?;
    Ok(StatusCode::NO_CONTENT)
}
