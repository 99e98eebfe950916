//! Two hosts behind NATs, which nobody can dial, and one public host: frames are relayed by the public host until hole
//! punching opens a direct path, and again when that path is blocked.

use std::time::Duration;

use support::lab::{Lab, PROPAGATION_TIMEOUT, reach};
use support::{ensure, eventually};
use weft_api::report::Reach;

use super::relay::{relayed_frames, wait_for_route};
use crate::lifecycle::handover::{resolve, start_steady, stop_without_failures};

/// The longest wait for a verdict on the direct path: an unanswered dial, a relayed attempt, and the delays between
/// them.
const HOLE_PUNCHING_TIMEOUT: Duration = Duration::from_secs(60);
/// Each host behind a NAT, and the host that is the NAT.
const HOSTS_AND_NATS: [(&str, &str); 2] = [("host4", "host2"), ("host5", "host3")];
const DIRECTIONS: [(&str, &str); 2] = [("host4", "host5"), ("host5", "host4")];

#[test]
#[ignore = "needs root"]
fn hosts_behind_two_nats_punch_a_direct_path_and_fall_back_to_the_relay_when_it_is_blocked() {
    let lab = behind_nats("punch", "masquerade");
    // Pings work at once, relayed by the public host.
    lab.wait_for_ping("c4", "c5", PROPAGATION_TIMEOUT);
    wait_for_routes(&lab, "directly", |reach| reach == Some(Reach::Direct));
    let before = relayed_frames(&lab, "host1");
    lab.assert_pings("c4", "c5", 20, &[]);
    let more = relayed_frames(&lab, "host1") - before;
    assert!(more < 10, "{more} frames still went over host1");

    block_direct_path(&lab);
    wait_for_routes(&lab, "over host1", |reach| matches!(reach, Some(Reach::Via(_))));
    lab.wait_for_ping("c4", "c5", PROPAGATION_TIMEOUT);
    unblock_direct_path(&lab);
    wait_for_routes(&lab, "directly again", |reach| reach == Some(Reach::Direct));
    lab.wait_for_ping("c5", "c4", PROPAGATION_TIMEOUT);
}

#[test]
#[ignore = "needs root"]
fn frames_stay_relayed_between_two_symmetric_nats() {
    let lab = behind_nats("symmetric", "masquerade fully-random");
    lab.wait_for_ping("c4", "c5", PROPAGATION_TIMEOUT);
    for (here, there) in DIRECTIONS {
        eventually("the status says why", HOLE_PUNCHING_TIMEOUT, || {
            let shown = lab.ok(here, &["weft", "status", "connections"]);
            ensure(shown.contains("a port of its own"), shown)
        });
        let found = reach(&lab.report(here), there);
        assert!(matches!(found, Some(Reach::Via(_))), "{found:?}");
    }
    lab.wait_for_ping("c5", "c4", PROPAGATION_TIMEOUT);
}

/// Creates a lab in which host1 is public, and host4 and host5 are each behind a NAT that admits only replies.
fn behind_nats(name: &str, masquerade: &str) -> Lab {
    let lab = Lab::bare(name, 5, 1);
    for (n, (inside, nat)) in (4..).zip(HOSTS_AND_NATS) {
        let net = format!("10.0.{n}");
        let lan = format!("198.18.0.{n}/24");
        // All hosts share one LAN, but the inner hosts have addresses that only their NAT can reach.
        let script = format!(
            "ip addr add {net}.1/24 dev eth0
             echo 1 > /proc/sys/net/ipv4/ip_forward
             echo 0 > /proc/sys/net/ipv4/conf/all/send_redirects
             echo 0 > /proc/sys/net/ipv4/conf/eth0/send_redirects
             nft -f - <<E
table ip nat {{
  chain out {{
    type nat hook postrouting priority 100;
    ip saddr {net}.0/24 ip daddr != {net}.0/24 {masquerade}
  }}
  chain in {{
    type filter hook input priority 0; policy drop;
    ct state established,related accept
    ip saddr {net}.0/24 accept
  }}
  chain through {{
    type filter hook forward priority 0; policy drop;
    ct state established,related accept
    ip saddr {net}.0/24 accept
  }}
}}
E"
        );
        lab.ok(nat, &["sh", "-ec", &script]);
        let script = format!(
            "ip addr del {lan} dev eth0
             ip addr add {net}.2/24 dev eth0
             ip route add default via {net}.1"
        );
        lab.ok(inside, &["sh", "-ec", &script]);
    }
    lab.ok("host1", &["weft", "launch"]);
    for (n, (host, _)) in (4..).zip(HOSTS_AND_NATS) {
        lab.join(host, &[]);
        let name = format!("c{n}");
        let container = format!("netns:c{n}");
        lab.ok(host, &["weft", "attach", "--name", &name, &container]);
    }
    lab
}

/// Drops all packets between the two NATs.
fn block_direct_path(lab: &Lab) {
    let script = "nft -f - <<E
table ip shut {
  chain through {
    type filter hook forward priority 10;
    ip saddr 198.18.0.3 drop
    ip daddr 198.18.0.3 drop
  }
}
E";
    lab.ok("host2", &["sh", "-ec", script]);
}

fn unblock_direct_path(lab: &Lab) {
    lab.ok("host2", &["sh", "-ec", "nft delete table ip shut"]);
}

/// Waits until the routes between the two hosts behind NATs satisfy `is_expected` in both directions.
fn wait_for_routes(lab: &Lab, how: &str, is_expected: impl Fn(Option<Reach>) -> bool) {
    for (here, there) in DIRECTIONS {
        wait_for_route(lab, here, there, how, &is_expected);
    }
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn a_punched_path_passes_frames_and_gossip_after_the_public_host_stops() {
        let lab = behind_nats("punch-alone", "masquerade");
        wait_for_routes(&lab, "directly", |reach| reach == Some(Reach::Direct));
        let pings = start_steady(&lab, "c4", "ping", &resolve(&lab, "c5"));
        lab.ok("host1", &["weft", "stop"]);
        eventually("the public host is given up", HOLE_PUNCHING_TIMEOUT, || {
            let found = DIRECTIONS.map(|(host, _)| reach(&lab.report(host), "host1"));
            ensure(found.iter().all(|reach| matches!(reach, None | Some(Reach::Unreachable))), format!("{found:?}"))
        });
        lab.ok("host5", &["weft", "restart"]);
        lab.ok("host5", &["weft", "dns", "add", "--name", "later", "netns:c5"]);
        lab.wait_for_ping("c4", "later", PROPAGATION_TIMEOUT);
        stop_without_failures(vec![pings]);
    }
}
