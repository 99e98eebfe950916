//! A cluster-wide policy: a manifest of kind `ClusterNetworkPolicy`, whose rules have actions and an order.

use serde_json::Value;

use super::values::{cidr, number, number_or_name, protocol};
use super::{Action, Direction, IpBlock, Peer, PolicyProtocol, Port, PortRef, Tier};
use crate::policy::field::{Field, ReadResult};
use crate::policy::selector::Selector;

pub(crate) const KIND: &str = "ClusterNetworkPolicy";
/// The current API version of a `ClusterNetworkPolicy`.
pub(super) const VERSION: &str = "policy.networking.k8s.io/v1beta1";
/// The API version in which policies are stored and published. It has the same schema, and release 0.5.0 reads no other.
pub(super) const STORED_VERSION: &str = "policy.networking.k8s.io/v1alpha2";
/// The highest priority number that the Kubernetes API allows for a `ClusterNetworkPolicy`.
const MAX_PRIORITY: u64 = 1000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClusterSpec {
    pub(super) tier: Tier,
    pub(super) priority: u64,
    pub(super) subject: Peer,
    ingress: Vec<Rule>,
    egress: Vec<Rule>,
    /// The specification as it was written, which is published unchanged.
    pub(super) written: Value,
}

/// A rule of a cluster-wide policy. An empty list of peers or ports matches all.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Rule {
    pub(super) action: Action,
    pub(super) peers: Vec<Peer>,
    pub(super) ports: Vec<Port>,
}

impl Rule {
    const fn deny_all() -> Self {
        Self { action: Action::Deny, peers: Vec::new(), ports: Vec::new() }
    }
}

impl ClusterSpec {
    pub(super) fn read(spec: &Field<'_>) -> ReadResult<Self> {
        let [tier_field, priority_field, subject, ingress, egress] =
            spec.fields(["tier", "priority", "subject", "ingress", "egress"])?;
        Ok(Self {
            tier: tier(&tier_field)?,
            priority: priority(&priority_field)?,
            subject: containers(&subject)?,
            ingress: ingress.list(|field| rule(field, Direction::Ingress))?,
            egress: egress.list(|field| rule(field, Direction::Egress))?,
            written: spec.value.clone(),
        })
    }

    /// Returns the fail-closed form of a specification that cannot be read whole.
    pub(super) fn closed(spec: &Field<'_>) -> Self {
        Self {
            tier: tier(&spec.get("tier")).unwrap_or(Tier::Admin),
            priority: priority(&spec.get("priority")).unwrap_or_default(),
            subject: containers(&spec.get("subject")).unwrap_or_else(|_| selecting(Selector::default(), None)),
            ingress: closed_rules(spec, Direction::Ingress),
            egress: closed_rules(spec, Direction::Egress),
            written: spec.value.clone(),
        }
    }

    /// Returns the fail-closed form of this specification, for when none of its rules can be used.
    pub(super) fn to_closed(&self) -> Self {
        let [ingress, egress] = Direction::ALL.map(|direction| {
            let only_accepts = self.rules(direction).iter().all(|rule| rule.action == Action::Accept);
            if only_accepts { Vec::new() } else { vec![Rule::deny_all()] }
        });
        Self { ingress, egress, ..self.clone() }
    }

    pub(super) fn rules(&self, direction: Direction) -> &[Rule] {
        match direction {
            Direction::Ingress => &self.ingress,
            Direction::Egress => &self.egress,
        }
    }
}

/// Reads the rules of one direction as far as possible. As the API requires, an unreadable rule accepts nothing if its
/// action is `Accept`, and denies everything otherwise.
fn closed_rules(spec: &Field<'_>, direction: Direction) -> Vec<Rule> {
    let rules = spec.get(direction.label()).list(|field| match rule(field, direction) {
        Ok(rule) => Ok(Some(rule)),
        Err(_) if action(&field.get("action")) == Ok(Action::Accept) => Ok(None),
        Err(_) => Ok(Some(Rule::deny_all())),
    });
    match rules {
        Ok(rules) => rules.into_iter().flatten().collect(),
        Err(_) => vec![Rule::deny_all()],
    }
}

fn tier(field: &Field<'_>) -> ReadResult<Tier> {
    field.keyword(&[("Admin", Tier::Admin), ("Baseline", Tier::Baseline)])
}

