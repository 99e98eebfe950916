//! What this host has seen happen: the list behind `weft events`, and the times at which its problems began.
//!
//! Events are found by comparing what the host knows with what it knew before, so they cost no gossip.
//!
//! Invariant: each kind has at most [`MAX_EVENTS_PER_KIND`] events, so a flapping path cannot push out the rest.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use weft_api::monitoring::{Event, Problem, SubjectKind};
use weft_gossip::{Kind, Revision};
use weft_trust::Role;
use weft_wire::PeerName;

use crate::objects::Objects;
use crate::objects::trust::{Decree, HostRecord, Invitation, Revocation};
use crate::trust::Trust;
use crate::{Mesh, Now, Object, Usage};

const MAX_EVENTS_PER_KIND: usize = 400;
/// The most characters of an event's subject, and of its text.
const MAX_TEXT_LEN: usize = 300;
/// The time for which any problem must last to become an event.
const MIN_EVENT_DELAY: Duration = Duration::from_secs(3);
/// The same for the problem of a link, which is also the first sign of a host that has died.
const LINK_EVENT_DELAY: Duration = Duration::from_secs(20);

weft_wire::labelled! {
    /// What an event is about.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum EventKind {
        /// A host has come or gone.
        Host = "host",
        /// Frames take another path.
        Path = "path",
        /// A gateway or a floating address has moved.
        Gateway = "gateway",
        /// An admin has changed something.
        Object = "object",
        /// A service has gained or lost backends, or a policy or gateway its containers.
        Usage = "usage",
        /// A problem has begun or ended.
        Problem = "problem",
    }
}

/// The part of the journal that outlasts a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedJournal {
    /// The events of each kind, the oldest first.
    events: BTreeMap<String, VecDeque<Event>>,
    /// The problems whose beginning is among the events, by their ids.
    problems: BTreeMap<String, Problem>,
}

/// The events, and the last observations.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    saved: SavedJournal,
    is_unsaved: bool,
    /// False while the peer starts, since what it finds then is no news.
    is_open: bool,
    manifests: BTreeMap<Kind, BTreeMap<String, Arc<str>>>,
    network_keys: BTreeSet<String>,
    hosts: BTreeSet<PeerName>,
    active_hosts: BTreeMap<String, String>,
    usage: Usage,
    /// The times at which the present problems began, by their ids.
    onsets: BTreeMap<String, u64>,
}

impl Journal {
    /// Continues the journal of the last run.
    pub(crate) fn open(&mut self, saved: SavedJournal) {
        self.saved = saved;
        self.is_open = true;
    }

    pub(crate) fn saved(&self) -> &SavedJournal {
        &self.saved
    }

    /// Returns the journal if it has changed since the last call.
    pub(crate) fn take_unsaved(&mut self) -> Option<SavedJournal> {
        std::mem::take(&mut self.is_unsaved).then(|| self.saved.clone())
    }

    /// Returns the events that follow the one with this number, the oldest first.
    pub(crate) fn events(&self, after: u64) -> Vec<Event> {
        let mut events: Vec<_> =
            self.saved.events.values().flatten().filter(|event| event.number > after).cloned().collect();
        events.sort_by_key(|event| event.number);
        events
    }

    /// Adds an event, and returns it for further details.
    pub(crate) fn record(&mut self, kind: EventKind, subject: &str, text: &str, now: Now) -> Option<&mut Event> {
        if !self.is_open {
            return None;
        }
        let last = self.saved.events.values().filter_map(VecDeque::back).map(|event| event.number).max();
        let mut event = Event::default();
        // The clock keeps the numbers growing where a crash has lost the last events.
        event.number = last.unwrap_or_default().saturating_add(1).max(now.unix_millis());
        event.time = now.unix_seconds();
        event.kind = kind.to_string();
        event.subject = subject.chars().take(MAX_TEXT_LEN).collect();
        event.text = text.chars().take(MAX_TEXT_LEN).collect();
        let events = self.saved.events.entry(kind.to_string()).or_default();
        events.push_back(event);
        events.drain(..events.len().saturating_sub(MAX_EVENTS_PER_KIND));
        self.is_unsaved = true;
        events.back_mut()
    }

    pub(crate) fn observe_hosts(&mut self, mesh: &Mesh, now: Now) {
        let hosts = mesh.reachable();
        if hosts == self.hosts {
            return;
        }
        let before = std::mem::replace(&mut self.hosts, hosts);
        for (changed, text) in [(&before - &self.hosts, "went down"), (&self.hosts - &before, "came up")] {
            for host in mesh.display_names(changed.into_iter()) {
                self.record(EventKind::Host, &host, text, now);
            }
        }
    }

