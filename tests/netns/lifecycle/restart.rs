//! A router may crash at any moment: the containers of its host keep running, and the next run resumes from its state.

use std::thread;
use std::time::{Duration, Instant};

use support::lab::{Lab, PROPAGATION_TIMEOUT, connections};
use support::{ensure, eventually};

/// The longest allowed time from the relaunch of a router until pings by name work in all directions.
const RECOVERY_LIMIT: Duration = Duration::from_secs(5);

#[test]
#[ignore = "needs root"]
fn a_router_is_launched_once_and_resumes_unless_told_otherwise() {
    let lab = Lab::up("resume", 2, 1, &[]);
    let stderr = lab.exec("host2", &["weft", "launch"]).failure(3);
    assert_eq!(stderr.trim().lines().count(), 1, "{stderr}");
    assert!(stderr.contains("already"), "{stderr}");

    let name = lab.report("host2").router.name;
    lab.ok("host2", &["weft", "stop"]);
    let status = lab.exec("host2", &["weft", "status"]);
    assert_ne!(status.code, Some(0), "{status:?}");
    lab.ok("host2", &["weft", "launch"]);
    lab.wait_for_ping("c2", "c1", PROPAGATION_TIMEOUT);
    lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
    let report = lab.report("host2");
    assert_eq!(report.router.name, name);
    assert_eq!(report.router.targets, ["198.18.0.1:6783"]);
    assert_eq!(connections(&report, "host1").len(), 1);

    lab.ok("host2", &["weft", "stop"]);
    lab.ok("host2", &["weft", "launch", "--no-resume"]);
    assert_eq!(lab.report("host2").router.targets, [] as [&str; 0]);
}

#[test]
#[ignore = "needs root"]
fn a_launch_names_the_flags_of_the_last_launch_that_it_lacks() {
    let lab = Lab::bare("forgetful", 1, 0);
    let range = ["--ipalloc-range", "10.40.0.0/16"];
    let launch = |flags: &[&str]| {
        let stderr = lab.exec("host1", &[&["weft", "launch"], flags].concat()).stderr;
        lab.ok("host1", &["weft", "stop"]);
        stderr
    };
    assert!(!launch(&range).contains("last time"));
    assert!(!launch(&range).contains("last time"));
    let stderr = launch(&[]);
    assert!(stderr.contains("--ipalloc-range 10.40.0.0/16"), "{stderr}");
    assert!(!launch(&[]).contains("last time"));
}

#[test]
#[ignore = "needs root"]
fn a_launch_waits_briefly_for_the_state_lock_of_an_exiting_router() {
    let lab = Lab::up("busy", 2, 1, &[]);
    lab.crash("host2");
    // Another process holds the state lock for a second, as an exiting router may.
    let launch = "exec 9>/var/lib/weft/lock; flock 9; sleep 1 & exec 9>&-; exec weft launch";
    lab.ok("host2", &["sh", "-c", launch]);
    lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);

    // A process that holds the lock for longer is taken for a running router.
    lab.crash("host2");
    let launch = "exec 9>/var/lib/weft/lock; flock 9; sleep 8 & exec 9>&-; exec weft launch";
    let stderr = lab.exec("host2", &["sh", "-c", launch]).failure(3);
    assert!(stderr.contains("already"), "{stderr}");
}

#[test]
#[ignore = "needs root"]
fn containers_move_to_the_new_bridge_when_it_is_renamed() {
    let lab = Lab::up("renamed", 2, 1, &[]);
    lab.ok("host2", &["weft", "stop"]);
    let names = ["--bridge", "other", "--tap", "other-tap"];
    lab.ok("host2", &[&["weft", "launch"], names.as_slice(), &["host1"]].concat());
    lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
}

