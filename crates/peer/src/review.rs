//! The peer's verdict: its own problems, those of a whole survey, and the journal that dates them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use weft_api::Report;
use weft_api::codes::{Code, Diagnosis, SurveyWithCodes, WithCodes};
use weft_api::monitoring::{Event, Problem};

use crate::journal::is_lasting;
use crate::problems::{ADDRESS_AWAITED, PATH_MTU, find_problems, id_of_silence};
use crate::{Now, Peer, SavedJournal};

/// The codes of problems that no part of the peer has a warning for.
const WITHOUT_WARNING: [&str; 4] = [ADDRESS_AWAITED, PATH_MTU, Code::Relayed.label(), Code::NoFastDatapath.label()];
/// The states that every new connection passes through.
const CONNECTING: [Code; 6] = [
    Code::Handshake,
    Code::Duplicate,
    Code::AwaitingKey,
    Code::AwaitingHeartbeat,
    Code::AwaitingSync,
    Code::AwaitingPeer,
];

impl Peer {
    /// Returns the problems that this host sees without asking others. Call this every few seconds, so that the journal
    /// has the times at which they begin and end.
    pub fn problems(&mut self, now: Now) -> Vec<Problem> {
        let mut survey = self.status().survey_without_asking(now);
        let mut problems = self.find_problems(&mut survey, now);
        self.journal.observe_problems(&mut problems, self.derived.is_up_to_date(), now);
        problems.retain(|problem| is_lasting(problem, now) || !may_pass(&problem.code));
        problems
    }

    /// Returns the status report with this host's problems, each of which is also among its warnings.
    pub fn report(&mut self, now: Now) -> WithCodes<Report> {
        let problems = self.problems(now);
        let mut report = self.status().report(now);
        for problem in problems.iter().filter(|problem| WITHOUT_WARNING.contains(&problem.code.as_str())) {
            report.warnings.push(format!("{}: {}", problem.hosts.join(", "), problem.problem));
            report.codes.get_or_insert_default().warnings.push(Diagnosis::refining(Code::Other, &problem.code));
        }
        report.problems = Some(problems);
        report
    }

    /// Adds the problems of the whole network to a survey, each dated by the first host that has seen it.
    pub fn judge(&mut self, mut survey: SurveyWithCodes, now: Now) -> SurveyWithCodes {
        let mut problems = self.find_problems(&mut survey, now);
        let mut seen: Vec<_> = survey.hosts.iter().flat_map(|host| host.problems.iter().flatten()).collect();
        seen.sort_by_key(|problem| Reverse(problem.since));
        let mut onsets = std::mem::take(&mut self.upkeep.surveyed_onsets);
        onsets.extend(seen.into_iter().filter_map(|problem| Some((problem.id.clone(), problem.since?))));
        for problem in &mut problems {
            let since = onsets.get(&problem.id).copied().unwrap_or(now.unix_seconds());
            problem.since = Some(since);
            self.upkeep.surveyed_onsets.insert(problem.id.clone(), since);
        }
        survey.problems = Some(problems);
        survey
    }

    /// Continues the journal of the last run. No events are recorded before this.
    pub fn open_journal(&mut self, saved: SavedJournal, now: Now) {
        self.journal.open(saved);
        self.journal.record(
            "host",
            self.mesh.nickname(self.mesh.name()),
            &format!("started weft {}", self.config.version),
            now,
        );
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
    fn find_problems(&self, survey: &mut SurveyWithCodes, now: Now) -> Vec<Problem> {
        let mut down_since = BTreeMap::new();
        for host in self.status().trust_report().roster(now).hosts {
            survey.remedies.extend(host.remedy.map(|remedy| (host.name, remedy)));
            down_since.extend(host.down_since.map(|since| (id_of_silence(host.name), since)));
        }
        let mut problems = find_problems(survey);
        for problem in &mut problems {
            problem.since = down_since.remove(&problem.id);
        }
        problems
    }
}

/// Returns whether a healthy host has problems with this code for a moment.
fn may_pass(code: &str) -> bool {
    WITHOUT_WARNING.contains(&code) || CONNECTING.iter().any(|state| state.label() == code)
}
