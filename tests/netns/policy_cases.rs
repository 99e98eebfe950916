//! Each case of the API's documentation, as the kernel carries it out for plain containers: who reaches whom, at which port,
//! by either family, sealed and by the fast datapath.

use std::collections::BTreeSet;

use support::lab::{Lab, SOON};
use support::policy_cases::{PLACES, Place, cases};
use support::{Helper, ensure, eventually};

use super::policies::apply;

/// Puts a container on the network, with the labels of a place; its addresses of either family.
fn attach(lab: &Lab, place: &Place) -> Vec<String> {
    let Place { name, host, namespace, role } = place;
    let attach = format!(
        "weft attach --name {name} --label role={role} --label weft.namespace={namespace} --label weft.ports=web=7001 netns:{name}"
    );
    let words: Vec<&str> = attach.split(' ').collect();
    let printed = lab.ok(&format!("host{host}"), &words);
    printed.split_whitespace().map(str::to_owned).collect()
}

/// Who reaches whom: `c1 c3 tcp 7001`, if both families agree.
fn reached(asking: &mut [Helper], addresses: &[Vec<String>]) -> Result<BTreeSet<String>, String> {
    asking.iter_mut().for_each(Helper::go_on);
    let mut reached = BTreeSet::new();
    for (from, helper) in PLACES.iter().zip(asking) {
        let answers = helper.lines_until("done");
        for (to, addresses) in PLACES.iter().zip(addresses) {
            let of = |addr: &String| -> BTreeSet<String> {
                let ports = answers.iter().filter_map(|line| line.strip_prefix(addr)?.strip_prefix(' '));
                ports.map(|port| format!("{} {} {port}", from.name, to.name)).collect()
            };
            let [v4, v6] = [of(&addresses[0]), of(&addresses[1])];
            ensure(v4 == v6, format!("IPv4: {v4:?}, IPv6: {v6:?}"))?;
            reached.extend(v4);
        }
    }
    Ok(reached)
}

fn all_hold(name: &str, more: &[&str]) {
    let lab = Lab::bare(name, 2, 3);
    let ranges = "--ipalloc-range=10.32.0.0/16,fd57:1::/64";
    lab.ok("host1", &[&["weft", "launch", ranges], more].concat());
    let second = ["weft", "launch", ranges, "host1"];
    lab.ok("host2", &[&second, more].concat());
    let addresses: Vec<_> = PLACES.iter().map(|place| attach(&lab, place)).collect();
    lab.pings("c1", "c4", SOON);
    let _servers = PLACES.map(|place| lab.helper(place.name, &["ports-serve"]));
    let mut asking: Vec<Helper> = { PLACES.iter().zip(&addresses) }
        .map(|(place, own)| {
            let others = addresses.iter().filter(|others| *others != own).flatten();
            let task = ["ports-follow"].into_iter();
            let task: Vec<&str> = task.chain(others.map(String::as_str)).collect();
            lab.helper(place.name, &task)
        })
        .collect();
    for (number, case) in cases(&addresses).iter().enumerate() {
        apply(&lab, ["host1", "host2"][number % 2], &case.spec);
        let expected = case.expected();
        eventually(case.words, SOON, || {
            let reached = reached(&mut asking, &addresses)?;
            let differs: Vec<_> = reached.symmetric_difference(&expected).collect();
            ensure(differs.is_empty(), format!("{}: {differs:?}", case.spec))
        });
    }
    lab.ok("host1", &["weft", "policy", "remove", "p"]);
    eventually("all is open again", SOON, || {
        let reached = reached(&mut asking, &addresses)?.len();
        ensure(reached == 90, reached)
    });
}

#[test]
fn each_case_holds_for_sealed_frames_and_within_a_host() {
    all_hold("policies", &[]);
}

#[test]
fn each_case_holds_for_frames_that_the_kernel_carries() {
    all_hold("policies-fast", &["--trusted-subnets", "198.18.0.0/16"]);
}
