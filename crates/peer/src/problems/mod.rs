//! The one list of problems: a pure function of what hosts say about themselves.
//!
//! `weft check` shows it for a survey of all hosts. The status, the page and the metrics show it for a survey that one
//! host has filled in by itself.
//!
//! Invariant: the list does not depend on the order of the answers, and a problem keeps its id when its words change.

mod comparisons;
mod links;

use std::collections::BTreeMap;

use weft_api::codes::{Code, SurveyWithCodes, WithCodes};
use weft_api::monitoring::Problem;
use weft_wire::PeerName;

use crate::checksum::Checksum;
use crate::warning::PROJECT_UNRECORDED;

type Host = WithCodes<weft_api::survey::Host>;

pub(crate) const ADDRESS_AWAITED: &str = "address_awaited";
pub(crate) const PATH_MTU: &str = "path_mtu";

/// Returns all problems that a survey shows, the most serious first and without their times.
pub fn find_problems(survey: &SurveyWithCodes) -> Vec<Problem> {
    let mut hosts: Vec<&Host> = survey.hosts.iter().collect();
    hosts.sort_by_key(|host| (&host.nickname, host.name));
    let mut problems = links::problems(&hosts, survey);
    problems.extend(comparisons::problems(&hosts));
    problems.extend(hosts.iter().filter_map(|host| awaited_addresses(host)));
    problems.extend(warnings(&hosts));
    problems
}

/// Returns the id of the problem that a host does not answer, for whatever reason.
pub fn id_of_silence(host: PeerName) -> String {
    id(&host.to_string())
}

/// Creates a problem. Its `subject` tells it from all others for as long as it lasts.
fn problem(subject: &str, code: &str, hosts: Vec<String>, text: String) -> Problem {
    let mut problem = Problem::default();
    problem.id = id(subject);
    problem.code = code.to_owned();
    problem.hosts = hosts;
    problem.problem = text;
    problem
}

fn id(subject: &str) -> String {
    let mut checksum = Checksum::new();
    checksum.text(subject);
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
    Some(problem(&format!("addresses of {}", host.name), ADDRESS_AWAITED, vec![host.nickname.clone()], text))
}

/// Returns one problem for each distinct warning, with all hosts that report it.
fn warnings(hosts: &[&Host]) -> impl Iterator<Item = Problem> + use<> {
    let mut by_subject = BTreeMap::new();
    for host in hosts {
        for (text, diagnosis) in host.diagnosed_warnings() {
            // An open network and a project on weft's driver may be intentional, and the comparison of hosts covers their MTUs.
            if matches!(diagnosis.code, Code::NoPassword | Code::MtuDiffers) || diagnosis.label() == PROJECT_UNRECORDED
            {
                continue;
            }
            let subject: String = text
                .split_inclusive(' ')
                .filter(|word| word.trim_end_matches([' ', ',', ':', ';']).parse::<u128>().is_err())
                .collect();
            let found = by_subject
                .entry(subject)
                .or_insert_with_key(|subject| problem(subject, Code::Other.label(), Vec::new(), text.to_owned()));
            // A host of an earlier release may have no code for the same text.
            if found.code == Code::Other.label() {
                diagnosis.label().clone_into(&mut found.code);
            }
            if found.hosts.last() != Some(&host.nickname) {
                found.hosts.push(host.nickname.clone());
            }
        }
    }
    by_subject.into_values()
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
