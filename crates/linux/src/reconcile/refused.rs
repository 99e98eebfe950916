//! Finds the policies, services or gateways whose rules the kernel refuses, so that a table can be written without them.
//!
//! A table is one transaction, and a refusal need not name its cause. So the objects are halved until each refused one
//! stands alone. The trials are dry runs, which no packet notices.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use weft_desired::{Subject, Trouble};

use super::driver::trouble;
use super::rules::Rules;
use crate::firewall::nftables;

/// The objects of one table that are closed, because the kernel refuses them.
pub(super) struct Refused<R: Rules> {
    objects: Vec<(Arc<R::Object>, nftables::Error)>,
    /// When they get another chance: the operator may have loaded a module, or raised a limit.
    retry_at: Instant,
}

impl<R: Rules> Default for Refused<R> {
    fn default() -> Self {
        Self { objects: Vec::new(), retry_at: Instant::now() }
    }
}

impl<R: Rules> Refused<R> {
    /// These rules with the refused objects closed.
    pub(super) fn closed_in<'a>(&self, rules: &'a R) -> Cow<'a, R> {
        let mut rules = Cow::Borrowed(rules);
        if !self.objects.is_empty() {
            rules.to_mut().close(|object| self.contains(object));
        }
        rules
    }

    /// Forgets the objects that have changed or gone, and all once it is time to retry. Returns whether there were any.
    pub(super) fn expire(&mut self, rules: &R) -> bool {
        if self.objects.is_empty() {
            return false;
        }
        let before = self.objects.len();
        let present = rules.objects();
        let is_due = self.retry_at <= Instant::now();
        self.objects.retain(|(object, _)| !is_due && present.contains(object));
        self.objects.len() != before
    }

    /// Looks for the objects that keep these rules from being written, and returns whether it has found more. It finds
    /// none if the kernel refuses the table whatever its objects.
    pub(super) fn search(&mut self, rules: &R) -> bool {
        if try_only(rules, &[]).is_err() {
            return false;
        }
        let mut suspects = rules.objects();
        suspects.retain(|object| !self.contains(object));
        let before = self.objects.len();
        let mut groups = vec![&suspects[..]];
        let mut trials = 0;
        while let Some(group) = groups.pop() {
            trials += 1;
            let Err(error) = try_only(rules, group) else {
                continue;
            };
            if group.len() > 1 && trials < MAX_TRIALS {
                let (first, second) = group.split_at(group.len() / 2);
                groups.extend([second, first]);
            } else {
                let refused = group.iter().map(|object| (object.clone(), error.clone()));
                self.objects.extend(refused);
            }
        }
        self.retry_at = Instant::now() + RETRY_DELAY;
        self.objects.len() != before
    }

    /// The trouble of each refused object.
    pub(super) fn troubles(&self) -> impl Iterator<Item = Trouble> {
        self.objects.iter().map(|(object, error)| trouble(Subject::Object(R::name(object)), error))
    }

    fn contains(&self, object: &Arc<R::Object>) -> bool {
        self.objects.iter().any(|(refused, _)| refused == object)
    }
}

/// Asks whether the kernel would take the table with these objects, and all others closed.
fn try_only<R: Rules>(rules: &R, open: &[Arc<R::Object>]) -> Result<(), nftables::Error> {
    let mut rules = rules.clone();
    rules.close(|object| !open.iter().any(|other| Arc::ptr_eq(object, other)));
    match rules.build(&mut R::Builder::default()) {
        Some(table) => nftables::validate(&table),
        None => Ok(()),
    }
}

/// After so many trials a group that fails is closed whole: a missing module fails hundreds of objects alike, and each
/// refusal takes the kernel some milliseconds. One object among 4,096 is found in 25.
const MAX_TRIALS: usize = 128;
/// How long an object stays closed before it is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(60);
