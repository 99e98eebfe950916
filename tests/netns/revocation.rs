//! A host that knows the password is shut out for good, and the others lose nothing.

use std::process::Stdio;
use std::time::Duration;

use support::lab::{Lab, SOON};
use support::{Outcome, ensure, eventually};

const OLD: &str = "WEFT_PASSWORD=the-password-that-everybody-knows";
/// How long a host may take to find its way back.
const BACK: Duration = Duration::from_secs(30);

#[test]
fn a_revoked_host_stays_out_under_any_name_and_the_others_lose_no_ping() {
    let lab = Lab::bare("revocation", 4, 1);
    lab.ok("host1", &["env", OLD, "weft", "launch"]);
    for host in ["host2", "host3", "host4"] {
        lab.ok(host, &["env", OLD, "weft", "launch", "host1"]);
    }
    for n in 1..=4 {
        let (host, name) = (format!("host{n}"), format!("c{n}"));
        let target = format!("netns:{name}");
        lab.ok(&host, &["weft", "attach", "--name", &name, &target]);
    }
    lab.pings("c1", "c2", SOON);
    lab.pings("c4", "c2", SOON);
    let pings = "for n in $(seq 60); do weft lab ping c2 || echo lost; sleep 0.1; done";
    let mut pings = lab.command("c1", &["sh", "-c", pings]);
    let pings = pings.stdout(Stdio::piped()).spawn().unwrap();

    let nobody = lab.exec("host1", &["weft", "revoke", "host9"]);
    assert!(nobody.failure(4).contains("no peer is called"));
    let mistyped = lab.exec("host1", &["weft", "revoke", "02:00:00:00:00:99"]);
    assert!(mistyped.failure(4).contains("nobody was shut out"));
    let Outcome { code, stdout, stderr } = lab.exec("host1", &["weft", "revoke", "host4"]);
    assert_eq!(code, Some(0), "{stderr}");
    let new = stdout.trim().to_owned();
    assert_eq!(new.len(), 26, "{stdout}");
    assert!(stderr.contains("the 3 hosts that stay have the new password"), "{stderr}");
    // The command waits for what its own host knows.
    eventually("host2 knows that all have the new one alone", SOON, || {
        let listed = lab.ok("host2", &["weft", "password", "list"]);
        let by_all = listed.ends_with("accepted by 3 of 3 hosts\n");
        ensure(by_all && listed.lines().count() == 1, listed)
    });
    let printed = String::from_utf8(pings.wait_with_output().unwrap().stdout).unwrap();
    assert!(!printed.contains("lost"), "{printed}");

    // Not after a restart, and not as another host either.
    lab.ok("host4", &["weft", "stop"]);
    for reset in [false, true] {
        if reset {
            lab.ok("host4", &["weft", "reset", "--force"]);
        }
        lab.ok("host4", &["env", OLD, "weft", "launch", "host1", "host2", "host3"]);
        eventually("it is told why", SOON, || {
            let tried = lab.ok("host4", &["weft", "status", "connections"]);
            ensure(tried.contains("wrong password"), tried)
        });
        let peers = lab.ok("host4", &["weft", "status", "peers"]);
        assert!(!peers.contains("host1"), "{peers}");
        lab.ok("host4", &["weft", "stop"]);
    }

    // Those that stay come back with what they were launched with, or with the new one.
    let new = format!("WEFT_PASSWORD={new}");
    for password in [OLD, &new] {
        lab.ok("host2", &["weft", "stop"]);
        lab.ok("host2", &["env", password, "weft", "launch"]);
        lab.pings("c1", "c2", BACK);
    }
}

/// A lab whose hosts all know each other, own addresses, and have the policy `db`.
fn network(name: &str, hosts: u16) -> Lab {
    let lab = Lab::bare(name, hosts, 1);
    let all = || (1..=hosts).map(|n| (format!("host{n}"), format!("netns:c{n}")));
    for (host, _) in all() {
        launch(&lab, &host, OLD);
    }
    for (host, container) in all() {
        lab.ok(&host, &["weft", "attach", &container]);
    }
    apply(&lab, "host1", "db");
    for (host, _) in all() {
        has_policies(&lab, &host, &["db"]);
        eventually("all hosts are connected", SOON, || {
            let shown = lab.ok(&host, &["weft", "status", "connections"]);
            let others = usize::from(hosts - 1);
            ensure(shown.matches("established").count() == others, shown)
        });
    }
    lab
}

fn launch(lab: &Lab, host: &str, password: &str) {
    let init = "--ipalloc-init=consensus=2";
    lab.ok(host, &["env", password, "weft", "launch", init, "host1", "host3"]);
}

