//! The text of `weft status` on a terminal: problems first, then the hosts, then this host's counts.

use weft_api::Report;
use weft_api::codes::WithCodes;
use weft_api::monitoring::Problem;
use weft_api::report::OPEN_WARNING;
use weft_peer::utc;

use super::{OPEN_NETWORK, container_count};
use crate::output::{Paint, count, joined, lines};

/// Formats the status around `hosts`, a table with one line for each host.
pub(crate) fn overview(report: &WithCodes<Report>, hosts: &str, paint: Paint) -> String {
    let problems = problems(report);
    let verdict = if problems.is_empty() {
        paint.good("This host sees no problems.") + "\n"
    } else {
        let heading = paint.bad(&format!("{}:", count(problems.len(), "problem")));
        format!("{heading}\n{}", lines(problems.iter().map(|problem| format!("  * {problem}"))))
    };
    let is_open = report.warnings.iter().any(|warning| warning == OPEN_WARNING);
    let note = if is_open { format!("Note: {OPEN_NETWORK}\n") } else { String::new() };
    format!("{verdict}{note}\n{hosts}\n{}", counts(report))
}

/// Formats the time at which a problem began, to follow its hosts.
pub(crate) fn since(problem: &Problem) -> String {
    problem.since.map(|since| format!(", since {}", utc(since))).unwrap_or_default()
}

fn problems(report: &WithCodes<Report>) -> Vec<String> {
    match &report.problems {
        Some(all) => {
            all.iter().map(|found| format!("{}{}: {}", found.hosts.join(", "), since(found), found.problem)).collect()
        }
        // The router is of an earlier release.
        None => report.warnings.iter().filter(|warning| *warning != OPEN_WARNING).cloned().collect(),
    }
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
    use super::*;
    use crate::testing::{assert_snapshot, busy, fresh};

    #[test]
    fn problems_come_before_the_hosts_and_the_counts() {
        assert_snapshot("status-terminal.txt", &overview(&busy().into(), "THE HOSTS\n", Paint::Plain));
    }

    #[test]
    fn the_warning_of_an_open_network_advises_an_invitation() {
        let report = Report { warnings: vec![OPEN_WARNING.to_owned()], ..fresh() };
        assert!(overview(&report.into(), "", Paint::Plain).contains("`weft invite` closes the network"));
    }

    #[test]
    fn a_healthy_host_says_so_in_its_first_line() {
        let report = Report { warnings: Vec::new(), ..fresh() };
        assert!(overview(&report.into(), "", Paint::Plain).starts_with("This host sees no problems.\n"));
    }
}
