//! The names under which the services of different projects are listed, recorded and given addresses.
//!
//! The first project that declares `app` has it listed as `app`, and keeps that for as long as the record exists. That of
//! any other project is listed as `app.PROJECT`. Hosts of release 0.5.0 know only the first, and their containers count
//! as its backends.

use std::collections::BTreeMap;

use super::records::Records;
use super::{ADDRESSES_LABEL, Declarers};

/// The project in the listed name of a service whose containers are in none.
const NO_PROJECT: &str = "_";
/// The longest name of a project that declares services, which keeps the names of their chains and holders valid.
const MAX_PROJECT: usize = 128;

/// Returns the listed name of a project's service, if another has the bare name.
pub(super) fn qualified(name: &str, project: &str) -> String {
    format!("{name}.{}", if project.is_empty() { NO_PROJECT } else { project })
}

/// Splits `NAME.PROJECT`. The project is empty for a bare name.
pub(super) fn split(text: &str) -> (&str, &str) {
    text.split_once('.').unwrap_or((text, ""))
}

/// Returns the project that the end of a [`qualified`] name stands for.
pub(super) fn project_in(suffix: &str) -> &str {
    if suffix == NO_PROJECT { "" } else { suffix }
}

/// Fails for the name of a project that neither Compose nor a swarm accepts.
pub(super) fn check_project(project: &str) -> Result<(), String> {
    let has_valid_bytes = project.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if !has_valid_bytes || project.len() > MAX_PROJECT || project == NO_PROJECT {
        return Err(format!(
            "give its project a name of at most {MAX_PROJECT} letters, digits, hyphens and underscores"
        ));
    }
    Ok(())
}

/// Returns the listed name of a project's service, as far as the records tell it.
pub(super) fn recorded(name: &str, project: &str, records: &Records) -> String {
    let qualified = qualified(name, project);
    let is_first = match records.get(name).and_then(|record| record.project.as_deref()) {
        Some(first) => first == project,
        None => records.get(&qualified).is_none(),
    };
    if is_first { name.to_owned() } else { qualified }
}

/// Returns the project whose service is listed under the bare `name`, given the running containers of each project.
pub(super) fn first_project(name: &str, running: &BTreeMap<&str, Declarers<'_>>, records: &Records) -> Option<String> {
    let record = records.get(name);
    let recorded = record.and_then(|record| record.project.as_deref());
    // Hosts that could not hear each other may have given the name to several projects, and then agree on the lowest.
    let holder = running.iter().find(|(project, Declarers { local, remote })| {
        (recorded == Some(**project) && !local.is_empty())
            || remote.iter().any(|declarer| declarer.labels.contains_key(ADDRESSES_LABEL))
    });
    if let Some(project) = holder.map(|(project, _)| *project).or(recorded) {
        return Some(project.to_owned());
    }

    // A service of release 0.5.0 that is still in use belongs to a project in its subnet.
    let in_use = record.filter(|record| !record.hosts.is_empty());
    let heir = running.iter().find(|(project, declarers)| {
        let mut held = declarers.local.iter().flat_map(|declarer| declarer.addresses);
        !declarers.local.is_empty()
            && records.get(&qualified(name, project)).is_none()
            && in_use.is_none_or(|record| held.any(|addr| record.addresses.iter().any(|own| own.contains(*addr))))
    });
    heir.map(|(project, _)| (*project).to_owned())
}
