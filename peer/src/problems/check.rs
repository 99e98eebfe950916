//! Decides which problems `weft check` reports: those that last, and that concern the host that it asks about.

use std::time::{Duration, Instant};

use weft_api::monitoring::Problem;
use weft_api::survey::Survey;
use weft_wire::PeerName;

use crate::{Failure, Now};

/// The most surveys that follow the first while each shows other problems than the last.
const MAX_RECHECKS: usize = 3;

/// A series of surveys. A problem must be in two of them in a row, and one that an ordinary start could explain is
/// watched until it has passed or has outlasted such a start.
#[derive(Debug, Default)]
pub struct Check {
    /// The time of the first survey.
    started: Option<Instant>,
    /// The problems of the last survey that may yet turn out to last.
    watched: Vec<Problem>,
    rechecks: usize,
}

impl Check {
    /// The pause between two surveys.
    pub const PAUSE: Duration = Duration::from_secs(1);

    /// Handles the problems of a survey. Returns those that last, or `None` if it takes another survey to tell.
    pub fn handle_problems(&mut self, problems: Vec<Problem>, now: Now) -> Option<Vec<Problem>> {
        let Some(started) = self.started else {
            self.started = Some(now.instant);
            return self.watch(problems);
        };
        let (lasting, mut new): (Vec<_>, Vec<_>) =
            problems.into_iter().partition(|problem| self.watched.iter().any(|before| before.id == problem.id));
        // One cause can show as one problem after another, as when a host dies.
        if lasting.is_empty() && self.rechecks < MAX_RECHECKS {
            self.rechecks += 1;
            new.retain(|problem| problem.code().settling_time().is_zero());
            return self.watch(new);
        }
        if lasting.iter().all(|problem| has_settled(problem, now.since(started), now)) {
            return Some(lasting);
        }
        self.watch(lasting)
    }

    /// Watches these problems until the next survey. Without any, the check is over.
    fn watch(&mut self, problems: Vec<Problem>) -> Option<Vec<Problem>> {
        self.watched = problems;
        self.watched.is_empty().then(Vec::new)
    }
}

fn has_settled(problem: &Problem, watched_for: Duration, now: Now) -> bool {
    let age = problem.since.map_or(Duration::ZERO, |since| now.unix.saturating_sub(Duration::from_secs(since)));
    age.max(watched_for) >= problem.code().settling_time()
}

/// Removes a survey's notes, and the problems that do not concern the host with this nickname or this `name`.
///
/// # Errors
/// The survey knows no such host.
pub fn keep_problems_of(survey: &mut Survey, host: &str, name: Option<PeerName>) -> Result<(), Failure> {
    let answered = survey.hosts.iter().map(|host| (host.name, host.nickname.as_str()));
    let silent = survey.silent.iter().map(|host| (host.name, host.nickname.as_str()));
    let mut nicknames: Vec<&str> = answered
        .chain(silent)
        .filter(|(peer, nickname)| Some(*peer) == name || nickname.to_lowercase() == host.to_lowercase())
        .map(|(_, nickname)| nickname)
        .collect();
    let is_known = !nicknames.is_empty();
    // Problems name hosts that never answered as well.
    nicknames.push(host);
    survey.notes.clear();
    survey.problems.retain(|problem| problem.hosts.iter().any(|host| nicknames.contains(&host.as_str())));
    if !is_known && survey.problems.is_empty() {
        return Err(Failure::missing(format!("no host is called {host}: `weft host list` lists all hosts")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use weft_api::codes::Code;

    use super::*;

    #[test]
    fn only_problems_that_last_are_reported() {
        use Code::{Kernel, Resolver, Service};
        assert_eq!(check(&[&[]]), (1, vec![]));
        assert_eq!(check(&[&[Kernel], &[]]), (2, vec![]));
        assert_eq!(check(&[&[Kernel], &[Kernel, Resolver]]), (2, vec![Kernel]));
        assert_eq!(check(&[&[Kernel], &[Resolver]]), (3, vec![Resolver]));
        assert_eq!(check(&[&[Kernel], &[Service]]), (2, vec![]));
        assert_eq!(check(&[&[Service], &[Service], &[]]), (3, vec![]));
        assert_eq!(check(&[&[Service]]), (11, vec![Service]));
    }

    #[test]
    fn a_check_ends_although_each_survey_has_another_problem() {
        let alternating = [&[Code::Kernel][..], &[Code::Resolver]].repeat(50);
        assert_eq!(check(&alternating), (MAX_RECHECKS + 2, vec![]));
    }

    /// Checks surveys with these codes, of which the last is repeated. Returns the number of surveys, and the verdict.
    fn check(surveys: &[&[Code]]) -> (usize, Vec<Code>) {
        let mut check = Check::default();
        let mut now = Now::for_test();
        let mut count = 0;
        loop {
            let codes = surveys[count.min(surveys.len() - 1)];
            count += 1;
            if let Some(lasting) = check.handle_problems(codes.iter().copied().map(problem).collect(), now) {
                return (count, lasting.iter().map(Problem::code).collect());
            }
            now = now + Check::PAUSE;
        }
    }

    fn problem(code: Code) -> Problem {
        let mut problem = Problem::of_router(code, "");
        problem.id = code.to_string();
        problem
    }
}
