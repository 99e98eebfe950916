//! A cluster-wide policy: a manifest of kind `ClusterNetworkPolicy`, whose rules have actions and an order.

use serde_json::Value;

use super::values::{cidr, number, number_or_name, protocol};
use super::{Action, Direction, IpBlock, Number, Peer, PolicyProtocol, Port, Tier};
use crate::policy::field::{Field, Read};
use crate::policy::selector::Selector;

pub(super) const KIND: &str = "ClusterNetworkPolicy";
pub(super) const VERSION: &str = "policy.networking.k8s.io/v1alpha2";
const MAX_PRIORITY: u64 = 1000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClusterSpec {
    pub(super) tier: Tier,
    pub(super) priority: u64,
    pub(super) subject: Peer,
    ingress: Vec<Rule>,
    egress: Vec<Rule>,
    /// As it was written.
    pub(super) written: Value,
}

/// An empty list of peers or ports means all.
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
    pub(super) fn read(spec: &Field<'_>) -> Read<Self> {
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

    /// What is left of a specification that cannot be read whole. As the API asks, a rule that is not understood accepts
    /// nothing, or else denies everything.
    pub(super) fn closed(spec: &Field<'_>) -> Self {
        let rules = |direction: Direction| {
            let read = spec.get(direction.label()).list(|field| {
                let accepts = action(&field.get("action")) == Ok(Action::Accept);
                Ok(rule(field, direction).ok().or_else(|| (!accepts).then(Rule::deny_all)))
            });
            read.map_or_else(|_| vec![Rule::deny_all()], |rules| rules.into_iter().flatten().collect())
        };
        Self {
            tier: tier(&spec.get("tier")).unwrap_or(Tier::Admin),
            priority: priority(&spec.get("priority")).unwrap_or_default(),
            subject: containers(&spec.get("subject")).unwrap_or_else(|_| selecting(Selector::default(), None)),
            ingress: rules(Direction::Ingress),
            egress: rules(Direction::Egress),
            written: spec.value.clone(),
        }
    }

    /// As [`Self::closed`], if none of the rules can be used.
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

fn tier(field: &Field<'_>) -> Read<Tier> {
    field.keyword(&[("Admin", Tier::Admin), ("Baseline", Tier::Baseline)])
}

fn priority(field: &Field<'_>) -> Read<u64> {
    let priority = field.value.as_u64().filter(|priority| *priority <= MAX_PRIORITY);
    priority.ok_or_else(|| field.expected("a number from 0 to 1000"))
}

fn action(field: &Field<'_>) -> Read<Action> {
    field.keyword(&[("Accept", Action::Accept), ("Deny", Action::Deny), ("Pass", Action::Pass)])
}

fn rule(field: &Field<'_>, direction: Direction) -> Read<Rule> {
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

/// The name and the content of the only field of a mapping, which is one of these.
fn one_of<'a, const N: usize>(field: &Field<'a>, known: [&'static str; N]) -> Read<(&'static str, Field<'a>)> {
    let given = known.into_iter().zip(field.fields(known)?);
    let mut given = given.filter(|(_, field)| !field.value.is_null());
    match (given.next(), given.next()) {
        (Some(only), None) => Ok(only),
        (None, _) | (_, Some(_)) => Err(field.error(format!("give exactly one of {}", known.join(", ")))),
    }
}

fn peers(field: &Field<'_>, direction: Direction) -> Read<Vec<Peer>> {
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

fn containers(field: &Field<'_>) -> Read<Peer> {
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

/// An item of `protocols`.
fn ports(field: &Field<'_>) -> Read<Vec<Port>> {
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

/// An item of `ports`, which early definitions of this version have instead.
fn early_ports(field: &Field<'_>) -> Read<Vec<Port>> {
    let (of, first, last) = match one_of(field, ["portNumber", "portRange", "namedPort"])? {
        ("namedPort", name) => return named(&name),
        ("portNumber", content) => content.fields(["protocol", "port"]).map(|[of, only]| (of, only.clone(), only))?,
        (_, content) => content.fields(["protocol", "start", "end"])?.into(),
    };
    Ok(vec![range(protocol(&of)?, &first, &last)?])
}

fn range(protocol: PolicyProtocol, start: &Field<'_>, end: &Field<'_>) -> Read<Port> {
    let (first, last) = (number(start)?, number(end)?);
    if last < first {
        return Err(end.error(format!("the end {last} is before the start {first}")));
    }
    Ok(Port { protocol, port: Some(Number::Number(first)), end_port: (last > first).then_some(last) })
}

/// A name stands for a port of whichever protocol the container gives it.
fn named(field: &Field<'_>) -> Read<Vec<Port>> {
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

    fn read(spec: Value) -> Read<Policy> {
        Policy::new(json!({ "apiVersion": VERSION, "kind": KIND, "metadata": { "name": "all" }, "spec": spec }))
    }

    #[test]
    fn both_forms_of_ports_mean_the_same_and_a_policy_is_read_as_it_is_written() {
        let rule = |key: &str, ports: Value| {
            read(spec(json!([{ "action": "Deny", "to": [{ "networks": ["::/0"] }], key: ports }]))).unwrap()
        };
        let range = json!({ "udp": { "destinationPort": { "range": { "start": 5, "end": 9 } } } });
        let new = rule("protocols", json!([{ "tcp": { "destinationPort": { "number": 80 } } }, range]));
        let early = rule(
            "ports",
            json!([{ "portNumber": { "port": 80 } }, { "portRange": { "protocol": "UDP", "start": 5, "end": 9 } }]),
        );
        assert_eq!(new.rules(Direction::Egress)[0].ports, early.rules(Direction::Egress)[0].ports);
        assert_eq!(Policy::stored(&new.to_json()).unwrap(), new);
        assert_eq!(new.id, "_cluster/all".parse().unwrap());
    }

    #[test]
    fn what_is_not_understood_is_refused_or_else_denies() {
        let nodes = |action: &str| json!({ "action": action, "to": [{ "nodes": {} }] });
        for (rule, named) in [
            (nodes("Deny"), "egress[0].to[0].nodes"),
            (json!({ "action": "Allow", "to": [{ "namespaces": {} }] }), "Accept, Deny, Pass"),
            (json!({ "action": "Accept", "to": [] }), "at least one peer"),
            (json!({ "action": "Accept", "to": [{}] }), "exactly one of"),
        ] {
            let error = read(spec(json!([rule]))).unwrap_err().to_string();
            assert!(error.contains(named), "{error}");
        }
        let closed =
            Policy::closed(PolicyId::of_cluster("all").unwrap(), &spec(json!([nodes("Accept"), nodes("Pass")])));
        let [rule] = &closed.rules(Direction::Egress)[..] else {
            panic!("{closed:?}");
        };
        assert!(rule.action == Action::Deny && rule.peers.is_empty() && !closed.restricts(Direction::Ingress));
    }
}
