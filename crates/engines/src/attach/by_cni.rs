//! Containers that the CNI plugin or podman's driver attached. Only their engines know their namespaces, so they are
//! found in the router's records.

use std::collections::{BTreeMap, BTreeSet};

use weft_api::report::Report;
use weft_api::{Cidr, Client, ContainerId};
use weft_linux::container::attach::inspect;

use super::{AttachError, Attached, addresses_of, relabel};
use crate::attach::find::FindError;
use crate::calls::{held, own_names};
use crate::{Container, Target};

/// The shortest beginning of an id that names a container, as engines print it.
const SHORT_ID: usize = 8;

/// Attachments with their addresses.
pub(super) type Attachments = BTreeMap<ContainerId, Vec<Cidr>>;

/// All attachments of this host.
pub(super) fn all(report: &Report) -> Attachments {
    let all = held(report).into_iter().filter(|(id, _)| id.is_cni());
    all.map(|(id, addresses)| (id.clone(), addresses)).collect()
}

/// The attachments of a target, for which [`Container::find`] has `found` this: those in its namespace, or if Docker does
/// not know it, those with its name or id.
pub(super) async fn of(client: &Client, target: &Target, found: &Result<Container, FindError>) -> Attachments {
    let is_dockers = found.as_ref().is_ok_and(|found| found.docker.is_some());
    let report = if is_dockers { None } else { client.status().await.ok() };
    let Some(report) = report else {
        return Attachments::new();
    };
    let mut attachments = all(&report);
    match (found, target) {
        (Ok(Container { ns: Some(ns), .. }), _) if !attachments.is_empty() => {
            let links = inspect(ns, "").await.unwrap_or_default();
            let there: BTreeSet<Cidr> = links.iter().flat_map(addresses_of).collect();
            attachments.retain(|_, addresses| addresses.iter().any(|cidr| there.contains(cidr)));
        }
        (Err(_), Target::Docker(name)) => attachments.retain(|id, _| is_called(&report, id, name)),
        _ => attachments.clear(),
    }
    attachments
}

fn is_called(report: &Report, id: &ContainerId, name: &str) -> bool {
    let domain = report.dns.as_ref().map_or("", |dns| dns.domain.trim_matches('.'));
    let name = name.trim_end_matches('.');
    let whole = format!("{name}.{domain}");
    let mut names =
        own_names(report).filter(|record| record.container == *id).map(|record| record.name.trim_end_matches('.'));
    let container = id.as_str().split(':').nth(2).unwrap_or_default();
    names.any(|its| its.eq_ignore_ascii_case(name) || its.eq_ignore_ascii_case(&whole))
        || container == name
        || name.len() >= SHORT_ID && container.starts_with(name)
}

/// Replaces the labels that an operator has given attachments.
pub(super) async fn label(
    client: &Client,
    target: &Target,
    attachments: Attachments,
    labels: &BTreeMap<String, String>,
) -> Result<Attached, AttachError> {
    let addresses: Vec<Cidr> = attachments.values().flatten().copied().collect();
    let selected = relabel::Selected::of(client, addresses.iter().map(|cidr| cidr.addr()).collect()).await;
    let mut former = BTreeMap::new();
    for id in attachments.keys() {
        let set = client.set_labels(id, None, Some(labels.clone())).await;
        former.extend(set.map_err(AttachError::Policies)?.operator);
    }
    let mut notes = Vec::from_iter(relabel::lost_labels(target, &former, labels));
    notes.extend(selected.lost_policies(client, target).await);
    Ok(Attached { addresses, names: Vec::new(), notes })
}
