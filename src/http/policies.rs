//! API handlers for network policies.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use serde_json::Value;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use weft_api::bypass::{Bypass, Bypasses};
use weft_api::{policy as api, routes};
use weft_desired::nft::Element;
use weft_desired::policy::{self, Container, Denied, Packet, PolicyId, Verdict, admit, compile, denied};
use weft_gossip::Kind;
use weft_linux::firewall::nftables;
use weft_peer::{Failure, PolicyInForce, PolicyView};

use super::unique_keys::UniqueKeys;
use super::{Body, Reply, Segment, command};
use crate::daemon::Handle;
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
        .route(routes::BYPASSES, get(bypasses))
}

pub(super) async fn policies(State(daemon): State<Handle>) -> Reply<Json<api::Policies>> {
    let examine =
        |view: &PolicyView| api::Policies { policies: infos(view, &view.policies), trouble: view.trouble.clone() };
    Ok(Json(daemon.examine(|peer| peer.status().policy_view(), examine).await?))
}

async fn bypasses(State(daemon): State<Handle>) -> Reply<Json<Bypasses>> {
    let examine = |view: &PolicyView| {
        let bypass = |one: &Arc<Container>| Bypass::of(&one.addresses, one.labels.as_ref()?);
        let mut all = Bypasses::default();
        all.containers.extend(view.containers.iter().filter_map(bypass));
        all
    };
    Ok(Json(daemon.examine(|peer| peer.status().policy_view(), examine).await?))
}

/// The API descriptions of these policies.
fn infos<'a>(view: &PolicyView, policies: impl IntoIterator<Item = &'a PolicyInForce>) -> Vec<api::PolicyInfo> {
    let info = |one: &PolicyInForce| {
        let policy = &one.policy;
        let selects = |c: &&Arc<Container>| c.labels.as_ref().is_some_and(|l| policy.selects(l, &view.namespaces));
        let selected = view.containers.iter().filter(selects);
        api::PolicyInfo {
            name: policy.id.to_string(),
            since: one.since,
            source: one.source,
            containers: selected.flat_map(|c| c.addresses.iter().copied()).collect(),
            manifest: policy.to_json(),
        }
    };
    policies.into_iter().map(info).collect()
}

async fn apply(
    State(daemon): State<Handle>,
    Body(UniqueKeys(body)): Body<UniqueKeys<api::ApplyPolicies>>,
) -> Reply<Json<api::AppliedPolicies>> {
    let policies = admit(&body.manifests).map_err(|rejected| {
        let manifest = body.manifests.get(rejected.index);
        let name = manifest.and_then(|manifest| manifest.pointer("/metadata/name"));
        let name = name.and_then(Value::as_str).unwrap_or("a policy without a name");
        Failure::bad(format!("{}: {}", name.escape_debug(), rejected.error))
    })?;
    let found = if body.dry_run {
        let policies = daemon.call(|daemon, now| daemon.peer.try_policies(&policies, now).map(|()| policies)).await??;
        let since = now().unix_seconds();
        let tried: Arc<[_]> = policies
            .into_iter()
            .map(|policy| PolicyInForce { policy: Arc::new(policy), since, source: api::Source::Weft })
            .collect();
        settled(&daemon, move |view| infos(view, tried.iter())).await?
    } else {
        let names: BTreeSet<_> = policies.iter().map(|policy| policy.id.clone()).collect();
        daemon.command(move |peer, now| peer.apply_policies(&policies, now)).await?;
        settled(&daemon, move |view| infos(view, view.policies.iter().filter(|one| names.contains(&one.policy.id))))
            .await?
    };
    Ok(Json(api::AppliedPolicies { policies: found }))
}

/// The result once all hosts have had time to publish the labels that policies ask for.
async fn settled(
    daemon: &Handle,
    examine: impl Fn(&PolicyView) -> Vec<api::PolicyInfo> + Clone + Send + 'static,
) -> Reply<Vec<api::PolicyInfo>> {
    let deadline = Instant::now() + LABELS_TIMEOUT;
    let mut before = None;
    loop {
        let found = daemon.examine(|peer| peer.status().policy_view(), examine.clone()).await?;
        if before.as_ref() == Some(&found) || Instant::now() >= deadline {
            return Ok(found);
        }
        before = Some(found);
        sleep(SETTLE_DELAY).await;
    }
}

/// How long to wait for the labels of other hosts' containers.
const LABELS_TIMEOUT: Duration = Duration::from_secs(3);
/// How long without a new label until they count as complete.
const SETTLE_DELAY: Duration = Duration::from_millis(300);

