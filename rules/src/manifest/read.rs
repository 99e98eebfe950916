//! Reads a document strictly, with errors that name the field at fault.

use std::fmt::Display;
use std::str::FromStr;

use serde_json::Value;
use weft_api::gateway::Gateway;
use weft_api::service::{Publication, ServiceSpec};

use super::{API_VERSION, Manifest, OutsideName};
use crate::policy::field::{Field, Origin, ReadResult};
use crate::policy::{self, Labels};
use crate::{gateway, service};

/// A function that reads one kind of document from its name and its `spec`.
type Reader = fn(&Field<'_>, &Field<'_>) -> ReadResult<Manifest>;

pub(super) fn manifest(document: &Value) -> ReadResult<Manifest> {
    const KINDS: [(&str, Option<Reader>); 6] = [
        (policy::KIND, None),
        (policy::CLUSTER_KIND, None),
        ("Service", Some(service)),
        ("Gateway", Some(gateway)),
        ("Scope", Some(scope)),
        ("Name", Some(outside_name)),
    ];
    let root = Field::root(document, Origin::Written);
    let Some(read) = root.get("kind").keyword(&KINDS)? else {
        return policy::publishable(document).map(Manifest::Policy);
    };
    root.get("apiVersion").keyword(&[(API_VERSION, ())])?;
    let [_, _, metadata, spec] = root.fields(["apiVersion", "kind", "metadata", "spec"])?;
    let [name] = metadata.fields(["name"])?;
    read(&name, &spec)
}

fn service(name: &Field<'_>, spec: &Field<'_>) -> ReadResult<Manifest> {
    let [ports, selector, addresses, balance, publish] =
        spec.fields(["ports", "labels", "addresses", "balance", "publish"])?;
    let mut service = ServiceSpec::new(name.text()?.to_owned(), ports.parsed_list()?, labels(&selector)?);
    service.addresses = addresses.list(|address| address.parsed(service::parse_address))?;
    service.balance = optional(&balance)?.unwrap_or_default();
    service.publish = publish.optional(|publish| publication(publish, &mut service))?;
    service::check(&service).map_err(|error| {
        if matches!(error, service::ServiceError::Name(_)) { name.error(error) } else { spec.error(error) }
    })?;
    Ok(Manifest::Service(service))
}

fn publication(publish: &Field<'_>, service: &mut ServiceSpec) -> ReadResult<Publication> {
    let [ports, hosts, from, local, address, interface] =
        publish.fields(["ports", "hosts", "from", "local", "address", "interface"])?;
    service.publish_from =
        from.list(|clients| clients.parsed(|text| service::check_clients(service::parse_clients(text)?)))?;
    if publish.value.get("from").is_some() && service.publish_from.is_empty() {
        return Err(from.error("it is empty: name the clients, or remove the field to admit all"));
    }
    service.publish_local = local
        .optional(|local| local.value.as_bool().ok_or_else(|| local.expected("true or false")))?
        .unwrap_or_default();
    Ok(Publication {
        ports: ports.parsed_list()?,
        hosts: hosts.parsed_list()?,
        address: optional(&address)?,
        interface: optional(&interface)?,
    })
}

fn gateway(name: &Field<'_>, spec: &Field<'_>) -> ReadResult<Manifest> {
    let [to, hosts, address, interface, selector, inner] =
        spec.fields(["to", "hosts", "address", "interface", "labels", "inner"])?;
    let gateway = Gateway {
        name: name.text()?.to_owned(),
        to: to.parsed_list()?,
        hosts: hosts.parsed_list()?,
        address: optional(&address)?,
        interface: optional(&interface)?,
        labels: labels(&selector)?,
        inner: optional(&inner)?,
    };
    if selector.value.is_null() && gateway.to.iter().any(|to| to.prefix() == 0) {
        return Err(selector.expected("the labels of the containers that leave by this gateway, or {} for all"));
    }
    gateway::check(&gateway).map_err(|error| {
        if matches!(error, gateway::GatewayError::Name(_)) { name.error(error) } else { spec.error(error) }
    })?;
    Ok(Manifest::Gateway(gateway))
}

fn scope(host: &Field<'_>, spec: &Field<'_>) -> ReadResult<Manifest> {
    let [namespaces] = spec.fields(["namespaces"])?;
    Ok(Manifest::Scope(host.text()?.to_owned(), at_least_one(&namespaces)?))
}

fn outside_name(name: &Field<'_>, spec: &Field<'_>) -> ReadResult<Manifest> {
    let [addresses] = spec.fields(["addresses"])?;
    if !service::is_name(name.text()?) {
        return Err(name.expected("a name of lower-case letters, digits and hyphens, without the domain"));
    }
    Ok(Manifest::Name(OutsideName {
        name: name.text()?.to_owned(),
        addresses: at_least_one(&addresses)?.into_iter().collect(),
    }))
}

fn labels(field: &Field<'_>) -> ReadResult<Labels> {
    field.entries()?.into_iter().map(|(key, value)| Ok((key.to_owned(), value.text()?.to_owned()))).collect()
}

fn optional<T: FromStr<Err: Display>>(field: &Field<'_>) -> ReadResult<Option<T>> {
    field.optional(|field| field.parsed(str::parse))
}

fn at_least_one<T: FromStr<Err: Display>>(field: &Field<'_>) -> ReadResult<Vec<T>> {
    let items = field.parsed_list()?;
    if items.is_empty() { Err(field.error("it needs at least one item")) } else { Ok(items) }
}
