//! API handlers for network policies.

mod unique_keys;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path as Segment, State};
use axum::http::StatusCode;
use axum::routing::{delete, get, post, put};
use axum::{Json, Router};
use serde_json::Value;
use tokio::time::{Instant, sleep};
use weft_api::bypass::{Bypass, Bypasses};
use weft_api::{ContainerId, policy as api, routes};
use weft_desired::policy::{
    Container, Denied, Packet, Policy, PolicyId, Verdict, admit, compile, denied, label_keys,
};
use weft_linux::ruleset;

use self::unique_keys::UniqueKeys;
use super::{Answer, Body, Node, Segment as OfPath, ask};
use crate::event::{Failure, Holding, PolicyView, Request};
use crate::run::unix_seconds;

pub(super) fn routes() -> Router<Node> {
    let remove = ask(|Segment(id), reply| Request::RemovePolicy(id, reply));
    // These two paths hide the policies that have their names.
    let remove_test = ask(|(), reply| Request::RemovePolicy("test".to_owned(), reply));
    let remove_denied = ask(|(), reply| Request::RemovePolicy("denied".to_owned(), reply));
    Router::new()
        .route(routes::POLICIES, get(policies).put(apply))
        .route(routes::POLICY, delete(remove))
        .route(routes::POLICIES_TEST, post(test).delete(remove_test))
        .route(
            routes::POLICIES_DENIED,
            get(denied_traffic).delete(remove_denied),
        )
        .route(routes::BYPASSES, get(bypasses))
        .route(routes::LABELS, put(set_labels))
}

async fn set_labels(
    State(node): State<Node>,
    OfPath(container): OfPath<ContainerId>,
    Body(UniqueKeys(labels)): Body<UniqueKeys<api::SetLabels>>,
) -> Answer<Json<api::FormerLabels>> {
    for (index, (key, value)) in labels.operator.iter().flatten().enumerate() {
        if index == api::MAX_LABELS {
            return Err(Failure::bad(format!("there are more than {index} labels")));
        }
        api::check_label(key, value).map_err(|error| Failure::bad(format!("{key:?}: {error}")))?;
    }
    let request = |reply| Request::SetLabels(container, labels, reply);
    node.ask(request).await.map(Json)
}

async fn policies(State(node): State<Node>) -> Answer<Json<api::Policies>> {
    let look = |view: &PolicyView| api::Policies {
        policies: infos(view, &view.policies),
        trouble: view.trouble.clone(),
    };
    node.examine(Request::Policies, look).await.map(Json)
}

async fn bypasses(State(node): State<Node>) -> Answer<Json<Bypasses>> {
    let look = |view: &PolicyView| {
        let bypass = |one: &Container| Bypass::of(&one.addresses, one.labels.as_ref()?);
        let mut all = Bypasses::default();
        all.containers
            .extend(view.containers.iter().filter_map(bypass));
        all
    };
    node.examine(Request::Policies, look).await.map(Json)
}

/// The API descriptions of these policies.
fn infos<'a>(
    view: &PolicyView,
    policies: impl IntoIterator<Item = &'a Holding>,
) -> Vec<api::PolicyInfo> {
    let info = |holding: &Holding| {
        let policy = &holding.policy;
        let selects = |c: &&Container| c.labels.as_ref().is_some_and(|l| policy.selects(l));
        let selected = view.containers.iter().filter(selects);
        api::PolicyInfo {
            name: policy.id.to_string(),
            since: holding.since,
            source: holding.source,
            containers: selected.flat_map(|c| c.addresses.iter().copied()).collect(),
            manifest: policy.to_json(),
        }
    };
    policies.into_iter().map(info).collect()
}

