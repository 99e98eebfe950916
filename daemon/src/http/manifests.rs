//! API handlers for `weft apply` and `weft export`, and the plans of all other changes.

use std::time::Duration;

use axum::extract::State;
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use serde_json::Value;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use weft_api::manifest::{AppliedManifests, ApplyManifests};
use weft_api::roster::Change;
use weft_api::{Cidr, routes};
use weft_gossip::Kind;
use weft_peer::{Batch, Failure, Peer, Plan};
use weft_rules::manifest::Manifest;

use super::unique_keys::UniqueKeys;
use super::{Body, Reply, Segment, addresses, command};
use crate::daemon::{Completed, Handle};

/// The longest wait for one address, whose owner may be down.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn routes() -> Router<Handle> {
    let remove_name = command(|peer, Segment::<String>(name), now| peer.remove(Kind::OutsideName, &name, now));
    Router::new()
        .route(routes::MANIFESTS, get(export).put(apply))
        .route(routes::OUTSIDE_NAME, delete(remove_name))
        .route(routes::CONSEQUENCES, post(consequences))
}

async fn export(State(daemon): State<Handle>) -> Reply<Json<Vec<Value>>> {
    Ok(Json(daemon.examine(Peer::export, |all| all.iter().map(Manifest::to_json).collect()).await?))
}

async fn apply(
    State(daemon): State<Handle>,
    Body(UniqueKeys(request)): Body<UniqueKeys<ApplyManifests>>,
) -> Reply<Json<AppliedManifests>> {
    let ApplyManifests { manifests, prune, dry_run, .. } = request;
    let manifests = spawn_blocking(move || Manifest::admit(&manifests))
        .await
        .map_err(Failure::unavailable)?
        .map_err(|rejected| Failure::bad(format!("document {}: {}", rejected.index + 1, rejected.error)))?;
    let plan = if dry_run { plan(&daemon, &manifests, prune).await? } else { make(&daemon, &manifests, prune).await? };
    Ok(Json(spawn_blocking(move || plan.outcome()).await.map_err(Failure::unavailable)?))
}

async fn consequences(State(daemon): State<Handle>, Body(change): Body<Change>) -> Reply<Json<Vec<String>>> {
    let plan = daemon.call(move |daemon, now| daemon.peer.plan_command(&change, now)).await??;
    Ok(Json(spawn_blocking(move || plan.consequences()).await.map_err(Failure::unavailable)?))
}

/// Tries manifests on a copy of the network.
pub(super) async fn plan(daemon: &Handle, manifests: &[Manifest], prunes: bool) -> Result<Plan, Failure> {
    let copy = manifests.to_vec();
    daemon.command(move |peer, now| peer.prepare(&copy, now)).await?;
    let batch = batch(daemon, manifests, prunes, false).await?;
    daemon.call(move |daemon, now| daemon.peer.plan(&batch, now)).await?
}

/// Applies one manifest for a caller that needs no plan.
pub(super) async fn apply_one(daemon: &Handle, manifest: Manifest) -> Result<Completed<()>, Failure> {
    let copy = [manifest.clone()];
    daemon.command(move |peer, now| peer.prepare(&copy, now)).await?;
    let batch = batch(daemon, &[manifest], false, true).await?;
    daemon.complete(move |peer, now| peer.apply(&batch, now)).await
}

/// Applies manifests. A first plan without addresses makes sure that none is reserved for documents with a mistake.
async fn make(daemon: &Handle, manifests: &[Manifest], prunes: bool) -> Result<Plan, Failure> {
    plan(daemon, manifests, prunes).await?;
    let batch = batch(daemon, manifests, prunes, true).await?;
    let made = daemon.command(move |peer, now| {
        let plan = peer.plan(&batch, now)?;
        Ok(peer.apply(&batch, now)?.with(plan))
    });
    made.await
}

async fn batch(daemon: &Handle, manifests: &[Manifest], prunes: bool, reserves: bool) -> Result<Batch, Failure> {
    let mut manifests = manifests.to_vec();
    // Fixed addresses come first, or another object might be allocated one of them.
    manifests.sort_by_key(|manifest| match manifest {
        Manifest::Service(service) => service.addresses.iter().all(|cidr| *cidr == cidr.subnet()),
        Manifest::Gateway(gateway) => gateway.inner.is_none_or(|cidr| cidr == cidr.subnet()),
        Manifest::Policy(_) | Manifest::Scope(..) | Manifest::Name(_) => true,
    });
    for manifest in
        manifests.iter_mut().filter(|manifest| matches!(manifest, Manifest::Service(_) | Manifest::Gateway(_)))
    {
        let found = addresses_of(daemon, manifest.clone(), reserves)
            .await
            .map_err(|failure| failure.during(manifest.title()))?;
        manifest.set_addresses(found);
    }
    daemon.query(move |peer| peer.batch(manifests, prunes)).await?
}

/// Returns the addresses of a service or gateway. Unless it `reserves` them, a new one is given as its subnet.
async fn addresses_of(daemon: &Handle, manifest: Manifest, reserves: bool) -> Result<Vec<Cidr>, Failure> {
    let mut found = Vec::new();
    for chosen in daemon.query(move |peer| peer.choose_addresses(&manifest)).await?? {
        if !reserves {
            found.push(chosen.cidr());
            continue;
        }
        let obtained = timeout(ADDRESS_TIMEOUT, addresses::obtain(daemon, |peer, now| peer.reserve(chosen, now))).await;
        found.push(
            obtained.map_err(|_| Failure::unavailable("no address came in time").hint("`weft check` says why"))??,
        );
    }
    Ok(found)
}
