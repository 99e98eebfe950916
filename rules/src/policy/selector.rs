//! Labels, and selectors that choose containers or namespaces by them.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use weft_api::policy::{NAMESPACE_LABEL, OUTSIDE_LABEL, check_label};

use crate::policy::field::{Field, Origin, ReadResult};

/// Labels of a container or of a namespace.
pub type Labels = BTreeMap<String, String>;

/// The label that every namespace has, with its name.
pub(crate) const NAMESPACE_NAME: &str = "kubernetes.io/metadata.name";

/// Namespace labels, by namespace name. A namespace that is missing here has only its name label.
pub type Namespaces = BTreeMap<String, Labels>;

/// The namespace of policies and containers that name none.
pub(crate) const DEFAULT_NAMESPACE: &str = "default";

/// The label in which a host lists keys that its container lacks, separated by `=`. A host publishes only the labels
/// that the policies it knows ask for, so a missing key alone proves nothing. Labels without this one are complete.
pub(crate) const ABSENT_LABEL: &str = "weft.absent";

/// Returns the namespace of a container with these labels. An empty name, as from an unset variable, means the default
/// namespace.
pub fn namespace(labels: &Labels) -> &str {
    let named = labels.get(NAMESPACE_LABEL).filter(|name| !name.is_empty());
    named.map_or(DEFAULT_NAMESPACE, String::as_str)
}

/// A label selector; an empty one matches everything.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Selector {
    #[serde(skip_serializing_if = "Labels::is_empty")]
    match_labels: Labels,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    match_expressions: Vec<Requirement>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
struct Requirement {
    key: String,
    operator: Operator,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    values: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize)]
enum Operator {
    In,
    NotIn,
    Exists,
    DoesNotExist,
}

impl Selector {
    /// Reads a selector; an absent one is empty.
    pub(crate) fn read(selector: &Field<'_>) -> ReadResult<Self> {
        let [labels, expressions] = selector.fields(["matchLabels", "matchExpressions"])?;
        let mut match_labels = Labels::new();
        for (key, field) in labels.entries()? {
            match_labels.insert(key.to_owned(), read_label_value(key, &field)?);
        }
        Ok(Self { match_labels, match_expressions: expressions.list(Requirement::read)? })
    }

    /// Returns whether the selector asks for [`OUTSIDE_LABEL`] and nothing else.
    pub(crate) fn names_outside(&self) -> bool {
        self.match_expressions.is_empty()
            && self.match_labels.len() == 1
            && self.match_labels.get(OUTSIDE_LABEL).is_some_and(|value| value == "true")
    }

    /// Returns whether these labels meet every requirement of the selector.
    pub(crate) fn matches(&self, labels: &Labels) -> bool {
        self.matches_by(|key| labels.get(key).map(String::as_str))
    }

    /// Returns whether the labels of the named namespace meet every requirement of the selector.
    pub(crate) fn matches_namespace(&self, name: &str, namespaces: &Namespaces) -> bool {
        self.matches_by(|key| match key {
            NAMESPACE_NAME => Some(name),
            _ => namespaces.get(name)?.get(key).map(String::as_str),
        })
    }

    /// Returns whether the labels that `value_of` looks up meet every requirement of the selector.
    fn matches_by<'a>(&self, value_of: impl Fn(&str) -> Option<&'a str>) -> bool {
        self.match_labels.iter().all(|(key, value)| value_of(key) == Some(value))
            && self.match_expressions.iter().all(|requirement| requirement.holds(value_of(&requirement.key)))
    }

    /// Returns whether a container's published labels match the selector, whichever labels its host has left out.
    pub(crate) fn surely_matches(&self, labels: &Labels) -> bool {
        self.matches(labels)
            && self.negated_keys().all(|key| labels.contains_key(key) || is_confirmed_absent(key, labels))
    }

    /// Returns the label keys whose absence meets a requirement of the selector.
    pub(crate) fn negated_keys(&self) -> impl Iterator<Item = &str> {
        self.match_expressions
            .iter()
            .filter(|requirement| matches!(requirement.operator, Operator::NotIn | Operator::DoesNotExist))
            .map(|requirement| requirement.key.as_str())
    }

    /// Collects the label keys that the selector refers to.
    pub(crate) fn keys<'a>(&'a self, into: &mut BTreeSet<&'a str>) {
        into.extend(self.match_labels.keys().map(String::as_str));
        into.extend(self.match_expressions.iter().map(|requirement| requirement.key.as_str()));
    }
}

impl Requirement {
    fn holds(&self, value: Option<&str>) -> bool {
        let is_listed = value.map(|value| self.values.iter().any(|listed| listed == value));
        match self.operator {
            Operator::In => is_listed == Some(true),
            // A container without the label satisfies `NotIn`.
            Operator::NotIn => is_listed != Some(true),
            Operator::Exists => is_listed.is_some(),
            Operator::DoesNotExist => is_listed.is_none(),
        }
    }

