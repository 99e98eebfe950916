//! A joined bridge outlasts each process around it, and weft leaves it to Docker in the end.

use support::bed::{Bed, INTERNET, images};

use super::{create_line, isolate, joined_hosts, serve};
use crate::networks::wait_for_weft_network;
use crate::projects::wait_for_text;
use crate::routers::{command_of_the_manual, launch_as_container};

const HOST: &str = "node01";

mod timed {
    use super::*;

    #[test]
    fn a_handover_loses_no_packet() {
        let bed = joined_hosts();
        start_containers(&bed);
        bed.sh("node02", "docker exec -d client sh -c 'ping -c100 -i0.05 web >/tmp/pings'");
        bed.sh(HOST, "weft restart");
        wait_for_text(&bed, "node02", "docker exec client cat /tmp/pings", " 0% packet loss");
    }
}

#[test]
fn containers_are_back_with_their_policies_after_each_restart() {
    assert_containers_come_back(&mut joined_hosts(), "");
}

pub(super) fn assert_containers_come_back(bed: &mut Bed, launch_flags: &str) {
    start_containers(bed);

    bed.sh(HOST, &format!("weft stop; weft launch {launch_flags}"));
    assert_served(bed);
    bed.sh(HOST, "nft delete table bridge weft_docker; nft delete table inet weft_docker");
    wait_for_text(bed, HOST, "nft list tables | grep -c weft_docker", "2");
    bed.stop_docker(HOST);
    bed.start_docker(HOST);
    assert_served(bed);
    bed.power_off(HOST);
    bed.power_on(HOST);
    bed.sh(HOST, &format!("weft launch {launch_flags}"));
    bed.start_docker(HOST);
    assert_served(bed);
}

#[test]
fn containers_keep_running_while_dockerd_restarts_with_live_restore() {
    let bed = Bed::up_with(2, &["--live-restore"]);
    bed.launch(&[]);
    bed.on_all(|bed, host| {
        wait_for_weft_network(bed, host);
        bed.sh(host, &create_line("shop", 4));
    });
    let web = start_containers(&bed);
    bed.stop_docker(HOST);
    bed.wait_for_ping("node02", "client", "web");
    bed.sh(HOST, "weft restart");
    bed.start_docker(HOST);
    assert_ne!(serve(&bed, HOST, "later", ""), web);
    assert_served(&bed);
}

#[test]
fn a_router_in_a_container_joins_the_bridge_and_its_successor_keeps_the_containers() {
    let bed = Bed::up(1);
    images::build_router(&bed, HOST);
    let command = command_of_the_manual().replace("HOST1", "");
    launch_as_container(&bed, HOST, &command);
    wait_for_weft_network(&bed, HOST);
    bed.sh(HOST, &create_line("shop", 4));
    bed.sh(HOST, "docker exec weft weft dns add 203.0.113.7 --name far");
    let web = serve(&bed, HOST, "web", "--user 65534 --tmpfs /tmp");
    bed.sh(HOST, "docker rm -f weft");
    launch_as_container(&bed, HOST, &command);
    assert_ne!(serve(&bed, HOST, "client", ""), web);
    bed.wait_for_ping(HOST, "client", "web");
    wait_for_text(&bed, HOST, "docker exec web nslookup -type=a far.weft.local", "203.0.113.7");
}

#[test]
fn a_reset_leaves_the_bridge_and_its_containers_to_docker() {
    let bed = joined_hosts();
    serve(&bed, HOST, "web", "");
    serve(&bed, HOST, "near", "");
    let rules = "iptables -S | grep -v weft | grep br-";
    let before = bed.sh(HOST, rules);
    let notes = bed.sh(HOST, "weft reset --force 2>&1");
    assert!(notes.contains("near, web (shop)"), "{notes}");
    bed.wait_for_ping(HOST, "web", "near");
    bed.wait_for_ping(HOST, "web", INTERNET);
    assert_eq!(bed.sh(HOST, rules), before);
    assert_eq!(
        bed.sh(
            HOST,
            "ls /sys/class/net /run/weft /run/docker/plugins | grep weft-; nft list tables | grep weft_docker; true"
        ),
        ""
    );
}

/// Starts a server that only `client` may reach, and returns its address.
fn start_containers(bed: &Bed) -> String {
    let web = serve(bed, HOST, "web", "--restart always");
    serve(bed, "node02", "client", "");
    serve(bed, "node02", "stranger", "");
    isolate(bed, "web", "ingress: [from: [podSelector: {matchLabels: {role: client}}]]");
    assert_served(bed);
    web
}

#[track_caller]
fn assert_served(bed: &Bed) {
    bed.wait_for_ping("node02", "client", "web");
    assert!(bed.ping("node02", "stranger", "web").is_err());
    assert!(bed.ping(HOST, "web", INTERNET).is_err());
    wait_for_text(bed, HOST, "weft check", "all is well");
}
