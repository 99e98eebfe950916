//! The problems of hosts that differ from the others.

use weft_api::codes::Code;
use weft_api::monitoring::{Problem, SubjectKind};

use super::{Host, most_common, problem};
use crate::warning::DNS_DOMAIN;

/// The tolerated clock skew: slow responses can look like this much skew.
const MAX_CLOCK_SKEW_MS: u64 = 5000;

pub(super) fn problems(hosts: &[&Host]) -> Vec<Problem> {
    let mut problems = Vec::new();
    problems.extend(minority(
        hosts,
        Code::MtuDiffers,
        |host| Some(host.mtu.into()),
        |mtu, usual| {
            format!("--mtu is {mtu} there and {usual} on the other hosts: large frames are lost; give all the same")
        },
    ));
    problems.extend(clock_skews(hosts));
    // Another domain, of which hosts warn, explains other names.
    let mut warnings = hosts.iter().flat_map(|host| host.diagnosed_warnings());
    if !warnings.any(|(_, diagnosis)| diagnosis.subject == Some(SubjectKind::Router.named(DNS_DOMAIN))) {
        problems.extend(minority(
            hosts,
            Code::NamesDiffer,
            |host| checksum(&host.names),
            |_, _| "other names are known there than on the other hosts: compare `weft dns list`".to_owned(),
        ));
    }
    problems.extend(minority(
        hosts,
        Code::ObjectsDiffer,
        |host| checksum(host.codes.objects.as_ref()?),
        |_, _| {
            "other policies, services or gateways are in force there: compare `weft export`, and apply again".to_owned()
        },
    ));
    problems
}

fn checksum(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}

/// Reports the hosts whose `value` is not the usual one. `text` gets the first such value, and the usual one.
///
/// The subject is the difference of the two. The checksum of names is a sum, so a name that stays missing keeps its
/// subject while others come and go, and each name that is merely on its way has a new one.
fn minority(
    hosts: &[&Host],
    code: Code,
    value: impl Fn(&Host) -> Option<u64>,
    text: impl Fn(u64, u64) -> String,
) -> Option<Problem> {
    let usual = most_common(hosts.iter().filter_map(|host| value(host)))?;
    let unusual =
        hosts.iter().filter_map(|host| Some((value(host).filter(|value| *value != usual)?, host.nickname.clone())));
    let (values, names): (Vec<u64>, Vec<String>) = unusual.unzip();
    let first = *values.first()?;
    let difference = first.wrapping_sub(usual).min(usual.wrapping_sub(first));
    Some(problem(code, SubjectKind::Difference.named(difference), names, text(first, usual)))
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
            Code::ClockSkew,
            SubjectKind::Host.named(host.name),
            names,
            format!("{fault}, for example with chrony"),
        ));
    }
    problems
}