    fn read(requirement: &Field<'_>) -> ReadResult<Self> {
        let [key_field, operator, values] = requirement.fields(["key", "operator", "values"])?;
        let key = key_field.text()?;
        check(key, "", &key_field)?;
        let operator = operator.keyword(&[
            ("In", Operator::In),
            ("NotIn", Operator::NotIn),
            ("Exists", Operator::Exists),
            ("DoesNotExist", Operator::DoesNotExist),
        ])?;
        let values = values.list(|field| read_label_value(key, field))?;
        let fault = match (operator, values.is_empty()) {
            (Operator::In | Operator::NotIn, true) => "needs values",
            (Operator::Exists | Operator::DoesNotExist, false) => "takes no values",
            _ => return Ok(Self { key: key.to_owned(), operator, values }),
        };
        Err(requirement.error(format!("{operator:?} of the label {key} {fault}")))
    }
}

/// Returns whether a key that is missing from a container's published labels is known to be absent from the container.
fn is_confirmed_absent(key: &str, labels: &Labels) -> bool {
    labels.get(ABSENT_LABEL).is_none_or(|absent_keys| absent_keys.split('=').any(|absent| absent == key))
}

/// Reads the value of a label. It must not be null: leaving the label out would make a selector match more.
fn read_label_value(key: &str, field: &Field<'_>) -> ReadResult<String> {
    if field.value.is_null() {
        let key = key.escape_debug();
        return Err(field.error(format!("the label {key} has no value: write \"\" for an empty one")));
    }
    let value = field.text()?;
    check(key, value, field)?;
    Ok(value.to_owned())
}

/// Rejects a label that would never match: its containers would not be isolated, or not be kept out by `NotIn`.
fn check(key: &str, value: &str, field: &Field<'_>) -> ReadResult<()> {
    match field.origin {
        Origin::Written => check_label(key, value).map_err(|error| field.error(error)),
        Origin::Stored => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(text: &str) -> Labels {
        let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
        pairs.map(|(k, v)| (k.to_owned(), v.to_owned())).collect()
    }

    fn read(text: &str) -> ReadResult<Selector> {
        let selector = serde_json::from_str(text).unwrap();
        Selector::read(&Field::root(&selector, Origin::Written))
    }

    #[test]
    fn an_empty_namespace_is_the_default_one() {
        assert_eq!(namespace(&labels("weft.namespace=")), "default");
        assert_eq!(namespace(&labels("weft.namespace=shop")), "shop");
    }

    #[test]
    fn a_selector_matches_only_if_all_its_requirements_hold() {
        for (selector, of, expected) in [
            ("{}", "", true),
            ("{}", "a=1", true),
            (r#"{"matchLabels": {"a": "1"}}"#, "a=1 b=2", true),
            (r#"{"matchLabels": {"a": "1", "b": "1"}}"#, "a=1 b=2", false),
            (r#"{"matchLabels": {"a": "1"}}"#, "", false),
            (r#"{"matchExpressions": [{"key": "a", "operator": "In", "values": ["1", "2"]}]}"#, "a=2", true),
            (r#"{"matchExpressions": [{"key": "a", "operator": "In", "values": ["1", "2"]}]}"#, "b=2", false),
            (r#"{"matchExpressions": [{"key": "a", "operator": "NotIn", "values": ["1"]}]}"#, "a=1", false),
            (r#"{"matchExpressions": [{"key": "a", "operator": "NotIn", "values": ["1"]}]}"#, "", true),
            (r#"{"matchExpressions": [{"key": "a", "operator": "Exists"}]}"#, "a=", true),
            (r#"{"matchExpressions": [{"key": "a", "operator": "DoesNotExist"}]}"#, "a=", false),
            (r#"{"matchExpressions": [{"key": "a", "operator": "DoesNotExist"}]}"#, "b=1", true),
        ] {
            let selector = read(selector).unwrap();
            assert_eq!(selector.matches(&labels(of)), expected, "{selector:?} {of}");
        }
    }

    #[test]
    fn an_expression_with_missing_or_superfluous_values_is_refused() {
        for (expression, fault) in [
            (r#"{"key": "a", "operator": "In"}"#, "In of the label a needs values"),
            (r#"{"key": "a", "operator": "Exists", "values": ["1"]}"#, "Exists of the label a takes no values"),
        ] {
            let text = format!(r#"{{"matchExpressions": [{expression}]}}"#);
            let error = read(&text).unwrap_err().to_string();
            assert_eq!(error, format!("matchExpressions[0]: {fault}"));
        }
    }
}