async fn apply(
    State(node): State<Node>,
    Body(UniqueKeys(body)): Body<UniqueKeys<api::ApplyPolicies>>,
) -> Answer<Json<api::AppliedPolicies>> {
    let policies = admit(&body.manifests).map_err(|rejected| {
        let manifest = body.manifests.get(rejected.index);
        let name = manifest.and_then(|manifest| manifest.pointer("/metadata/name"));
        let name = name
            .and_then(Value::as_str)
            .unwrap_or("a policy without a name");
        Failure::bad(format!("{}: {}", name.escape_debug(), rejected.error))
    })?;
    if body.dry_run {
        // Runs to completion even if the caller disconnects.
        let tried = tokio::spawn(async move { try_out(&node, policies).await });
        return tried.await.map_err(Failure::unavailable)?.map(Json);
    }
    let names: BTreeSet<_> = policies.iter().map(|policy| policy.id.clone()).collect();
    node.ask(|reply| Request::ApplyPolicies(policies, reply))
        .await?;
    let is_applied = move |holding: &&Holding| names.contains(&holding.policy.id);
    let look = move |view: &PolicyView| infos(view, view.policies.iter().filter(&is_applied));
    let policies = settled(&node, look).await?;
    Ok(Json(api::AppliedPolicies { policies }))
}

/// Finds out what policies would select, using a no-op trial policy that asks for the same labels.
async fn try_out(node: &Node, policies: Vec<Policy>) -> Answer<api::AppliedPolicies> {
    let Some(first) = policies.first() else {
        return Ok(api::AppliedPolicies { policies: vec![] });
    };
    let trial = first.trial(label_keys(policies.iter()));
    let id = trial.id.to_string();
    let applied = node
        .ask(|reply| Request::ApplyPolicies(vec![trial], reply))
        .await;
    // It does not matter whether rules can be enforced here, but all labels must be requested from the hosts.
    if let Err(refused) = applied {
        if refused.status == StatusCode::BAD_REQUEST {
            return Err(refused);
        }
    }
    let holdings = policies.into_iter().map(|policy| Holding {
        policy: Arc::new(policy),
        since: unix_seconds(),
        source: api::Source::Weft,
    });
    let holdings: Arc<[Holding]> = holdings.collect();
    let policies = settled(node, move |view| infos(view, holdings.iter())).await;
    let _ = node.ask(|reply| Request::RemovePolicy(id, reply)).await;
    Ok(api::AppliedPolicies {
        policies: policies?,
    })
}

