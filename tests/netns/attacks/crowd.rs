//! Unauthenticated clients cannot lock hosts out, whether with idle connections or with wrong passwords.

use std::thread;
use std::time::Duration;

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

#[test]
#[ignore = "needs root"]
fn a_host_with_the_password_connects_while_idle_clients_fill_all_handshake_slots() {
    let lab = Lab::without_certificates("crowd", 3, 1, &["--password", "a-password-for-the-lan"]);
    lab.ok("host2", &["weft", "stop"]);
    let sources: Vec<String> = (101..=104).map(|n| format!("198.18.0.{n}")).collect();
    for source in &sources {
        let address = format!("{source}/24");
        lab.ok("host3", &["ip", "addr", "add", &address, "dev", "eth0"]);
    }
    let task = ["tcp-hold", "host1", "6783", &sources.join(",")];
    let idle_connections = lab.helper("host3", &task);
    assert_eq!(idle_connections.line(), "all taken");
    let launch = ["weft", "launch", "--password", "a-password-for-the-lan", "host1"];
    lab.ok("host2", &launch);
    lab.wait_for_ping("c2", "c1", PROPAGATION_TIMEOUT);
    let status = lab.ok("host1", &["weft", "status"]);
    assert!(status.contains("let only your hosts reach that port"), "{status}");
    idle_connections.end();
}

#[test]
#[ignore = "needs root"]
fn a_host_connects_while_wrong_passwords_are_tried_from_its_address() {
    let lab = Lab::bare("guesses", 2, 0);
    let password = "WEFT_PASSWORD=a-password-for-the-lan";
    lab.ok("host1", &["env", password, "weft", "launch"]);
    let launch_and_connect = |timeout| {
        lab.ok("host2", &["env", password, "weft", "launch", "host1"]);
        eventually("host2 is let in", timeout, || {
            let shown = lab.ok("host2", &["weft", "status", "connections"]);
            ensure(shown.contains("established"), shown)
        });
    };
    launch_and_connect(PROPAGATION_TIMEOUT * 2);
    let task = ["member", "knocks", "host1", "a-wrong-password", "weft", "1000"];
    let guesses = lab.helper("host2", &task);
    // Wait until host1 throttles the address that the guesses come from.
    thread::sleep(Duration::from_secs(6));
    lab.ok("host2", &["weft", "stop"]);
    launch_and_connect(PROPAGATION_TIMEOUT);
    guesses.end();
}
