//! The CNI plugin, called as podman, containerd and Kubernetes call it.

use serde_json::{Value, json};
use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{Outcome, ensure, eventually};

/// Runs a CNI command on a host for the network namespace `pod`, with `extra_config` added to the network
/// configuration.
fn call_plugin(lab: &Lab, host: &str, command: &str, pod: &str, extra_config: &Value) -> Outcome {
    let mut config = json!({ "cniVersion": "1.0.0", "name": "weft", "type": "weft-cni" });
    if let (Value::Object(config), Value::Object(extra_config)) = (&mut config, extra_config) {
        config.extend(extra_config.clone());
    }
    let script = format!(
        "ln -sf $(command -v weft) /run/weft-cni; echo '{config}' | env CNI_COMMAND={command} CNI_CONTAINERID=id-{pod} \
         CNI_IFNAME=eth0 CNI_NETNS=/run/netns/{pod} CNI_PATH=/opt/cni/bin \
         'CNI_ARGS=IgnoreUnknown=1;K8S_POD_NAMESPACE=shop;K8S_POD_NAME={pod}' /run/weft-cni"
    );
    lab.exec(host, &["sh", "-c", &script])
}

/// Asserts that a plugin call succeeded, and parses its stdout as JSON.
fn parse_result(outcome: Outcome) -> Value {
    serde_json::from_str(&outcome.success()).unwrap()
}

/// Returns the first address of a CNI result, without its prefix length.
fn first_address(result: &Value) -> String {
    let address = result["ips"][0]["address"].as_str().unwrap();
    address.split('/').next().unwrap().to_owned()
}

/// Returns the number of addresses that CNI containers hold on a host.
fn held_addresses(lab: &Lab, host: &str) -> usize {
    let report = lab.report(host);
    report.holders().filter(|holder| holder.container.as_str().starts_with("cni:")).count()
}

#[track_caller]
fn wait_for_held_addresses(lab: &Lab, host: &str, count: usize) {
    eventually("the addresses of deleted pods are freed", PROPAGATION_TIMEOUT, || {
        let held = held_addresses(lab, host);
        ensure(held == count, format!("{held} addresses are held"))
    });
}

/// Waits until a ping from a pod on a host to the address `to` is answered.
#[track_caller]
fn wait_for_ping(lab: &Lab, host: &str, pod: &str, to: &str) {
    let ping = ["ip", "netns", "exec", pod, "weft", "lab", "ping", to];
    eventually(&format!("{pod} on {host} reaches {to}"), PROPAGATION_TIMEOUT, || {
        let outcome = lab.exec(host, &ping);
        ensure(outcome.code == Some(0), format!("{outcome:?}"))
    });
}

