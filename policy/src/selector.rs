//! Labels, and selectors that choose containers or namespaces by them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use weft_api::policy::NAMESPACE_LABEL;

/// Labels of a container or of a namespace.
pub type Labels = BTreeMap<String, String>;

/// The namespace of policies and containers that name none.
pub(crate) const DEFAULT_NAMESPACE: &str = "default";

/// The namespace a container with these labels is in.
pub(crate) fn namespace(labels: &Labels) -> &str {
    labels
        .get(NAMESPACE_LABEL)
        .map_or(DEFAULT_NAMESPACE, String::as_str)
}

/// A label selector; an empty one matches everything.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct Selector {
    #[serde(skip_serializing_if = "Labels::is_empty")]
    match_labels: Labels,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    match_expressions: Vec<Requirement>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Requirement {
    key: String,
    operator: Operator,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    values: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Operator {
    In,
    NotIn,
    Exists,
    DoesNotExist,
}

impl Selector {
    /// Whether these labels meet every requirement.
    pub(crate) fn matches(&self, labels: &Labels) -> bool {
        let has = |(key, value): (&String, &String)| labels.get(key) == Some(value);
        self.match_labels.iter().all(has) && self.match_expressions.iter().all(|r| r.holds(labels))
    }

    /// Collects the keys that it refers to.
    pub(crate) fn keys<'a>(&'a self, into: &mut BTreeSet<&'a str>) {
        into.extend(self.match_labels.keys().map(String::as_str));
        into.extend(self.match_expressions.iter().map(|r| r.key.as_str()));
    }

    /// Why it is invalid, if it is.
    pub(crate) fn fault(&self) -> Option<String> {
        self.match_expressions.iter().find_map(Requirement::fault)
    }
}

impl Requirement {
    fn holds(&self, labels: &Labels) -> bool {
        let is_listed = labels
            .get(&self.key)
            .map(|value| self.values.contains(value));
        match self.operator {
            Operator::In => is_listed == Some(true),
            // A container without the label satisfies `NotIn`.
            Operator::NotIn => is_listed != Some(true),
            Operator::Exists => is_listed.is_some(),
            Operator::DoesNotExist => is_listed.is_none(),
        }
    }

    fn fault(&self) -> Option<String> {
        let Self { key, operator, .. } = self;
        match (operator, self.values.is_empty()) {
            (Operator::In | Operator::NotIn, true) => {
                Some(format!("{operator:?} of the label {key} needs values"))
            }
            (Operator::Exists | Operator::DoesNotExist, false) => {
                Some(format!("{operator:?} of the label {key} takes no values"))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(text: &str) -> Labels {
        let pairs = text
            .split_whitespace()
            .filter_map(|pair| pair.split_once('='));
        pairs.map(|(k, v)| (k.to_owned(), v.to_owned())).collect()
    }

    #[test]
    fn a_selector_asks_for_all_its_parts() {
        for (selector, of, expected) in [
            ("{}", "", true),
            ("{}", "a=1", true),
            (r#"{"matchLabels": {"a": "1"}}"#, "a=1 b=2", true),
            (r#"{"matchLabels": {"a": "1", "b": "1"}}"#, "a=1 b=2", false),
            (r#"{"matchLabels": {"a": "1"}}"#, "", false),
            (
                r#"{"matchExpressions": [{"key": "a", "operator": "In", "values": ["1", "2"]}]}"#,
                "a=2",
                true,
            ),
            (
                r#"{"matchExpressions": [{"key": "a", "operator": "In", "values": ["1", "2"]}]}"#,
                "b=2",
                false,
            ),
            (
                r#"{"matchExpressions": [{"key": "a", "operator": "NotIn", "values": ["1"]}]}"#,
                "a=1",
                false,
            ),
            (
                r#"{"matchExpressions": [{"key": "a", "operator": "NotIn", "values": ["1"]}]}"#,
                "",
                true,
            ),
            (
                r#"{"matchExpressions": [{"key": "a", "operator": "Exists"}]}"#,
                "a=",
                true,
            ),
            (
                r#"{"matchExpressions": [{"key": "a", "operator": "DoesNotExist"}]}"#,
                "a=",
                false,
            ),
            (
                r#"{"matchExpressions": [{"key": "a", "operator": "DoesNotExist"}]}"#,
                "b=1",
                true,
            ),
        ] {
            let selector: Selector = serde_json::from_str(selector).unwrap();
            assert_eq!(selector.fault(), None);
            assert_eq!(selector.matches(&labels(of)), expected, "{selector:?} {of}");
        }
    }

    #[test]
    fn expressions_that_say_nothing_are_faults() {
        for (expression, fault) in [
            (
                r#"{"key": "a", "operator": "In"}"#,
                "In of the label a needs values",
            ),
            (
                r#"{"key": "a", "operator": "Exists", "values": ["1"]}"#,
                "Exists of the label a takes no values",
            ),
        ] {
            let text = format!(r#"{{"matchExpressions": [{expression}]}}"#);
            let selector: Selector = serde_json::from_str(&text).unwrap();
            assert_eq!(selector.fault().unwrap(), fault);
        }
    }
}
