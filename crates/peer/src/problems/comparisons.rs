//! The problems of hosts that differ from the others.

use weft_api::codes::Code;
use weft_api::monitoring::Problem;

use super::{Host, most_common, problem};

/// The tolerated clock skew: slow responses can look like this much skew.
const MAX_CLOCK_SKEW_MS: u64 = 5000;

pub(super) fn problems(hosts: &[&Host]) -> Vec<Problem> {
    let mut problems = Vec::new();
    problems.extend(minority(
        hosts,
        Code::MtuDiffers.label(),
        |host| Some(host.mtu),
        |mtu, usual| {
            format!("--mtu is {mtu} there and {usual} on the other hosts: large frames are lost; give all the same")
        },
    ));
    problems.extend(clock_skews(hosts));
    // Another domain, of which hosts warn, explains other names.
    let is_explained =
        hosts.iter().flat_map(|host| host.diagnosed_warnings()).any(|(_, diagnosis)| diagnosis.code == Code::Resolver);
    problems.extend(minority(
        hosts,
        "names_differ",
        |host| (!is_explained).then_some(&host.names),
        |_, _| "other names are known there than on the other hosts: compare `weft dns list`".to_owned(),
    ));
    problems.extend(minority(
        hosts,
        "objects_differ",
        |host| host.codes.as_ref()?.objects.as_ref(),
        |_, _| {
            "other policies, services or gateways are in force there: compare `weft export`, and apply again".to_owned()
        },
    ));
    problems
}

/// Reports the hosts whose `value` is not the usual one. `text` gets the first such value, and the usual one.
fn minority<'a, T: Ord + Copy>(
    hosts: &[&'a Host],
    code: &str,
    value: impl Fn(&'a Host) -> Option<T>,
    text: impl Fn(T, T) -> String,
) -> Option<Problem> {
    let usual = most_common(hosts.iter().filter_map(|host| value(host)))?;
    let unusual =
        hosts.iter().filter_map(|host| Some((value(host).filter(|value| *value != usual)?, host.nickname.clone())));
    let (values, names): (Vec<T>, Vec<String>) = unusual.unzip();
    Some(problem(code, code, names, text(*values.first()?, usual)))
}

/// Reports the hosts whose clocks differ too much from the median.
fn clock_skews(hosts: &[&Host]) -> Vec<Problem> {
    let mut ahead: Vec<i64> = hosts.iter().map(|host| host.ahead_ms).collect();
    ahead.sort_unstable();
    let median = ahead.get(ahead.len() / 2).copied().unwrap_or_default();
    let mut problems = Vec::new();
    for host in hosts.iter().filter(|host| host.ahead_ms.abs_diff(median) > MAX_CLOCK_SKEW_MS) {
        let seconds = host.ahead_ms.abs_diff(median) / 1000;
        let side = if host.ahead_ms > median { "ahead of" } else { "behind" };
        // Of two hosts, either may be right.
        let (names, fault) = if let [a, b] = hosts {
            (
                vec![a.nickname.clone(), b.nickname.clone()],
                format!("their clocks are {seconds} s apart: synchronise both"),
            )
        } else {
            (vec![host.nickname.clone()], format!("its clock is {seconds} s {side} the others: synchronise it"))
        };
        problems.push(problem(
            &format!("clock of {}", host.name),
            "clock_skew",
            names,
            format!("{fault}, for example with chrony"),
        ));
    }
    problems
}
