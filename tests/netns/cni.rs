//! The CNI plugin, called as podman, containerd and Kubernetes call it.

use serde_json::{Value, json};
use support::lab::{Lab, SOON};
use support::{Outcome, ensure, eventually};

/// Calls the plugin on a host, for a network namespace there.
fn call(lab: &Lab, host: &str, command: &str, pod: &str, more: &Value) -> Outcome {
    let mut config = json!({ "cniVersion": "1.0.0", "name": "weft", "type": "weft-cni" });
    if let (Value::Object(config), Value::Object(more)) = (&mut config, more) {
        config.extend(more.clone());
    }
    let call = format!(
        "ln -sf $(command -v weft) /run/weft-cni; echo '{config}' | env CNI_COMMAND={command} CNI_CONTAINERID=id-{pod} \
         CNI_IFNAME=eth0 CNI_NETNS=/run/netns/{pod} CNI_PATH=/opt/cni/bin \
         'CNI_ARGS=IgnoreUnknown=1;K8S_POD_NAMESPACE=shop;K8S_POD_NAME={pod}' /run/weft-cni"
    );
    lab.exec(host, &["sh", "-c", &call])
}

fn answer(outcome: Outcome) -> Value {
    serde_json::from_str(&outcome.success()).unwrap()
}

fn address(result: &Value) -> String {
    let address = result["ips"][0]["address"].as_str().unwrap();
    address.split('/').next().unwrap().to_owned()
}

/// How many addresses containers of a host hold.
fn held(lab: &Lab, host: &str) -> usize {
    let report = lab.report(host);
    report.holders().filter(|holder| holder.container.as_str().starts_with("cni:")).count()
}

#[track_caller]
fn holds(lab: &Lab, host: &str, count: usize) {
    eventually("the others are freed", SOON, || {
        let held = held(lab, host);
        ensure(held == count, format!("{held} addresses are held"))
    });
}

#[test]
fn pods_of_two_hosts_reach_each_other_and_nothing_of_them_is_left() {
    let lab = Lab::up("cni", 2, 0, &[]);
    for (host, pod) in [("host1", "web"), ("host2", "db"), ("host2", "tmp")] {
        lab.ok(host, &["ip", "netns", "add", pod]);
    }
    let none = json!({});
    let gateway = json!({ "isDefaultGateway": true, "ipMasq": true });
    let lan = json!({ "ipam": { "routes": [{ "dst": "198.18.0.0/24" }] }, "ipMasq": true });
    lab.ok("host2", &["sh", "-c", "echo 0 > /proc/sys/net/ipv4/ip_forward"]);
    let web = answer(call(&lab, "host1", "ADD", "web", &gateway));
    let db = answer(call(&lab, "host2", "ADD", "db", &lan));
    assert_eq!(web["interfaces"][1]["name"], "eth0");
    assert_eq!(web["routes"][0]["dst"], "0.0.0.0/0");
    assert_eq!(web["dns"]["search"][0], "weft.local.");
    let reach = |from: (&str, &str), to: &str| {
        let ping = ["ip", "netns", "exec", from.1, "weft", "lab", "ping", to];
        eventually(&format!("{from:?} reaches {to}"), SOON, || {
            let outcome = lab.exec(from.0, &ping);
            ensure(outcome.code == Some(0), format!("{outcome:?}"))
        });
    };
    reach(("host1", "web"), &address(&db));
    reach(("host2", "db"), &address(&web));
    // The LAN is the rest of the world here.
    reach(("host1", "web"), "198.18.0.2");
    reach(("host2", "db"), "198.18.0.1");

    // What fails when asked for again leaves what was there.
    let nowhere = json!({ "ipam": { "routes": [{ "dst": "203.0.113.0/24", "gw": "192.0.2.1" }] } });
    let again = call(&lab, "host1", "ADD", "web", &nowhere);
    assert_eq!(again.code, Some(1), "{again:?}");
    reach(("host1", "web"), &address(&db));
    assert_eq!(lab.ok("host2", &["weft", "dns-lookup", "web.shop.weft.local"]).trim(), address(&web));

    let listed = lab.ok("host1", &["weft", "ps"]);
    assert!(listed.contains("\nid-web "), "{listed}");

    call(&lab, "host1", "CHECK", "web", &json!({ "prevResult": web })).success();
    lab.ok("host1", &["ip", "netns", "exec", "web", "ip", "link", "del", "eth0"]);
    let changed = call(&lab, "host1", "CHECK", "web", &json!({ "prevResult": web }));
    assert_eq!(changed.code, Some(1));
    assert!(changed.stdout.contains("eth0 is gone"), "{changed:?}");
    for _ in 0..2 {
        call(&lab, "host1", "DEL", "web", &none).success();
        assert_eq!(held(&lab, "host1"), 0);
    }

    // What was lost without a word is collected.
    answer(call(&lab, "host2", "ADD", "tmp", &none));
    let valid = json!([{ "containerID": "id-db", "ifname": "eth0" }]);
    call(&lab, "host2", "GC", "db", &json!({ "cni.dev/valid-attachments": valid })).success();
    assert_eq!(held(&lab, "host2"), 1);
    let links = lab.ok("host2", &["ip", "netns", "exec", "tmp", "ip", "link"]);
    assert!(!links.contains("eth0"), "{links}");

    // Without a router a container goes all the same, and its address is free when the router is back.
    lab.ok("host2", &["weft", "stop"]);
    let status = call(&lab, "host2", "STATUS", "db", &none);
    assert!(status.stdout.contains("\"code\":50"), "{status:?}");
    let refused = call(&lab, "host2", "ADD", "tmp", &none);
    assert!(refused.stdout.contains("\"code\":11"), "{refused:?}");
    call(&lab, "host2", "DEL", "db", &none).success();
    lab.ok("host2", &["weft", "launch"]);
    holds(&lab, "host2", 0);

    // CRI-O says so that no pod is left.
    answer(call(&lab, "host2", "ADD", "tmp", &none));
    call(&lab, "host2", "GC", "db", &none).success();
    assert_eq!(held(&lab, "host2"), 1);
    call(&lab, "host2", "GC", "db", &json!({ "cni.dev/valid-attachments": null })).success();
    assert_eq!(held(&lab, "host2"), 0);

    let version = answer(call(&lab, "host1", "VERSION", "web", &none));
    assert_eq!(version["supportedVersions"][4], "1.1.0");
}

