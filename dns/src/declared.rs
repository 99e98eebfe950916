//! Chooses among the services that projects declare under one name.
//!
//! A project that has the name gets its own service or containers. Any other client gets the one service of that name in
//! its subnets, and none if there are several.

use std::net::IpAddr;

use crate::client::Endpoint;
use crate::fixed::unambiguous;
use crate::{Client, Name, NameTable};

/// Returns the addresses of a name for a client with these `endpoints`, which are empty if they are not known.
pub(crate) fn lookup(name: &Name, client: Option<&Client>, endpoints: &[Endpoint], table: &NameTable) -> Vec<IpAddr> {
    let declared = table.fixed_names().declared(name);
    if declared.is_empty() {
        return table.lookup(name);
    }
    let is_added = table.fixed_names().lookup(name).is_some();
    if let Some(client @ Client::Member { project, names }) = client {
        let own = declared.iter().find(|service| service.project == *project);
        if let Some(own) = own.filter(|own| !own.meaning.addresses.is_empty()) {
            return own.meaning.all();
        }
        if own.is_some() || (names.contains(name) && !is_added) {
            return client.lookup(name, table).unwrap_or_default();
        }
    }
    if is_added {
        return table.lookup(name);
    }

    let near = declared.iter().filter(|service| {
        service.subnets.iter().any(|subnet| endpoints.iter().any(|endpoint| subnet.contains(endpoint.address.into())))
    });
    match unambiguous(&Vec::from_iter(near)) {
        Some(addresses) => addresses,
        None if endpoints.iter().any(|endpoint| endpoint.is_of_project) => table.containers_called(name),
        // Outside project networks a client may have addresses that the resolver does not know.
        None => table.lookup(name),
    }
}