fn priority(field: &Field<'_>) -> ReadResult<u64> {
    let priority = field.value.as_u64().filter(|priority| *priority <= MAX_PRIORITY);
    priority.ok_or_else(|| field.expected("a number from 0 to 1000"))
}

fn action(field: &Field<'_>) -> ReadResult<Action> {
    field.keyword(&[("Accept", Action::Accept), ("Deny", Action::Deny), ("Pass", Action::Pass)])
}

fn rule(field: &Field<'_>, direction: Direction) -> ReadResult<Rule> {
    let key = if direction == Direction::Ingress { "from" } else { "to" };
    let [name, action_field, peers_field, protocols, early] =
        field.fields(["name", "action", key, "protocols", "ports"])?;
    name.optional(Field::text)?;
    let peers = peers_field.list(|peer| peers(peer, direction))?.concat();
    if peers.is_empty() {
        return Err(peers_field.error("a rule needs at least one peer"));
    }
    Ok(Rule {
        action: action(&action_field)?,
        peers,
        ports: [protocols.list(ports)?, early.list(early_ports)?].concat().concat(),
    })
}

/// Returns the name and the content of the only field of a mapping, which must be one of the `known` ones.
fn one_of<'a, const N: usize>(field: &Field<'a>, known: [&'static str; N]) -> ReadResult<(&'static str, Field<'a>)> {
    let mut given = known.into_iter().zip(field.fields(known)?).filter(|(_, field)| !field.value.is_null());
    match (given.next(), given.next()) {
        (Some(only), None) => Ok(only),
        (None, _) | (_, Some(_)) => Err(field.error(format!("give exactly one of {}", known.join(", ")))),
    }
}

fn peers(field: &Field<'_>, direction: Direction) -> ReadResult<Vec<Peer>> {
    if direction == Direction::Ingress {
        return Ok(vec![containers(field)?]);
    }
    match one_of(field, ["namespaces", "pods", "networks", "nodes", "domainNames"])? {
        ("networks", networks) => networks.list(|network| {
            Ok(Peer {
                pod_selector: None,
                namespace_selector: None,
                ip_block: Some(IpBlock { cidr: cidr(network)?, except: Vec::new() }),
            })
        }),
        (name @ ("nodes" | "domainNames"), other) => {
            Err(other
                .error(format!("weft does not have the experimental `{name}`: give their addresses as `networks`")))
        }
        _ => Ok(vec![containers(field)?]),
    }
}

fn containers(field: &Field<'_>) -> ReadResult<Peer> {
    match one_of(field, ["namespaces", "pods"])? {
        ("namespaces", selector) => Ok(selecting(Selector::read(&selector)?, None)),
        (_, both) => {
            let [namespaces, pods] = both.fields(["namespaceSelector", "podSelector"])?;
            if pods.value.is_null() {
                return Err(pods.expected("a selector"));
            }
            Ok(selecting(Selector::read(&namespaces)?, Some(Selector::read(&pods)?)))
        }
    }
}

const fn selecting(namespaces: Selector, pod_selector: Option<Selector>) -> Peer {
    Peer { pod_selector, namespace_selector: Some(namespaces), ip_block: None }
}

/// Reads an item of a rule's `protocols`.
fn ports(field: &Field<'_>) -> ReadResult<Vec<Port>> {
    let (name, content) = one_of(field, ["tcp", "udp", "sctp", "destinationNamedPort"])?;
    let Ok(protocol) = name.parse() else {
        return named(&content);
    };
    let [port] = content.fields(["destinationPort"])?;
    let port = match port.optional(|port| one_of(port, ["number", "range"]))? {
        None => Port { protocol, port: None, end_port: None },
        Some(("number", only)) => range(protocol, &only, &only)?,
        Some((_, ends)) => {
            let [start, end] = ends.fields(["start", "end"])?;
            range(protocol, &start, &end)?
        }
    };
    Ok(vec![port])
}

