//! API handlers for this host's containers: their records as a whole, and each part of a record by itself.

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{delete, get, post, put};
use axum::{Json, Router};
use weft_api::endpoint::{Attach, Attached};
use weft_api::policy::{FormerLabels, SetLabels};
use weft_api::{ContainerId, restart, routes, types as api};
use weft_peer::{Failure, Now, ReplyData, check_labels};
use weft_wire::NetworkKey;

use super::unique_keys::UniqueKeys;
use super::{Body, Reply, Segment, addresses, command, gateways, query, services};
use crate::daemon::{Completed, Daemon, Handle};
use crate::kubernetes::PodRef;

pub(super) fn routes() -> Router<Handle> {
    let list = query(|peer, ()| Ok(peer.status().endpoints()));
    let sync = command(|peer, Body(report), now| peer.endpoints(now).sync(&report));
    let detach = command(|peer, (Segment(container), Body(what)), now| peer.endpoints(now).detach(&container, &what));
    Router::new()
        .route(routes::ENDPOINTS, get(list).put(sync))
        .route(routes::ENDPOINT, put(attach).delete(detach))
        .merge(address_routes())
        .merge(network_routes())
        .merge(name_routes())
        .merge(interface_routes())
}

fn address_routes() -> Router<Handle> {
    let lookup = query(|peer, Segment(container)| Ok(peer.status().lookup(&container)));
    let free_all = command(|peer, Segment(container), now| peer.endpoints(now).free_all(&container));
    let free = command(|peer, Segment((container, addr)), now| peer.endpoints(now).free(&container, addr));
    Router::new()
        .route(routes::IP, post(allocate).put(claim).get(lookup).delete(free_all))
        .route(routes::IP_ADDR, delete(free))
        .route(routes::HOLDERS, get(query(|peer, Segment(addr)| Ok(peer.status().holders(addr)))))
}

fn network_routes() -> Router<Handle> {
    let leave = command(|peer, Segment((key, user)), now| peer.endpoints(now).leave_network(&key, &user));
    Router::new()
        .route(routes::NETWORK, get(query(|peer, ()| Ok(peer.status().network()))))
        .route(routes::NETWORK_OF, get(query(|peer, Segment(key)| peer.status().network_of(&key))))
        .route(routes::NETWORK_USER, put(join_network).delete(leave))
        .route(routes::PROJECT_NETWORKS, put(command(|peer, Body(all), now| peer.set_project_networks(all, now))))
        .route(routes::PROJECT_NETWORKS, get(query(|peer, ()| Ok(peer.status().project_networks()))))
        .route(routes::COMPOSE_SERVICES, put(command(|peer, Body(all), now| peer.set_compose_services(all, now))))
        .route(routes::COMPOSE_SERVICES, get(query(|peer, ()| Ok(peer.status().compose_services()))))
        .route(routes::COMPOSE_SERVICES, delete(command(|peer, (), _| peer.doubt_compose_services())))
        .route(routes::COPIES, put(command(|peer, Body(report), _| peer.report_copies(report))))
        .route(routes::COPIES, get(query(|peer, ()| Ok(peer.status().copies()))))
        .route(routes::HOMES, post(command(|peer, Body(take), now| peer.take_home(&take, now))))
        .route(routes::DOCKER_BRIDGES, put(command(|peer, Body(all), now| peer.endpoints(now).set_docker_bridges(all))))
        .route(routes::DOCKER_BRIDGES, get(query(|peer, ()| Ok(peer.status().docker_bridges()))))
        .route(routes::NETWORKS, get(query(|peer, ()| Ok(peer.status().network_users()))))
        .route(routes::NETWORKS_OF, get(query(|peer, Segment(user)| Ok(peer.status().networks_of(&user)))))
}

fn name_routes() -> Router<Handle> {
    let add = command(|peer, Body(new), now| peer.endpoints(now).add_name(&new));
    let remove = command(|peer, Body(which), now| peer.endpoints(now).remove_names(which));
    let suspend = command(|peer, (Segment(container), Body::<restart::SuspendNames>(names)), now| {
        peer.endpoints(now).suspend_names(&container, &names.of_engine)
    });
    Router::new()
        .route(routes::NAME, put(add).delete(remove))
        .route(routes::NAME_LOOKUP, get(query(|peer, Segment::<String>(name)| peer.status().find_name(&name))))
        .route(routes::NAMES, delete(suspend))
}

fn interface_routes() -> Router<Handle> {
    let unbind = command(|peer, Body::<api::Unbind>(old), now| peer.endpoints(now).unbind(&old.container));
    let attachments = query(|peer, Segment(container)| Ok(peer.status().attachments(&container)));
    Router::new()
        .route(routes::BINDING, put(bind).delete(unbind))
        .route(routes::LABELS, put(set_labels))
        .route(routes::ATTACHMENTS, get(attachments).put(record_attachment))
}

