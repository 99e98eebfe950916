//! Checks the manifests of one `weft policy apply`, which are taken all or not at all.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::policy::field::ManifestError;
use crate::policy::manifest::Policy;

/// The first manifest that is rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejected {
    /// Its position among the manifests.
    pub index: usize,
    /// What is wrong with it.
    pub error: ManifestError,
    /// The position of an earlier manifest with the same name, if that is the cause.
    pub namesake: Option<usize>,
}

/// Reads manifests that are to be applied together; returns a policy for each.
///
/// # Errors
/// A manifest is invalid, too long to publish, or would replace another of them.
pub fn admit<'a>(manifests: impl IntoIterator<Item = &'a Value>) -> Result<Vec<Policy>, Rejected> {
    let mut policies: Vec<Policy> = Vec::new();
    let mut first_of_name = BTreeMap::new();
    for (index, manifest) in manifests.into_iter().enumerate() {
        let rejected = |error, namesake| Rejected { index, error, namesake };
        let policy = publishable(manifest).map_err(|error| rejected(error, None))?;
        let first = *first_of_name.entry(policy.id.clone()).or_insert(index);
        if policies.get(first).is_some_and(|first| *first != policy) {
            let cause = format!("two different policies are called {}: rename one, or merge them", policy.id);
            return Err(rejected(ManifestError::at(NAME, cause), Some(first)));
        }
        policies.push(policy);
    }
    Ok(policies)
}

fn publishable(manifest: &Value) -> Result<Policy, ManifestError> {
    let policy = Policy::new(manifest.clone())?;
    if policy.id.is_trial() {
        let cause = "the policy name dry-run is reserved for --dry-run: choose another name";
        return Err(ManifestError::at(NAME, cause));
    }
    crate::check_length(&policy.to_json().to_string()).map_err(|error| ManifestError::at(&[], error))?;
    Ok(policy)
}

/// The way to a manifest's name.
const NAME: &[&str] = &["metadata", "name"];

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
        assert_eq!((rejected.index, rejected.namesake), (2, Some(1)));
    }

    #[test]
    fn what_cannot_be_published_is_rejected() {
        let rules = vec![json!({ "ports": [{ "port": 80 }] }); 200];
        for (name, spec, cause) in
            [("dry-run", json!({}), "reserved"), ("long", json!({ "ingress": rules }), "split it")]
        {
            let manifest = json!({ "metadata": { "name": name }, "spec": spec });
            let error = admit([&manifest]).unwrap_err().error.to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
