//! API handlers for `weft apply` and `weft export`.

use std::time::Duration;

use axum::extract::State;
use axum::routing::{delete, get};
use axum::{Json, Router};
use serde_json::Value;
use tokio::time::timeout;
use weft_api::manifest::{AppliedManifests, ApplyManifests};
use weft_api::{Cidr, routes};
use weft_desired::manifest::Manifest;
use weft_desired::policy::{Direction, Labels};
use weft_gossip::Kind;
use weft_peer::{Batch, Failure, Goal, Peer, Pending};

use super::diagnosis::wait_for;
use super::unique_keys::UniqueKeys;
use super::{Body, Reply, Segment, addresses, command};
use crate::daemon::Handle;

/// The longest wait for one address, whose owner may be down.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn routes() -> Router<Handle> {
    let remove_name = command(|peer, Segment::<String>(name), now| peer.remove(Kind::OutsideName, &name, now));
    Router::new().route(routes::MANIFESTS, get(export).put(apply)).route(routes::OUTSIDE_NAME, delete(remove_name))
}

async fn export(State(daemon): State<Handle>) -> Reply<Json<Vec<Value>>> {
    Ok(Json(daemon.examine(Peer::export, |all| all.iter().map(Manifest::to_json).collect()).await?))
}

/// Makes a dry run first in any case, so that no address is reserved for documents with a mistake.
async fn apply(
    State(daemon): State<Handle>,
    Body(UniqueKeys(request)): Body<UniqueKeys<ApplyManifests>>,
) -> Reply<Json<AppliedManifests>> {
    let manifests = Manifest::admit(&request.manifests)
        .map_err(|rejected| Failure::bad(format!("document {}: {}", rejected.index + 1, rejected.error)))?;
    let labels: Labels = manifests.iter().filter_map(selector).flat_map(Labels::clone).collect();
    daemon.command(move |peer, now| peer.find_selected(&labels, now)).await?;

    let mut applied = dry_run(&daemon, batch(&daemon, &manifests, request.prune, false).await?, request.prune).await?;
    if !request.dry_run {
        let batch = batch(&daemon, &manifests, request.prune, true).await?;
        let changes = daemon.command(move |peer, now| {
            let value = peer.differences(&batch)?;
            Ok(Pending { value, ticket: peer.apply(&batch, now)?.ticket })
        });
        applied.changes = changes.await?;
    }
    applied.changed = !applied.changes.is_empty();
    Ok(Json(applied))
}

async fn dry_run(daemon: &Handle, batch: Batch, prunes: bool) -> Result<AppliedManifests, Failure> {
    let mut applied = AppliedManifests::default();
    let policies = batch.policies.clone();
    applied.changes = daemon.query(move |peer| peer.differences(&batch)).await??;
    if applied.changes.is_empty() {
        return Ok(applied);
    }
    let policies = daemon.call(|daemon, now| daemon.peer.try_policies(&policies, now).map(|()| policies)).await??;
    wait_for(daemon, Goal::Labels).await?;
    let opened = daemon.examine(
        |peer| peer.status().policy_view(),
        move |view| [Direction::Ingress, Direction::Egress].map(|direction| view.opened(&policies, prunes, direction)),
    );
    [applied.opened_ingress, applied.opened_egress] = opened.await?;
    Ok(applied)
}

fn selector(manifest: &Manifest) -> Option<&Labels> {
    match manifest {
        Manifest::Service(whole) => Some(&whole.service.service.labels),
        Manifest::Gateway(gateway) => Some(&gateway.labels),
        Manifest::Policy(_) | Manifest::Scope(..) | Manifest::Name(_) => None,
    }
}

async fn batch(daemon: &Handle, manifests: &[Manifest], prunes: bool, reserves: bool) -> Result<Batch, Failure> {
    let mut manifests = manifests.to_vec();
    // Fixed addresses come first, or another object might be allocated one of them.
    manifests.sort_by_key(|manifest| match manifest {
        Manifest::Service(whole) => whole.service.service.addresses.iter().all(|cidr| *cidr == cidr.subnet()),
        Manifest::Gateway(gateway) => gateway.inner.is_none_or(|cidr| cidr == cidr.subnet()),
        Manifest::Policy(_) | Manifest::Scope(..) | Manifest::Name(_) => true,
    });
    for manifest in manifests.iter_mut().filter(|manifest| selector(manifest).is_some()) {
        let found = addresses_of(daemon, manifest.clone(), reserves)
            .await
            .map_err(|failure| failure.during(manifest.title()))?;
        match manifest {
            Manifest::Service(whole) => whole.service.service.addresses = found,
            Manifest::Gateway(gateway) => gateway.inner = found.first().copied(),
            Manifest::Policy(_) | Manifest::Scope(..) | Manifest::Name(_) => {}
        }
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