#[test]
#[ignore = "needs root"]
fn every_process_is_called_weft_however_it_was_started() {
    let lab = Lab::bare("names", 1, 0);
    // All processes of the host that run this program, the lab's own included.
    let list = r#"for process in /proc/[0-9]*; do
            if [ $process/exe -ef "$(command -v weft)" ] && [ $process/ns/net -ef /proc/self/ns/net ]; then
                echo "$(cat $process/comm): $(tr '\0' ' ' <$process/cmdline)"
            fi
        done 2>/dev/null | grep -v '^:'"#;
    for start in [
        "mkdir -p /run/docker; touch $WEFT_DOCKER_SOCKET; weft launch",
        "weft restart",
        "weft restart --password=the-password-of-this-lab",
        "weft stop; ln -s $(command -v weft) /run/other; /run/other launch --no-resume",
    ] {
        let script = format!("export WEFT_NO_PLUGIN=false WEFT_DOCKER_SOCKET=/run/no-docker.sock; {start}");
        lab.ok("host1", &["sh", "-ec", &script]);
        let processes = eventually("the plugin and the proxy run", PROPAGATION_TIMEOUT, || {
            let processes = lab.ok("host1", &["sh", "-c", list]);
            let roles = [" launch", " plugin", " proxy"];
            let all_run = roles.iter().all(|role| processes.contains(role));
            // A new process keeps the name that the kernel gave it until it renames itself at its start.
            let are_named = processes.lines().all(|line| line.starts_with("weft: "));
            ensure(all_run && are_named, &processes).map(|()| processes)
        });
        let router = format!("/proc/{}/comm", lab.router_pid("host1"));
        assert_eq!(lab.ok("host1", &["cat", &router]), "weft\n", "{processes}");
    }
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn local_traffic_survives_a_router_crash_and_a_relaunch_restores_the_rest() {
        let lab = Lab::up("crash", 3, 2, &[]);
        let addresses = lab.ok("host2", &["weft", "ps"]);
        let names = lab.ok("host1", &["weft", "status", "dns"]);
        let targets = lab.report("host2").router.targets;
        assert_eq!(targets, ["198.18.0.1:6783"]);
        // c3 and c4 are on host2. They ping by address, because the resolver dies with the router.
        let c4 = lab.ok("host2", &["weft", "dns-lookup", "c4"]);
        let mut answered = 0;
        lab.crash("host2");
        for _ in 0..20 {
            answered += u32::from(lab.ping("c3", c4.trim()).is_ok());
            thread::sleep(Duration::from_millis(50));
        }
        assert_eq!(answered, 20, "pings on the host whose router is dead");

        let relaunched = Instant::now();
        lab.ok("host2", &["weft", "launch"]);
        for (from, to) in [("c3", "c1"), ("c5", "c4"), ("c1", "c3")] {
            lab.wait_for_ping(from, to, PROPAGATION_TIMEOUT);
        }
        let took = relaunched.elapsed();
        assert!(took < RECOVERY_LIMIT, "cross-host pings returned after {took:?}");
        assert_eq!(lab.ok("host2", &["weft", "ps"]), addresses);
        assert_eq!(lab.report("host2").router.targets, targets);
        eventually("host1 has the same names again", PROPAGATION_TIMEOUT, || {
            let found = lab.ok("host1", &["weft", "status", "dns"]);
            ensure(found == names, format!("{found}\ninstead of\n{names}"))
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn names_of_a_host_keep_resolving_while_its_router_restarts_within_seconds() {
        let lab = Lab::up("blink", 3, 1, &[]);
        let lookup = || lab.ok("host1", &["weft", "dns-lookup", "c2"]);
        let address = lookup();
        lab.crash("host2");
        let crashed = Instant::now();
        while crashed.elapsed() < Duration::from_secs(3) {
            assert_eq!(lookup(), address, "while it is away");
        }
        lab.ok("host2", &["weft", "launch"]);
        let launched = Instant::now();
        while launched.elapsed() < Duration::from_secs(10) {
            assert_eq!(lookup(), address, "when it is back");
        }
        lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);

        // The names expire after the grace period, and return when the router is relaunched.
        lab.ok("host2", &["weft", "stop"]);
        eventually("the name is gone", PROPAGATION_TIMEOUT * 2, || {
            let found = lab.exec("host1", &["weft", "dns-lookup", "c2"]);
            ensure(found.code == Some(4), format!("{found:?}"))
        });
        lab.ok("host2", &["weft", "launch", "host1"]);
        let launched = Instant::now();
        eventually("the name is back", PROPAGATION_TIMEOUT, || {
            let found = lab.exec("host1", &["weft", "dns-lookup", "c2"]);
            ensure(found.stdout == address, format!("{found:?}"))
        });
        println!("names were back after {:?}", launched.elapsed());
    }
}
