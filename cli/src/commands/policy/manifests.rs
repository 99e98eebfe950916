//! Finds the policies among the documents of `weft policy apply`, and says where one is wrong.

use anyhow::{anyhow, bail};
use serde_json::Value;
use weft_rules::policy::{KIND, Policy, Rejected, Step, admit};

use super::documents::Document;

/// Returns the policies in these documents, and notes on the parts that have no effect.
pub(super) fn policies(documents: &[Document]) -> anyhow::Result<(Vec<Policy>, Vec<String>)> {
    // One file may describe a whole application.
    let (mut skipped, mut manifests): (Vec<&Document>, Vec<&Document>) =
        documents.iter().partition(|document| is_unrelated(&document.value));
    if manifests.is_empty() {
        // Let `admit` reject the unrelated documents for their kind.
        manifests.append(&mut skipped);
    }
    let policies =
        admit(manifests.iter().map(|manifest| &manifest.value)).map_err(|rejected| refusal(&manifests, &rejected))?;
    if let Some(kindless) = manifests.iter().find(|manifest| kind(&manifest.value).is_none())
        && documents.iter().any(|document| kind(&document.value).is_some())
    {
        let location = kindless.location(&[]);
        bail!("{location}: this document has no kind, unlike the others: add `kind: {KIND}`");
    }

    let mut notes = Vec::new();
    for document in skipped {
        let location = document.location(&[]);
        let kind = kind(&document.value).unwrap_or_default();
        notes.push(format!("{location}: an object of kind {kind} was skipped: weft applies {KIND} only"));
    }
    for (policy, manifest) in policies.iter().zip(manifests) {
        notes.extend(ignored_rules(policy, manifest));
    }
    Ok((policies, notes))
}

/// Returns a note for each part of a policy that has no effect.
pub(crate) fn ignored_rules(policy: &Policy, manifest: &Document) -> Vec<String> {
    let mut notes = Vec::new();
    for direction in policy.ignored_rules() {
        let id = &policy.id;
        let field = direction.label();
        let location = manifest.location(&["spec", field].map(|key| Step::Key(key.to_owned())));
        notes.push(format!(
            "{location}: `{field}` has no effect, so {id} does not restrict {field}: add {direction:?} to policyTypes"
        ));
    }
    notes
}

fn kind(object: &Value) -> Option<&str> {
    object.get("kind")?.as_str()
}

/// Returns whether an object is of another kind, and is not a misspelt or foreign policy that should be rejected.
fn is_unrelated(object: &Value) -> bool {
    let is_like_policy = object.pointer("/spec/podSelector").is_some() || object.pointer("/spec/policyTypes").is_some();
    let is_other_kind = kind(object)
        .is_some_and(|kind| !kind.is_empty() && kind != "List" && !kind.to_lowercase().contains("networkpolic"));
    is_other_kind && !is_like_policy
}

