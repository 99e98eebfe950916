//! Containers that the CNI plugin or podman's driver attached. Only their engines know their namespaces, so they are
//! found in the router's records.

use std::collections::{BTreeMap, BTreeSet};

use weft_api::endpoint::{Endpoint, Owner};
use weft_api::{Cidr, Client};
use weft_linux::container::attach::inspect;

use super::{AttachError, Attached, addresses_of, relabel};
use crate::attach::find::FindError;
use crate::{Container, Target};

/// The shortest beginning of an id that names a container, as engines print it.
const SHORT_ID: usize = 8;

/// The attachments of a target, for which [`Container::find`] has `found` this: those in its namespace, or if Docker does
/// not know it, those with its name or id.
pub(super) async fn of(client: &Client, target: &Target, found: &Result<Container, FindError>) -> Vec<Endpoint> {
    let Ok(all) = client.endpoints().await else {
        return Vec::new();
    };
    let mut attachments: Vec<Endpoint> = all.of(Owner::Cni).filter(|one| !one.addresses.is_empty()).cloned().collect();
    match (found, target) {
        (Ok(Container { ns: Some(ns), .. }), _) if !attachments.is_empty() => {
            let links = inspect(ns, "").await.unwrap_or_default();
            let there: BTreeSet<Cidr> = links.iter().flat_map(addresses_of).collect();
            attachments.retain(|attachment| attachment.addresses.iter().any(|cidr| there.contains(cidr)));
        }
        (Err(_), Target::Docker(name)) => {
            let domain = all.network.domain.unwrap_or_default();
            attachments.retain(|attachment| is_called(attachment, name.trim_end_matches('.'), &domain));
        }
        _ => attachments.clear(),
    }
    attachments
}

fn is_called(attachment: &Endpoint, name: &str, domain: &str) -> bool {
    let whole = format!("{name}.{}", domain.trim_matches('.'));
    let container = attachment.id.as_str().split(':').nth(2).unwrap_or_default();
    attachment.names.iter().any(|its| its.name.eq_ignore_ascii_case(name) || its.name.eq_ignore_ascii_case(&whole))
        || container == name
        || name.len() >= SHORT_ID && container.starts_with(name)
}

/// Replaces the labels that an operator has given attachments.
pub(super) async fn label(
    client: &Client,
    target: &Target,
    attachments: Vec<Endpoint>,
    labels: &BTreeMap<String, String>,
) -> Result<Attached, AttachError> {
    let addresses: Vec<Cidr> = attachments.iter().flat_map(|attachment| attachment.addresses.clone()).collect();
    let selected = relabel::Selected::of(client, addresses.iter().map(|cidr| cidr.addr()).collect()).await;
    let mut former = BTreeMap::new();
    for Endpoint { id, .. } in &attachments {
        let set = client.set_labels(id, None, Some(labels.clone())).await;
        former.extend(set.map_err(AttachError::Policies)?.operator);
    }
    let mut notes = Vec::from_iter(relabel::lost_labels(target, &former, labels));
    notes.extend(selected.lost_policies(client, target).await);
    Ok(Attached { addresses, names: Vec::new(), notes })
}
