//! Hosts are upgraded one after the other, as `docs/install.md` says, and taken back again, under traffic.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use support::lab::{Lab, SOON};
use support::programs::{built, predecessors};
use support::{Helper, ensure, eventually, run};

use super::load::{HOSTS, Load};

#[test]
fn the_version_names_the_commit_of_a_clone() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let head = Command::new("git").current_dir(root).args(["rev-parse", "--short=8", "HEAD"]).output();
    let mut expected = concat!("weft ", env!("CARGO_PKG_VERSION")).to_owned();
    match head {
        Ok(head) if head.status.success() && root.join(".git").exists() => {
            let commit = String::from_utf8(head.stdout).unwrap();
            expected += &format!(" (commit {})", commit.trim());
        }
        Ok(_) | Err(_) => {}
    }
    let lab = Lab::bare("version", 1, 0);
    assert_eq!(lab.ok("host1", &["weft", "version"]).trim_end(), expected);
}

/// Release 0.1.0 does not wait for a TAP with several queues that is still in use. It does wait for the lock.
#[test]
fn a_router_that_is_slow_to_exit_keeps_its_state_locked_as_long_as_its_tap() {
    let lab = Lab::up("slow-exit", 1, 1, &["--threads", "2"]);
    lab.delay_calls("host1", "exit_group", Duration::from_secs(2));
    let stop = "weft stop && flock /var/lib/weft/lock ip link show weft-tap";
    let tap = lab.ok("host1", &["sh", "-c", stop]);
    assert!(!tap.contains("LOWER_UP"), "{tap}");
}

#[test]
fn hosts_are_upgraded_and_taken_back_one_by_one_under_traffic() {
    for before in predecessors() {
        println!("from and to {before}");
        upgrade_and_take_back(&before);
    }
}

fn upgrade_and_take_back(before: &str) {
    let lab = Lab::bare("upgrade", HOSTS, 1);
    for n in 1..=HOSTS {
        lab.ok(&format!("host{n}"), &[before, "launch", "host1", "host2"]);
    }
    let load = Load::start(&lab, before);
    for program in [built(), before] {
        for n in 1..=HOSTS {
            let host = format!("host{n}");
            lab.ok(&host, &[program, "stop"]);
            // The last host's TAP changes between one queue and several.
            let threads = format!("WEFT_THREADS={}", if n == HOSTS { 2 } else { 1 });
            if n == HOSTS && program != built() {
                // As CHANGELOG.md says: now and then release 0.1.0 fails to replace it.
                lab.ok(&host, &["ip", "link", "delete", "weft-tap"]);
            }
            lab.ok(&host, &["env", &threads, program, "launch", "host1", "host2"]);
            eventually("all its connections are established", SOON * 2, || {
                let shown = lab.ok(&host, &[program, "status", "connections"]);
                let there = shown.matches("established").count();
                ensure(there == usize::from(HOSTS - 1), shown)
            });
        }
    }
    load.ends_unharmed();
}

/// The manifest of a policy that lets only `role=client` reach `app=web`.
const POLICY: &str = r#"{"kind": "NetworkPolicy", "metadata": {"name": "web"}, "spec": {"podSelector": {"matchLabels": {"app": "web"}}, "ingress": [{"from": [{"podSelector": {"matchLabels": {"role": "client"}}}]}]}}"#;
/// An address of host4, which has no router: containers reach it only through the gateway.
const OFFICE: &str = "10.9.0.1";

#[test]
fn objects_and_their_connections_outlast_an_upgrade() {
    let mut programs = predecessors();
    programs.retain(|program| run(Command::new(program).args(["service", "--help"])).code == Some(0));
    assert!(!programs.is_empty(), "WEFT_RELEASED names no release that has objects");
    for before in programs {
        println!("from {before}");
        upgrade_with_objects(before);
    }
}

fn upgrade_with_objects(before: String) {
    let lab = Lab::bare("upgrade-objects", 4, 1);
    let script =
        |host: &str, program: &str, script: &str| lab.ok(host, &["sh", "-ec", &script.replace("weft", program)]);
    let launch = "WEFT_PASSWORD=the-password-of-the-first-day weft launch host1 host2";
    let hosts = ["host1", "host2", "host3"];
    lab.ok("host4", &["ip", "addr", "add", OFFICE, "dev", "lo"]);
    for host in hosts {
        script(host, &before, "ip route add 10.9.0.0/16 via 198.18.0.4");
        script(host, &before, launch);
    }
    script("host1", &before, "weft attach --label role=client netns:c1");
    script("host2", &before, "weft attach --label app=web netns:c2");
    script("host3", &before, "weft attach netns:c3");
    let add = format!(
        "echo '{POLICY}' | weft policy apply -
        weft service add web --port 8080 --port 7000 --label app=web
        weft gateway add office --to 10.9.0.0/16 --host host3
        weft password add"
    );
    script("host1", &before, &add);
    let _servers = [
        lab.helper("c2", &["service-serve"]),
        lab.helper("c2", &["world-serve", "7000"]),
        lab.helper("host4", &["world-serve", "7000"]),
    ];

    let list = "for kind in policy service gateway password; do weft $kind list; done | sed 's/ for [^ ]*s / /'";
    let objects = eventually("all is in force", SOON, || {
        let listed = script("host1", &before, list);
        let signs = ["1 address", "1 container", "host3  3 containers", "3 of 3", "3 of 3"];
        let lines = listed.lines().zip(signs).filter(|(line, sign)| line.contains(sign));
        ensure(lines.count() == signs.len(), &listed).map(|()| listed)
    });
    let web = script("host1", &before, "weft dns-lookup web");
    let (web, to) = (web.trim(), format!("{}:8080", web.trim()));
    let is_served = |client: &str| {
        let answer = lab.task(client, &["service-call", &to, "1"]).remove(0);
        ensure(answer.starts_with("10."), answer)
    };
    eventually("the service answers", SOON, || is_served("c1"));
    lab.pings("c1", OFFICE, SOON);
    let connections = [web, OFFICE].map(|to| lab.helper("c1", &["world-stay", to, "7000"]));

    for (upgraded, host) in hosts.into_iter().enumerate() {
        script(host, built(), &format!("weft stop; {launch}"));
        for (n, other) in hosts.into_iter().enumerate() {
            let program = if n <= upgraded { built() } else { &before };
            eventually(&format!("{other} has all after {host}"), SOON * 2, || {
                let listed = script(other, program, list);
                ensure(listed == objects, format!("{listed}is not\n{objects}"))
            });
        }
        eventually("the service answers", SOON, || is_served("c1"));
        lab.pings("c1", OFFICE, SOON);
        assert!(is_served("c3").is_err(), "the policy is gone after {host}");
    }
    assert_eq!(connections.map(Helper::end), [["alive"], ["alive"]]);
}
