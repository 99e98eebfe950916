//! The text of `weft status` on a terminal: problems first, then the hosts, then this host's counts.

use weft_api::Report;
use weft_api::monitoring::Problem;
use weft_api::time::utc;
use weft_terminal::output::{Paint, count, joined, lines};

use super::container_count;

/// Formats the status around `hosts`, a table with one line for each host.
pub fn overview(report: &Report, hosts: &str, paint: Paint) -> String {
    let problems = &report.problems;
    let verdict = if problems.is_empty() {
        paint.good("This host sees no problems.") + "\n"
    } else {
        let heading = paint.bad(&format!("{}:", count(problems.len(), "problem")));
        format!("{heading}\n{}", lines(problems.iter().map(list_item)))
    };
    let notes = report.diagnosed_warnings().filter(|(_, diagnosis)| diagnosis.exact().is_note());
    let notes = lines(notes.map(|(text, _)| format!("Note: {text}")));
    format!("{verdict}{notes}\n{hosts}\n{}", counts(report))
}

/// Formats the time at which a problem began, to follow its hosts.
pub fn since(problem: &Problem) -> String {
    problem.since.map(|since| format!(", since {}", utc(since))).unwrap_or_default()
}

fn list_item(found: &Problem) -> String {
    format!("  * {}{}: {}", found.hosts.join(", "), since(found), found.problem)
}

fn counts(report: &Report) -> String {
    let router = &report.router;
    let mut text = format!("{} runs weft {}", router.nickname, report.version);
    text += &format!(", with {}.\n", count(container_count(report), "container"));
    let ranges = joined(report.all_pools().map(|pool| pool.range), " and ");
    if !ranges.is_empty() {
        text += &format!("Addresses come from {ranges}.\n");
    }
    if let Some(dns) = &report.dns {
        let domain = dns.domain.trim_end_matches('.');
        text += &format!("The domain {domain} has {}.\n", count(dns.entries.len(), "record"));
    }
    if let Some(kubernetes) = &report.kubernetes {
        text += &format!("This is the Kubernetes node {}, one of {}.\n", kubernetes.node, kubernetes.nodes);
    }
    text
}

#[cfg(test)]
mod tests {
    use weft_api::codes::Code;

    use super::*;
    use crate::testing::{assert_snapshot, busy, fresh};

    #[test]
    fn problems_come_before_the_hosts_and_the_counts() {
        assert_snapshot("status-terminal.txt", &overview(&busy(), "THE HOSTS\n", Paint::Plain));
    }

    #[test]
    fn a_waiting_host_is_a_note_and_no_problem() {
        let mut report = fresh();
        report.warnings = vec!["h2 is waiting".to_owned()];
        report.codes.warnings = vec![Code::HostWaiting.into()];
        assert!(overview(&report, "", Paint::Plain).starts_with("This host sees no problems.\nNote: h2 is waiting\n"));
    }

    #[test]
    fn a_healthy_host_says_so_in_its_first_line() {
        let mut report = fresh();
        report.warnings.clear();
        assert!(overview(&report, "", Paint::Plain).starts_with("This host sees no problems.\n"));
    }
}
