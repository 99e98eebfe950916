//! Calls to the router, and readings of its answers, that several commands share.

use std::collections::BTreeMap;
use std::net::IpAddr;

use weft_api::report::{Name, Report};
use weft_api::types::{AddName, RemoveNames};
use weft_api::{CallError, Cidr, Client, ContainerId};

/// Registers a name for one address of a container.
pub(crate) async fn add_name(client: &Client, id: &ContainerId, name: &str, addr: IpAddr) -> Result<(), CallError> {
    let record = AddName { name: name.to_owned(), container: id.clone(), addr };
    client.add_name(&record).await
}

/// Removes a container's names, or only those with this name or address; returns how many.
pub(crate) async fn remove_names(
    client: &Client,
    id: &ContainerId,
    name: Option<&str>,
    addr: Option<IpAddr>,
) -> Result<u64, CallError> {
    let filter =
        RemoveNames { name: name.map(str::to_owned), container: Some(id.clone()), addr, ..RemoveNames::default() };
    client.remove_names(&filter).await
}

/// Treats "not found" as success: what was to be removed is gone already.
pub(crate) fn unless_not_found(done: Result<(), CallError>) -> Result<(), CallError> {
    match done {
        Err(error) if error.is_not_found() => Ok(()),
        done => done,
    }
}

/// Treats a refusal as success, for calls about what may be switched off, such as names.
pub(crate) fn unless_refused(done: Result<(), CallError>) -> Result<(), CallError> {
    match done {
        Err(CallError::Refused { .. }) => Ok(()),
        done => done,
    }
}

/// The router's hint in parentheses, to follow an error's text; empty if there is none.
pub(crate) fn hint(error: &CallError) -> String {
    error.hint().map(|hint| format!(" ({hint})")).unwrap_or_default()
}

/// All names registered on this host. Containers of other hosts may have the same ids.
pub(crate) fn own_names(report: &Report) -> impl Iterator<Item = &Name> {
    report.dns.iter().flat_map(|dns| &dns.entries).filter(|name| name.origin == report.router.name)
}

/// The addresses that each container holds.
pub(crate) fn held(report: &Report) -> BTreeMap<&ContainerId, Vec<Cidr>> {
    let mut held = BTreeMap::<_, Vec<_>>::new();
    for holder in report.holders() {
        held.entry(&holder.container).or_default().push(holder.cidr);
    }
    held
}
