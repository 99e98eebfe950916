//! Networks beside the default one take the fast datapath only where both hosts list them.

use std::fs;
use std::time::Duration;

use support::lab::{Lab, PROPAGATION_TIMEOUT, shared_file};
use support::programs::last_release;
use support::{ensure, eventually};

use super::fast_datapath::{FASTDP_TIMEOUT, TRUST_LAN, count_lost_pings, drop_on_lan, stop_dropping};

/// The launch flags that put all networks on the fast datapath.
pub(crate) const ALL_FAST: [&str; 4] = [TRUST_LAN[0], TRUST_LAN[1], "--fastdp-networks", "all"];
const NETWORKS: [&str; 2] = ["blue", "red"];

/// Waits until `weft host list` on a host names these networks as unencrypted.
#[track_caller]
pub(crate) fn wait_for_fast_networks(lab: &Lab, host: &str, networks: &str) {
    eventually(&format!("{host} has {networks} on the fast datapath"), FASTDP_TIMEOUT, || {
        let listed = lab.sh(host, "weft host list");
        let mut notes = listed.split([';', '\n']);
        ensure(notes.any(|note| note.ends_with(&format!("unencrypted: {networks}"))), &listed)
    });
}

#[test]
#[ignore = "needs root"]
fn a_network_travels_in_clear_only_while_both_hosts_list_it() {
    let lab = lab_with_networks("fastnets", &TRUST_LAN);
    wait_for_fast_networks(&lab, "host1", "default");
    assert!(lab.sh("host1", "weft host list").contains("; encrypted: blue, red"));
    wait_for_capture(&lab, 2, &[]);

    lab.sh("host1", "weft settings set fastdp-networks all");
    wait_for_vxlans(&lab, "host1", 3);
    wait_for_capture(&lab, 2, &[]);

    lab.sh("host2", "weft settings set fastdp-networks blue");
    wait_for_fast_networks(&lab, "host1", "default, blue");
    wait_for_capture(&lab, 2, &["blue"]);
    assert!(lab.sh("host1", "weft trace blue2").contains("fastdp"));
    assert!(lab.sh("host1", "weft trace red2").contains("encrypted"));

    lab.sh("host2", "weft restart --fastdp-networks red");
    wait_for_capture(&lab, 2, &["red"]);
    wait_for_vxlans(&lab, "host2", 2);

    drop_on_lan(&lab, "udp dport 6784");
    wait_for_capture(&lab, 2, &[]);
    stop_dropping(&lab);
    wait_for_capture(&lab, 2, &["red"]);

    lab.sh("host2", "weft detach 10.7.2.2/24 netns:red2");
    wait_for_vxlans(&lab, "host2", 1);
    lab.sh("host1", "weft stop; weft launch");
    wait_for_vxlans(&lab, "host1", 0);
}

#[test]
#[ignore = "needs root and the last release"]
fn the_last_release_gets_other_networks_sealed_until_it_is_told_otherwise() {
    let lab = Lab::bare("fastold", 3, 0);
    lab.launch(2, &ALL_FAST);
    let old = last_release();
    lab.sh("host3", &format!("{old} join {} {}", lab.invite(&[]), TRUST_LAN.join(" ")));
    for (host, program) in [(1, "weft"), (2, "weft"), (3, &*old)] {
        attach_to_networks(&lab, host, program);
    }
    wait_for_fast_networks(&lab, "host1", "default");
    wait_for_capture(&lab, 2, &NETWORKS);
    let link = lab.sh("host2", "ip -n blue2 -d link show ethwe-blue");
    assert!(link.contains("gso_max_segs 65535"), "super-frames are sized for the router: {link}");
    wait_for_capture(&lab, 3, &[]);

    lab.sh("host3", &format!("{old} settings set fastdp-networks all"));
    wait_for_capture(&lab, 3, &NETWORKS);
}

