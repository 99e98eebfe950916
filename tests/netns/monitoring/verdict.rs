//! Ordinary breakages, one at a time. `weft check`, `weft status`, the page and the metrics give each the same code, and
//! all are well again after its remedy.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;
use support::lab::{Lab, metrics};
use support::{ensure, eventually};
use weft_api::monitoring::Problem;

const DETECTION_TIMEOUT: Duration = Duration::from_secs(90);
/// A line that listens on the ports 80 and 5432 in the background.
pub(crate) const LISTEN: &str = "setsid -f /usr/bin/python3 -c 'import socket, time
kept = [socket.create_server((str(), port)) for port in (80, 5432)]; time.sleep(3600)' >/dev/null 2>&1";
/// Defines the shell function that makes the LAN drop the matching packets.
const CUT: &str = "cut() {
    nft add table bridge cut
    nft 'add chain bridge cut forward { type filter hook forward priority 0; }'
    nft add rule bridge cut forward $* drop
}";

/// A breakage. Each step is a node of the lab, a colon and a script.
struct Breakage {
    steps: &'static [&'static str],
    seen_on: &'static str,
    code: &'static str,
    /// The words of the problem that lead to the `remedy`.
    advice: &'static str,
    remedy: &'static [&'static str],
}

#[test]
#[ignore = "needs root"]
fn breakages_of_hosts_get_one_verdict() {
    let breakages = [
        Breakage {
            steps: &["host3: weft stop"],
            seen_on: "host1",
            code: "host_down",
            advice: "is weft running on it",
            remedy: &["host3: weft launch"],
        },
        Breakage {
            steps: &["host3: kill -9 $(cat /run/weft/weft.pid)"],
            seen_on: "host2",
            code: "host_down",
            advice: "is weft running on it",
            remedy: &["host3: weft launch"],
        },
        Breakage {
            steps: &["host3: weft restart --mtu 1200"],
            seen_on: "host1",
            code: "mtu_differs",
            advice: "give all the same",
            remedy: &["host3: weft restart --mtu 1376"],
        },
        Breakage {
            steps: &["host3: weft restart --dns-domain other.local"],
            seen_on: "host1",
            code: "resolver",
            advice: "the same --dns-domain",
            remedy: &["host3: weft restart --dns-domain weft.local"],
        },
        Breakage {
            steps: &["host1: weft host revoke host3"],
            seen_on: "host3",
            code: "invalid_certificate",
            advice: "weft host revoke --undo",
            remedy: &["host1: weft host revoke --undo host3"],
        },
        Breakage {
            steps: &["host3: weft stop"],
            seen_on: "host2",
            code: "host_down",
            advice: "run on host1: weft host revoke host3",
            remedy: &["host1: weft host revoke host3"],
        },
    ];
    try_each(&Lab::up("verdict-hosts", 3, 1, &[]), &breakages);
}

#[test]
#[ignore = "needs root"]
fn breakages_of_links_get_one_verdict() {
    let breakages = [
        Breakage {
            steps: &["lan: cut udp dport 6783"],
            seen_on: "host1",
            code: "udp_blocked",
            advice: "UDP port 6783",
            remedy: &["lan: nft delete table bridge cut"],
        },
        Breakage {
            steps: &["lan: cut meta l4proto { tcp, udp }"],
            seen_on: "host1",
            code: "host_down",
            advice: "does its firewall let TCP and UDP port 6783 in",
            remedy: &["lan: nft delete table bridge cut"],
        },
        Breakage {
            steps: &["host1: weft host connect 198.18.0.2:7000"],
            seen_on: "host1",
            code: "port_closed",
            advice: "weft host forget",
            remedy: &["host1: weft host forget 198.18.0.2:7000"],
        },
        Breakage {
            steps: &["host1: weft host connect nowhere.invalid"],
            seen_on: "host1",
            code: "unresolved",
            advice: "weft host forget",
            remedy: &["host1: weft host forget nowhere.invalid"],
        },
        Breakage {
            steps: &["host2: weft settings set advertise-address localhost"],
            seen_on: "host2",
            code: "unresolved",
            advice: "--advertise-address",
            remedy: &["host2: weft settings unset advertise-address"],
        },
        Breakage {
            steps: &["host1: ip route add 10.33.0.0/16 dev eth0"],
            seen_on: "host1",
            code: "kernel",
            advice: "10.33.0.0/16",
            remedy: &["host1: ip route del 10.33.0.0/16"],
        },
    ];
    try_each(&Lab::up("verdict-links", 2, 1, &[]), &breakages);
}