/// Reads an item of a rule's `ports`, which early definitions of this API version have instead of `protocols`.
fn early_ports(field: &Field<'_>) -> ReadResult<Vec<Port>> {
    let port = match one_of(field, ["portNumber", "portRange", "namedPort"])? {
        ("namedPort", name) => return named(&name),
        ("portNumber", content) => {
            let [protocol_field, port] = content.fields(["protocol", "port"])?;
            range(protocol(&protocol_field)?, &port, &port)?
        }
        (_, content) => {
            let [protocol_field, start, end] = content.fields(["protocol", "start", "end"])?;
            range(protocol(&protocol_field)?, &start, &end)?
        }
    };
    Ok(vec![port])
}

fn range(protocol: PolicyProtocol, start: &Field<'_>, end: &Field<'_>) -> ReadResult<Port> {
    let first = number(start)?;
    let last = number(end)?;
    if last < first {
        return Err(end.error(format!("the end {last} is before the start {first}")));
    }
    Ok(Port { protocol, port: Some(PortRef::Number(first)), end_port: (last > first).then_some(last) })
}

/// Reads a named port, which stands for a port of whichever protocol the container gives it.
fn named(field: &Field<'_>) -> ReadResult<Vec<Port>> {
    let name = number_or_name(field)?;
    Ok(PolicyProtocol::ALL.map(|protocol| Port { protocol, port: Some(name.clone()), end_port: None }).into())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::policy::{Policy, PolicyId};

    fn spec(rules: Value) -> Value {
        json!({ "tier": "Baseline", "priority": 7, "subject": { "namespaces": {} }, "egress": rules })
    }

    fn read(spec: Value) -> ReadResult<Policy> {
        Policy::new(json!({ "apiVersion": VERSION, "kind": KIND, "metadata": { "name": "all" }, "spec": spec }))
    }

    #[test]
    fn both_forms_of_ports_are_equivalent_and_a_cluster_policy_round_trips_through_json() {
        let range = json!({ "udp": { "destinationPort": { "range": { "start": 5, "end": 9 } } } });
        let new = denying_ports("protocols", json!([{ "tcp": { "destinationPort": { "number": 80 } } }, range]));
        let early = denying_ports(
            "ports",
            json!([{ "portNumber": { "port": 80 } }, { "portRange": { "protocol": "UDP", "start": 5, "end": 9 } }]),
        );
        assert_eq!(new.rules(Direction::Egress)[0].ports, early.rules(Direction::Egress)[0].ports);
        assert_eq!(Policy::stored(&new.to_json()).unwrap(), new);
        assert_eq!(new.id, "_cluster/all".parse().unwrap());
    }

    #[test]
    fn both_api_versions_give_one_policy_which_the_last_release_can_read() {
        let [beta, alpha] = ["v1beta1", "v1alpha2"].map(|version| {
            let version = format!("policy.networking.k8s.io/{version}");
            let metadata = json!({ "name": "all" });
            Policy::new(json!({ "apiVersion": version, "kind": KIND, "metadata": metadata, "spec": spec(json!([])) }))
        });
        assert_eq!(beta, alpha);
        assert_eq!(beta.unwrap().to_json()["apiVersion"], "policy.networking.k8s.io/v1alpha2");
    }

    fn denying_ports(key: &str, ports: Value) -> Policy {
        read(spec(json!([{ "action": "Deny", "to": [{ "networks": ["::/0"] }], key: ports }]))).unwrap()
    }

    #[test]
    fn an_unreadable_cluster_rule_is_refused_or_fails_closed() {
        for (rule, named) in [
            (rule_for_nodes("Deny"), "egress[0].to[0].nodes"),
            (json!({ "action": "Allow", "to": [{ "namespaces": {} }] }), "Accept, Deny, Pass"),
            (json!({ "action": "Accept", "to": [] }), "at least one peer"),
            (json!({ "action": "Accept", "to": [{}] }), "exactly one of"),
        ] {
            let error = read(spec(json!([rule]))).unwrap_err().to_string();
            assert!(error.contains(named), "{error}");
        }
        let closed = Policy::closed(
            PolicyId::of_cluster("all").unwrap(),
            &spec(json!([rule_for_nodes("Accept"), rule_for_nodes("Pass")])),
        );
        let [rule] = &closed.rules(Direction::Egress)[..] else {
            panic!("{closed:?}");
        };
        assert!(rule.action == Action::Deny && rule.peers.is_empty() && !closed.restricts(Direction::Ingress));
    }

    fn rule_for_nodes(action: &str) -> Value {
        json!({ "action": action, "to": [{ "nodes": {} }] })
    }
}