    /// Compares the active hosts of gateways and floating addresses. One without any is a problem instead.
    pub(crate) fn observe_gateways(&mut self, active_hosts: BTreeMap<String, String>, now: Now) {
        for (gateway, host) in &active_hosts {
            if self.active_hosts.get(gateway) != Some(host) {
                self.record(EventKind::Gateway, gateway, &format!("moved to {host}"), now);
            }
        }
        self.active_hosts = active_hosts;
    }

    /// Records each change of a service's backends, and each policy or gateway that loses or regains its containers.
    pub(crate) fn observe_usage(&mut self, usage: Usage, now: Now) {
        for (object, before) in std::mem::take(&mut self.usage).0 {
            let (kind, id) = &object;
            let text = match usage.0.get(&object).filter(|count| **count != before) {
                Some(count) if *kind == Kind::Service => format!("its backends went from {before} to {count}"),
                Some(0) => "applies to no container any more".to_owned(),
                Some(_) if before == 0 => "applies to containers now".to_owned(),
                Some(_) | None => continue,
            };
            self.record(EventKind::Usage, &format!("{kind} {id}"), &text, now);
        }
        self.usage = usage;
    }

    pub(crate) fn observe_objects(&mut self, objects: &Objects, trust: &Trust, mesh: &Mesh, now: Now) {
        let keys = objects.trust.iter().flat_map(|trust| &trust.network_keys).map(ToString::to_string).collect();
        let former_keys = std::mem::replace(&mut self.network_keys, keys);
        if !former_keys.is_empty() && !self.network_keys.is_subset(&former_keys) {
            self.record(EventKind::Object, "network key", "a new one is trusted", now);
        }

        let mut before = std::mem::take(&mut self.manifests);
        for (kind, id, Revision { manifest, signature, .. }) in objects.revisions() {
            let old = before.entry(kind).or_default().remove(id);
            self.manifests.entry(kind).or_default().extend(manifest.clone().map(|manifest| (id.clone(), manifest)));
            if old == *manifest {
                continue;
            }
            let Some((subject, text)) = describe(kind, id, old.as_deref(), manifest.as_deref(), mesh) else { continue };
            if let Some(event) = self.record(EventKind::Object, &subject, &text, now) {
                event.by = signature.as_ref().map(|signature| trust.describe_signer(&signature.signer, mesh));
            }
        }
    }

    /// Dates the present problems, and records those that have begun. If they are `all`, the others have ended.
    pub(crate) fn observe_problems(&mut self, problems: &mut [Problem], are_all: bool, now: Now) {
        let before = std::mem::take(&mut self.onsets);
        for problem in problems {
            let saved = self.saved.problems.get(&problem.id).and_then(|saved| saved.since);
            let since = saved.or(before.get(&problem.id).copied()).or(problem.since).unwrap_or(now.unix_seconds());
            problem.since = Some(since);
            self.onsets.insert(problem.id.clone(), since);
            if saved.is_none()
                && has_lasted(problem, event_delay(problem), now)
                && self.saved.problems.len() < MAX_EVENTS_PER_KIND
            {
                self.saved.problems.insert(problem.id.clone(), problem.clone());
                self.record(EventKind::Problem, &problem.hosts.join(", "), &format!("began: {}", problem.problem), now);
            }
        }
        for (id, problem) in std::mem::take(&mut self.saved.problems) {
            if are_all && !self.onsets.contains_key(&id) {
                self.record(EventKind::Problem, &problem.hosts.join(", "), &format!("ended: {}", problem.problem), now);
            } else {
                self.saved.problems.insert(id, problem);
            }
        }
    }
}

/// Returns whether a problem began at least this long ago.
pub(crate) fn has_lasted(problem: &Problem, time: Duration, now: Now) -> bool {
    problem.since.is_some_and(|since| since.abs_diff(now.unix_seconds()) >= time.as_secs())
}

fn event_delay(problem: &Problem) -> Duration {
    let is_of_link = problem.subject.as_ref().is_some_and(|subject| subject.kind == SubjectKind::Link);
    if is_of_link { LINK_EVENT_DELAY } else { problem.code().settling_time().max(MIN_EVENT_DELAY) }
}

