//! The labels that hosts must publish for policies to select their containers.

use std::collections::BTreeSet;

use weft_api::policy::{NAMESPACE_LABEL, PORTS_LABEL};

use crate::policy::manifest::Policy;
use crate::policy::selector::{ABSENT_LABEL, Labels, Selector};

/// Returns the label keys that these policies refer to; other labels need not be published.
pub fn label_keys<'a>(policies: impl Iterator<Item = &'a Policy>) -> BTreeSet<&'a str> {
    let mut keys = BTreeSet::new();
    for policy in policies {
        keys.extend([NAMESPACE_LABEL, PORTS_LABEL]);
        policy.label_keys(&mut keys);
    }
    keys
}

/// The label keys whose absence makes a container match a peer selector of some policy.
#[derive(Debug)]
pub struct NegatedKeys<'a>(BTreeSet<&'a str>);

impl<'a> NegatedKeys<'a> {
    /// Collects the negated keys of these policies.
    pub fn of(policies: impl Iterator<Item = &'a Policy>) -> Self {
        let selectors = policies.flat_map(Policy::peer_selectors);
        Self(selectors.flat_map(Selector::negated_keys).collect())
    }

    /// Adds a label to a container's published labels that lists the negated keys which the container lacks.
    pub fn add_absent_label(&self, labels: &mut Labels) {
        let absent: Vec<&str> = self.0.iter().copied().filter(|key| !labels.contains_key(*key)).collect();
        labels.insert(ABSENT_LABEL.to_owned(), absent.join("="));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_policy_round_trips_through_json_and_names_the_label_keys_to_publish() {
        let spec = json!({ "podSelector": { "matchLabels": { "role": "db" } } });
        let policy = Policy::new(json!({ "metadata": { "name": "p" }, "spec": spec })).unwrap();
        assert_eq!(Policy::stored(&policy.to_json()), Ok(policy.clone()));
        let keys: Vec<_> = label_keys([&policy].into_iter()).into_iter().collect();
        assert_eq!(keys, ["role", "weft.namespace", "weft.ports"]);
        assert_eq!(label_keys([].into_iter()).len(), 0);
    }
}
