//! Policies and gateways hold on the paths that Docker gives a container besides weft's, from its first packet.

use support::bed::images::BUSYBOX;
use support::bed::{Bed, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

use crate::networks::wait_for_weft_network;
use crate::projects::wait_for_text;

/// A server that answers with its client's address at `/cgi-bin/ip`, and logs each request.
const SERVER: &str = r##"sh -c 'mkdir -p /w/cgi-bin; printf "#!/bin/sh\necho; echo from \$REMOTE_ADDR\n" >/w/cgi-bin/ip; chmod +x /w/cgi-bin/ip; exec httpd -fvh /w'"##;
/// The options of `docker run` for each way onto weft that leaves a container a port on another bridge, or Docker's proxy.
const WAYS: [&str; 3] = ["--net weft", "--runtime=weft", "--net joined"];
/// A job that calls the machine outside at once.
const FETCH: &str = "timeout 4 wget -qO- 10.77.0.2/cgi-bin/ip || echo closed";
/// The machine outside, which runs no router.
const OUTSIDE: &str = "node02";

/// Starts one host with all [`WAYS`], and a server at port 80 of a machine outside.
fn host_and_outside() -> Bed {
    let bed = Bed::up(2);
    bed.sh("node01", "weft launch");
    wait_for_weft_network(&bed, "node01");
    bed.sh("node01", "weft setup docker");
    bed.sh("node01", "docker network create --ipam-driver weft-bridge --subnet 172.16.4.0/22 -o com.docker.network.driver.mtu=1376 joined");
    bed.sh(OUTSIDE, &format!("docker run -d --name outside --net host {BUSYBOX} {SERVER}"));
    wait_for_text(&bed, "node01", "curl -sm2 10.77.0.2/cgi-bin/ip", "from");
    bed
}

fn apply(bed: &Bed, role: &str, rest: &str) -> String {
    let spec = format!("{{podSelector: {{matchLabels: {{role: {role}}}}}, {rest}}}");
    bed.sh("node01", &format!("echo '{{metadata: {{name: {role}}}, spec: {spec}}}' | weft policy apply - 2>&1"))
}

fn requests(bed: &Bed, host: &str, server: &str) -> usize {
    bed.sh(host, &format!("docker logs {server} 2>&1")).lines().count()
}

#[test]
fn a_job_without_egress_sends_nothing_and_its_neighbours_are_free() {
    let bed = host_and_outside();
    apply(&bed, "job", "policyTypes: [Egress]");
    let before = requests(&bed, OUTSIDE, "outside");
    let job = |way: &str, role: &str| {
        bed.sh("node01", &format!("docker run --rm {way} -l role={role} {BUSYBOX} sh -c '{FETCH}' 2>/dev/null"))
    };
    for way in WAYS {
        assert_eq!(job(way, "job"), "closed\n", "{way}");
    }
    // The first network by name has the default route.
    let create = format!("docker create --name both --net another -l role=job {BUSYBOX} sh -c '{FETCH}'");
    bed.sh("node01", &format!("docker network create another && {create} && docker network connect joined both"));
    assert_eq!(bed.sh("node01", "docker start -a both"), "closed\n");
    assert_eq!(requests(&bed, OUTSIDE, "outside"), before);
    for way in WAYS.into_iter().chain([""]) {
        assert!(job(way, "free").contains("10.77.0.1"), "{way}");
    }
}

#[test]
fn a_job_connects_from_its_gateways_address_at_once() {
    let bed = host_and_outside();
    bed.sh("node01", "ip route replace default via 10.77.0.2");
    for (way, inner) in WAYS.into_iter().zip(["", "", "--inner 172.16.7.200/22"]) {
        bed.sh("node01", &format!("weft gateway add out --address 10.77.0.77 --label egress=fixed {inner}"));
        bed.sh("node01", &format!("docker run -d --name user {way} -l egress=fixed {BUSYBOX} sleep infinity"));
        wait_for_text(&bed, "node01", "docker exec user timeout 2 wget -qO- 10.77.0.2/cgi-bin/ip", "10.77.0.77");
        for (label, source) in [("fixed", "10.77.0.77"), ("fixed", "10.77.0.77"), ("any", "10.77.0.1")] {
            let job =
                format!("docker run --rm {way} -l egress={label} {BUSYBOX} timeout 20 wget -qO- 10.77.0.2/cgi-bin/ip");
            assert!(bed.sh("node01", &job).contains(source), "{way} {label}");
        }
        bed.sh("node01", "docker rm -f user");
    }
}

#[test]
fn no_client_slips_through_dockers_proxy_while_a_container_starts() {
    let bed = host_and_outside();
    apply(&bed, "db", "ingress: []");
    // Docker leads IPv6 clients of a container without IPv6 through its proxy.
    for (host, number) in [("node01", 1), (OUTSIDE, 2)] {
        bed.sh(host, &format!("ip address add fd77::{number}/64 dev eth0 nodad"));
    }
    let clients = "while [ ! -e /tmp/stop ]; do curl -sm20 '[fd77::1]:8080/cgi-bin/ip' & sleep 0.1; done; wait; touch /tmp/stopped";
    for way in WAYS {
        bed.sh(OUTSIDE, &format!("rm -f /tmp/stop*; ({clients}) >/tmp/answers 2>&1 &"));
        bed.sh("node01", &format!("docker run -d --name db {way} -l role=db -p 8080:80 {BUSYBOX} {SERVER}"));
        wait_for_text(&bed, "node01", "weft policy denied", "port 8080/tcp");
        bed.sh(OUTSIDE, "touch /tmp/stop");
        wait_for_text(&bed, "node01", "curl -sm2 127.0.0.1:8080/cgi-bin/ip", "from");
        wait_for_text(&bed, OUTSIDE, "ls /tmp", "stopped");
        assert_eq!(bed.sh(OUTSIDE, "cat /tmp/answers"), "", "{way}");
        bed.sh("node01", "docker rm -f db");
    }
}

#[test]
fn dockers_proxy_serves_nobody_until_the_plugin_has_reported_its_port() {
    let bed = host_and_outside();
    apply(&bed, "db", "ingress: []");
    bed.sh("node01", &format!("docker run -d --name client --runtime=runc {BUSYBOX} sleep infinity"));
    let plugin = "$(pgrep -f '^weft --socket .* plugin')";
    bed.sh("node01", &format!("kill -STOP {plugin}"));
    bed.sh("node01", &format!("docker run -d --name db --runtime=weft -l role=db -p 8080:80 {BUSYBOX} {SERVER}"));
    // Docker leads the clients on a container's own bridge through its proxy.
    let fetch = "docker exec client timeout 2 wget -qO- 10.77.0.1:8080/cgi-bin/ip";
    for _ in 0..3 {
        bed.sh("node01", &format!("! {fetch}"));
    }
    bed.sh("node01", &format!("kill -CONT {plugin}"));
    wait_for_text(&bed, "node01", "curl -sm2 127.0.0.1:8080/cgi-bin/ip", "from");
    bed.sh("node01", &format!("! {fetch}"));
}

#[test]
fn neighbours_on_dockers_default_bridge_are_judged_by_their_labels() {
    let bed = host_and_outside();
    for (name, runtime) in [("db", "weft"), ("web", "weft"), ("edge", "weft"), ("plain", "runc")] {
        bed.sh("node01", &format!("docker run -d --name {name} --runtime={runtime} -l role={name} {BUSYBOX} {SERVER}"));
    }
    let [db, web] = ["db", "web"].map(|name| {
        let format = "{{.NetworkSettings.Networks.bridge.IPAddress}}";
        bed.ok("node01", &["docker", "inspect", "-f", format, name]).trim().to_owned()
    });
    bed.wait_for_ping("node01", "plain", &db);
    apply(&bed, "db", "ingress: [from: [podSelector: {matchLabels: {role: web}}]]");
    let assert_judged = || {
        bed.wait_for_ping("node01", "web", &db);
        assert!(bed.ping("node01", "edge", &db).is_err() && bed.ping("node01", "plain", &db).is_err());
    };
    assert_judged();
    bed.wait_for_ping("node01", "db", "10.77.0.2");
    assert!(bed.sh("node01", &format!("weft policy test {web} {db}")).contains("allowed"));
    wait_for_text(&bed, "node01", &format!("weft trace edge {db}:80"), "denied by ingress of default/db");
    wait_for_text(&bed, "node01", "weft check", "all is well");

    // A neighbour that weft does not know cannot pose as one that it does.
    let received = "docker exec db grep -A1 ^Icmp: /proc/net/snmp";
    let before = bed.sh("node01", received);
    let plain = "nsenter -n -t $(docker inspect -f '{{.State.Pid}}' plain)";
    bed.sh("node01", &format!("{plain} ip address add {web}/32 dev lo; ! {plain} ping -c1 -W2 -I {web} {db}"));
    assert_eq!(bed.sh("node01", received), before);

    bed.sh("node01", "weft restart");
    assert_judged();
    bed.sh("node01", "weft stop");
    assert_judged();

    // Without a router, nothing would filter the new ports.
    bed.sh("node01", "docker update --restart always db && docker kill db");
    assert!(bed.on("node01", &["docker", "start", "db"]).any_failure().contains("while the host has policies"));
    bed.sh("node01", "weft launch");
    bed.wait_for_ping("node01", "web", "db");
}

#[test]
fn a_closed_port_is_named_on_any_host_with_the_rule_that_opens_it() {
    let bed = Bed::up(2);
    bed.launch(&[]);
    bed.on_all(wait_for_weft_network);
    let ports = "-p 5432:80 -p 127.0.0.1:5433:81";
    bed.sh("node02", &format!("docker run -d --name db --net weft -l role=db {ports} {BUSYBOX} {SERVER}"));
    let fetch = "curl -sm2 10.77.0.2:5432/cgi-bin/ip";
    wait_for_text(&bed, "node01", fetch, "from");

    let said = eventually("the port is named", PROPAGATION_TIMEOUT, || {
        let policy = "{metadata: {name: db}, spec: {podSelector: {matchLabels: {role: db}}}}";
        let said = bed.sh("node01", &format!("echo '{policy}' | weft policy apply --dry-run - 2>&1"));
        ensure(said.contains("will close 5432/tcp, which Docker publishes for db on node02"), &said).map(|()| said)
    });
    assert!(apply(&bed, "db", "ingress: []").contains("will close 5432/tcp"));
    wait_for_text(&bed, "node01", &format!("{fetch}; echo code $?"), "code 28");
    wait_for_text(
        &bed,
        "node01",
        "weft check && echo passed",
        "policies close 5432/tcp, which Docker publishes for db",
    );
    bed.sh("node01", "weft check");
    for command in ["policy test", "trace"] {
        let said = bed.sh("node01", &format!("! weft {command} 203.0.113.9 node02:5432"));
        assert!(said.contains("denied by ingress of default/db"), "{said}");
    }

    let rule = said.split('`').nth(1).unwrap();
    apply(&bed, "db", &format!("ingress: [{rule}]"));
    wait_for_text(&bed, "node01", fetch, "from");
    bed.sh("node01", "weft policy test 203.0.113.9 node02:5432 && weft trace 203.0.113.9 node02:5432");
    assert!(!bed.sh("node01", "weft check 2>&1").contains("5432"));
}
