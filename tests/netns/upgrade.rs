//! Hosts are upgraded one after the other, as `docs/install.md` says, and taken back again, under traffic.

use std::env;

use super::load::{HOSTS, Load};
use super::support::{Lab, SOON, WEFT, ensure, eventually, possible};

/// Names the program of the last release. Without it this one takes its own place, which is a restart of all.
const RELEASED: &str = "WEFT_RELEASED";

#[test]
fn hosts_are_upgraded_and_taken_back_one_by_one_under_traffic() {
    if !possible() {
        return;
    }
    let before = env::var(RELEASED).unwrap_or_else(|_| WEFT.to_owned());
    let lab = Lab::bare("upgrade", HOSTS, 1);
    for n in 1..=HOSTS {
        lab.ok(&format!("host{n}"), &[&before, "launch", "host1", "host2"]);
    }
    let load = Load::start(&lab, &before);
    for program in [WEFT, &before] {
        for n in 1..=HOSTS {
            let host = format!("host{n}");
            lab.ok(&host, &[program, "stop"]);
            // The last host's TAP changes between one queue and several.
            let threads = format!("WEFT_THREADS={}", if n == HOSTS { 2 } else { 1 });
            lab.ok(
                &host,
                &["env", &threads, program, "launch", "host1", "host2"],
            );
            eventually("all its connections are established", SOON * 2, || {
                let shown = lab.ok(&host, &[program, "status", "connections"]);
                let there = shown.matches("established").count();
                ensure(there == usize::from(HOSTS - 1), shown)
            });
        }
    }
    load.ends_unharmed();
}