async fn attach(
    State(daemon): State<Handle>,
    Segment(container): Segment<ContainerId>,
    Body(UniqueKeys(mut request)): Body<UniqueKeys<Attach>>,
) -> Reply<Completed<Attached>> {
    let key = request.network.clone();
    let is_made = request.is_made;
    // The interface of Docker's plugin, which asks for no address, is not in its container yet.
    let is_routed = request.interface.is_some() && !request.addresses.is_empty();
    let pod = fetch_pod_labels(&daemon, &mut request.labels).await?;
    let id = container.clone();
    let answer = daemon.request(move |daemon, now| {
        update_pod_labels(daemon, pod, &mut request.labels, now);
        daemon.peer.endpoints(now).attach(id, request)
    });
    let ((), ReplyData::Attached(registered)) = answer.await? else {
        return Err(Failure::unavailable("the attach has no result").into());
    };
    let mut attached = Attached::new(joined_network(&daemon, key).await?);
    attached.addresses = registered.addresses;
    attached.names = registered.names;
    attached.former_labels = registered.former_labels;
    attached.notes = registered.notes;
    if is_routed && is_made {
        services::await_table(&daemon, container).await?;
    } else if is_routed {
        attached.routes = gateways::routes_of(&daemon, container).await?.routes;
    }
    Ok(Completed { value: attached, is_changed: registered.is_changed })
}

async fn set_labels(
    State(daemon): State<Handle>,
    Segment(container): Segment<ContainerId>,
    Body(UniqueKeys(mut labels)): Body<UniqueKeys<SetLabels>>,
) -> Reply<Completed<FormerLabels>> {
    check_labels(&labels)?;
    if labels.operator.is_some() {
        daemon.command(|peer, _| peer.probe_disk()).await?;
    }
    let pod = fetch_pod_labels(&daemon, &mut labels).await?;
    let former = daemon.request(move |daemon, now| {
        update_pod_labels(daemon, pod, &mut labels, now);
        daemon.peer.endpoints(now).set_labels(&container, labels).map(Completed::of)
    });
    Ok(former.await?.0)
}

/// Replaces an engine's labels with those of the API server, if they name a pod; returns the pod.
async fn fetch_pod_labels(daemon: &Handle, labels: &mut SetLabels) -> Result<Option<PodRef>, Failure> {
    let Some(pod) = labels.engine.as_ref().and_then(PodRef::of) else {
        return Ok(None);
    };
    let wanted = pod.clone();
    if let Some(fetching) = daemon.call(|daemon, _| Some(daemon.io.kubernetes.as_ref()?.fetch_labels(wanted))).await? {
        labels.engine = fetching.await?.or(labels.engine.take());
    }
    Ok(Some(pod))
}

/// Applies the latest cluster view and takes a pod's labels from it. The policies that were known when the labels were
/// fetched must be in force by now, and the labels may have changed since.
fn update_pod_labels(daemon: &mut Daemon, pod: Option<PodRef>, labels: &mut SetLabels, now: Now) {
    if let Some(pod) = pod {
        daemon.apply_cluster_view(now);
        let known = daemon.io.kubernetes.as_ref().and_then(|cluster| cluster.known_labels(&pod));
        labels.engine = known.or(labels.engine.take());
    }
}

async fn allocate(
    State(daemon): State<Handle>,
    Segment(container): Segment<ContainerId>,
    Body(wanted): Body<api::Allocate>,
) -> Reply<Json<api::Address>> {
    let cidr = addresses::obtain(&daemon, move |peer, now| peer.endpoints(now).allocate(&container, wanted.subnet));
    Ok(Json(api::Address { cidr: cidr.await? }))
}

async fn claim(
    State(daemon): State<Handle>,
    Segment(container): Segment<ContainerId>,
    Body(wanted): Body<api::Claim>,
) -> Reply<Json<api::Address>> {
    let cidr = addresses::obtain(&daemon, move |peer, now| peer.endpoints(now).claim(&container, wanted.cidr));
    Ok(Json(api::Address { cidr: cidr.await? }))
}

async fn bind(State(daemon): State<Handle>, Body(interface): Body<api::Bind>) -> Reply<StatusCode> {
    daemon.call(|daemon, now| daemon.peer.endpoints(now).bind(interface)).await??;
    Ok(StatusCode::NO_CONTENT)
}

async fn record_attachment(
    State(daemon): State<Handle>,
    Segment(container): Segment<ContainerId>,
    Body(attachment): Body<restart::Attachment>,
) -> Reply<StatusCode> {
    daemon.call(move |daemon, now| daemon.peer.endpoints(now).record_attachment(&container, attachment)).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn join_network(
    State(daemon): State<Handle>,
    Segment((key, user)): Segment<(NetworkKey, ContainerId)>,
    Body(how): Body<api::JoinNetwork>,
) -> Reply<Json<api::Network>> {
    let joined = key.clone();
    daemon.command(move |peer, now| peer.endpoints(now).join_network(&joined, &user, &how)).await?;
    Ok(Json(joined_network(&daemon, key).await?))
}

/// Returns a network that this host has joined, once the resolver listens there: a new container asks for names at
/// once.
async fn joined_network(daemon: &Handle, key: NetworkKey) -> Result<api::Network, Failure> {
    if key == NetworkKey::Default {
        return daemon.query(|peer| peer.status().network()).await;
    }
    let (network, listening) =
        daemon.call(move |daemon, _| (daemon.peer.status().network_of(&key), daemon.io.resolver_listening())).await?;
    listening.await;
    network
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn an_overlong_label_is_refused_before_the_peer_is_asked() {
        let daemon = State(Handle(mpsc::channel(1).0));
        let long = SetLabels { engine: None, operator: Some([("role".to_owned(), "x".repeat(1024))].into()) };
        let container = Segment(ContainerId::new("c1").unwrap());
        let refused = set_labels(daemon, container, Body(UniqueKeys(long))).await;
        assert!(refused.unwrap_err().0.error.contains("longer than"));
    }
}
