//! Finds the policies, services or gateways whose rules the kernel refuses, so that a table can be written without them.
//!
//! A table is one transaction, and a refusal need not name its cause. So the objects are bisected until each refused one
//! stands alone. The trials are dry runs, which no packet notices.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use weft_rules::{ReconcileFault, Subject};

use super::reconciler::error_for;
use super::rules::Rules;
use crate::firewall::nftables;

/// The objects of one table that the kernel refuses. They are closed: replaced by rules that fail closed.
pub(super) struct RefusedObjects<R: Rules> {
    objects: Vec<(Arc<R::Object>, nftables::Error)>,
    /// The time at which the objects are tried again: the operator may have loaded a module, or raised a limit.
    retry_at: Instant,
}

impl<R: Rules> Default for RefusedObjects<R> {
    fn default() -> Self {
        Self { objects: Vec::new(), retry_at: Instant::now() }
    }
}

impl<R: Rules> RefusedObjects<R> {
    /// Returns these rules with the refused objects closed.
    pub(super) fn closed_in<'a>(&self, rules: &'a R) -> Cow<'a, R> {
        let mut rules = Cow::Borrowed(rules);
        if !self.objects.is_empty() {
            rules.to_mut().close(|object| self.contains(object));
        }
        rules
    }

    /// Forgets the refused objects that have changed or were removed, and all of them once it is time to retry. Returns
    /// whether any were forgotten.
    pub(super) fn expire(&mut self, rules: &R) -> bool {
        if self.objects.is_empty() {
            return false;
        }
        let count_before = self.objects.len();
        let present = rules.objects();
        let is_due = self.retry_at <= Instant::now();
        self.objects.retain(|(object, _)| !is_due && present.contains(object));
        self.objects.len() != count_before
    }

    /// Searches for the objects that keep these rules from being written, and returns whether it found new ones. It
    /// finds none if the kernel refuses the table even with all objects closed.
    pub(super) fn search(&mut self, rules: &R) -> bool {
        if validate_with_only(rules, &[]).is_err() {
            return false;
        }

        let mut suspects = rules.objects();
        suspects.retain(|object| !self.contains(object));
        let count_before = self.objects.len();

        let mut groups = vec![&suspects[..]];
        let mut trials = 0;
        while let Some(group) = groups.pop() {
            trials += 1;
            let Err(error) = validate_with_only(rules, group) else {
                continue;
            };
            if group.len() > 1 && trials < MAX_BISECTION_TRIALS {
                let (first, second) = group.split_at(group.len() / 2);
                groups.extend([second, first]);
            } else {
                let refused = group.iter().map(|object| (object.clone(), error.clone()));
                self.objects.extend(refused);
            }
        }
        self.retry_at = Instant::now() + REFUSED_OBJECT_RETRY_DELAY;
        self.objects.len() != count_before
    }

    /// Returns the kernel's error for each refused object.
    pub(super) fn errors(&self) -> impl Iterator<Item = ReconcileFault> {
        self.objects.iter().map(|(object, error)| error_for(Subject::Object(R::name(object)), error))
    }

    fn contains(&self, object: &Arc<R::Object>) -> bool {
        self.objects.iter().any(|(refused, _)| refused == object)
    }
}

/// Checks in a dry run whether the kernel accepts the table with the `open` objects, and all others closed.
fn validate_with_only<R: Rules>(rules: &R, open: &[Arc<R::Object>]) -> Result<(), nftables::Error> {
    let mut rules = rules.clone();
    rules.close(|object| !open.iter().any(|other| Arc::ptr_eq(object, other)));
    match rules.build(&mut R::Builder::default()) {
        Some(table) => nftables::validate(&table),
        None => Ok(()),
    }
}

/// The number of trials after which a failing group is closed whole: a missing module fails hundreds of objects alike,
/// and each refusal takes the kernel some milliseconds. One object among 4,096 is found in 25 trials.
const MAX_BISECTION_TRIALS: usize = 128;
/// The time for which a refused object stays closed before it is tried again.
const REFUSED_OBJECT_RETRY_DELAY: Duration = Duration::from_secs(60);
