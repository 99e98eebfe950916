//! API handlers for network policies.

use std::cell::LazyCell;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::State;
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use serde_json::Value;
use tokio::task::spawn_blocking;
use weft_api::{policy as api, routes};
use weft_gossip::Kind;
use weft_linux::firewall::nftables;
use weft_peer::{Failure, Goal, Peer, PolicyInForce, PolicyView};
use weft_rules::manifest::Manifest;
use weft_rules::nft::{Element, TableId};
use weft_rules::policy::{self, Packet, admit, denied};

use super::diagnosis::wait_for;
use super::unique_keys::UniqueKeys;
use super::{Body, Reply, Segment, command, manifests};
use crate::daemon::{Completed, Handle};
use crate::host::clock::now;
use crate::metrics::Totals;

pub(super) fn routes() -> Router<Handle> {
    let remove = command(|peer, Segment::<String>(id), now| peer.remove(Kind::Policy, &id, now));
    // These two paths hide the policies that have their names.
    let remove_test = command(|peer, (), now| peer.remove(Kind::Policy, "test", now));
    let remove_denied = command(|peer, (), now| peer.remove(Kind::Policy, "denied", now));
    Router::new()
        .route(routes::POLICIES, get(policies).put(apply))
        .route(routes::POLICY, delete(remove))
        .route(routes::POLICIES_TEST, post(test).delete(remove_test))
        .route(routes::POLICIES_DENIED, get(denied_traffic).delete(remove_denied))
        .route(routes::HOST_ADDRESSES, get(host_addresses))
}

pub(super) async fn policies(State(daemon): State<Handle>) -> Reply<Json<api::Policies>> {
    let policies = daemon.examine(view, |view| api::Policies {
        policies: view.policies.iter().map(|entry| view.describe(entry)).collect(),
        trouble: view.error.clone(),
    });
    Ok(Json(policies.await?))
}

async fn host_addresses(State(daemon): State<Handle>) -> Reply<Json<api::HostAddresses>> {
    Ok(Json(daemon.examine(view, |view| view.hosts.clone()).await?))
}

async fn apply(
    State(daemon): State<Handle>,
    Body(UniqueKeys(body)): Body<UniqueKeys<api::ApplyPolicies>>,
) -> Reply<Completed<api::AppliedPolicies>> {
    let policies = admit(&body.manifests).map_err(|rejected| {
        let name = body
            .manifests
            .get(rejected.index)
            .and_then(|manifest| manifest.pointer("/metadata/name"))
            .and_then(Value::as_str)
            .unwrap_or("a policy without a name");
        Failure::bad(format!("{}: {}", name.escape_debug(), rejected.error))
    })?;
    let as_manifests = Vec::from_iter(policies.iter().cloned().map(Manifest::Policy));
    let mut is_changed = false;
    let described = if body.dry_run {
        manifests::plan(&daemon, &as_manifests, false).await?;
        let since = now().unix_seconds();
        let tried = policies.into_iter().map(move |policy| PolicyInForce {
            policy: Arc::new(policy),
            since,
            source: api::Source::Weft,
        });
        daemon.examine(view, |view| tried.map(|entry| view.describe(&entry)).collect()).await?
    } else {
        let names: BTreeSet<_> = policies.iter().map(|policy| policy.id.clone()).collect();
        // This fetches the labels of other hosts' containers, on which a refusal may rest.
        daemon.command(move |peer, now| peer.prepare(&as_manifests, now)).await?;
        is_changed = daemon.complete(move |peer, now| peer.apply_policies(&policies, now)).await?.is_changed;
        wait_for(&daemon, Goal::Labels).await?;
        daemon
            .examine(view, move |view| {
                let applied = view.policies.iter().filter(|entry| names.contains(&entry.policy.id));
                applied.map(|entry| view.describe(entry)).collect()
            })
            .await?
    };
    Ok(Completed { value: api::AppliedPolicies { policies: described }, is_changed })
}

async fn test(State(daemon): State<Handle>, Body(body): Body<api::TestPolicies>) -> Reply<Json<api::TestedPolicies>> {
    let port = match body.port {
        None => None,
        Some((protocol, port)) => Some((protocol.parse().map_err(Failure::bad)?, port)),
    };
    let packet = Packet { from: body.from, to: body.to, port };
    Ok(Json(daemon.examine(view, move |view| view.judge(&[packet]).test(&packet)).await?))
}

pub(super) async fn denied_traffic(State(daemon): State<Handle>) -> Reply<Json<api::DeniedTraffic>> {
    let mut counted = elements(policy::TABLE, denied::DENIED_SETS).await?;
    counted.extend(elements(policy::PUBLISHED_TABLE, denied::DENIED_SETS).await?);
    let mut flows: Vec<_> = counted.iter().filter_map(denied::denied_flow).collect();
    let spoofed = elements(policy::TABLE, denied::SPOOFED_SETS).await?;
    let packets: Vec<_> = flows
        .iter()
        .map(|flow| Packet { from: flow.from, to: flow.to, port: flow.protocol.parse().ok().zip(flow.port) })
        .collect();
    let (denials, spoofed) = daemon
        .examine(view, move |view| {
            let spoofed = spoofed
                .iter()
                .filter_map(|element| denied::spoofed_flow(element, view.containers.iter().map(Arc::as_ref)));
            // Each scrape of the metrics comes here, mostly without a denied flow.
            let judge = LazyCell::new(|| view.judge(&packets));
            (Vec::from_iter(packets.iter().map(|packet| judge.test(packet).denied)), spoofed.collect::<Vec<_>>())
        })
        .await?;
    for (flow, denied) in flows.iter_mut().zip(denials) {
        flow.denied = denied;
    }
    flows.extend(spoofed);
    flows.sort_by_key(|flow| Reverse(flow.frames));
    Ok(Json(api::DeniedTraffic { flows }))
}

/// Returns the number of packets that each policy has denied on this host.
pub(super) async fn denied_totals(daemon: &Handle) -> Reply<Totals> {
    let denials = daemon.call(|daemon, _| daemon.denials.clone()).await?;
    let mut denials = denials.lock().await;
    let flows = denied_traffic(State(daemon.clone())).await?.0.flows;
    let names =
        daemon.examine(view, |view| view.policies.iter().map(|entry| entry.policy.id.to_string()).collect()).await?;
    Ok(denials.update(flows, &names))
}

/// Lists the elements of an IPv4 and an IPv6 nftables set of a table of the policies.
async fn elements(table: TableId, sets: [&'static str; 2]) -> Result<Vec<Element>, Failure> {
    // Without policies there are no such sets.
    spawn_blocking(move || sets.iter().flat_map(|set| nftables::elements(table, set).unwrap_or_default()).collect())
        .await
        .map_err(Failure::unavailable)
}

fn view(peer: &Peer) -> PolicyView {
    peer.status().policy_view()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn two_policies_with_one_name_are_refused_before_the_peer_is_asked() {
        let daemon = State(Handle(mpsc::channel(1).0));
        let policy = |spec| json!({ "metadata": { "name": "a" }, "spec": spec });
        let twice = api::ApplyPolicies {
            manifests: vec![policy(json!({})), policy(json!({ "ingress": [{}] }))],
            dry_run: false,
        };
        let refused = apply(daemon, Body(UniqueKeys(twice))).await.unwrap_err().0;
        assert!(refused.error.contains("two different"), "{refused:?}");
    }
}
