//! Hosts are upgraded one after the other, as `docs/install.md` says, and taken back again, under traffic.

use std::env;
use std::time::Duration;

use super::load::{HOSTS, Load};
use super::support::{Lab, SOON, WEFT, ensure, eventually, possible};

/// The programs of earlier releases. Without any this one takes their place, which is a restart.
pub(crate) fn released() -> Vec<String> {
    let programs = env::var("WEFT_RELEASED").unwrap_or_else(|_| WEFT.to_owned());
    programs.split(':').map(str::to_owned).collect()
}

/// Release 0.1.0 does not wait for a TAP with several queues that is still in use. It does wait for the lock.
#[test]
fn a_router_that_is_slow_to_exit_keeps_its_state_locked_as_long_as_its_tap() {
    if !possible() {
        return;
    }
    let lab = Lab::up("slow-exit", 1, 1, &["--threads", "2"]);
    lab.delay_calls("host1", "exit_group", Duration::from_secs(2));
    let stop = "weft stop && flock /var/lib/weft/lock ip link show weft-tap";
    let tap = lab.ok("host1", &["sh", "-c", stop]);
    assert!(!tap.contains("LOWER_UP"), "{tap}");
}

#[test]
fn hosts_are_upgraded_and_taken_back_one_by_one_under_traffic() {
    if !possible() {
        return;
    }
    for before in released() {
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
    for program in [WEFT, before] {
        for n in 1..=HOSTS {
            let host = format!("host{n}");
            lab.ok(&host, &[program, "stop"]);
            // The last host's TAP changes between one queue and several.
            let threads = format!("WEFT_THREADS={}", if n == HOSTS { 2 } else { 1 });
            if n == HOSTS && program != WEFT {
                // As CHANGELOG.md says: now and then release 0.1.0 fails to replace it.
                lab.ok(&host, &["ip", "link", "delete", "weft-tap"]);
            }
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
