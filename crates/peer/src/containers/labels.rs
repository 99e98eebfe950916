//! The labels of this host's containers, by which policies select them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use weft_api::ContainerId;
use weft_api::policy::{LABELS_LOST, MAX_LABELS, NAMESPACE_LABEL, SetLabels, is_health_only, selectable};
use weft_api::project::project_of;
use weft_api::service::HEALTH_LABEL;
use weft_api::types::{ENDPOINT_PREFIX, is_engine_id};
use weft_desired::policy::{Labels, PolicyId, namespace};

use crate::state::Sections;

/// How long before the interface its labels may arrive.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(60);

/// The known labels, by container id.
#[derive(Debug, Default)]
pub(super) struct KnownLabels(BTreeMap<String, Known>);

#[derive(Debug)]
struct Known {
    /// The engine's labels; `None` until it has reported them.
    engine: Option<Labels>,
    /// The operator's labels, which take precedence.
    operator: Labels,
    /// When the labels were last reported.
    since: Instant,
}

impl KnownLabels {
    /// Restores the labels of the last run.
    pub(super) fn new(state: &Sections, now: Instant) -> Self {
        let ids = state.operator_labels.keys().chain(state.engine_labels.keys());
        let known = ids.map(|id| {
            let known = Known {
                engine: state.engine_labels.get(id).cloned(),
                operator: state.operator_labels.get(id).cloned().unwrap_or_default(),
                since: now,
            };
            (id.clone(), known)
        });
        Self(known.collect())
    }

    /// Applies reported labels; returns whether anything changed.
    pub(super) fn set(&mut self, container: &ContainerId, reported: SetLabels, now: Instant) -> bool {
        let SetLabels { engine, operator } = reported;
        if engine.is_none() && operator.is_none() {
            return false;
        }
        let known = self.0.entry(container.as_str().to_owned());
        let known = known.or_insert(Known { engine: None, operator: Labels::new(), since: now });
        known.since = now;
        let mut engine = engine.map(selectable).or_else(|| known.engine.clone());
        let is_relabelled = operator.as_ref().is_some_and(|all| !is_health_only(all));
        if let Some(engine) = engine.as_mut().filter(|_| is_relabelled) {
            engine.remove(LABELS_LOST);
        }
        let operator = match operator {
            None => known.operator.clone(),
            Some(health) if is_health_only(&health) => known.operator.clone().into_iter().chain(health).collect(),
            Some(all) => all,
        };
        let has_changed = known.engine != engine || known.operator != operator;
        (known.engine, known.operator) = (engine, operator);
        has_changed
    }

    /// Sets or removes the operator's word on a container's health.
    pub(super) fn set_health(&mut self, container: &str, health: Option<&String>, now: Instant) {
        let unknown = Known { engine: None, operator: Labels::new(), since: now };
        let operator = &mut self.0.entry(container.to_owned()).or_insert(unknown).operator;
        operator.remove(HEALTH_LABEL);
        operator.extend(health.map(|health| (HEALTH_LABEL.to_owned(), health.clone())));
    }

    /// Gives a container's labels to another id by which it is attached, such as that of one of its processes.
    pub(super) fn inherit(&mut self, from: &str, to: &str, now: Instant) {
        let known = Known {
            engine: self.of_engine(from).or(self.of_engine(to)).cloned(),
            operator: self.of_operator(from),
            since: now,
        };
        self.0.insert(to.to_owned(), known);
    }

    /// The labels of a container; `None` if its engine has not reported them yet, or too many to keep them all,
    /// or if they were lost.
    pub(super) fn of(&self, container: &str) -> Option<Labels> {
        if self.has_too_many(container) || self.are_lost(container) {
            return None;
        }
        let known = self.0.get(container);
        let engine = self.of_engine(container).cloned();
        let mut labels = engine.or_else(|| (!is_reported_again(container)).then(Labels::new))?;
        labels.extend(known.into_iter().flat_map(|known| known.operator.clone()));
        Some(labels)
    }

    /// The labels that a container's engine has reported.
    pub(super) fn of_engine(&self, container: &str) -> Option<&Labels> {
        self.0.get(container)?.engine.as_ref()
    }

    /// Whether a container's engine has yet to report its labels.
    pub(super) fn are_awaited(&self, container: &str) -> bool {
        self.of_engine(container).is_none() && is_reported_again(container)
    }

    fn are_lost(&self, container: &str) -> bool {
        self.of_engine(container).is_some_and(|labels| labels.contains_key(LABELS_LOST))
    }

    fn has_too_many(&self, container: &str) -> bool {
        let labels = self.of_engine(container);
        labels.is_some_and(|labels| labels.len() > MAX_LABELS)
    }

    /// Why no selector can match a container as its labels were written, if so.
    pub(super) fn trouble(&self, container: &str) -> Option<String> {
        if self.has_too_many(container) {
            return Some(format!(
                "has more than {MAX_LABELS} labels, so every policy isolates it and no selector matches it: remove some"
            ));
        }
        if self.are_lost(container) {
            return Some(
                "has labels that are unknown, as it was missing from the state or its engine did not tell them, so every policy isolates it and no selector matches it: give them with `weft attach --label KEY=VALUE`, or recreate it".to_owned(),
            );
        }
        let labels = self.of(container)?;
        let error = PolicyId::new(namespace(&labels), "any").err()?;
        Some(format!("is in a namespace that no policy can isolate: correct its label {NAMESPACE_LABEL}, as {error}"))
    }