/// Returns the error for a rejected document, with its file and line.
pub(crate) fn refusal(manifests: &[&Document], rejected: &Rejected) -> anyhow::Error {
    let error = &rejected.error;
    let location = |index: usize| manifests.get(index).map(|manifest| manifest.location(&error.path));
    let here = location(rejected.index).unwrap_or_default();
    match rejected.duplicate_of.and_then(location) {
        Some(other) => anyhow!("{here}: {error}; the other one is at {other}"),
        None => anyhow!("{here}: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::policy::documents::parse;

    /// The first three lines of a valid manifest.
    const HEAD: &str = "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: a}\n";

    fn read(text: &str) -> anyhow::Result<(Vec<Policy>, Vec<String>)> {
        policies(&parse("p", text)?)
    }

    #[test]
    fn a_mistake_in_a_manifest_is_refused_with_its_line_and_cause() {
        let port = |port| format!("spec:\n  ingress:\n  - ports:\n    - port: {port}");
        let second = |text| format!("spec: {{}}\n---\n{text}");
        for (rest, expected) in [
            ("spec: {}\negress: []".to_owned(), "p:5: egress: unknown field"),
            ("spec: {}\nnamespace:".to_owned(), "p:5: namespace: unknown field"),
            ("spec: {}\nitems: []".to_owned(), "p:5: items: unknown field"),
            ("spec:\n  podSelector:\n    role:".to_owned(), "p:6: spec.podSelector.role: unknown"),
            (
                "spec:\n  podSelector:\n    matchLabels:\n      version: 1".to_owned(),
                "p:7: spec.podSelector.matchLabels.version: 1 is not a string: quote it",
            ),
            ("spec:\n  \"\\e[2J\": 1".to_owned(), "p:5: spec.\\u{1b}[2J: unknown field"),
            (port("70000"), "p:7: spec.ingress[0].ports[0].port: 70000 is not a port"),
            (port("5432.0"), "p:7: spec.ingress[0].ports[0].port: 5432.0 is not a port"),
            (port(".inf"), "p:7: spec.ingress[0].ports[0].port: \".inf\" is not a port"),
            (second("spec: {}\nKind: NetworkPolicy"), "p:7: Kind: unknown field"),
            (second("metadata: {name: b}\nspec: {}"), "p:6: this document has no kind"),
            (second("kind: NetwrokPolicy\nspec: {podSelector: {}}"), "p:6: kind: this is a NetwrokPolicy"),
            (
                second("kind: CiliumNetworkPolicy\nspec: {endpointSelector: {}}"),
                "p:6: kind: this is a CiliumNetworkPolicy",
            ),
            (second("kind: List\nItems: []"), "p:6: kind: this is a List"),
            (
                second("apiVersion: projectcalico.org/v3\nspec: {selector: all()}"),
                "p:6: apiVersion: this is a NetworkPolicy of projectcalico.org/v3",
            ),
            (second("metadata:\n  name: b\n  namspace: shop"), "p:8: metadata.namspace: unknown field"),
            (second("metadata:\n  name: b\n  namespace: ''"), "p:8: metadata.namespace: the namespace is empty"),
            (
                second("kind: List\nitems:\n- metadata: {name: a}\n  spec: {ingress: [{}]}"),
                "p:8: metadata.name: two different policies are called default/a: rename one, or merge them; the other one is at p:3",
            ),
        ] {
            let error = read(&format!("{HEAD}{rest}")).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{rest}\n{error}");
        }
    }

    #[test]
    fn parts_without_effect_are_named() {
        let text = format!("{HEAD}spec:\n  egress: []\n---\nkind: Service\nspec: {{}}");
        let (policies, notes) = read(&text).unwrap();
        assert_eq!(policies.len(), 1);
        assert!(notes[0].starts_with("p:7: an object of kind Service was skipped"));
        assert!(notes[1].starts_with("p:5: `egress` has no effect"));
        let error = read("kind: Service").unwrap_err().to_string();
        assert!(error.starts_with("p:1: kind: this is a Service"), "{error}");
    }

    #[test]
    fn the_output_of_kubectl_get_is_accepted() {
        let text = r#"apiVersion: v1
items:
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata:
    annotations:
      kubectl.kubernetes.io/last-applied-configuration: |
        {"kind":"NetworkPolicy"}
    creationTimestamp: "2026-01-31T12:00:00Z"
    generation: 1
    managedFields:
    - fieldsV1: {"f:spec": {}}
    name: db
    namespace: shop
    resourceVersion: "7"
    uid: 6f1c
  spec:
    podSelector: {}
    policyTypes:
    - Ingress
  status: {}
kind: List
metadata:
  resourceVersion: ""
"#;
        let (policies, notes) = read(&text.replace('\n', "\r\n")).unwrap();
        assert_eq!(policies[0].id.to_string(), "shop/db");
        assert!(policies[0].isolates() && notes.is_empty());
    }
}
