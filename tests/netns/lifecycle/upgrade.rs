//! Hosts are upgraded one by one as `docs/reference/install.md` describes, and downgraded again, under traffic.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::programs::{built, last_release};
use support::{Helper, ensure, eventually};

use crate::admission::joining::{PASSWORD, launch_release};
use crate::load::{HOSTS, Load};

#[test]
#[ignore = "needs root"]
fn the_version_includes_the_commit_when_built_from_a_git_clone() {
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

/// A new router waits for the lock, and must then find the TAP free.
#[test]
#[ignore = "needs root"]
fn a_router_that_is_slow_to_exit_keeps_its_state_locked_as_long_as_its_tap() {
    let lab = Lab::up("slow-exit", 1, 1, &["--threads", "2"]);
    lab.delay_calls("host1", "exit_group", Duration::from_secs(2));
    let stop = "weft stop && flock /var/lib/weft/lock ip link show weft-tap";
    let tap = lab.ok("host1", &["sh", "-c", stop]);
    assert!(!tap.contains("LOWER_UP"), "{tap}");
}

fn upgrade_and_downgrade(release: &str) {
    let lab = Lab::bare("upgrade", HOSTS, 1);
    launch_release(&lab, release, HOSTS);
    let load = Load::start(&lab, release);
    for program in [built(), release] {
        for n in 1..=HOSTS {
            let host = format!("host{n}");
            lab.ok(&host, &[program, "stop"]);
            // The last host's TAP changes between one queue and several.
            let threads = format!("WEFT_THREADS={}", if n == HOSTS { 2 } else { 1 });
            lab.ok(&host, &["env", &threads, PASSWORD, program, "launch", "host1", "host2"]);
            eventually("all its connections are established", PROPAGATION_TIMEOUT * 2, || {
                let shown = lab.ok(&host, &[program, "status", "connections"]);
                let established = shown.matches("established").count();
                ensure(established == usize::from(HOSTS - 1), shown)
            });
        }
    }
    load.stop_and_verify();
}

/// The manifest of a policy that lets only `role=client` reach `app=web`.
const POLICY: &str = r#"{"kind": "NetworkPolicy", "metadata": {"name": "web"}, "spec": {"podSelector": {"matchLabels": {"app": "web"}}, "ingress": [{"from": [{"podSelector": {"matchLabels": {"role": "client"}}}]}]}}"#;
/// An address of host4, which has no router: containers reach it only through the gateway.
const OFFICE: &str = "10.9.0.1";

#[test]
#[ignore = "needs root and the last release"]
fn objects_and_their_connections_outlast_an_upgrade() {
    let release = last_release();
    let lab = Lab::bare("upgrade-objects", 4, 1);
    let run_with =
        |host: &str, program: &str, script: &str| lab.ok(host, &["sh", "-ec", &script.replace("weft", program)]);
    let launch = "WEFT_PASSWORD=the-password-of-the-first-day weft launch host1 host2";
    let hosts = ["host1", "host2", "host3"];
    lab.ok("host4", &["ip", "addr", "add", OFFICE, "dev", "lo"]);
    for host in hosts {
        run_with(host, &release, "ip route add 10.9.0.0/16 via 198.18.0.4");
        run_with(host, &release, launch);
    }
    run_with("host1", &release, "weft attach --label role=client netns:c1");
    run_with("host2", &release, "weft attach --label app=web netns:c2");
    run_with("host3", &release, "weft attach netns:c3");
    let add = format!(
        "echo '{POLICY}' | weft policy apply -
        weft service add web --port 8080 --port 7000 --label app=web
        weft gateway add office --to 10.9.0.0/16 --host host3
        weft password add"
    );
    run_with("host1", &release, &add);
    let _servers = [
        lab.helper("c2", &["service-serve"]),
        lab.helper("c2", &["world-serve", "7000"]),
        lab.helper("host4", &["world-serve", "7000"]),
    ];

    let list = "for kind in policy service gateway password; do weft $kind list; done | sed 's/ for [^ ]*s / /'";
    let objects = eventually("all is in force", PROPAGATION_TIMEOUT, || {
        let listed = run_with("host1", &release, list);
        let expected = ["1 address", "1 container", "host3  3 containers", "3 of 3", "3 of 3"];
        let lines = listed.lines().zip(expected).filter(|(line, text)| line.contains(text));
        ensure(lines.count() == expected.len(), &listed).map(|()| listed)
    });
    let web = run_with("host1", &release, "weft dns-lookup web");
    let web = web.trim();
    let to = format!("{web}:8080");
    let check_served = |client: &str| {
        let answer = lab.task(client, &["service-call", &to, "1"]).remove(0);
        ensure(answer.starts_with("10."), answer)
    };
    eventually("the service answers", PROPAGATION_TIMEOUT, || check_served("c1"));
    lab.wait_for_ping("c1", OFFICE, PROPAGATION_TIMEOUT);
    let connections = [web, OFFICE].map(|to| lab.helper("c1", &["world-stay", to, "7000"]));

    for (upgraded, host) in hosts.into_iter().enumerate() {
        run_with(host, built(), &format!("weft stop; {launch}"));
        for (n, other) in hosts.into_iter().enumerate() {
            let program = if n <= upgraded { built() } else { &release };
            eventually(&format!("{other} has all after {host}"), PROPAGATION_TIMEOUT * 2, || {
                let listed = run_with(other, program, list);
                ensure(listed == objects, format!("{listed}is not\n{objects}"))
            });
        }
        eventually("the service answers", PROPAGATION_TIMEOUT, || check_served("c1"));
        lab.wait_for_ping("c1", OFFICE, PROPAGATION_TIMEOUT);
        assert!(check_served("c3").is_err(), "the policy is gone after {host}");
    }
    assert_eq!(connections.map(Helper::end), [["alive"], ["alive"]]);
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root and the last release"]
    fn hosts_are_upgraded_and_downgraded_one_by_one_under_traffic() {
        upgrade_and_downgrade(&last_release());
    }
}
