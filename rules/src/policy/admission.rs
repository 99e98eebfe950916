//! Validates the manifests of one `weft policy apply`, which are applied all together or not at all.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::policy::field::ManifestError;
use crate::policy::manifest::Policy;

/// The first manifest of a batch that is rejected, and the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejected {
    /// The position of the rejected manifest in the batch.
    pub index: usize,
    /// The error in the manifest.
    pub error: ManifestError,
    /// The position of an earlier manifest with the same name, if that is the cause.
    pub duplicate_of: Option<usize>,
}

/// Reads manifests that are to be applied together; returns a policy for each.
///
/// # Errors
/// A manifest is invalid, too long to publish, or would replace another of them.
pub fn admit<'a>(manifests: impl IntoIterator<Item = &'a Value>) -> Result<Vec<Policy>, Rejected> {
    let mut policies: Vec<Policy> = Vec::new();
    let mut first_of_name = BTreeMap::new();
    for (index, manifest) in manifests.into_iter().enumerate() {
        let policy = publishable(manifest).map_err(|error| Rejected { index, error, duplicate_of: None })?;
        let first = *first_of_name.entry(policy.id.clone()).or_insert(index);
        if policies.get(first).is_some_and(|first| *first != policy) {
            let cause = format!("two different policies are called {}: rename one, or merge them", policy.id);
            return Err(Rejected { index, error: ManifestError::at(NAME_PATH, cause), duplicate_of: Some(first) });
        }
        policies.push(policy);
    }
    Ok(policies)
}

/// Reads a manifest, and checks that its length allows it to be published.
pub(crate) fn publishable(manifest: &Value) -> Result<Policy, ManifestError> {
    let policy = Policy::new(manifest.clone())?;
    crate::check_length(&policy.to_json().to_string()).map_err(|error| ManifestError::at(&[], error))?;
    Ok(policy)
}

/// The path of the field with a manifest's name.
const NAME_PATH: &[&str] = &["metadata", "name"];

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn two_policies_of_one_name_are_rejected_unless_they_are_equal() {
        let a = json!({ "metadata": { "name": "a" }, "spec": {} });
        let elsewhere = json!({ "metadata": { "name": "a", "namespace": "shop" }, "spec": {} });
        let other = json!({ "metadata": { "name": "a", "namespace": "default" }, "spec": { "ingress": [{}] } });
        assert_eq!(admit([&a, &elsewhere, &a]).unwrap().len(), 3);
        let rejected = admit([&elsewhere, &a, &other]).unwrap_err();
        assert_eq!((rejected.index, rejected.duplicate_of), (2, Some(1)));
    }

    #[test]
    fn an_oversized_manifest_is_rejected() {
        let rules = vec![json!({ "ports": [{ "port": 80 }] }); 200];
        let manifest = json!({ "metadata": { "name": "long" }, "spec": { "ingress": rules } });
        let error = admit([&manifest]).unwrap_err().error.to_string();
        assert!(error.contains("split it"), "{error}");
    }
}