#[test]
#[ignore = "needs root"]
fn a_networks_vxlan_is_restored_and_a_reset_removes_it() {
    let lab = lab_with_networks("fastmend", &ALL_FAST);
    let bridge = lab.sh("host1", "weft network list | awk '$1 == \"blue\" { printf $2 }'");
    for damage in ["del @v", "set @v down", "set @v nomaster", "del @"] {
        wait_for_capture(&lab, 2, &NETWORKS);
        lab.sh("host1", &format!("ip link {}", damage.replace('@', &bridge)));
    }
    wait_for_capture(&lab, 2, &NETWORKS);
    lab.sh("host1", "weft reset --force");
    wait_for_vxlans(&lab, "host1", 0);
}

/// Creates two hosts that each have a container in each of the [`NETWORKS`].
fn lab_with_networks(name: &str, flags: &[&str]) -> Lab {
    let lab = Lab::bare(name, 2, 0);
    lab.launch(2, flags);
    for host in [1, 2] {
        attach_to_networks(&lab, host, "weft");
    }
    lab
}

/// Attaches the containers `blueN` and `redN` on host N.
fn attach_to_networks(lab: &Lab, host: u8, program: &str) {
    for (subnet, network) in (1..).zip(NETWORKS) {
        let name = format!("{network}{host}");
        let attach = format!("{program} attach --network {network} --name {name} 10.7.{subnet}.{host}/24 netns:{name}");
        lab.sh(&format!("host{host}"), &format!("ip netns add {name}; {attach}"));
    }
}

/// Waits until host1's containers reach those of another host, and a capture of its card shows the pings of exactly these
/// networks, in both directions.
#[track_caller]
fn wait_for_capture(lab: &Lab, other: u8, in_clear: &[&str]) {
    eventually(&format!("only {in_clear:?} travel in clear"), FASTDP_TIMEOUT, || {
        let folder = tempfile::tempdir().unwrap();
        let (path, file) = shared_file(&folder, "capture");
        let capture = lab.helper("host1", &["capture", "eth0", &file]);
        for (subnet, network) in (1..).zip(NETWORKS) {
            let ping = format!("ip netns exec {network}1 weft lab ping --count 3 10.7.{subnet}.{other}");
            let outcome = lab.exec("host1", &["sh", "-c", &ping]);
            ensure(outcome.code == Some(0), format!("{outcome:?}"))?;
        }
        capture.end();

        let bytes = fs::read(path).unwrap();
        for (subnet, network) in (1..).zip(NETWORKS) {
            let [near, far] = [1, other].map(|host| [10, 7, subnet, host]);
            for addresses in [[near, far], [far, near]] {
                let is_seen = bytes.windows(8).any(|window| window == addresses.as_flattened());
                ensure(is_seen == in_clear.contains(&network), format!("{addresses:?} is seen: {is_seen}"))?;
            }
        }
        Ok::<_, String>(())
    });
}

#[track_caller]
fn wait_for_vxlans(lab: &Lab, host: &str, count: usize) {
    eventually(&format!("{host} has {count} VXLANs"), PROPAGATION_TIMEOUT, || {
        let links = lab.sh(host, "ip -o link show type vxlan");
        ensure(links.lines().count() == count, links)
    });
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn a_network_on_the_fast_datapath_loses_no_ping_over_a_handover_a_crash_and_a_relaunch() {
        let lab = Lab::bare("fastcrash", 2, 1);
        lab.launch(2, &ALL_FAST);
        for n in [1, 2] {
            lab.sh(&format!("host{n}"), &format!("weft attach --network blue 10.7.0.{n}/24 netns:c{n}"));
        }
        for host in ["host1", "host2"] {
            wait_for_fast_networks(&lab, host, "default, blue");
        }
        lab.wait_for_ping("c1", "10.7.0.2", PROPAGATION_TIMEOUT);
        let pings = lab.sh("host1", "ip netns exec c1 weft lab ping --count 50 10.7.0.2 & weft restart; wait");
        assert!(pings.contains("50/50"), "{pings}");

        lab.crash("host2");
        // Other hosts forget a dead router's MACs and networks after 15 seconds.
        let mut lost = count_lost_pings(&lab, "10.7.0.2", Duration::from_secs(20));
        lab.ok("host2", &[&["weft", "launch"], &ALL_FAST[..]].concat());
        lost += count_lost_pings(&lab, "10.7.0.2", Duration::from_secs(5));
        assert_eq!(lost, 0);
        wait_for_fast_networks(&lab, "host1", "default, blue");
    }
}
