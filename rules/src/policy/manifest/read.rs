//! Reads and validates the fields of a manifest.
//!
//! A misspelt or misplaced field would silently allow traffic, so every field that Kubernetes does not know is
//! rejected.

use super::values::{cidr, number, number_or_name, protocol};
use super::{
    Body, ClusterSpec, Direction, EgressRule, IngressRule, IpBlock, KIND, Peer, Policy, Port, PortRef, Spec, VERSION,
    cluster,
};
use crate::policy::field::{Field, ReadResult};
use crate::policy::id::PolicyId;
use crate::policy::selector::{DEFAULT_NAMESPACE, Selector};

pub(super) fn policy(manifest: &Field<'_>) -> ReadResult<Policy> {
    // The kind is checked first: a manifest of another kind has unknown fields too, but they are not the cause.
    let is_of_cluster = is_of_cluster(manifest)?;
    let [_, _, metadata, spec, status] = manifest.fields(["apiVersion", "kind", "metadata", "spec", "status"])?;
    status.fields(["conditions"])?;
    let id = id(&metadata)?;
    if is_of_cluster {
        // As in Kubernetes, the namespace of a cluster-wide policy is ignored.
        let id = PolicyId::of_cluster(id.name()).map_err(|error| metadata.error(error))?;
        let body = Body::Cluster(Box::new(ClusterSpec::read(&spec)?));
        return Ok(Policy { id, body });
    }

    if spec.value.is_null() {
        return Err(spec.expected("a mapping with a podSelector"));
    }
    let [pod_selector, types, ingress, egress] = spec.fields(["podSelector", "policyTypes", "ingress", "egress"])?;
    let types = types.optional(directions)?;
    // To Kubernetes an empty list is an absent one.
    let spec = Spec {
        pod_selector: Selector::read(&pod_selector)?,
        policy_types: types.filter(|types| !types.is_empty()),
        ingress: ingress.optional(|rules| rules.list(ingress_rule))?,
        egress: egress.optional(|rules| rules.list(egress_rule))?,
    };
    Ok(Policy { id, body: Body::Namespace(spec) })
}

/// Checks a manifest's kind and API version, and returns whether it is a cluster-wide policy.
fn is_of_cluster(manifest: &Field<'_>) -> ReadResult<bool> {
    let kind_field = manifest.get("kind");
    let version_field = manifest.get("apiVersion");
    let kind = kind_field.optional(Field::text)?.unwrap_or(KIND);
    let version = version_field.optional(Field::text)?.unwrap_or(VERSION);
    let wrong = match (kind, version) {
        (KIND, VERSION) => return Ok(false),
        (cluster::KIND, cluster::VERSION | cluster::STORED_VERSION) => return Ok(true),
        (KIND | cluster::KIND, _) => version_field,
        _ => kind_field,
    };
    Err(wrong.error(format!(
        "this is a {} of {}: only {KIND} of {VERSION} is supported, and {} of {}",
        kind.escape_debug(),
        version.escape_debug(),
        cluster::KIND,
        cluster::VERSION
    )))
}

fn id(metadata: &Field<'_>) -> ReadResult<PolicyId> {
    let [name, namespace, labels, annotations, ..] = metadata.fields([
        "name",
        "namespace",
        "labels",
        "annotations",
        "creationTimestamp",
        "deletionGracePeriodSeconds",
        "deletionTimestamp",
        "finalizers",
        "generateName",
        "generation",
        "managedFields",
        "ownerReferences",
        "resourceVersion",
        "selfLink",
        "uid",
    ])?;
    // Labels and annotations mean nothing to weft, but rules that were indented too far would vanish in them.
    for (_, entry) in [labels.entries()?, annotations.entries()?].concat() {
        if entry.value.is_array() || entry.value.is_object() {
            return Err(entry.expected("a string"));
        }
    }
    let in_default = PolicyId::new(DEFAULT_NAMESPACE, name.text()?).map_err(|error| name.error(error))?;
    match namespace.optional(Field::text)? {
        None => Ok(in_default),
        Some("") => Err(namespace
            .error(format!("the namespace is empty: name one, or leave the field out for `{DEFAULT_NAMESPACE}`"))),
        Some(text) => PolicyId::new(text, in_default.name()).map_err(|e| namespace.error(e)),
    }
}

pub(super) fn directions(types: &Field<'_>) -> ReadResult<Vec<Direction>> {
    let known = [("Ingress", Direction::Ingress), ("Egress", Direction::Egress)];
    types.list(|direction| direction.keyword(&known))
}

fn ingress_rule(rule: &Field<'_>) -> ReadResult<IngressRule> {
    let [from, ports] = rule.fields(["from", "ports"])?;
    Ok(IngressRule { from: from.list(peer)?, ports: ports.list(port)? })
}

fn egress_rule(rule: &Field<'_>) -> ReadResult<EgressRule> {
    let [to, ports] = rule.fields(["to", "ports"])?;
    Ok(EgressRule { to: to.list(peer)?, ports: ports.list(port)? })
}

fn peer(field: &Field<'_>) -> ReadResult<Peer> {
    let [pods, namespaces, block] = field.fields(["podSelector", "namespaceSelector", "ipBlock"])?;
    let peer = Peer {
        pod_selector: pods.optional(Selector::read)?,
        namespace_selector: namespaces.optional(Selector::read)?,
        ip_block: block.optional(ip_block)?,
    };
    let selects = peer.pod_selector.is_some() || peer.namespace_selector.is_some();
    match (selects, peer.ip_block.is_some()) {
        (false, false) => {
            Err(field.error("a rule names an empty peer: give it a podSelector, a namespaceSelector or an ipBlock"))
        }
        (true, true) => Err(field.error("a peer has both an ipBlock and a selector: write them as two peers")),
        (true, false) | (false, true) => Ok(peer),
    }
}

fn ip_block(block: &Field<'_>) -> ReadResult<IpBlock> {
    let [whole, except] = block.fields(["cidr", "except"])?;
    let whole = cidr(&whole)?;
    let except = except.list(|field| {
        let part = cidr(field)?;
        if !whole.contains(part.addr()) || part.prefix() <= whole.prefix() {
            return Err(field.error(format!("the exception {part} is not part of {whole}")));
        }
        Ok(part)
    })?;
    Ok(IpBlock { cidr: whole, except })
}

fn port(field: &Field<'_>) -> ReadResult<Port> {
    let [protocol_field, first, last] = field.fields(["protocol", "port", "endPort"])?;
    let port = Port {
        protocol: protocol(&protocol_field)?,
        port: first.optional(number_or_name)?,
        end_port: last.optional(number)?,
    };
    match (&port.port, port.end_port) {
        (Some(PortRef::Number(first)), Some(end)) if end < *first => {
            Err(last.error(format!("the endPort {end} is before the port {first}")))
        }
        (Some(PortRef::Name(_)) | None, Some(end)) => {
            Err(last.error(format!("the endPort {end} needs a port with a number before it")))
        }
        _ => Ok(port),
    }
}
