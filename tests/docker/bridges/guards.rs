//! What a joined bridge refuses: the use of another host as a router, frames without a record, and a second holder.

use support::bed::{Bed, COMMAND_TIMEOUT, INTERNET};
use support::{ensure, eventually};

use super::{SERVER, create_line, inside, joined_hosts, serve};
use crate::names::hosts;
use crate::projects::wait_for_text;

#[test]
fn another_hosts_container_reaches_neither_this_host_nor_anything_behind_it() {
    assert_host_is_closed(&joined_hosts());
}

pub(super) fn assert_host_is_closed(bed: &Bed) {
    serve(bed, "node01", "web", "");
    serve(bed, "node02", "intruder", "");
    // The first host also gets an address of its own in the network, and a machine that is plugged into its bridge.
    bed.sh("node01", "weft service add www --label role=web --port 80 --publish 8001:80");
    wait_for_text(bed, "node02", "curl -sm2 node01:8001", "web");
    let bridge = bridge(bed, "node01");
    bed.sh(
        "node01",
        &format!(
            "ip netns add lan; ip link add uplink up master {bridge} type veth peer name eth0 netns lan
             ip -n lan address add 172.16.7.200/22 dev eth0; ip -n lan link set eth0 up; ping -c1 -W1 172.16.7.200; true"
        ),
    );
    assert!(bed.ping("node02", "intruder", "172.16.7.200").is_err());

    let macs = bed.sh("node01", &format!("cat /sys/class/net/{bridge}/address /sys/class/net/weft/address"));
    let intruder = inside("intruder");
    let count = "nft add table inet count; nft 'add chain inet count out { type filter hook postrouting priority 0; }'";
    bed.sh(
        "node01",
        &format!(
            "{count}; nft add rule inet count out oifname eth0 ip daddr {INTERNET} counter; busybox httpd -p 7000"
        ),
    );
    for mac in macs.lines() {
        bed.sh("node02", &format!("{intruder} ip neighbour replace 172.16.4.1 lladdr {mac} dev eth0"));
        assert!(bed.ping("node02", "intruder", INTERNET).is_err());
        for target in ["172.16.4.1:7000", "10.77.0.1:7000"] {
            assert_eq!(
                bed.sh("node02", &format!("{intruder} curl -sm2 {target}; echo $?")),
                "28\n",
                "{target} by {mac}"
            );
        }
    }
    assert!(bed.sh("node01", "nft list table inet count").contains("packets 0 "));
}

#[test]
fn a_port_that_is_not_adopted_passes_nothing_and_the_check_names_it() {
    let bed = joined_hosts();
    let near = serve(&bed, "node01", "near", "");
    let far = serve(&bed, "node02", "far", "");
    let bridge = bridge(&bed, "node01");
    // The plugin ends with its socket, and the next cannot make one.
    bed.sh("node01", "cd /run/docker/plugins; touch file; mv file weft.sock");
    wait_for_text(&bed, "node01", "pgrep -fc ' [p]lugin --plugin-socket'", "0");
    bed.sh(
        "node01",
        &format!(
            "ip netns add new; ip link add veth0 up master {bridge} type veth peer name eth0 netns new
             ip -n new address add 172.16.7.200/22 dev eth0; ip -n new link set eth0 up
             ip -n new route add default via 172.16.4.1"
        ),
    );
    bed.sh(
        "node01",
        &format!("for to in {near} {far} {INTERNET}; do ! ip netns exec new ping -c1 -W1 $to || exit; done"),
    );
    wait_for_text(&bed, "node01", "weft check --local", "has not adopted it");

    bed.sh("node01", "weft stop");
    bed.sh("node01", &format!("for to in {near} {INTERNET}; do ! ip netns exec new ping -c1 -W1 $to || exit; done"));
    bed.wait_for_ping("node01", "near", INTERNET);
}

#[test]
fn an_address_that_docker_holds_is_not_given_out_again_though_no_port_has_it() {
    let bed = hosts(1);
    let host = "node01";
    bed.sh(host, &create_line("shop", 4));
    let first = serve(&bed, host, "first", "");
    // No adoption of this container can succeed any more.
    bed.sh(host, &format!("{} ip link del eth0", inside("first")));
    // A new plugin remembers no request, and looks for addresses that no interface has.
    bed.sh(host, "weft restart");
    for number in 0..3 {
        assert_ne!(serve(&bed, host, &format!("next{number}"), ""), first);
    }
    let fixed = bed.on(host, &["sh", "-c", &format!("docker run -d --net shop --ip {first} {SERVER}")]);
    assert!(fixed.stderr.contains("already owned"), "{fixed:?}");
    let service = "{apiVersion: weft/v1, kind: Service, metadata: {name: s},
        spec: {ports: [80], labels: {a: b}, addresses: [172.16.4.1/22]}}";
    let tried = bed.on(host, &["sh", "-c", &format!("echo '{service}' | weft apply --dry-run -f -")]);
    assert!(tried.failure(1).contains("the gateway of Docker's network shop"));

    bed.sh(host, "docker rm -f first");
    eventually("the address is free", COMMAND_TIMEOUT, || {
        let outcome = bed.on(host, &["sh", "-c", &format!("docker run -d --net shop --ip {first} {SERVER}")]);
        ensure(outcome.code == Some(0), outcome.stderr)
    });
}

#[test]
fn a_network_that_cannot_cross_hosts_is_refused_with_the_remedy() {
    let bed = hosts(1);
    bed.sh("node01", "ip route add 172.16.8.0/24 via 10.77.0.254");
    for (options, reason) in [
        ("", "name it with --subnet"),
        ("--subnet 172.16.8.0/22", "overlaps 172.16.8.0/24"),
        ("--subnet 172.16.4.0/22", "-o com.docker.network.driver.mtu=1376"),
        ("--subnet 172.16.4.0/22 -o weft.fixd=1", "takes only weft.network and weft.fixed"),
        ("--subnet 172.16.4.0/22 -d macvlan -o parent=eth0", "is for Docker's bridge driver"),
    ] {
        let create = format!("docker network create --ipam-driver weft-bridge {options} shop");
        let line =
            format!("{{ {create} && docker run --rm --net shop busybox true; }} 2>&1; docker network rm shop; true");
        let printed = bed.sh("node01", &line);
        assert!(printed.contains(reason), "{options}: {printed}");
    }
}

#[test]
fn enable_icc_holds_across_hosts_and_the_check_names_what_it_blocks() {
    let bed = hosts(2);
    let create = create_line("shop -o com.docker.network.bridge.enable_icc=false", 4);
    bed.on_all(|bed, host| drop(bed.sh(host, &create)));
    let web = serve(&bed, "node01", "web", "-p 8080:80");
    serve(&bed, "node02", "client", "");
    wait_for_text(&bed, "node02", "docker exec client timeout 2 wget -qO- 10.77.0.1:8080", "web");
    assert!(bed.ping("node02", "client", &web).is_err());
    bed.sh("node01", "weft service add www --label role=web --port 80 --publish 8001:80");
    wait_for_text(&bed, "node01", "weft check", "the network shop has enable_icc=false");
}

/// Returns the name of a host's bridge for the network `shop`.
fn bridge(bed: &Bed, host: &str) -> String {
    format!("br-{}", &bed.sh(host, "docker network inspect -f '{{.Id}}' shop")[..12])
}