fn apply(lab: &Lab, host: &str, name: &str) {
    let spec = r#"{"podSelector": {"matchLabels": {"role": "db"}}}"#;
    let policy = format!(r#"{{"kind": "NetworkPolicy", "metadata": {{"name": "{name}"}}, "spec": {spec}}}"#);
    lab.ok(host, &["sh", "-c", "echo \"$0\" | weft policy apply -", &policy]);
}

#[track_caller]
fn has_policies(lab: &Lab, host: &str, names: &[&str]) {
    eventually(&format!("{host} has the policies {names:?}"), BACK, || {
        let listed = lab.ok(host, &["weft", "policy", "list"]);
        let found = listed.split_whitespace();
        let found = found.filter_map(|word| word.strip_prefix("default/"));
        ensure(found.eq(names.iter().copied()), &listed)
    });
}

/// Changes all that can be changed, on the revoked host3.
fn tamper(lab: &Lab) {
    lab.ok("host3", &["weft", "policy", "remove", "db"]);
    apply(lab, "host3", "foreign");
    let service = "weft service add foreign --port 80 --label a=b --address 10.47.0.1/12";
    lab.exec("host3", &["timeout", "2", "sh", "-c", service]);
    lab.ok("host3", &["weft", "password", "add"]);
}

/// Nothing that [`tamper`] did has reached these hosts.
#[track_caller]
fn is_untouched(lab: &Lab, hosts: &[&str], policies: &[&str]) {
    for host in hosts {
        has_policies(lab, host, policies);
        let services = lab.ok(host, &["weft", "service", "list"]);
        assert!(!services.contains("foreign"), "{host}: {services}");
        let passwords = lab.ok(host, &["weft", "password", "list"]);
        assert_eq!(passwords.lines().count(), 1, "{host}: {passwords}");
    }
}

#[test]
fn hosts_that_were_down_bring_back_their_own_changes_and_none_of_the_revoked_host() {
    let lab = network("missed", 5);
    let away = ["host4", "host5"];
    for host in away {
        lab.ok(host, &["weft", "stop"]);
    }
    let first = lab.report("host1").router.name.to_string();
    let new = lab.ok("host1", &["weft", "revoke", "host3"]);
    let new = new.trim();
    for host in away {
        launch(&lab, host, OLD);
    }
    apply(&lab, "host4", "own");
    has_policies(&lab, "host3", &["db", "own"]);
    lab.ok("host3", &["weft", "policy", "remove", "own"]);
    tamper(&lab);
    lab.ok("host3", &["weft", "attach", "net:10.50.0.0/16", "netns:c3"]);
    lab.ok("host3", &["weft", "rmpeer", &first]);
    let ipam = |host: &str| lab.ok(host, &["weft", "status", "ipam"]);
    for host in away {
        has_policies(&lab, host, &["foreign"]);
        eventually("it has the revoked host's ranges", SOON, || {
            let shown = ipam(host);
            ensure(shown.contains("10.50.0.0/16"), shown)
        });
    }

    for command in ["password add", "revoke host5"] {
        let hand_over = format!("echo $0 | weft {command} --password-file /dev/stdin");
        let said = lab.exec("host4", &["sh", "-c", &hand_over, new]).failure(1);
        assert!(said.contains("revocation") && said.contains("launch"), "{said}");
    }
    lab.ok("host3", &["weft", "revoke", "host5"]);

    // The two meet each other before they meet the network.
    let new = format!("WEFT_PASSWORD={new}");
    let signal_staying = |signal: &str| {
        for host in ["host1", "host2"] {
            let kill = format!("kill -{signal} {}", lab.router(host));
            lab.ok(host, &["sh", "-c", &kill]);
        }
    };
    for host in away {
        lab.ok(host, &["weft", "stop"]);
    }
    signal_staying("STOP");
    launch(&lab, "host4", &new);
    lab.ok("host5", &["env", &new, "weft", "launch", "--no-resume", "host4"]);
    apply(&lab, "host5", "later");
    has_policies(&lab, "host4", &["foreign", "later"]);
    signal_staying("CONT");

    let all = ["host4", "host5", "host1", "host2"];
    is_untouched(&lab, &all, &["db", "later", "own"]);
    for host in all {
        let shown = ipam(host);
        assert!(shown.contains(&first) && !shown.contains("10.50."), "{host}: {shown}");
    }
    let warnings = lab.report("host5").warnings.join("\n");
    assert!(warnings.contains("policy default/foreign"), "{warnings}");
    let address = lab.ok("host1", &["weft", "attach", "netns:c1"]);
    for container in ["c4", "c5"] {
        lab.pings(container, address.trim(), SOON);
    }

    // A mistyped password loses no other.
    for password in ["WEFT_PASSWORD=the-password-that-nobody-knows", OLD] {
        lab.ok("host4", &["weft", "stop"]);
        launch(&lab, "host4", password);
    }
    lab.pings("c4", address.trim(), BACK);
}

#[test]
fn a_host_that_hears_late_of_a_revocation_passes_nothing_on_and_the_password_is_printed() {
    let lab = network("late", 3);
    let lose = "add table inet late; add chain inet late in { type filter hook input priority 0; }; \
                add rule inet late in ip saddr 198.18.0.1 meta l4proto tcp drop";
    lab.ok("host2", &["nft", lose]);
    let revoke = ["timeout", "-s", "KILL", "2", "weft", "revoke", "host3"];
    assert_eq!(lab.exec("host1", &revoke).stdout.trim().len(), 26);
    tamper(&lab);
    has_policies(&lab, "host2", &["foreign"]);
    apply(&lab, "host2", "own");
    lab.ok("host2", &["nft", "delete table inet late"]);
    is_untouched(&lab, &["host2", "host1"], &["db", "own"]);
}

#[test]
fn no_change_is_lost_when_all_hosts_are_launched_with_a_new_password() {
    let lab = network("relaunched", 3);
    lab.ok("host1", &["weft", "stop"]);
    apply(&lab, "host2", "late");
    has_policies(&lab, "host3", &["db", "late"]);
    for host in ["host2", "host3"] {
        lab.ok(host, &["weft", "stop"]);
    }
    for host in ["host1", "host3"] {
        launch(&lab, host, "WEFT_PASSWORD=the-password-that-comes-next");
    }
    has_policies(&lab, "host1", &["db", "late"]);
}
