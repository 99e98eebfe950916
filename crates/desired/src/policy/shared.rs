//! The labels that hosts must publish for policies to select their containers.

use std::collections::BTreeSet;

use weft_api::policy::{NAMESPACE_LABEL, PORTS_LABEL};

use crate::policy::manifest::Policy;
use crate::policy::selector::{ABSENT_LABEL, Labels, Selector};

/// The label keys that policies refer to; other labels need not be published.
pub fn label_keys<'a>(policies: impl Iterator<Item = &'a Policy>) -> BTreeSet<&'a str> {
    let mut keys = BTreeSet::new();
    for policy in policies {
        keys.extend([NAMESPACE_LABEL, PORTS_LABEL]);
        policy.label_keys(&mut keys);
    }
    keys
}

/// The keys that policies allow a peer for lacking.
#[derive(Debug)]
pub struct NegatedKeys<'a>(BTreeSet<&'a str>);

impl<'a> NegatedKeys<'a> {
    /// Those of these policies.
    pub fn of(policies: impl Iterator<Item = &'a Policy>) -> Self {
        let selectors = policies.flat_map(Policy::peer_selectors);
        Self(selectors.flat_map(Selector::negated_keys).collect())
    }

    /// Adds to the labels that are published for a container which of the keys it lacks.
    pub fn note_absent(&self, labels: &mut Labels) {
        let absent = self.0.iter().filter(|key| !labels.contains_key(**key));
        let absent: Vec<&str> = absent.copied().collect();
        labels.insert(ABSENT_LABEL.to_owned(), absent.join("="));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn it_is_read_back_and_names_the_labels_it_asks_for() {
        let spec = json!({ "podSelector": { "matchLabels": { "role": "db" } } });
        let policy = Policy::new(json!({ "metadata": { "name": "p" }, "spec": spec })).unwrap();
        assert_eq!(Policy::stored(&policy.to_json()), Ok(policy.clone()));
        let keys: Vec<_> = label_keys([&policy].into_iter()).into_iter().collect();
        assert_eq!(keys, ["role", "weft.namespace", "weft.ports"]);
        assert_eq!(label_keys([].into_iter()).len(), 0);
    }
}
