//! Connection tracking does not reset a healthy connection, and a nearly full table is reported.

use std::fs;

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

use super::services::call_service;

/// An nftables table that gives every second data segment a sequence number far outside the window. TCP then
/// retransmits that segment.
const STRAY_SEGMENTS: &str = "table inet stray { chain out { type filter hook output priority -300;
    tcp sport 8080 tcp flags & psh == psh numgen inc mod 2 0 tcp sequence set 1; }; }";

#[test]
#[ignore = "needs root"]
fn a_segment_outside_the_window_does_not_reset_a_connection_to_a_service() {
    let lab = Lab::up("stray", 1, 2, &[]);
    let _server = lab.helper("c2", &["service-serve"]);
    let add = "weft attach --label app=web netns:c2; weft attach --host >/dev/null
        weft service add web --port 80:8080 --label app=web --address 10.32.7.9/12 >/dev/null";
    let backend = lab.ok("host1", &["sh", "-ec", add]);
    let check_served = |client, count| {
        let answers = call_service(&lab, client, "10.32.7.9:80", count);
        ensure(answers.iter().all(|answer| answer.starts_with(backend.trim())), format!("{client}: {answers:?}"))
    };
    for client in ["c1", "host1"] {
        eventually("the service answers", PROPAGATION_TIMEOUT, || check_served(client, 1));
    }
    lab.ok("c2", &["nft", STRAY_SEGMENTS]);
    // Half of these sequence numbers lie before the window, where newer kernels let them pass; hence ten calls.
    for client in ["c1", "host1"] {
        check_served(client, 10).unwrap();
    }
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn check_reports_a_container_whose_conntrack_table_is_nearly_full() {
        let lab = Lab::up("tracked", 1, 1, &[]);
        lab.ok("host1", &["weft", "service", "add", "other", "--port", "80", "--label", "app=other"]);
        eventually("the container tracks its flows", PROPAGATION_TIMEOUT, || {
            let tables = lab.ok("c1", &["nft", "list", "tables"]);
            ensure(tables.contains("weft_service"), tables)
        });
        let limit = fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_max").unwrap();
        let flows = limit.trim().parse::<u32>().unwrap() / 100 * 93;
        lab.ok("c1", &["sysctl", "-w", "net.netfilter.nf_conntrack_udp_timeout=300"]);
        lab.task("c1", &["flood", "flows", &flows.to_string()]);
        eventually("the container is named", PROPAGATION_TIMEOUT, || {
            let checked = lab.exec("host1", &["weft", "check"]).stdout;
            ensure(checked.contains("c1 tracks at least 90 %") && checked.contains("nf_conntrack_max="), checked)
        });
        let metrics = lab.task("host1", &["http-get", "127.0.0.1:6782", "/metrics"]);
        let share = metrics.iter().find_map(|line| line.strip_prefix("weft_conntrack_usage_ratio{of=\"containers\"} "));
        assert!((0.9..1.0).contains(&share.unwrap().parse::<f64>().unwrap()), "{share:?}");
    }
}