/// The result once all hosts have had time to publish the labels that policies ask for.
async fn settled(
    node: &Node,
    look: impl Fn(&PolicyView) -> Vec<api::PolicyInfo> + Clone + Send + 'static,
) -> Answer<Vec<api::PolicyInfo>> {
    let deadline = Instant::now() + LABELS_TIMEOUT;
    let mut before = None;
    loop {
        let found = node.examine(Request::Policies, look.clone()).await?;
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

async fn test(
    State(node): State<Node>,
    Body(body): Body<api::TestPolicies>,
) -> Answer<Json<api::TestedPolicies>> {
    let port = match body.port {
        None => None,
        Some((protocol, port)) => Some((protocol.parse().map_err(Failure::bad)?, port)),
    };
    let (from, to) = (body.from, body.to);
    let look = move |view: &_| denials(view, &[Packet { from, to, port }]).concat();
    let denied = node.examine(Request::Policies, look).await?;
    Ok(Json(api::TestedPolicies { denied }))
}

async fn denied_traffic(State(node): State<Node>) -> Answer<Json<api::DeniedTraffic>> {
    let mut flows = listed(denied::LIST, denied::read).await;
    let spoofed = listed(denied::LIST_SPOOFED, denied::read_spoofed).await;
    let packets = flows.iter().map(|flow| Packet {
        from: flow.from,
        to: flow.to,
        port: flow.protocol.parse().ok().zip(flow.port),
    });
    let packets: Vec<_> = packets.collect();
    let look = move |view: &PolicyView| {
        let spoofed = spoofed.iter().filter_map(|one| one.flow(&view.containers));
        (denials(view, &packets), spoofed.collect::<Vec<_>>())
    };
    let (denials, spoofed) = node.examine(Request::Policies, look).await?;
    for (flow, denied) in flows.iter_mut().zip(denials) {
        flow.denied = denied;
    }
    flows.extend(spoofed);
    flows.sort_by_key(|flow| Reverse(flow.frames));
    Ok(Json(api::DeniedTraffic { flows }))
}

/// The elements of a set of each family.
async fn listed<T>(sets: [&'static [&str]; 2], read: fn(&str) -> Vec<T>) -> Vec<T> {
    let mut all = Vec::new();
    for words in sets {
        all.extend(read(&ruleset::print(words).await.unwrap_or_default()));
    }
    all
}

/// What denies a connection opened by each of these packets, wherever its endpoints are.
fn denials(view: &PolicyView, packets: &[Packet]) -> Vec<Vec<api::DeniedBy>> {
    let ends: BTreeSet<IpAddr> = packets
        .iter()
        .flat_map(|packet| [packet.from, packet.to])
        .collect();
    // Those ends are judged as if they were here.
    let containers = view.containers.iter().map(|container| Container {
        port: { container.addresses.iter() }
            .any(|addr| ends.contains(addr))
            .then(String::new),
        ..container.clone()
    });
    let policies = view.policies.iter().map(|holding| holding.policy.as_ref());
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
    use crate::event::Input;

    #[tokio::test]
    async fn all_policies_are_tried_together() {
        let labels = |role: &str| [("role".to_owned(), role.to_owned())].into();
        let containers = ["web", "db"].map(|role| Container {
            labels: Some(labels(role)),
            addresses: vec![IpAddr::from([10, 32, 0, role.len() as u8])],
            port: None,
        });
        let (inputs, mut asked) = mpsc::channel(1);
        let router = tokio::spawn(async move {
            let mut applied = Vec::new();
            while let Some(Input::Request(request)) = asked.recv().await {
                if let Request::Policies(reply) = request {
                    let view = PolicyView {
                        policies: Vec::new(),
                        containers: containers.to_vec(),
                        namespaces: Arc::default(),
                        host: BTreeSet::new(),
                        trouble: None,
                    };
                    reply.send(Ok(view)).unwrap();
                } else if let Request::ApplyPolicies(policies, reply) = request {
                    applied.extend(policies);
                    reply.send(Ok(())).unwrap();
                } else if let Request::RemovePolicy(_, reply) = request {
                    reply.send(Ok(())).unwrap();
                }
            }
            applied
        });
        let policies = ["web", "db", "none"].map(|role| {
            let spec = json!({ "podSelector": { "matchLabels": { "role": role } } });
            Policy::new(json!({ "metadata": { "name": role }, "spec": spec })).unwrap()
        });
        let node = Node::new(inputs);
        let tried = try_out(&node, policies.to_vec()).await.unwrap().policies;
        let selected = tried.iter().map(|policy| policy.containers.len());
        assert_eq!(selected.collect::<Vec<_>>(), [1, 1, 0]);
        assert_eq!(tried[2].name, "default/none");
        drop(node);
        let applied = router.await.unwrap();
        assert_eq!(applied.len(), 1);
        assert!(applied[0].id.is_trial() && !applied[0].isolates());
        assert!(label_keys(applied.iter()).contains("role"));
    }

    #[tokio::test]
    async fn what_would_be_lost_is_refused_before_the_node_is_asked() {
        let node = || State(Node::new(mpsc::channel(1).0));
        let policy = |spec| json!({ "metadata": { "name": "a" }, "spec": spec });
        let twice = api::ApplyPolicies {
            manifests: vec![policy(json!({})), policy(json!({ "ingress": [{}] }))],
            dry_run: false,
        };
        let refused = apply(node(), Body(UniqueKeys(twice))).await.unwrap_err();
        assert!(refused.error.contains("two different"), "{refused:?}");
        let long = api::SetLabels {
            engine: None,
            operator: Some([("role".to_owned(), "x".repeat(1024))].into()),
        };
        let container = OfPath(ContainerId::new("c1").unwrap());
        let refused = set_labels(node(), container, Body(UniqueKeys(long))).await;
        assert!(refused.unwrap_err().error.contains("longer than"));
    }
}