    /// Those that an operator gave a container.
    pub(super) fn of_operator(&self, container: &str) -> Labels {
        let known = self.0.get(container);
        known.map(|known| known.operator.clone()).unwrap_or_default()
    }

    /// Forgets those of a container that is off the network.
    pub(super) fn forget(&mut self, container: &str) {
        self.0.remove(container);
    }

    /// Forgets the labels of containers that are gone, meaning that they have neither an interface nor an address to
    /// restart with.
    pub(super) fn retain(&mut self, now: Instant, is_there: impl Fn(&str) -> bool) {
        let is_new = |known: &Known| now.saturating_duration_since(known.since) < ATTACH_TIMEOUT;
        self.0.retain(|id, known| is_new(known) || is_there(id));
    }

    /// The operator and engine labels to persist. Docker reports its labels again after a restart, but not at once, so
    /// they are persisted while there are policies, which would otherwise isolate its containers until then, and for
    /// containers of a Compose project, which would otherwise get the names of other projects.
    pub(super) fn saved(&self, has_policies: bool) -> [BTreeMap<String, Labels>; 2] {
        let (mut operator, mut engine) = (BTreeMap::new(), BTreeMap::new());
        for (id, known) in &self.0 {
            if !known.operator.is_empty() {
                operator.insert(id.clone(), known.operator.clone());
            }
            let is_saved = |labels: &&Labels| {
                has_policies || project_of(labels).is_some() || !(labels.is_empty() || is_reported_again(id))
            };
            if let Some(labels) = known.engine.as_ref().filter(is_saved) {
                engine.insert(id.clone(), labels.clone());
            }
        }
        [operator, engine]
    }
}

/// Whether this is a Docker container, whose labels the plugin can query at any time. Others report them once.
fn is_reported_again(container: &str) -> bool {
    is_engine_id(container) || container.starts_with(ENDPOINT_PREFIX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const POD: &str = "cni:pod1";

    fn labels(value: &str) -> Labels {
        [("role".to_owned(), value.to_owned())].into()
    }

    #[test]
    fn labels_that_no_engine_reports_again_are_always_saved() {
        let now = crate::Now::for_test().instant;
        let docker = "d".repeat(64);
        let mut known = KnownLabels::default();
        for id in [POD, &docker] {
            let id = ContainerId::new(id).unwrap();
            let reported = |engine, operator| SetLabels { engine, operator };
            assert!(!known.set(&id, reported(None, None), now));
            assert!(known.set(&id, reported(Some(labels("engine")), None), now));
            assert!(!known.set(&id, reported(Some(labels("engine")), None), now));
            assert!(known.set(&id, reported(None, Some(labels("operator"))), now));
            assert_eq!(known.of(id.as_str()), Some(labels("operator")));
        }
        let of = |ids: &[&str], value| -> BTreeMap<String, Labels> {
            ids.iter().map(|id| ((*id).to_owned(), labels(value))).collect()
        };
        let [operator, engine] = known.saved(false);
        assert_eq!(operator, of(&[POD, &docker], "operator"));
        assert_eq!(engine, of(&[POD], "engine"));
        assert_eq!(known.saved(true)[1], of(&[POD, &docker], "engine"));

        known.retain(now, |_| false);
        assert!(known.of(&docker).is_some());
        known.retain(now + ATTACH_TIMEOUT, |id| id == POD);
        // What it is, Docker tells; of all others nothing more is to come.
        assert_eq!(known.of(&docker), None);
        known.forget(POD);
        assert_eq!(known.of(POD), Some(Labels::new()));
    }

    fn set(known: &mut KnownLabels, engine: Option<Labels>, operator: Option<Labels>) {
        let id = ContainerId::new(POD).unwrap();
        known.set(&id, SetLabels { engine, operator }, crate::Now::for_test().instant);
    }

    #[test]
    fn draining_keeps_the_other_labels() {
        let mut known = KnownLabels::default();
        let drain = Labels::from([("weft.health".to_owned(), "no".to_owned())]);
        set(&mut known, None, Some(labels("db")));
        set(&mut known, None, Some(drain.clone()));
        let both = labels("db").into_iter().chain(drain).collect();
        assert_eq!(known.of(POD), Some(both));
        set(&mut known, None, Some(labels("web")));
        assert_eq!(known.of(POD), Some(labels("web")));
    }

    #[test]
    fn all_labels_count_or_none_does() {
        let mut known = KnownLabels::default();
        let mut many: Labels =
            (1..MAX_LABELS).map(|number| (format!("a{number}"), String::new())).chain(labels("db")).collect();
        set(&mut known, Some(many.clone()), None);
        assert_eq!(known.of(POD).as_ref(), Some(&many));
        assert_eq!(known.trouble(POD), None);
        many.insert("b".to_owned(), String::new());
        set(&mut known, Some(many), None);
        assert_eq!(known.of(POD), None);
        assert!(known.trouble(POD).unwrap().contains("isolates it"));
    }

    #[test]
    fn a_namespace_that_no_policy_can_name_is_reported() {
        let mut known = KnownLabels::default();
        let shop = Labels::from([(NAMESPACE_LABEL.to_owned(), "Shop".to_owned())]);
        set(&mut known, Some(shop), None);
        assert!(known.trouble(POD).unwrap().contains("\"Shop\""));
    }
}
