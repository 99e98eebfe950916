//! The one list of problems: a pure function of what hosts say about themselves.
//!
//! `weft check` shows it for a survey of all hosts. The status, the page and the metrics show it for a survey that one
//! host has filled in by itself.
//!
//! Invariant: the list does not depend on the order of the answers, and a problem keeps its id when its words change.

mod check;
mod comparisons;
mod links;
mod warnings;

use std::collections::BTreeMap;

use weft_api::codes::Code;
use weft_api::monitoring::{Problem, Subject, SubjectKind};
use weft_api::survey::{Host, Survey};
use weft_wire::PeerName;

use crate::checksum::Checksum;

pub use self::check::{Check, keep_problems_of};
pub(crate) use self::warnings::notes;

/// Returns all problems that a survey shows, the most serious first and without their times.
pub fn find_problems(survey: &Survey) -> Vec<Problem> {
    let mut hosts: Vec<&Host> = survey.hosts.iter().collect();
    hosts.sort_by_key(|host| (&host.nickname, host.name));
    let mut problems = links::problems(&hosts, survey);
    problems.extend(comparisons::problems(&hosts));
    problems.extend(hosts.iter().filter_map(|host| awaited_addresses(host)));
    warnings::add_to(&mut problems, &hosts);
    problems
}

/// Returns the id of the problem that a host does not answer, for whatever reason.
pub(crate) fn id_of_silence(host: PeerName) -> String {
    id(Code::HostDown, &SubjectKind::Host.named(host))
}

pub(crate) fn problem(code: Code, subject: Subject, hosts: Vec<String>, text: String) -> Problem {
    let id = id(code, &subject);
    let mut problem = Problem::new(code, subject, text);
    problem.id = id;
    problem.hosts = hosts;
    problem
}

/// Returns the id of a problem. A link or a silent host passes through several codes, and stays one problem.
pub(crate) fn id(code: Code, subject: &Subject) -> String {
    let mut checksum = Checksum::new();
    checksum.text(&subject.name);
    if subject.kind != SubjectKind::Link && !matches!(code, Code::HostDown | Code::NoAnswer) {
        checksum.text(code.label());
    }
    format!("{:016x}", checksum.finish())
}

/// Reports the containers of a host that wait for addresses, unless one of its warnings is the cause.
fn awaited_addresses(host: &Host) -> Option<Problem> {
    let (first, others) = host.pending.split_first()?;
    if host.diagnosed_warnings().any(|(_, diagnosis)| matches!(diagnosis.code, Code::Limit | Code::StateUnwritable)) {
        return None;
    }
    let more = if others.is_empty() {
        String::new()
    } else {
        format!("; `weft network ranges` there lists {} more", others.len())
    };
    let text = format!("{} waits for {}: {}{more}", first.container.short(), first.wants, first.waits_for);
    Some(problem(Code::AddressAwaited, SubjectKind::Host.named(host.name), vec![host.nickname.clone()], text))
}

/// Returns the most common value.
fn most_common<T: Ord + Copy>(values: impl Iterator<Item = T>) -> Option<T> {
    let mut counts = BTreeMap::<T, usize>::new();
    for value in values {
        *counts.entry(value).or_default() += 1;
    }
    counts.into_iter().max_by_key(|(_, count)| *count).map(|(value, _)| value)
}

#[cfg(test)]
mod tests;
