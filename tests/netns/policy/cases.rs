//! Each case of the NetworkPolicy documentation, as the kernel enforces it for plain containers: which container
//! reaches which, at which port, over IPv4 and IPv6, sealed and on the fast datapath.

use std::collections::BTreeSet;

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::policy_cases::{WORKLOADS, Workload, cases};
use support::{Helper, ensure, eventually};

use super::policies::apply_policy;

/// Attaches a container with its role and namespace labels, and returns its IPv4 and IPv6 address.
fn attach(lab: &Lab, place: &Workload) -> Vec<String> {
    let Workload { name, host, namespace, role } = place;
    let attach = format!(
        "weft attach --name {name} --label role={role} --label weft.namespace={namespace} --label weft.ports=web=7001 netns:{name}"
    );
    let words: Vec<&str> = attach.split(' ').collect();
    let stdout = lab.ok(&format!("host{host}"), &words);
    stdout.split_whitespace().map(str::to_owned).collect()
}

/// Runs one round of probes, and returns the open connections in the form `c1 c3 tcp 7001`. Fails if IPv4 and IPv6
/// disagree.
fn probe_all(probers: &mut [Helper], addresses: &[Vec<String>]) -> Result<BTreeSet<String>, String> {
    probers.iter_mut().for_each(Helper::start_round);
    // Answers that a failed round left unread would be taken for those of the next.
    let all_answers: Vec<_> = probers.iter().map(|helper| helper.lines_until("done")).collect();
    let mut reached = BTreeSet::new();
    for (from, answers) in WORKLOADS.iter().zip(all_answers) {
        for (to, addresses) in WORKLOADS.iter().zip(addresses) {
            let open_at = |addr: &String| -> BTreeSet<String> {
                let ports = answers.iter().filter_map(|line| line.strip_prefix(addr)?.strip_prefix(' '));
                ports.map(|port| format!("{} {} {port}", from.name, to.name)).collect()
            };
            let [v4, v6] = [open_at(&addresses[0]), open_at(&addresses[1])];
            ensure(v4 == v6, format!("IPv4: {v4:?}, IPv6: {v6:?}"))?;
            reached.extend(v4);
        }
    }
    Ok(reached)
}

fn assert_all_cases_hold(name: &str, launch_flags: &[&str]) {
    let lab = Lab::bare(name, 2, 3);
    let ranges = "--ipalloc-range=10.32.0.0/16,fd57:1::/64";
    lab.launch(2, &[&[ranges], launch_flags].concat());
    lab.make_admin("host2");
    let addresses: Vec<_> = WORKLOADS.iter().map(|place| attach(&lab, place)).collect();
    lab.wait_for_ping("c1", "c4", PROPAGATION_TIMEOUT);
    let _servers = WORKLOADS.map(|place| lab.helper(place.name, &["ports-serve"]));

    let mut probers = Vec::new();
    for (place, own) in WORKLOADS.iter().zip(&addresses) {
        let mut task = vec!["ports-follow"];
        task.extend(addresses.iter().filter(|others| *others != own).flatten().map(String::as_str));
        probers.push(lab.helper(place.name, &task));
    }

    for (number, case) in cases(&addresses).iter().enumerate() {
        apply_policy(&lab, ["host1", "host2"][number % 2], &case.spec);
        let expected = case.expected();
        eventually(case.description, PROPAGATION_TIMEOUT, || {
            let reached = probe_all(&mut probers, &addresses)?;
            let difference: Vec<_> = reached.symmetric_difference(&expected).collect();
            ensure(difference.is_empty(), format!("{}: {difference:?}", case.spec))
        });
    }
    lab.ok("host1", &["weft", "policy", "remove", "p"]);
    eventually("all is open again", PROPAGATION_TIMEOUT, || {
        let reached = probe_all(&mut probers, &addresses)?.len();
        ensure(reached == 90, reached)
    });
}

#[test]
#[ignore = "needs root"]
fn each_documented_policy_case_holds_for_sealed_frames_and_within_a_host() {
    assert_all_cases_hold("policies", &[]);
}

#[test]
#[ignore = "needs root"]
fn each_documented_policy_case_holds_on_the_fast_datapath() {
    assert_all_cases_hold("policies-fast", &["--trusted-subnets", "198.18.0.0/16"]);
}
