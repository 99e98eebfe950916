//! The labels of this host's containers, by which policies select them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use weft_api::ContainerId;
use weft_api::policy::{SetLabels, selectable};
use weft_api::types::is_engine_id;
use weft_plugin::docker::ENDPOINT_PREFIX;
use weft_policy::Labels;

use crate::state::State;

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
    pub(super) fn at_start(state: &State, now: Instant) -> Self {
        let ids = state
            .operator_labels
            .keys()
            .chain(state.engine_labels.keys());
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
    pub(super) fn set(&mut self, container: &ContainerId, told: SetLabels, now: Instant) -> bool {
        let SetLabels { engine, operator } = told;
        if engine.is_none() && operator.is_none() {
            return false;
        }
        let known = self.0.entry(container.as_str().to_owned());
        let known = known.or_insert(Known {
            engine: None,
            operator: Labels::new(),
            since: now,
        });
        known.since = now;
        let engine = engine.map(selectable).or_else(|| known.engine.clone());
        let operator = operator.map_or_else(|| known.operator.clone(), selectable);
        let is_news = known.engine != engine || known.operator != operator;
        (known.engine, known.operator) = (engine, operator);
        is_news
    }

    /// The labels of a container; `None` if its engine has not reported them yet.
    pub(super) fn of(&self, container: &str) -> Option<Labels> {
        let known = self.0.get(container);
        let engine = known.and_then(|known| known.engine.clone());
        let mut labels = engine.or_else(|| (!is_told_again(container)).then(Labels::new))?;
        labels.extend(known.into_iter().flat_map(|known| known.operator.clone()));
        Some(labels)
    }

    /// Those that an operator gave a container.
    pub(super) fn of_operator(&self, container: &str) -> Labels {
        let known = self.0.get(container);
        known
            .map(|known| known.operator.clone())
            .unwrap_or_default()
    }

    /// Forgets those of a container that is off the network.
    pub(super) fn forget(&mut self, container: &str) {
        self.0.remove(container);
    }

    /// Forgets the labels of containers that are gone, meaning that they have neither an interface nor an address to
    /// restart with. Returns whether there were any.
    pub(super) fn retain(&mut self, now: Instant, is_there: impl Fn(&str) -> bool) -> bool {
        let before = self.0.len();
        let is_new = |known: &Known| now.saturating_duration_since(known.since) < ATTACH_TIMEOUT;
        self.0.retain(|id, known| is_new(known) || is_there(id));
        self.0.len() != before
    }

    /// The operator and engine labels to persist. Docker reports its labels again after a restart, but not at once, so
    /// they are persisted while there are policies, which would otherwise isolate its containers until then.
    pub(super) fn kept(&self, has_policies: bool) -> [BTreeMap<String, Labels>; 2] {
        let (mut operator, mut engine) = (BTreeMap::new(), BTreeMap::new());
        for (id, known) in &self.0 {
            if !known.operator.is_empty() {
                operator.insert(id.clone(), known.operator.clone());
            }
            let is_kept =
                |labels: &&Labels| has_policies || !(labels.is_empty() || is_told_again(id));
            if let Some(labels) = known.engine.as_ref().filter(is_kept) {
                engine.insert(id.clone(), labels.clone());
            }
        }
        [operator, engine]
    }
}

/// Whether this is a Docker container, whose labels the plugin can query at any time. Others report them once.
fn is_told_again(container: &str) -> bool {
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
    fn what_nobody_tells_again_is_always_kept() {
        let now = Instant::now();
        let docker = "d".repeat(64);
        let mut known = KnownLabels::default();
        for id in [POD, &docker] {
            let id = ContainerId::new(id).unwrap();
            let told = |engine, operator| SetLabels { engine, operator };
            assert!(!known.set(&id, told(None, None), now));
            assert!(known.set(&id, told(Some(labels("engine")), None), now));
            assert!(!known.set(&id, told(Some(labels("engine")), None), now));
            assert!(known.set(&id, told(None, Some(labels("operator"))), now));
            assert_eq!(known.of(id.as_str()), Some(labels("operator")));
        }
        let of = |ids: &[&str], value| -> BTreeMap<String, Labels> {
            ids.iter()
                .map(|id| ((*id).to_owned(), labels(value)))
                .collect()
        };
        let [operator, engine] = known.kept(false);
        assert_eq!(operator, of(&[POD, &docker], "operator"));
        assert_eq!(engine, of(&[POD], "engine"));
        assert_eq!(known.kept(true)[1], of(&[POD, &docker], "engine"));

        assert!(
            !known.retain(now, |_| false) && known.retain(now + ATTACH_TIMEOUT, |id| id == POD)
        );
        // What it is, Docker tells; of all others nothing more is to come.
        assert_eq!(known.of(&docker), None);
        known.forget(POD);
        assert_eq!(known.of(POD), Some(Labels::new()));
    }
}