#[test]
#[ignore = "needs root"]
fn pods_on_two_hosts_reach_each_other_and_del_and_gc_leave_nothing() {
    let lab = Lab::up("cni", 2, 0, &[]);
    for (host, pod) in [("host1", "web"), ("host2", "db"), ("host2", "tmp")] {
        lab.ok(host, &["ip", "netns", "add", pod]);
    }
    let no_config = json!({});
    let gateway = json!({ "isDefaultGateway": true, "ipMasq": true });
    let lan = json!({ "ipam": { "routes": [{ "dst": "198.18.0.0/24" }] }, "ipMasq": true });
    lab.ok("host2", &["sh", "-c", "echo 0 > /proc/sys/net/ipv4/ip_forward"]);
    let web = parse_result(call_plugin(&lab, "host1", "ADD", "web", &gateway));
    let db = parse_result(call_plugin(&lab, "host2", "ADD", "db", &lan));
    assert_eq!(web["interfaces"][1]["name"], "eth0");
    assert_eq!(web["routes"][0]["dst"], "0.0.0.0/0");
    assert_eq!(web["dns"]["search"][0], "weft.local.");
    wait_for_ping(&lab, "host1", "web", &first_address(&db));
    wait_for_ping(&lab, "host2", "db", &first_address(&web));
    // The LAN stands in for the outside world.
    wait_for_ping(&lab, "host1", "web", "198.18.0.2");
    wait_for_ping(&lab, "host2", "db", "198.18.0.1");

    // A repeated ADD that fails leaves the existing attachment intact.
    let nowhere = json!({ "ipam": { "routes": [{ "dst": "203.0.113.0/24", "gw": "192.0.2.1" }] } });
    let again = call_plugin(&lab, "host1", "ADD", "web", &nowhere);
    assert_eq!(again.code, Some(1), "{again:?}");
    wait_for_ping(&lab, "host1", "web", &first_address(&db));
    assert_eq!(lab.ok("host2", &["weft", "dns-lookup", "web.shop.weft.local"]).trim(), first_address(&web));

    let listed = lab.ok("host1", &["weft", "ps"]);
    assert!(listed.contains("\nid-web "), "{listed}");

    call_plugin(&lab, "host1", "CHECK", "web", &json!({ "prevResult": web })).success();
    lab.ok("host1", &["ip", "netns", "exec", "web", "ip", "link", "del", "eth0"]);
    let changed = call_plugin(&lab, "host1", "CHECK", "web", &json!({ "prevResult": web }));
    assert_eq!(changed.code, Some(1));
    assert!(changed.stdout.contains("eth0 is gone"), "{changed:?}");
    for _ in 0..2 {
        call_plugin(&lab, "host1", "DEL", "web", &no_config).success();
        assert_eq!(held_addresses(&lab, "host1"), 0);
    }

    // GC removes an attachment for which no DEL came.
    parse_result(call_plugin(&lab, "host2", "ADD", "tmp", &no_config));
    let valid = json!([{ "containerID": "id-db", "ifname": "eth0" }]);
    call_plugin(&lab, "host2", "GC", "db", &json!({ "cni.dev/valid-attachments": valid })).success();
    assert_eq!(held_addresses(&lab, "host2"), 1);
    let links = lab.ok("host2", &["ip", "netns", "exec", "tmp", "ip", "link"]);
    assert!(!links.contains("eth0"), "{links}");

    // DEL works without a router, and the address is freed when the router is back.
    lab.ok("host2", &["weft", "stop"]);
    let status = call_plugin(&lab, "host2", "STATUS", "db", &no_config);
    assert!(status.stdout.contains("\"code\":50"), "{status:?}");
    let refused = call_plugin(&lab, "host2", "ADD", "tmp", &no_config);
    assert!(refused.stdout.contains("\"code\":11"), "{refused:?}");
    call_plugin(&lab, "host2", "DEL", "db", &no_config).success();
    lab.ok("host2", &["weft", "launch"]);
    wait_for_held_addresses(&lab, "host2", 0);

    // CRI-O sends `null` as the list of valid attachments when no pod is left.
    parse_result(call_plugin(&lab, "host2", "ADD", "tmp", &no_config));
    call_plugin(&lab, "host2", "GC", "db", &no_config).success();
    assert_eq!(held_addresses(&lab, "host2"), 1);
    call_plugin(&lab, "host2", "GC", "db", &json!({ "cni.dev/valid-attachments": null })).success();
    assert_eq!(held_addresses(&lab, "host2"), 0);

    let version = parse_result(call_plugin(&lab, "host1", "VERSION", "web", &no_config));
    assert_eq!(version["supportedVersions"][4], "1.1.0");
}