/// Returns the subject and the text for the change of an object; `None` if it is bookkeeping.
fn describe(kind: Kind, id: &str, old: Option<&str>, new: Option<&str>, mesh: &Mesh) -> Option<(String, String)> {
    let latest = new.or(old)?;
    match kind {
        Kind::Policy | Kind::Gateway | Kind::Service | Kind::OutsideName => {
            let text = match (old, new) {
                (None, _) => "was added".to_owned(),
                (_, None) => "was removed".to_owned(),
                (Some(old), Some(new)) => format!("was changed in {}", changed_fields(old, new)?),
            };
            Some((format!("{kind} {id}"), text))
        }
        Kind::Host => {
            let record = HostRecord::decode(new?)?;
            let text = match (old.and_then(HostRecord::decode), &record.scope) {
                (None, _) => "was admitted".to_owned(),
                (Some(old), scope) if old.scope == *scope => return None,
                (Some(_), Some(scope)) => format!("got the scope {scope}"),
                (Some(_), None) => "lost its scope".to_owned(),
            };
            Some((if record.nickname.is_empty() { id.to_owned() } else { record.nickname }, text))
        }
        Kind::Revocation => Some(describe_revocation(Revocation::decode(latest)?, new.is_some())),
        Kind::Decree => match Decree::decode(latest)? {
            Decree::Revocation(revocation) => Some(describe_revocation(revocation, new.is_some())),
            Decree::Certificate(certificate) => {
                // A new network key signs all certificates again.
                let former = if new.is_some() { old.and_then(Decree::decode) } else { None };
                if matches!(former, Some(Decree::Certificate(former)) if former.role == certificate.role) {
                    return None;
                }
                let text = if new.is_some() && certificate.role == Role::Admin { "is an admin" } else { "is a member" };
                Some((mesh.display_names([certificate.subject.name].into_iter()).concat(), text.to_owned()))
            }
            Decree::Charter => None,
        },
        Kind::Invitation => {
            let invitation = Invitation::decode(new?)?;
            let text = match old.and_then(Invitation::decode) {
                None if invitation.issuer.is_none() => "was created for any number of hosts",
                Some(former) if former.cancelled != invitation.cancelled => "was cancelled",
                Some(_) | None => return None,
            };
            Some((format!("{kind} {id}"), text.to_owned()))
        }
        Kind::Ephemeral => None,
    }
}

/// Lists the fields in which two manifests differ; `None` if there are none.
fn changed_fields(old: &str, new: &str) -> Option<String> {
    let [old, new] = [old, new].map(|text| {
        let manifest: Value = serde_json::from_str(text).ok()?;
        manifest.get("spec").unwrap_or(&manifest).as_object().cloned()
    });
    let (old, new) = old.zip(new)?;
    let fields: BTreeSet<_> =
        old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key)).cloned().collect();
    (!fields.is_empty()).then(|| Vec::from_iter(fields).join(", "))
}

fn describe_revocation(revocation: Revocation, is_in_force: bool) -> (String, String) {
    let text = match (is_in_force, revocation.has_left) {
        (false, _) => "is no longer revoked",
        (true, true) => "has left",
        (true, false) => "was revoked",
    };
    (revocation.nickname, text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn opened(saved: SavedJournal) -> Journal {
        let mut journal = Journal::default();
        journal.open(saved);
        journal
    }

    #[test]
    fn a_flapping_path_pushes_out_only_its_own_kind() {
        let mut journal = opened(SavedJournal::default());
        journal.record(EventKind::Object, "service web", "was added", Now::for_test());
        for _ in 0..2 * MAX_EVENTS_PER_KIND {
            journal.record(EventKind::Path, "host2", "flapped", Now::for_test());
        }
        let events = journal.events(0);
        assert_eq!((events.len(), events[0].kind.as_str()), (MAX_EVENTS_PER_KIND + 1, "object"));
        assert_eq!(journal.events(events[1].number), events[2..]);
    }

    #[test]
    fn a_problem_begins_once_and_keeps_its_time_over_a_restart() {
        let start = Now::for_test();
        let later = start + Duration::from_secs(60);
        let mut journal = opened(SavedJournal::default());
        for now in [start, later] {
            journal.observe_problems(&mut [Problem::default()], true, now);
        }

        let mut journal = opened(journal.take_unsaved().unwrap());
        journal.observe_problems(&mut [], false, later);
        let mut problems = [Problem::default()];
        journal.observe_problems(&mut problems, true, later);
        assert_eq!(problems[0].since, Some(start.unix_seconds()));
        journal.observe_problems(&mut [], true, later);
        assert!(journal.events(0).iter().map(|event| &event.text).eq(["began: ", "ended: "]));
    }
}
