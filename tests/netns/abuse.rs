//! What one user of a host has in masses costs the others nothing: names, connections.

use std::thread;
use std::time::{Duration, Instant};

use support::lab::Lab;

#[test]
fn the_state_is_written_in_few_steps_however_long_it_is() {
    let lab = Lab::up("written", 1, 1, &[]);
    let addresses: Vec<String> = (1..=200).map(|n| format!("10.99.0.{n}")).collect();
    let addresses: Vec<&str> = addresses.iter().map(String::as_str).collect();
    let add = ["weft", "dns-add", "--name", "many"];
    lab.ok("host1", &[&add[..], &addresses].concat());
    let writes = || {
        let line = format!("sed -n 's/syscw: //p' /proc/{}/io", lab.router("host1"));
        lab.ok("host1", &["sh", "-c", &line]).trim().parse::<u64>().unwrap()
    };
    let before = writes();
    lab.ok("host1", &["weft", "dns-add", "--name", "more", "10.99.1.1"]);
    let writes = writes() - before;
    assert!(writes < 200, "{writes}");
}

#[test]
fn idle_connections_to_the_status_page_stop_nothing() {
    let lab = Lab::bare("idle", 1, 2);
    lab.ok("host1", &["sh", "-c", "ulimit -n 1024; weft launch"]);
    let from: Vec<String> = (2..=82).map(|n| format!("127.0.0.{n}")).collect();
    let held = lab.helper("host1", &["tcp-hold", "127.0.0.1", "6782", &from.join(",")]);
    for _ in 0..30 {
        lab.ok("host1", &["weft", "status"]);
        thread::sleep(Duration::from_millis(100));
    }
    lab.ok("host1", &["weft", "attach", "netns:c1"]);
    held.end();
}

#[test]
fn queries_that_are_costly_to_read_hold_nobody_up() {
    let lab = Lab::up("costly", 2, 1, &[]);
    let flood = lab.helper("c1", &["flood", "queries", "169.254.67.83", "60"]);
    for _ in 0..15 {
        lab.ok("host1", &["weft", "status"]);
        thread::sleep(Duration::from_millis(300));
    }
    lab.ping("c1", "c2").unwrap();
    flood.end();
}

#[test]
fn a_container_with_thousands_of_macs_keeps_no_other_from_its_host() {
    let lab = Lab::up("many-macs", 2, 2, &[]);
    let flood = lab.helper("c3", &["flood", "macs", "ethwe", "50000"]);
    let begun = Instant::now();
    while begun.elapsed() < Duration::from_secs(5) {
        lab.ok("host2", &["weft", "status"]);
    }
    flood.end();
    // As soon as what was sent has passed, and not when the bridge has forgotten it.
    lab.pings("c4", "c1", Duration::from_secs(5));
}
