//! One user of a host who creates masses of names, connections, queries or MACs does not slow down the others.

use std::thread;
use std::time::{Duration, Instant};

use support::in_time;
use support::lab::Lab;

#[test]
#[ignore = "needs root"]
fn a_large_state_file_is_saved_with_few_write_calls() {
    let lab = Lab::up("written", 1, 1, &[]);
    let addresses: Vec<String> = (1..=200).map(|n| format!("10.99.0.{n}")).collect();
    let addresses: Vec<&str> = addresses.iter().map(String::as_str).collect();
    let add = ["weft", "dns-add", "--name", "many"];
    lab.ok("host1", &[&add[..], &addresses].concat());

    let before = write_calls(&lab);
    lab.ok("host1", &["weft", "dns-add", "--name", "more", "10.99.1.1"]);
    let writes = write_calls(&lab) - before;
    assert!(writes < 200, "{writes}");
}

/// Returns the number of write system calls that the router of host1 has made.
fn write_calls(lab: &Lab) -> u64 {
    let script = format!("sed -n 's/syscw: //p' /proc/{}/io", lab.router_pid("host1"));
    lab.ok("host1", &["sh", "-c", &script]).trim().parse().unwrap()
}

#[test]
#[ignore = "needs root"]
fn idle_connections_to_the_status_page_do_not_block_commands() {
    let lab = Lab::bare("idle", 1, 2);
    lab.ok("host1", &["sh", "-c", "ulimit -n 1024; weft launch"]);
    let sources: Vec<String> = (2..=82).map(|n| format!("127.0.0.{n}")).collect();
    let idle_connections = lab.helper("host1", &["tcp-hold", "127.0.0.1", "6782", &sources.join(",")]);
    for _ in 0..30 {
        lab.ok("host1", &["weft", "status"]);
        thread::sleep(Duration::from_millis(100));
    }
    lab.ok("host1", &["weft", "attach", "netns:c1"]);
    idle_connections.end();
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn a_flood_of_expensive_dns_queries_blocks_neither_commands_nor_pings() {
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
    #[ignore = "needs root"]
    fn a_container_with_thousands_of_macs_does_not_cut_off_others_on_its_host() {
        let lab = Lab::up("many-macs", 2, 2, &[]);
        let flood = lab.helper("c3", &["flood", "macs", "ethwe", "50000"]);
        let started = Instant::now();
        while started.elapsed() < Duration::from_secs(5) {
            lab.ok("host2", &["weft", "status"]);
        }
        flood.end();
        // The ping must work as soon as the flood has drained, long before the bridge ages out its MACs.
        in_time("c4 pings c1", Duration::from_secs(5), || lab.ping("c4", "c1"));
    }
}