#[test]
#[ignore = "needs root and br_netfilter"]
fn a_host_forwards_only_the_families_of_its_pods_and_still_accepts_router_advertisements() {
    let ranges = ["--ipalloc-range", "10.32.0.0/12,fd57:1::/64"];
    let lab = Lab::up("families", 1, 0, &ranges);
    lab.sh(
        "host1",
        "ip netns add four; ip netns add both; ip link add up0 type veth peer name deaf0
        cd /proc/sys/net; echo 0 > ipv6/conf/all/forwarding; echo 0 > bridge/bridge-nf-call-ip6tables
        echo 1 > ipv6/conf/up0/accept_ra; echo 0 > ipv6/conf/deaf0/accept_ra",
    );
    let settings = || {
        lab.sh("host1", "cd /proc/sys/net/ipv6/conf
            echo $(cat all/forwarding ../../bridge/bridge-nf-call-ip6tables up0/accept_ra deaf0/accept_ra weft/accept_ra)")
    };
    let mut node = json!({ "isDefaultGateway": true, "ipMasq": true, "services": true });
    let both = node.clone();
    node["ipam"] = json!({ "subnet": "10.32.0.0/12" });
    parse_result(call_plugin(&lab, "host1", "ADD", "four", &node));
    assert_eq!(settings(), "0 0 1 0 0\n");
    parse_result(call_plugin(&lab, "host1", "ADD", "both", &both));
    assert_eq!(settings(), "2 1 2 0 0\n");

    // Without a link-local address the host sends no neighbour solicitation for a packet that it forwards.
    let link_local = || lab.sh("host1", "ip -6 -o addr show dev weft scope link");
    assert!(link_local().contains("fe80::"));
    lab.sh("host1", "weft hide");
    assert_eq!(link_local(), "");
}

/// Installs the NAT rules that kube-proxy and the `portmap` plugin would write for a service with one pod, which is
/// also published at a port of the host.
fn publish(lab: &Lab, host: &str, pod: &str) {
    let rules = format!(
        "
table ip services {{
  chain before {{
    type nat hook prerouting priority -100;
    ip daddr 10.96.0.1 dnat to {pod}
    fib daddr type local tcp dport 7010 dnat to {pod}:7001
  }}
  chain after {{
    type nat hook postrouting priority 100;
    ip saddr {pod} ip daddr {pod} masquerade
  }}
}}"
    );
    lab.ok(host, &["sh", "-ec", &format!("echo '{rules}' | nft -f -")]);
}

#[test]
#[ignore = "needs root and br_netfilter"]
fn pods_behind_services_and_published_ports_see_the_clients_address() {
    let lab = Lab::bare("services", 2, 2);
    for host in ["host1", "host2"] {
        let bypass_filter = "net.bridge.bridge-nf-call-iptables=0";
        lab.ok(host, &["sysctl", "-qw", bypass_filter]);
    }
    lab.launch(2, &[]);
    let node = json!({ "isDefaultGateway": true, "ipMasq": true, "services": true });
    let pods = [("host1", "c1"), ("host1", "c2"), ("host2", "c3")];
    let addresses = pods.map(|(host, pod)| first_address(&parse_result(call_plugin(&lab, host, "ADD", pod, &node))));
    let [server, near, far] = &addresses;
    for host in ["host1", "host2"] {
        publish(&lab, host, server);
    }
    let _server = lab.helper("c1", &["seen-serve"]);
    for (from, to, port, expected) in [
        ("c2", "10.96.0.1", "7001", Some(near.as_str())),
        ("c3", "10.96.0.1", "7001", Some(far.as_str())),
        ("host2", "198.18.0.1", "7010", Some("198.18.0.2")),
        // The pod calls itself through its host, so any source address is accepted.
        ("c1", "10.96.0.1", "7001", None),
    ] {
        eventually(&format!("{from} asks {to}"), PROPAGATION_TIMEOUT, || {
            let seen = lab.task(from, &["seen-as", to, port]);
            let is_expected = seen.last().is_some_and(|source| expected.is_none_or(|expected| source == expected));
            ensure(is_expected, format!("{seen:?}"))
        });
    }
}

#[test]
#[ignore = "needs root"]
fn podmans_driver_sets_containers_up_and_tears_them_down() {
    let lab = Lab::up("netavark", 1, 1, &[]);
    lab.ok("host1", &["ip", "netns", "add", "pod"]);
    let request = json!({
        "container_id": "752947ff91f961eb3cb47ffe9315016979f3ffbec09e4d96a4fae3fb03391697",
        "container_name": "web",
        "network": { "name": "net1", "id": "2f25", "driver": "weft", "options": null, "subnets": null },
        "network_options": { "aliases": ["www"], "interface_name": "eth0" },
    });
    let driver = |arguments: &str| {
        let script = format!("echo '{request}' | weft {arguments}");
        lab.exec("host1", &["sh", "-c", &script])
    };
    let status = parse_result(driver("setup /run/netns/pod"));
    let interface = &status["interfaces"]["eth0"];
    let cidr = interface["subnets"][0]["ipnet"].as_str().unwrap();
    let address = cidr.split('/').next().unwrap();
    assert_eq!(status["dns_search_domains"][0], "weft.local.");
    lab.wait_for_ping("c1", address, PROPAGATION_TIMEOUT);
    assert_eq!(lab.ok("host1", &["weft", "dns-lookup", "www"]).trim(), address);
    let listed = lab.ok("host1", &["weft", "ps"]);
    assert!(listed.contains("\n752947ff91f9 "), "{listed}");
    for _ in 0..2 {
        assert_eq!(driver("teardown /run/netns/pod").success(), "");
        assert_eq!(held_addresses(&lab, "host1"), 0);
    }
    assert_eq!(parse_result(driver("info"))["api_version"], "1.0.0");
}

#[test]
#[ignore = "needs root"]
fn addresses_of_vanished_pods_are_freed_and_running_pods_keep_theirs() {
    let lab = Lab::up("unsaid", 1, 0, &[]);
    lab.sh("host1", "for pod in one twin old; do ip netns add $pod; done");
    let same_mac = json!({ "runtimeConfig": { "mac": "02:00:00:00:00:07" } });
    let fixed = json!({ "runtimeConfig": { "ips": ["10.32.7.7"] } });
    for (pod, config) in [("one", &same_mac), ("twin", &same_mac), ("old", &fixed)] {
        parse_result(call_plugin(&lab, "host1", "ADD", pod, config));
    }
    lab.sh("host1", "ip netns del twin");
    wait_for_held_addresses(&lab, "host1", 2);
    lab.crash("host1");
    lab.sh("host1", "ip -n old link del eth0; weft launch; ip netns add new");
    wait_for_held_addresses(&lab, "host1", 1);
    assert_eq!(first_address(&parse_result(call_plugin(&lab, "host1", "ADD", "new", &fixed))), "10.32.7.7");
    let names = lab.sh("host1", "weft status dns");
    let has_name = |pod: &str| names.contains(&format!("{pod}.shop"));
    assert!(has_name("one") && has_name("new") && !has_name("twin") && !has_name("old"), "{names}");
}

#[test]
#[ignore = "needs root"]
fn another_plugins_interface_and_routes_are_left_alone() {
    let lab = Lab::up("foreign", 1, 0, &[]);
    let gateway = json!({ "isDefaultGateway": true, "ipMasq": true });
    let nowhere =
        json!({ "isDefaultGateway": true, "ipam": { "routes": [{ "dst": "203.0.113.0/24", "gw": "192.0.2.1" }] } });
    for (pod, foreign_link, config, code) in
        [("same", "eth0", &gateway, 1), ("beside", "eth9", &gateway, 0), ("fails", "eth9", &nowhere, 1)]
    {
        lab.sh(
            "host1",
            &format!(
                "ip netns add {pod}; ip link add {pod} up type veth peer name {foreign_link} netns {pod}
            ip -n {pod} addr add 172.30.0.2/24 dev {foreign_link}; ip -n {pod} link set {foreign_link} up
            ip -n {pod} route add default via 172.30.0.1"
            ),
        );
        let addresses_and_routes =
            || lab.sh("host1", &format!("ip -n {pod} -4 -o addr; ip -n {pod} route | sed 's/ linkdown//'"));
        let before = addresses_and_routes();
        let added = call_plugin(&lab, "host1", "ADD", pod, config);
        assert_eq!(added.code, Some(code), "{added:?}");
        assert!(addresses_and_routes().contains("default via 172.30.0.1"), "{}", addresses_and_routes());
        let broken = json!({ "ipam": { "type": "host-local" }, "network": "a b" });
        call_plugin(&lab, "host1", "DEL", pod, &broken).success();
        assert_eq!((addresses_and_routes(), held_addresses(&lab, "host1")), (before, 0));
    }
}

#[test]
#[ignore = "needs root"]
fn configuration_keys_take_effect_or_are_listed_as_ignored_in_the_status() {
    let lab = Lab::up("keys", 2, 0, &[]);
    let config = json!({
        "isDefaultGateway": true, "ipMasq": true, "mtu": 1300, "netwrok": "blue", "dns": { "search": ["example.org"] },
        "ipam": {
            "ranges": [[{ "subnet": "10.46.0.0/24", "rangeStart": "10.46.0.250", "rangeEnd": "10.46.0.251" }]],
            "routes": [{ "dst": "203.0.113.0/24", "table": 7, "priority": 9, "mtu": 1200 }],
        },
    });
    let add = |host: &str, pod: &str| {
        lab.ok(host, &["ip", "netns", "add", pod]);
        call_plugin(&lab, host, "ADD", pod, &config)
    };
    let [one, two] = [("host1", "one"), ("host2", "two")].map(|(host, pod)| parse_result(add(host, pod)));
    let mut addresses = [first_address(&one), first_address(&two)];
    addresses.sort();
    assert_eq!(addresses, ["10.46.0.250", "10.46.0.251"]);
    let full = add("host1", "three");
    assert!(full.stdout.contains("widen the range"), "{full:?}");
    assert_eq!(one["dns"], json!({ "nameservers": ["169.254.67.83"], "search": ["example.org"] }));

    let shown = lab.sh("host1", "ip -n one link show eth0; ip -n one route show table 7; weft ps one.shop");
    let gateway = one["ips"][0]["gateway"].as_str().unwrap();
    for part in ["mtu 1300", &format!("via {gateway} dev eth0"), "metric 9", "mtu 1200", &first_address(&one)] {
        assert!(shown.contains(part), "{part}: {shown}");
    }
    assert!(lab.sh("host1", "weft status").contains("network weft are ignored: netwrok;"));
    call_plugin(&lab, "host1", "DEL", "one", &config).success();
    assert!(!lab.sh("host1", "weft status").contains("are ignored"));
}

#[test]
#[ignore = "needs root"]
fn an_attached_container_is_labelled_by_its_name_or_namespace() {
    let lab = Lab::up("relabel", 1, 0, &[]);
    lab.sh("host1", "ip netns add web");
    let web = first_address(&parse_result(call_plugin(&lab, "host1", "ADD", "web", &json!({}))));
    for (label, target) in [("app=one", "netns:web"), ("app=two", "web.shop"), ("app=three", "id-web")] {
        assert_eq!(lab.sh("host1", &format!("weft attach --label {label} {target}")).trim(), web);
        lab.sh("host1", &format!("weft service add shop --port 80 --label {label}"));
        eventually("the container is a backend", PROPAGATION_TIMEOUT, || {
            let listed = lab.sh("host1", "weft service list");
            ensure(listed.contains(" 1 container"), listed)
        });
    }
    assert!(!lab.sh("host1", "ip -n web link").contains("ethwe"));
}

/// Returns an entry of `portMappings` that leads from a TCP port of the host to port 7001 of the container.
fn port_mapping(ip: &str, port: u16) -> Value {
    json!({ "hostIP": ip, "hostPort": port, "containerPort": 7001, "protocol": "tcp" })
}

#[test]
#[ignore = "needs root"]
fn a_published_service_leaves_the_port_of_a_container_alone() {
    let lab = Lab::bare("port-kept", 2, 1);
    lab.launch(1, &[]);
    let ports = json!({ "portMappings": [port_mapping("", 7010)] });
    let config = json!({ "isDefaultGateway": true, "ipMasq": true, "runtimeConfig": ports });
    parse_result(call_plugin(&lab, "host1", "ADD", "c1", &config));
    let _server = lab.helper("c1", &["seen-serve"]);

    let added = lab.sh("host1", "weft service add web --port 80 --label app=web --publish 7010:80 --publish 7020:80");
    assert!(added.contains("7010/tcp and keeps its clients"), "{added}");
    eventually("the service has its other port", PROPAGATION_TIMEOUT, || {
        let table = lab.sh("host1", "nft list table inet weft_service || true");
        ensure(table.contains("7020"), table)
    });
    let seen = lab.task("host2", &["seen-as", "198.18.0.1", "7010"]);
    assert_eq!(seen.last().map(String::as_str), Some("198.18.0.2"), "{seen:?}");
}

#[test]
#[ignore = "needs root and br_netfilter"]
fn published_ports_reach_the_container_from_everywhere_and_are_removed_with_it() {
    let lab = Lab::bare("ports-of-host", 2, 3);
    lab.launch(1, &[]);

    let plain = json!({ "isDefaultGateway": true, "ipMasq": true });
    let mut publishing = plain.clone();
    let mut apart = plain.clone();
    publishing["runtimeConfig"] = json!({ "portMappings": [port_mapping("", 7010), port_mapping("127.0.0.1", 7011)] });
    apart["ipam"] = json!({ "subnet": "10.50.0.0/24" });
    let server = parse_result(call_plugin(&lab, "host1", "ADD", "c1", &publishing));
    let gateway = server["ips"][0]["gateway"].as_str().unwrap();
    parse_result(call_plugin(&lab, "host1", "ADD", "c2", &plain));
    parse_result(call_plugin(&lab, "host1", "ADD", "c3", &apart));
    let _server = lab.helper("c1", &["seen-serve"]);
    let wait_for_source = |from: &str, to: &str, port: &str, expected: &str| {
        eventually(&format!("{from} asks {to}:{port}"), PROPAGATION_TIMEOUT, || {
            let seen = lab.task(from, &["seen-as", to, port]);
            ensure(seen.last().is_some_and(|seen| seen == expected), format!("{seen:?}"))
        });
    };
    for filtered in ["0", "1"] {
        lab.sh("host1", &format!("sysctl -qw net.bridge.bridge-nf-call-iptables={filtered}; nft flush ruleset"));
        wait_for_source("host2", "198.18.0.1", "7010", "198.18.0.2");
        for (from, to, port) in [
            ("host1", "127.0.0.1", "7011"),
            ("host1", "198.18.0.1", "7010"),
            ("c2", "198.18.0.1", "7010"),
            ("c1", "198.18.0.1", "7010"),
        ] {
            wait_for_source(from, to, port, gateway);
        }
    }

    let _private = lab.helper("host1", &["seen-serve"]);
    let route_loopback = |node: &str, via: &str| {
        let line = format!(
            "sysctl -qw net.ipv4.conf.all.route_localnet=1; ip addr flush dev lo; ip route add 127.0.0.1 via {via}"
        );
        lab.ok(node, &["sh", "-ec", &line]);
    };
    route_loopback("c2", gateway);
    route_loopback("host2", "198.18.0.1");
    let server = first_address(&server);
    for (from, to, port) in [
        ("c2", "127.0.0.1", "7001"),
        ("host2", "127.0.0.1", "7011"),
        ("host2", "198.18.0.1", "7011"),
        ("c3", &server, "7001"),
    ] {
        let seen = lab.task(from, &["seen-as", to, port]);
        let is_answered = seen.last().is_some_and(|seen| seen.parse::<std::net::IpAddr>().is_ok());
        assert!(!is_answered, "{from} reaches {to}:{port}: {seen:?}");
    }

    call_plugin(&lab, "host1", "DEL", "c1", &plain).success();
    eventually("the ports are gone", PROPAGATION_TIMEOUT, || {
        let left = lab.sh("host1", "nft list table inet weft_expose; cat /proc/sys/net/ipv4/conf/weft/route_localnet");
        ensure(!left.contains("7010") && left.ends_with("0\n"), left)
    });
}