async fn test(State(daemon): State<Handle>, Body(body): Body<api::TestPolicies>) -> Reply<Json<api::TestedPolicies>> {
    let port = match body.port {
        None => None,
        Some((protocol, port)) => Some((protocol.parse().map_err(Failure::bad)?, port)),
    };
    let (from, to) = (body.from, body.to);
    let examine = move |view: &_| denials(view, &[Packet { from, to, port }]).concat();
    let denied = daemon.examine(|peer| peer.status().policy_view(), examine).await?;
    Ok(Json(api::TestedPolicies { denied }))
}

async fn denied_traffic(State(daemon): State<Handle>) -> Reply<Json<api::DeniedTraffic>> {
    let mut flows: Vec<_> = elements(denied::DENIED_SETS).await?.iter().filter_map(denied::denied_flow).collect();
    let spoofed = elements(denied::SPOOFED_SETS).await?;
    let packets = flows.iter().map(|flow| Packet {
        from: flow.from,
        to: flow.to,
        port: flow.protocol.parse().ok().zip(flow.port),
    });
    let packets: Vec<_> = packets.collect();
    let examine = move |view: &PolicyView| {
        let spoofed =
            spoofed.iter().filter_map(|one| denied::spoofed_flow(one, view.containers.iter().map(Arc::as_ref)));
        (denials(view, &packets), spoofed.collect::<Vec<_>>())
    };
    let (denials, spoofed) = daemon.examine(|peer| peer.status().policy_view(), examine).await?;
    for (flow, denied) in flows.iter_mut().zip(denials) {
        flow.denied = denied;
    }
    flows.extend(spoofed);
    flows.sort_by_key(|flow| Reverse(flow.frames));
    Ok(Json(api::DeniedTraffic { flows }))
}

/// How many packets each policy has denied on this host.
pub(super) async fn denied_totals(daemon: &Handle) -> Reply<Totals> {
    let denials = daemon.call(|daemon, _| daemon.denials.clone()).await?;
    let mut denials = denials.lock().await;
    let flows = denied_traffic(State(daemon.clone())).await?.0.flows;
    let names = |view: &PolicyView| {
        let policies = view.policies.iter();
        policies.map(|one| one.policy.id.to_string()).collect()
    };
    Ok(denials.update(flows, &daemon.examine(|peer| peer.status().policy_view(), names).await?))
}

/// The elements of a set of each family.
async fn elements(sets: [&'static str; 2]) -> Result<Vec<Element>, Failure> {
    // Without policies there are no such sets.
    let list = move || sets.iter().flat_map(|set| nftables::elements(policy::TABLE, set).unwrap_or_default()).collect();
    spawn_blocking(list).await.map_err(Failure::unavailable)
}

/// What denies a connection opened by each of these packets, wherever its endpoints are.
fn denials(view: &PolicyView, packets: &[Packet]) -> Vec<Vec<api::DeniedBy>> {
    if packets.is_empty() {
        return Vec::new();
    }
    let ends: BTreeSet<IpAddr> = packets.iter().flat_map(|packet| [packet.from, packet.to]).collect();
    // Those ends are judged as if they were here.
    let containers = view.containers.iter().map(|container| Container {
        port: container.addresses.iter().any(|addr| ends.contains(addr)).then(String::new),
        ..Container::clone(container)
    });
    let policies = view.policies.iter().map(|one| one.policy.as_ref());
    let containers: Vec<Container> = containers.collect();
    let verdicts = compile(policies, &containers, &view.namespaces);
    let by = |denied: &Denied| api::DeniedBy {
        direction: denied.direction.label().to_owned(),
        policies: denied.policies.iter().map(PolicyId::to_string).collect(),
    };
    let local = view.containers.iter().filter(|one| one.port.is_some());
    let local: BTreeSet<&IpAddr> = local.flat_map(|one| &one.addresses).collect();
    let is_with_own_host = |&Packet { from, to, .. }: &Packet| {
        let is = |container, host| local.contains(&container) && view.host.contains(&host);
        is(from, to) || is(to, from)
    };
    let denied = |packet: &Packet| match verdicts.judge(packet) {
        Verdict::Denied(denied) if !is_with_own_host(packet) => denied.iter().map(by).collect(),
        Verdict::Denied(_) | Verdict::Allowed => Vec::new(),
    };
    packets.iter().map(denied).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn what_would_be_lost_is_refused_before_the_peer_is_asked() {
        let daemon = || State(Handle(mpsc::channel(1).0));
        let policy = |spec| json!({ "metadata": { "name": "a" }, "spec": spec });
        let twice = api::ApplyPolicies {
            manifests: vec![policy(json!({})), policy(json!({ "ingress": [{}] }))],
            dry_run: false,
        };
        let refused = apply(daemon(), Body(UniqueKeys(twice))).await.unwrap_err().0;
        assert!(refused.error.contains("two different"), "{refused:?}");
    }
}
