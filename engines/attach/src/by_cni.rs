//! Containers that the CNI plugin or podman's driver attached. Only their engines know their namespaces, so they are
//! found in the router's records.

use std::collections::{BTreeMap, BTreeSet};

use weft_api::endpoint::{Endpoint, Owner};
use weft_api::{Cidr, Client};
use weft_linux::container::attach::inspect;

use super::{AttachError, Attached, addresses_of, relabel};
use crate::find::FindError;
use crate::{AttachableContainer, Target};

/// The length of the shortest id prefix that is accepted as naming a container.
const MIN_ID_PREFIX_LEN: usize = 8;

/// Returns the CNI attachments of a target. `found` is the result of [`AttachableContainer::find`] for it: attachments
/// are matched by the addresses in its namespace or, if Docker does not know the target, by name or id.
pub(super) async fn attachments_of(
    client: &Client,
    target: &Target,
    found: &Result<AttachableContainer, FindError>,
) -> Vec<Endpoint> {
    let Ok(all) = client.endpoints().await else {
        return Vec::new();
    };
    let mut attachments: Vec<Endpoint> =
        all.of(Owner::Cni).filter(|endpoint| !endpoint.addresses.is_empty()).cloned().collect();
    match (found, target) {
        (Ok(AttachableContainer { ns: Some(ns), .. }), _) if !attachments.is_empty() => {
            let links = inspect(ns, "").await.unwrap_or_default();
            let in_namespace: BTreeSet<Cidr> = links.iter().flat_map(addresses_of).collect();
            attachments.retain(|attachment| attachment.addresses.iter().any(|cidr| in_namespace.contains(cidr)));
        }
        (Err(_), Target::Docker(name)) => {
            let domain = all.network.domain.unwrap_or_default();
            attachments.retain(|attachment| has_name_or_id(attachment, name.trim_end_matches('.'), &domain));
        }
        _ => attachments.clear(),
    }
    attachments
}

fn has_name_or_id(attachment: &Endpoint, name: &str, domain: &str) -> bool {
    let qualified = format!("{name}.{}", domain.trim_matches('.'));
    let container = attachment.id.as_str().split(':').nth(2).unwrap_or_default();
    attachment
        .names
        .iter()
        .any(|record| record.name.eq_ignore_ascii_case(name) || record.name.eq_ignore_ascii_case(&qualified))
        || container == name
        || name.len() >= MIN_ID_PREFIX_LEN && container.starts_with(name)
}

/// Replaces the operator's labels on these attachments, and notes which labels and policies no longer apply.
pub(super) async fn replace_labels(
    client: &Client,
    target: &Target,
    attachments: Vec<Endpoint>,
    labels: &BTreeMap<String, String>,
) -> Result<Attached, AttachError> {
    let addresses: Vec<Cidr> = attachments.iter().flat_map(|attachment| attachment.addresses.clone()).collect();
    let policies_before =
        relabel::SelectingPolicies::for_addresses(client, addresses.iter().map(|cidr| cidr.addr()).collect()).await;
    let mut former = BTreeMap::new();
    for Endpoint { id, .. } in &attachments {
        let previous = client.set_labels(id, None, Some(labels.clone())).await.map_err(AttachError::Policies)?;
        former.extend(previous.operator);
    }
    let mut notes = Vec::from_iter(relabel::lost_labels(target, &former, labels));
    notes.extend(policies_before.lost_policies(client, target).await);
    Ok(Attached { addresses, names: Vec::new(), notes, has_changed_interface: false })
}
