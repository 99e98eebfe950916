//! The peer's verdict: its own problems, those of a whole survey, and the journal that dates them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use weft_api::Report;
use weft_api::codes::{Code, Diagnosis};
use weft_api::monitoring::{Event, Problem, SubjectKind};
use weft_api::survey::Survey;

use crate::journal::{EventKind, has_lasted};
use crate::problems::{find_problems, id, id_of_silence, notes};
use crate::{Now, Peer, SavedJournal, Usage};

/// The codes of problems that no part of the peer has a warning for.
const WITHOUT_WARNING: [Code; 4] = [Code::AddressAwaited, Code::PathMtu, Code::Relayed, Code::NoFastDatapath];
/// The most addresses that are shown for a silent host.
const MAX_SHOWN_ADDRESSES: usize = 3;

/// The way in which the router's last run has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LastRun {
    /// It was stopped, or there was none.
    Stopped,
    /// It has handed over to this one.
    HandedOver,
    /// It has crashed, or its host has lost power.
    Crashed,
}

impl Peer {
    /// Returns the problems that this host sees without asking others, including those that may yet pass. Call this
    /// every few seconds, so that the journal has the times at which they begin and end.
    pub fn problems(&mut self, now: Now) -> Vec<Problem> {
        let mut survey = self.status().survey_without_asking(now);
        let mut problems = self.find_problems(&mut survey, now);
        self.journal.observe_problems(&mut problems, self.derived.is_up_to_date(), now);
        problems
    }

    /// Returns the status report with this host's lasting problems, each of which is also among its warnings.
    pub fn report(&mut self, now: Now) -> Report {
        let (problems, passing): (Vec<_>, Vec<_>) = self
            .problems(now)
            .into_iter()
            .partition(|problem| has_lasted(problem, problem.code().settling_time(), now));
        let mut report = self.status().report(now);
        let mut warnings: Vec<_> =
            report.diagnosed_warnings().map(|(text, diagnosis)| (text.to_owned(), diagnosis)).collect();
        warnings.retain(|(_, diagnosis)| !is_of_starting_container(diagnosis, &passing));
        for problem in &problems {
            let code = problem.code();
            if WITHOUT_WARNING.contains(&code) {
                let text = format!("{}: {}", problem.hosts.join(", "), problem.problem);
                warnings.push((text, Diagnosis::refining(Code::Other, code.label())));
            }
        }
        (report.warnings, report.codes.warnings) = warnings.into_iter().unzip();
        report.problems = problems;
        report
    }

    /// Adds the problems of the whole network to a survey, each dated by the first host that has seen it.
    pub fn judge(&mut self, mut survey: Survey, now: Now) -> Survey {
        let mut problems = self.find_problems(&mut survey, now);
        let mut seen: Vec<_> = survey.hosts.iter().flat_map(|host| &host.problems).collect();
        seen.sort_by_key(|problem| Reverse(problem.since));
        let mut onsets = std::mem::take(&mut self.upkeep.surveyed_onsets);
        onsets.extend(seen.into_iter().filter_map(|problem| Some((problem.id.clone(), problem.since?))));
        for problem in &mut problems {
            let since = onsets.get(&problem.id).copied().unwrap_or(now.unix_seconds());
            problem.since = Some(since);
            self.upkeep.surveyed_onsets.insert(problem.id.clone(), since);
        }
        survey.problems = problems;
        survey.notes.extend(notes(&survey.hosts));
        survey
    }

    /// Continues the journal of the last run. No events are recorded before this.
    pub fn open_journal(&mut self, saved: SavedJournal, last_run: LastRun, now: Now) {
        self.journal.open(saved);
        let how = match last_run {
            LastRun::Stopped => "",
            LastRun::HandedOver => " in place of the running router",
            LastRun::Crashed => " after a crash or a loss of power",
        };
        self.record_own_event(&format!("started weft {}{how}", self.config.version), now);
    }

    /// Records how the containers of objects have changed. Counting them takes too long for the event loop.
    pub fn record_usage(&mut self, usage: Usage, now: Now) {
        self.journal.observe_usage(usage, now);
    }

    pub(crate) fn record_own_event(&mut self, text: &str, now: Now) {
        self.journal.record(EventKind::Host, self.mesh.nickname(self.mesh.name()), text, now);
    }

    /// Returns the journal if it has changed since the last call.
    pub fn take_unsaved_journal(&mut self) -> Option<SavedJournal> {
        self.journal.take_unsaved()
    }

    /// Returns the events that follow the one with this number, the oldest first.
    pub fn events(&self, after: u64) -> Vec<Event> {
        let mut events = self.journal.events(after);
        // A host is admitted before anybody knows its nickname.
        for event in &mut events {
            if let Ok(host) = event.subject.parse() {
                event.subject = self.trust.unique_name(host);
            }
        }
        events
    }

    /// Finds a survey's problems, with what the roster says of the hosts that are down.
    fn find_problems(&self, survey: &mut Survey, now: Now) -> Vec<Problem> {
        let mut down_since = BTreeMap::new();
        for host in self.status().trust_report().roster(now).hosts {
            survey.remedies.extend(host.remedy.map(|remedy| (host.name, remedy)));
            down_since.extend(host.down_since.map(|since| (id_of_silence(host.name), since)));
        }
        for silent in &survey.silent {
            let addresses = self.upkeep.fleet.known().get(&silent.name).into_iter().flat_map(|known| &known.addresses);
            survey.addresses.insert(silent.name, addresses.copied().take(MAX_SHOWN_ADDRESSES).collect());
        }
        let mut problems = find_problems(survey);
        for problem in &mut problems {
            problem.since = down_since.remove(&problem.id);
        }
        problems
    }
}

/// Returns whether a warning is about a container, and belongs to one of these problems that may yet pass.
fn is_of_starting_container(diagnosis: &Diagnosis, passing: &[Problem]) -> bool {
    let container = diagnosis.subject.as_ref().filter(|subject| subject.kind == SubjectKind::Container);
    container.is_some_and(|container| passing.iter().any(|problem| problem.id == id(diagnosis.exact(), container)))
}
