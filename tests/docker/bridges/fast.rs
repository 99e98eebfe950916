//! Project networks on the fast datapath: the other modules' guards hold there too, and beside the last release.

use support::bed::{Bed, INTERNET};
use support::programs::last_release;

use super::{address, create_line, features, guards, restarts};
use crate::example::install_compose;
use crate::networks::wait_for_weft_network;
use crate::projects::wait_for_text;

const TRUST_LAN: &str = "--trusted-subnets=10.77.0.0/24";
const ALL_FAST: [&str; 2] = [TRUST_LAN, "--fastdp-networks=all"];

#[test]
fn policies_and_services_hold() {
    let bed = fast_hosts();
    features::assert_policies_hold(&bed);
    assert_vxlan_was_used(&bed, "node02", "shop");
}

#[test]
fn another_hosts_container_reaches_neither_this_host_nor_anything_behind_it() {
    let bed = fast_hosts();
    guards::assert_host_is_closed(&bed);
    assert_vxlan_was_used(&bed, "node02", "shop");
}

#[test]
fn containers_are_back_with_their_policies_after_each_restart() {
    let mut bed = fast_hosts();
    restarts::assert_containers_come_back(&mut bed, &ALL_FAST.join(" "));
    wait_for_text(&bed, "node01", "weft host list", "unencrypted: default, shop");
}

#[test]
#[ignore = "needs the last release"]
fn a_project_spans_two_fast_hosts_and_a_sealed_one_of_the_last_release() {
    let bed = Bed::up(3);
    bed.sh("node03", &format!("rm /run/bin/weft; install {} /usr/local/bin/weft", last_release()));
    bed.ok("node01", &[&["weft", "launch"], &ALL_FAST[..]].concat());
    let token = bed.invite();
    bed.ok("node02", &[&["weft", "join", &token], &ALL_FAST[..]].concat());
    bed.ok("node03", &["weft", "join", &token, TRUST_LAN]);
    for (host, services) in [("node03", "old"), ("node02", "web job"), ("node01", "proxy stranger")] {
        wait_for_weft_network(&bed, host);
        install_compose(&bed, host);
        let write = format!("mkdir /run/shop; cd /run/shop; cat >compose.yaml <<'END'{PROJECT}END");
        bed.sh(host, &format!("{write}\nweft setup compose; docker compose up -d {services}"));
        wait_for_text(&bed, "node01", "weft ps --all", "shop-old-1");
    }
    bed.sh("node01", &format!("echo '{POLICY}' | weft policy apply -"));
    wait_for_text(&bed, "node01", "weft host list", "unencrypted: default, shop_default");

    for (host, client) in [("node01", "proxy"), ("node03", "old")] {
        wait_for_text(&bed, host, &format!("docker exec shop-{client}-1 timeout 2 wget -qO- app"), "served");
    }
    bed.wait_for_ping("node01", "shop-stranger-1", "old");
    let old = address(&bed, "node03", "shop-old-1");
    wait_for_text(&bed, "node01", &format!("ping -c1 -W1 {old}"), "1 received");
    assert!(bed.ping("node01", "shop-stranger-1", "web").is_err());
    let job = bed.sh("node02", "docker exec shop-job-1 hostname -i");
    assert!(bed.ping("node01", "shop-proxy-1", job.trim()).is_err());
    assert!(bed.ping("node02", "shop-job-1", INTERNET).is_err());
    assert_vxlan_was_used(&bed, "node01", "shop_default");
    assert_eq!(bed.sh("node01", "bridge fdb | grep -v weft-vx | grep -c 'dst 10.77.0.3'; true"), "0\n");
}

const PROJECT: &str = r#"
x-server: &server { image: busybox, stop_signal: KILL, command: "sh -c 'echo served >/tmp/index.html; exec httpd -f -h /tmp'" }
services:
  web: { <<: *server, labels: { role: web, weft.service: app, weft.service.ports: "80" } }
  proxy: { <<: *server, labels: { role: client } }
  old: { <<: *server, labels: { role: client } }
  stranger: *server
  job: { <<: *server, networks: [back] }
networks: { back: { internal: true } }
"#;
const POLICY: &str = "{metadata: {name: web}, spec: {podSelector: {matchLabels: {role: web}},
    ingress: [from: [podSelector: {matchLabels: {role: client}}]]}}";

/// Starts two hosts whose network `shop` takes the fast datapath.
fn fast_hosts() -> Bed {
    let bed = Bed::up(2);
    bed.launch(&ALL_FAST);
    bed.on_all(|bed, host| {
        wait_for_weft_network(bed, host);
        bed.sh(host, &create_line("shop", 4));
    });
    bed.on_all(|bed, host| wait_for_text(bed, host, "weft host list", "unencrypted: default, shop"));
    bed
}

#[track_caller]
fn assert_vxlan_was_used(bed: &Bed, host: &str, network: &str) {
    let bridge = format!("$(weft network list | awk '$1 == \"{network}\" {{ print $2 }}')");
    assert_ne!(bed.sh(host, &format!("cat /sys/class/net/{bridge}v/statistics/tx_packets")), "0\n");
}
