//! The labels of a local container, by which policies select it.

use weft_api::endpoint::Owner;
use weft_api::policy::{
    INTERNAL_LABEL, LABELS_LOST, MAX_LABELS, NAMESPACE_LABEL, SetLabels, check_label, is_health_only, selectable,
};
use weft_api::project::project_of;
use weft_api::service::HEALTH_LABEL;
use weft_rules::policy::{Labels, PolicyId, namespace};

use crate::Failure;

/// The labels that a container's engine and the operator have given it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ContainerLabels {
    /// The engine's labels; `None` until it has reported them.
    pub(crate) engine: Option<Labels>,
    /// The operator's labels, which take precedence.
    pub(super) operator: Labels,
    /// True if the plugin can ask the engine for its labels at any time, as it can ask Docker. Other engines report
    /// them once.
    is_reported_again: bool,
}

impl ContainerLabels {
    pub(super) fn new(owner: Owner) -> Self {
        let is_reported_again = matches!(owner, Owner::Docker | Owner::DockerEndpoint);
        Self { engine: None, operator: Labels::new(), is_reported_again }
    }

    /// Applies reported labels.
    pub(super) fn set(&mut self, reported: SetLabels) {
        if let Some(engine) = reported.engine {
            self.engine = Some(selectable(engine));
        }
        match reported.operator {
            None => {}
            Some(health) if is_health_only(&health) => self.operator.extend(health),
            Some(all) => {
                self.operator = all;
                if let Some(engine) = &mut self.engine {
                    engine.remove(LABELS_LOST);
                }
            }
        }
    }

    /// Sets or removes the operator's override of the container's health.
    /// Returns whether that changes the label.
    pub(super) fn set_health(&mut self, health: Option<&String>) -> bool {
        let former = match health {
            Some(health) => self.operator.insert(HEALTH_LABEL.to_owned(), health.clone()),
            None => self.operator.remove(HEALTH_LABEL),
        };
        former.as_ref() != health
    }

    /// Takes over the labels that the container has under another id, such as that of one of its processes.
    pub(super) fn inherit(&mut self, former: Self) {
        self.engine = former.engine.or(self.engine.take());
        self.operator = former.operator;
    }

    /// Returns the labels for selectors; `None` if the engine has not reported them yet, has reported too many, or they
    /// were lost.
    pub(crate) fn selectable(&self) -> Option<Labels> {
        if self.are_awaited() || self.are_too_many() || self.are_lost() {
            return None;
        }
        let mut labels = self.engine.clone().unwrap_or_default();
        labels.extend(self.operator.clone());
        Some(labels)
    }

    /// Returns the value of one label, as far as it is known.
    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.operator.get(key).or_else(|| self.engine.as_ref()?.get(key)).map(String::as_str)
    }

    /// Returns whether the engine has yet to report its labels.
    pub(crate) fn are_awaited(&self) -> bool {
        self.engine.is_none() && self.is_reported_again
    }

    fn are_lost(&self) -> bool {
        self.engine.as_ref().is_some_and(|labels| labels.contains_key(LABELS_LOST))
    }

    fn are_too_many(&self) -> bool {
        self.engine.as_ref().is_some_and(|labels| labels.len() > MAX_LABELS)
    }

    /// Returns the reason why no selector can match the container as its labels were written, if there is one.
    pub(crate) fn why_unmatchable(&self) -> Option<String> {
        if self.are_too_many() {
            return Some(format!(
                "has more than {MAX_LABELS} labels, so every policy isolates it and no selector matches it: remove some"
            ));
        }
        if self.are_lost() {
            return Some(
                "has labels that are unknown, as it was missing from the state or its engine did not report them, so every policy isolates it and no selector matches it: give them with `weft attach --label KEY=VALUE`, or recreate it".to_owned(),
            );
        }
        let labels = self.selectable()?;
        let error = PolicyId::new(namespace(&labels), "any").err()?;
        Some(format!("is in a namespace that no policy can isolate: correct its label {NAMESPACE_LABEL}, as {error}"))
    }

    /// Returns whether these labels of the engine must be saved. Docker reports its labels again after a restart, but
    /// not at once. So they are saved while there are selectors, since a policy would isolate its containers until
    /// then, and for containers that would get the names of other projects, or of the outside.
    pub(super) fn must_save(&self, engine: &Labels, has_selectors: bool) -> bool {
        has_selectors
            || engine.contains_key(INTERNAL_LABEL)
            || project_of(engine).is_some()
            || !(engine.is_empty() || self.is_reported_again)
    }
}

/// Refuses labels of an operator that no selector could name.
///
/// # Errors
/// There are too many labels, or one is invalid.
pub fn check_labels(labels: &SetLabels) -> Result<(), Failure> {
    for (index, (key, value)) in labels.operator.iter().flatten().enumerate() {
        if index == MAX_LABELS {
            return Err(Failure::bad(format!("there are more than {index} labels")));
        }
        check_label(key, value).map_err(|error| Failure::bad(format!("{key:?}: {error}")))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(value: &str) -> Labels {
        [("role".to_owned(), value.to_owned())].into()
    }

    fn of_engine(labels: Labels) -> SetLabels {
        SetLabels { engine: Some(labels), operator: None }
    }

    fn of_operator(labels: Labels) -> SetLabels {
        SetLabels { engine: None, operator: Some(labels) }
    }

    #[test]
    fn docker_labels_are_awaited_and_operator_labels_override_them() {
        assert_eq!(ContainerLabels::new(Owner::Cni).selectable(), Some(Labels::new()));
        let mut known = ContainerLabels::new(Owner::Docker);
        known.set(of_operator(labels("operator")));
        assert_eq!(known.selectable(), None);
        known.set(of_engine(labels("engine")));
        assert_eq!(known.selectable(), Some(labels("operator")));
    }

    #[test]
    fn draining_keeps_the_other_labels() {
        let mut known = ContainerLabels::new(Owner::Cni);
        let drain = Labels::from([("weft.health".to_owned(), "no".to_owned())]);
        known.set(of_operator(labels("db")));
        known.set(of_operator(drain.clone()));
        assert_eq!(known.selectable(), Some(labels("db").into_iter().chain(drain).collect()));
        known.set(of_operator(labels("web")));
        assert_eq!(known.selectable(), Some(labels("web")));
    }

    #[test]
    fn a_container_with_too_many_labels_has_none_for_selectors() {
        let mut known = ContainerLabels::new(Owner::Cni);
        let mut many: Labels =
            (1..MAX_LABELS).map(|number| (format!("a{number}"), String::new())).chain(labels("db")).collect();
        known.set(of_engine(many.clone()));
        assert_eq!(known.selectable().as_ref(), Some(&many));
        assert_eq!(known.why_unmatchable(), None);
        many.insert("b".to_owned(), String::new());
        known.set(of_engine(many));
        assert_eq!(known.selectable(), None);
        assert!(known.why_unmatchable().unwrap().contains("isolates it"));
    }

    #[test]
    fn a_namespace_that_no_policy_can_name_is_reported() {
        let mut known = ContainerLabels::new(Owner::Cni);
        known.set(of_engine(Labels::from([(NAMESPACE_LABEL.to_owned(), "Shop".to_owned())])));
        assert!(known.why_unmatchable().unwrap().contains("\"Shop\""));
    }
}
