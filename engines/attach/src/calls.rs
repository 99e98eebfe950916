//! Calls to the router that several commands share.

use std::net::IpAddr;

use weft_api::types::{AddName, RemoveNames};
use weft_api::{CallError, Client, ContainerId};

/// Registers a name for one address of a container.
pub async fn add_name(client: &Client, id: &ContainerId, name: &str, addr: IpAddr) -> Result<(), CallError> {
    let record = AddName { name: name.to_owned(), container: id.clone(), addr };
    client.add_name(&record).await
}

/// Removes a container's names, or only those with this name or address; returns how many.
pub async fn remove_names(
    client: &Client,
    id: &ContainerId,
    name: Option<&str>,
    addr: Option<IpAddr>,
) -> Result<u64, CallError> {
    let filter =
        RemoveNames { name: name.map(str::to_owned), container: Some(id.clone()), addr, ..RemoveNames::default() };
    client.remove_names(&filter).await
}

/// Treats a "not found" error as success, for a call that removes something.
pub(crate) fn ignore_not_found(result: Result<(), CallError>) -> Result<(), CallError> {
    match result {
        Err(error) if error.is_not_found() => Ok(()),
        result => result,
    }
}

/// Returns the router's hint in parentheses, to follow an error's text; empty if there is none.
pub fn hint(error: &CallError) -> String {
    error.hint().map_or_default(|hint| format!(" ({hint})"))
}
