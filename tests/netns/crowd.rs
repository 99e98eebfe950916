//! Strangers who take the places of others: by connections that say nothing, and by wrong passwords.

use std::thread;
use std::time::Duration;

use support::lab::{Lab, SOON};
use support::{ensure, eventually};

#[test]
fn a_host_that_knows_the_password_gets_in_past_strangers_who_hold_all_places() {
    let lab = Lab::up("crowd", 3, 1, &["--password", "a-password-for-the-lan"]);
    lab.ok("host2", &["weft", "stop"]);
    let strangers: Vec<String> = (101..=104).map(|n| format!("198.18.0.{n}")).collect();
    for stranger in &strangers {
        let address = format!("{stranger}/24");
        lab.ok("host3", &["ip", "addr", "add", &address, "dev", "eth0"]);
    }
    let task = ["tcp-hold", "host1", "6783", &strangers.join(",")];
    let held = lab.helper("host3", &task);
    assert_eq!(held.line(), "all taken");
    let launch = ["weft", "launch", "--password", "a-password-for-the-lan", "host1"];
    lab.ok("host2", &launch);
    lab.pings("c2", "c1", SOON);
    let status = lab.ok("host1", &["weft", "status"]);
    assert!(status.contains("let only your hosts reach that port"), "{status}");
    held.end();
}

#[test]
fn a_host_gets_in_while_a_container_behind_its_address_tries_passwords() {
    let lab = Lab::bare("guesses", 2, 0);
    let password = "WEFT_PASSWORD=a-password-for-the-lan";
    lab.ok("host1", &["env", password, "weft", "launch"]);
    let connects = |within| {
        lab.ok("host2", &["env", password, "weft", "launch", "host1"]);
        eventually("host2 is let in", within, || {
            let shown = lab.ok("host2", &["weft", "status", "connections"]);
            ensure(shown.contains("established"), shown)
        });
    };
    connects(SOON * 2);
    let task = ["member", "knocks", "host1", "a-wrong-password", "weft", "1000"];
    let guesses = lab.helper("host2", &task);
    // Until the address is not answered any more.
    thread::sleep(Duration::from_secs(6));
    lab.ok("host2", &["weft", "stop"]);
    connects(SOON);
    guesses.end();
}