#[test]
fn the_host_forwards_only_the_families_of_its_pods_and_still_heeds_its_routers() {
    let ranges = ["--ipalloc-range", "10.32.0.0/12,fd57:1::/64"];
    let lab = Lab::up("families", 1, 0, &ranges);
    let sh = |line: &str| lab.ok("host1", &["sh", "-ec", line]);
    sh("ip netns add four; ip netns add both; ip link add up0 type veth peer name deaf0
        cd /proc/sys/net; echo 0 > ipv6/conf/all/forwarding; echo 0 > bridge/bridge-nf-call-ip6tables
        echo 1 > ipv6/conf/up0/accept_ra; echo 0 > ipv6/conf/deaf0/accept_ra");
    let settings = || {
        sh("cd /proc/sys/net/ipv6/conf
            echo $(cat all/forwarding ../../bridge/bridge-nf-call-ip6tables up0/accept_ra deaf0/accept_ra weft/accept_ra)")
    };
    let mut node = json!({ "isDefaultGateway": true, "ipMasq": true, "services": true });
    let both = node.clone();
    node["ipam"] = json!({ "subnet": "10.32.0.0/12" });
    answer(call(&lab, "host1", "ADD", "four", &node));
    assert_eq!(settings(), "0 0 1 0 0\n");
    answer(call(&lab, "host1", "ADD", "both", &both));
    assert_eq!(settings(), "2 1 2 0 0\n");

    // Without such an address the host asks for no neighbour on behalf of a packet that it forwards.
    let link_local = || sh("ip -6 -o addr show dev weft scope link");
    assert!(link_local().contains("fe80::"));
    sh("weft hide");
    assert_eq!(link_local(), "");
}

/// What kube-proxy and the plugin `portmap` have a host do for a service with one pod, which is also at a port of the host.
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
fn pods_behind_services_and_published_ports_see_who_asks() {
    let lab = Lab::bare("services", 2, 2);
    for host in ["host1", "host2"] {
        let unseen = "net.bridge.bridge-nf-call-iptables=0";
        lab.ok(host, &["sysctl", "-qw", unseen]);
    }
    lab.ok("host1", &["weft", "launch"]);
    lab.ok("host2", &["weft", "launch", "host1"]);
    let node = json!({ "isDefaultGateway": true, "ipMasq": true, "services": true });
    let pods = [("host1", "c1"), ("host1", "c2"), ("host2", "c3")];
    let addresses = pods.map(|(host, pod)| address(&answer(call(&lab, host, "ADD", pod, &node))));
    let [server, near, far] = &addresses;
    for host in ["host1", "host2"] {
        publish(&lab, host, server);
    }
    let _server = lab.helper("c1", &["seen-serve"]);
    for (from, to, port, expected) in [
        ("c2", "10.96.0.1", "7001", Some(near.as_str())),
        ("c3", "10.96.0.1", "7001", Some(far.as_str())),
        ("host2", "198.18.0.1", "7010", Some("198.18.0.2")),
        // It asked itself, by way of its host.
        ("c1", "10.96.0.1", "7001", None),
    ] {
        eventually(&format!("{from} asks {to}"), SOON, || {
            let seen = lab.task(from, &["seen-as", to, port]);
            let is_it = |seen: &String| expected.is_none_or(|expected| seen == expected);
            ensure(seen.last().is_some_and(is_it), format!("{seen:?}"))
        });
    }
}

#[test]
fn podmans_driver_sets_containers_up_and_tears_them_down() {
    let lab = Lab::up("netavark", 1, 1, &[]);
    lab.ok("host1", &["ip", "netns", "add", "pod"]);
    let question = json!({
        "container_id": "752947ff91f961eb3cb47ffe9315016979f3ffbec09e4d96a4fae3fb03391697",
        "container_name": "web",
        "network": { "name": "net1", "id": "2f25", "driver": "weft", "options": null, "subnets": null },
        "network_options": { "aliases": ["www"], "interface_name": "eth0" },
    });
    let driver = |words: &str| {
        let call = format!("echo '{question}' | weft {words}");
        lab.exec("host1", &["sh", "-c", &call])
    };
    let status = answer(driver("setup /run/netns/pod"));
    let interface = &status["interfaces"]["eth0"];
    let address = interface["subnets"][0]["ipnet"].as_str().unwrap();
    let address = address.split('/').next().unwrap();
    assert_eq!(status["dns_search_domains"][0], "weft.local.");
    lab.pings("c1", address, SOON);
    assert_eq!(lab.ok("host1", &["weft", "dns-lookup", "www"]).trim(), address);
    let listed = lab.ok("host1", &["weft", "ps"]);
    assert!(listed.contains("\n752947ff91f9 "), "{listed}");
    for _ in 0..2 {
        assert_eq!(driver("teardown /run/netns/pod").success(), "");
        assert_eq!(held(&lab, "host1"), 0);
    }
    assert_eq!(answer(driver("info"))["api_version"], "1.0.0");
}

#[test]
fn what_ends_without_a_word_is_freed_and_what_runs_keeps_its_address() {
    let lab = Lab::up("unsaid", 1, 0, &[]);
    let sh = |line: &str| lab.ok("host1", &["sh", "-ec", line]);
    sh("for pod in one twin old; do ip netns add $pod; done");
    let same_mac = json!({ "runtimeConfig": { "mac": "02:00:00:00:00:07" } });
    let fixed = json!({ "runtimeConfig": { "ips": ["10.32.7.7"] } });
    for (pod, config) in [("one", &same_mac), ("twin", &same_mac), ("old", &fixed)] {
        answer(call(&lab, "host1", "ADD", pod, config));
    }
    sh("ip netns del twin");
    holds(&lab, "host1", 2);
    lab.crash("host1");
    sh("ip -n old link del eth0; weft launch; ip netns add new");
    holds(&lab, "host1", 1);
    assert_eq!(address(&answer(call(&lab, "host1", "ADD", "new", &fixed))), "10.32.7.7");
    let names = sh("weft status dns");
    let has = |pod: &str| names.contains(&format!("{pod}.shop"));
    assert!(has("one") && has("new") && !has("twin") && !has("old"), "{names}");
}

#[test]
fn another_plugins_interface_and_routes_are_left_alone() {
    let lab = Lab::up("foreign", 1, 0, &[]);
    let sh = |line: &str| lab.ok("host1", &["sh", "-ec", line]);
    let gateway = json!({ "isDefaultGateway": true, "ipMasq": true });
    let nowhere =
        json!({ "isDefaultGateway": true, "ipam": { "routes": [{ "dst": "203.0.113.0/24", "gw": "192.0.2.1" }] } });
    for (pod, theirs, config, code) in
        [("same", "eth0", &gateway, 1), ("beside", "eth9", &gateway, 0), ("fails", "eth9", &nowhere, 1)]
    {
        sh(&format!(
            "ip netns add {pod}; ip link add {pod} up type veth peer name {theirs} netns {pod}
            ip -n {pod} addr add 172.30.0.2/24 dev {theirs}; ip -n {pod} link set {theirs} up
            ip -n {pod} route add default via 172.30.0.1"
        ));
        let look = || sh(&format!("ip -n {pod} -4 -o addr; ip -n {pod} route | sed 's/ linkdown//'"));
        let before = look();
        let added = call(&lab, "host1", "ADD", pod, config);
        assert_eq!(added.code, Some(code), "{added:?}");
        assert!(look().contains("default via 172.30.0.1"), "{}", look());
        let broken = json!({ "ipam": { "type": "host-local" }, "network": "a b" });
        call(&lab, "host1", "DEL", pod, &broken).success();
        assert_eq!((look(), held(&lab, "host1")), (before, 0));
    }
}

#[test]
fn keys_are_obeyed_or_named_in_the_status() {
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
        call(&lab, host, "ADD", pod, &config)
    };
    let [one, two] = [("host1", "one"), ("host2", "two")].map(|(host, pod)| answer(add(host, pod)));
    let mut addresses = [address(&one), address(&two)];
    addresses.sort();
    assert_eq!(addresses, ["10.46.0.250", "10.46.0.251"]);
    let full = add("host1", "three");
    assert!(full.stdout.contains("widen the range"), "{full:?}");
    assert_eq!(one["dns"], json!({ "nameservers": ["169.254.67.83"], "search": ["example.org"] }));

    let sh = |line: &str| lab.ok("host1", &["sh", "-ec", line]);
    let has = sh("ip -n one link show eth0; ip -n one route show table 7; weft ps one.shop");
    let gateway = one["ips"][0]["gateway"].as_str().unwrap();
    for part in ["mtu 1300", &format!("via {gateway} dev eth0"), "metric 9", "mtu 1200", &address(&one)] {
        assert!(has.contains(part), "{part}: {has}");
    }
    assert!(sh("weft status").contains("network weft are not obeyed: netwrok;"));
    call(&lab, "host1", "DEL", "one", &config).success();
    assert!(!sh("weft status").contains("not obeyed"));
}

#[test]
fn an_attached_container_is_labelled_by_its_name_or_namespace() {
    let lab = Lab::up("relabel", 1, 0, &[]);
    let sh = |line: &str| lab.ok("host1", &["sh", "-ec", line]);
    sh("ip netns add web");
    let web = address(&answer(call(&lab, "host1", "ADD", "web", &json!({}))));
    for (label, target) in [("app=one", "netns:web"), ("app=two", "web.shop"), ("app=three", "id-web")] {
        assert_eq!(sh(&format!("weft attach --label {label} {target}")).trim(), web);
        sh(&format!("weft service add shop --port 80 --label {label}"));
        eventually("it is a backend", SOON, || {
            let listed = sh("weft service list");
            ensure(listed.contains(" 1 container"), listed)
        });
    }
    assert!(!sh("ip -n web link").contains("ethwe"));
}

#[test]
fn published_ports_lead_to_the_container_from_everywhere_and_go_with_it() {
    let lab = Lab::bare("ports-of-host", 2, 3);
    let sh = |line: &str| lab.ok("host1", &["sh", "-ec", line]);
    sh("weft launch");
    let port =
        |ip: &str, port: u16| json!({ "hostIP": ip, "hostPort": port, "containerPort": 7001, "protocol": "tcp" });
    let plain = json!({ "isDefaultGateway": true, "ipMasq": true });
    let (mut publishing, mut apart) = (plain.clone(), plain.clone());
    publishing["runtimeConfig"] = json!({ "portMappings": [port("", 7010), port("127.0.0.1", 7011)] });
    apart["ipam"] = json!({ "subnet": "10.50.0.0/24" });
    let server = answer(call(&lab, "host1", "ADD", "c1", &publishing));
    let host = server["ips"][0]["gateway"].as_str().unwrap();
    answer(call(&lab, "host1", "ADD", "c2", &plain));
    answer(call(&lab, "host1", "ADD", "c3", &apart));
    let _server = lab.helper("c1", &["seen-serve"]);
    let is_seen_as = |from: &str, to: &str, port: &str, expected: &str| {
        eventually(&format!("{from} asks {to}:{port}"), SOON, || {
            let seen = lab.task(from, &["seen-as", to, port]);
            ensure(seen.last().is_some_and(|seen| seen == expected), format!("{seen:?}"))
        });
    };
    for filtered in ["0", "1"] {
        sh(&format!("sysctl -qw net.bridge.bridge-nf-call-iptables={filtered}; nft flush ruleset"));
        is_seen_as("host2", "198.18.0.1", "7010", "198.18.0.2");
        for (from, to, port) in [
            ("host1", "127.0.0.1", "7011"),
            ("host1", "198.18.0.1", "7010"),
            ("c2", "198.18.0.1", "7010"),
            ("c1", "198.18.0.1", "7010"),
        ] {
            is_seen_as(from, to, port, host);
        }
    }

    let _private = lab.helper("host1", &["seen-serve"]);
    let towards = |place: &str, via: &str| {
        let line = format!(
            "sysctl -qw net.ipv4.conf.all.route_localnet=1; ip addr flush dev lo; ip route add 127.0.0.1 via {via}"
        );
        lab.ok(place, &["sh", "-ec", &line]);
    };
    towards("c2", host);
    towards("host2", "198.18.0.1");
    let server = address(&server);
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

    call(&lab, "host1", "DEL", "c1", &plain).success();
    eventually("the ports are gone", SOON, || {
        let left = sh("nft list table inet weft_expose; cat /proc/sys/net/ipv4/conf/weft/route_localnet");
        ensure(!left.contains("7010") && left.ends_with("0\n"), left)
    });
}
