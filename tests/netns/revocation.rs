//! A host that knows the password is shut out for good, and the others lose nothing.

use std::process::Stdio;
use std::time::Duration;

use super::support::{Lab, Outcome, SOON, ensure, eventually, possible};

const OLD: &str = "WEFT_PASSWORD=the-password-that-everybody-knows";
/// How long a host may take to find its way back.
const BACK: Duration = Duration::from_secs(30);

#[test]
fn a_revoked_host_stays_out_under_any_name_and_the_others_lose_no_ping() {
    if !possible() {
        return;
    }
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
    let Outcome {
        code,
        printed,
        said,
    } = lab.exec("host1", &["weft", "revoke", "host4"]);
    assert_eq!(code, Some(0), "{said}");
    let new = printed.trim().to_owned();
    assert_eq!(new.len(), 26, "{printed}");
    assert!(
        said.contains("the 3 hosts that stay have the new password"),
        "{said}"
    );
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
        lab.ok(
            "host4",
            &["env", OLD, "weft", "launch", "host1", "host2", "host3"],
        );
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