#[test]
#[ignore = "needs root"]
fn breakages_of_services_get_one_verdict() {
    let breakages = [
        Breakage {
            steps: &["host1: weft service add web --port 80 --label app=web --publish 8000:80"],
            seen_on: "host2",
            code: "service",
            advice: "start or undrain a backend",
            remedy: &["host2: weft attach --label app=web netns:c2"],
        },
        Breakage {
            steps: &["host2: weft service drain c2"],
            seen_on: "host1",
            code: "service",
            advice: "undrain a backend",
            remedy: &["host2: weft service undrain c2"],
        },
        Breakage {
            steps: &["host1: echo '{ metadata: { name: shut }, spec: {} }' | weft policy apply -"],
            seen_on: "host2",
            code: "service",
            advice: "the policy default/shut",
            remedy: &["host1: weft policy remove shut"],
        },
        Breakage {
            steps: &["host1: weft service add web --port 80 --label app=web --publish 8000:80 --publish-host typo"],
            seen_on: "host2",
            code: "service",
            advice: "typo",
            remedy: &["host1: weft service add web --port 80 --label app=web"],
        },
        Breakage {
            steps: &["host2: weft detach netns:c2"],
            seen_on: "host1",
            code: "service",
            advice: "remove the service",
            remedy: &["host1: weft service remove web"],
        },
        Breakage {
            steps: &["host2: weft attach --label weft.service=db netns:c2"],
            seen_on: "host2",
            code: "service",
            advice: "give them weft.service.ports",
            remedy: &["host2: weft attach --label weft.service=db --label weft.service.ports=5432 netns:c2"],
        },
        Breakage {
            steps: &["host1: weft dns add netns:c1 --name db"],
            seen_on: "host1",
            code: "shared_name",
            advice: "rename one",
            remedy: &["host1: weft dns remove netns:c1 --name db"],
        },
        Breakage {
            steps: &["host1: weft gateway add out --to 198.18.0.0/24 --host typo"],
            seen_on: "host2",
            code: "gateway",
            advice: "typo",
            remedy: &["host1: weft gateway add out --to 198.18.0.0/24 --host host1"],
        },
        Breakage {
            steps: &["host1: weft gateway add out --to 198.18.0.0/24 --host host1 --interface eth7"],
            seen_on: "host1",
            code: "gateway",
            advice: "eth7",
            remedy: &["host1: weft gateway add out --to 198.18.0.0/24 --host host1 --interface eth0"],
        },
    ];
    let lab = Lab::up("verdict-services", 2, 1, &[]);
    lab.sh("c2", LISTEN);
    try_each(&lab, &breakages);
}

#[test]
#[ignore = "needs root"]
fn breakages_of_addresses_and_files_get_one_verdict() {
    let breakages = [
        Breakage {
            steps: &["host1: for n in 1 2 3 4 5 6; do ip netns add n$n; weft attach net:10.33.0.0/29 netns:n$n; done"],
            seen_on: "host1",
            code: "range_full",
            advice: "detach some",
            remedy: &["host1: weft detach net:10.33.0.0/29 netns:n6"],
        },
        Breakage {
            steps: &["host1: weft attach 192.168.7.7/24 netns:c1", "host2: weft attach 192.168.7.7/24 netns:c2"],
            seen_on: "host1",
            code: "claim_refused",
            advice: "detach one of them",
            remedy: &["host2: weft detach 192.168.7.7/24 netns:c2"],
        },
        Breakage {
            steps: &["host1: weft admin scope host2 edge", "host2: weft attach --label weft.namespace=shop netns:c2"],
            seen_on: "host2",
            code: "outside_scope",
            advice: "weft admin scope host2",
            remedy: &["host1: weft admin scope host2 edge,shop"],
        },
        Breakage {
            steps: &[
                "host1: touch /run/weft.toml; WEFT_CONFIG=/run/weft.toml weft restart; echo 'mtu = big' >/run/weft.toml",
            ],
            seen_on: "host1",
            code: "settings_file",
            advice: "/run/weft.toml",
            remedy: &["host1: echo >/run/weft.toml"],
        },
        Breakage {
            steps: &[
                "host1: weft stop; mkdir /run/s; mount -t tmpfs -o size=512k none /run/s; cp -a /var/lib/weft /run/s",
                "host1: weft launch --state-dir /run/s/weft",
                "host1: cat /dev/zero >/run/s/full || timeout 2 weft dns add 192.0.2.7 --name printer || true",
            ],
            seen_on: "host1",
            code: "state_unwritable",
            advice: "No space left",
            remedy: &["host1: rm /run/s/full"],
        },
    ];
    try_each(&Lab::up("verdict-addresses", 2, 1, &[]), &breakages);
}

fn try_each(lab: &Lab, breakages: &[Breakage]) {
    for Breakage { steps, seen_on, code, advice, remedy } in breakages {
        carry_out(lab, steps);
        eventually(&format!("{steps:?} is one problem"), DETECTION_TIMEOUT, || {
            let problems = verdict(lab, seen_on)?;
            let is_named = matches!(&problems[..], [only] if only.code == *code && only.problem.contains(advice) && only.since.is_some());
            ensure(is_named, format!("{problems:?}"))
        });
        carry_out(lab, remedy);
        eventually(&format!("all is well after {remedy:?}"), DETECTION_TIMEOUT, || {
            let problems = verdict(lab, seen_on)?;
            ensure(problems.is_empty(), format!("{problems:?}"))
        });
    }
}

fn carry_out(lab: &Lab, steps: &[&str]) {
    for step in steps {
        let (node, script) = step.split_once(": ").unwrap();
        lab.sh(node, &format!("{CUT}\n{script}"));
    }
}

/// Returns a host's problems, if all ways to see them agree.
fn verdict(lab: &Lab, host: &str) -> Result<Vec<Problem>, String> {
    let check = lab.exec(host, &["weft", "--json", "check"]);
    let found = problems_in(&check.stdout, "findings");
    let status = problems_in(&lab.sh(host, "weft --json status"), "problems");
    let page = problems_in(&lab.task(host, &["http-get", "127.0.0.1:6782", "/status/brief"]).concat(), "problems");
    let metrics = metrics(lab, host);
    let counted: BTreeSet<&str> =
        metrics.keys().filter_map(|key| key.strip_circumfix("weft_problems{code=\"", "\"}")).collect();
    for list in [&found, &status, &page] {
        ensure(
            list.iter().map(|problem| problem.code.as_str()).collect::<BTreeSet<_>>() == counted,
            format!("{list:?} against {counted:?}"),
        )?;
    }
    let is_well = status.is_empty();
    ensure((check.code == Some(0)) == is_well && (metrics["weft_warnings"] == 0) == is_well, format!("{check:?}"))?;
    Ok(status)
}

fn problems_in(json: &str, key: &str) -> Vec<Problem> {
    serde_json::from_value(json.parse::<Value>().unwrap()[key].take()).unwrap()
}
