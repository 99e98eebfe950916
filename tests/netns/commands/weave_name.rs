//! Called as `weave`, the program does what scripts for Weave Net expect.

use serde_json::{Value, json};
use support::lab::{Lab, PROPAGATION_TIMEOUT, metrics};
use support::{ensure, eventually};

/// Runs a shell script on a host where the program is also installed as `weave`, and returns its standard output.
#[track_caller]
fn script(lab: &Lab, host: &str, text: &str) -> String {
    let with_name = format!(
        "PATH=/run/names:$PATH; export WEAVE_CNI_PLUGIN_DIR=/run/cni; weft setup weave --bin-dir /run/names 2>/dev/null; {text}"
    );
    lab.ok(host, &["sh", "-ec", &with_name])
}

#[test]
#[ignore = "needs root"]
fn a_script_for_weave_net_runs_unchanged() {
    let lab = Lab::bare("weavename", 2, 1);
    let script = |host: &str, text: &str| script(&lab, host, text);
    script("host1", "export WEAVE_PASSWORD=wfvAwt7sj; weave --local launch --no-restart --plugin=false");
    script("host2", "export WEAVE_PASSWORD=wfvAwt7sj; weave launch host1");
    script("host2", "weave attach 10.2.1.2/24 netns:c2; weave dns-add netns:c2 -h db.weave.local");
    let stdout = script(
        "host1",
        "weave attach 10.2.1.1/24 netns:c1; weave expose 10.2.1.100/24; weave ps; weave dns-args; ip -o link show weave",
    );
    assert!(stdout.starts_with("10.2.1.1\n10.2.1.100\nweave:expose "), "{stdout}");
    assert!(stdout.contains("--dns-search=weave.local."), "{stdout}");
    lab.wait_for_ping("c1", "10.2.1.2", PROPAGATION_TIMEOUT);
    for (words, expected) in [
        ("weave report -f '{{.Router.NickName}} {{.DNS.Domain}}'", "host2 weave.local."),
        ("weave report -f '{{len .Router.Targets}} {{.IPAM.DefaultSubnet}}'", "1 10.32.0.0/12"),
        ("weave report -f '{{range .Router.Connections}}{{.State}} {{.Attrs.encrypted}}{{end}}'", "established true"),
        ("weave report -f '{{range .DNS.Entries}}{{.Hostname}} {{.Address}}{{end}}'", "db.weave.local. 10.2.1.2"),
        ("weave report -f '{{json .IPAM.PendingClaims}}'", "[]"),
        ("weave launch -iprange 10.2.0.0/16 --bufsz=8 --no-dns=false 2>/dev/null || echo $?", "3"),
        ("weave run -ti alpine 2>/dev/null || echo $?", "1"),
        ("weave no-such-command 2>/dev/null || echo $?", "1"),
        ("weave status no-such-part 2>/dev/null || echo $?", "1"),
        ("weave dns-lookup nobody; echo $?", "0"),
        ("weave connect host1; weave status targets", "host1"),
        ("weave help >/dev/null; echo $?", "0"),
        ("weave status connections | grep -o 'encrypted   sleeve'", "encrypted   sleeve"),
        ("weave report -f '{{range .Router.Connections}}{{.Attrs.name}}{{end}}'", "sleeve"),
        ("weave version 2>/dev/null | tail -1", "weave 2.8.1"),
        ("weave prime; weave status ipam | grep -vc ' IPs (' || true", "0"),
    ] {
        assert_eq!(script("host2", words).trim(), expected, "{words}");
    }
    let sealed = "weave_connections{encryption=\"yes\",state=\"established\",type=\"sleeve\"}";
    assert_eq!(metrics(&lab, "host2")[sealed], 1);
    assert_eq!(script("host1", "weave dns-lookup db").trim(), "10.2.1.2");
    script("host1", "weave hide 10.2.1.100/24; weave stop; weave reset --force");
}

#[test]
#[ignore = "needs root"]
fn the_http_port_serves_weave_nets_paths_and_json_types() {
    let lab = Lab::bare("weaveport", 1, 0);
    let script = |text: &str| script(&lab, "host1", text);
    script("weave launch; weave prime; weave expose 10.32.0.9/12 10.2.1.9/24");
    let get = |path: &str| lab.task("host1", &["http-get", "127.0.0.1:6784", path]).join("\n");
    for (path, expected) in [
        ("/ip/weave:expose", "10.32.0.9/12"),
        ("/ip/weave:expose/10.2.1.0/24", "10.2.1.9/24"),
        ("/dns-address-port", "169.254.67.83:53"),
        ("/ipinfo/tracker", ""),
        ("/ring", ""),
    ] {
        assert_eq!(get(path), expected, "{path}");
    }
    let read = |path: &str| -> Value { serde_json::from_str(&get(path)).unwrap() };
    assert_eq!(read("/ip")["owned"][0]["containerid"], "weave:expose");
    let report = read("/report");
    let peer = &report["Router"]["Peers"][0];
    assert!(peer["UID"].is_u64() && peer["Version"].is_u64(), "{peer}");
    assert_eq!(report["VersionCheck"]["NextCheckAt"], "0001-01-01T00:00:00Z");
    let metrics = get("/metrics");
    for line in ["weave_max_ips 1048576", "weave_ipam_pending_claims 0"] {
        assert!(metrics.lines().any(|found| found == line), "{line} in {metrics}");
    }
}

#[test]
#[ignore = "needs root"]
fn launch_replaces_the_targets_and_a_crashed_router_restarts_with_its_last_ones() {
    let lab = Lab::bare("weavecrash", 1, 0);
    let script = |text: &str| script(&lab, "host1", text);
    let targets = "weave status targets | sort | xargs";
    let again = "weave launch 127.0.0.1:1 >/dev/null; weave stop; weave launch 127.0.0.1:2 127.0.0.1:3 >/dev/null";
    assert_eq!(script(&format!("{again}; {targets}")), "127.0.0.1:2 127.0.0.1:3\n");
    script("weave forget 127.0.0.1:2; weave connect 127.0.0.1:4");
    for signal in ["KILL", "KILL", "TERM"] {
        let crashed = script(&format!("cat /run/weft/weft.pid; kill -{signal} $(cat /run/weft/weft.pid)"));
        eventually("the router is back", PROPAGATION_TIMEOUT, || {
            let now = script(&format!("cat /run/weft/weft.pid; {targets}"));
            ensure(!now.starts_with(&crashed) && now.ends_with("\n127.0.0.1:3 127.0.0.1:4\n"), now)
        });
    }
    // Nothing is left that could start it again.
    script("weave stop");
    eventually("no process of the launch is left", PROPAGATION_TIMEOUT, || {
        let left = script("grep -las '127.0.0.1:[3]' /proc/[0-9]*/cmdline | grep -v /proc/$$/ || true");
        ensure(left.is_empty(), left)
    });
    let resumed = script(&format!("weave launch --resume >/dev/null; {targets}; weave stop"));
    assert_eq!(resumed, "127.0.0.1:3 127.0.0.1:4\n");
}

#[test]
#[ignore = "needs root"]
fn cni_configurations_that_name_weave_nets_plugins_work() {
    let lab = Lab::bare("weavecni", 1, 0);
    let script = |text: &str| script(&lab, "host1", text);
    script("weave launch; weave setup-cni --conf-dir /run/net.d; ip netns add pod");
    let call = |plugin: &str, command: &str, config: &Value| -> Value {
        let variables = format!("CNI_COMMAND={command} CNI_CONTAINERID=pod1 CNI_NETNS=/run/netns/pod CNI_IFNAME=eth7");
        let stdout = script(&format!("echo '{config}' | {variables} /run/cni/{plugin} || true"));
        serde_json::from_str(&stdout).unwrap_or_default()
    };
    let is_held = || script("weave --json status ipam").contains("pod1");

    let config = json!({ "cniVersion": "0.3.0", "name": "weave", "type": "weave-net", "hairpinMode": true });
    let result = call("weave-net", "ADD", &config);
    let address = &result["ips"][0]["address"];
    let gateway = &result["ips"][0]["gateway"];
    let inside = script("ip -n pod addr show eth7; ip -n pod route");
    assert!(inside.contains(address.as_str().unwrap()), "{result} and {inside}");
    assert!(inside.contains(&format!("default via {}", gateway.as_str().unwrap())), "{inside}");
    assert_eq!(call("weave-net", "DEL", &config), Value::Null);
    assert!(!is_held());
    let refused = call("weave-net", "ADD", &json!({ "name": "weave", "bridge": "br0" }));
    assert!(refused["msg"].as_str().unwrap().contains("br0"), "{refused}");

    let config = json!({ "name": "mine", "ipam": { "type": "weave-ipam", "subnet": "10.40.7.0/24" } });
    let result = call("weave-ipam", "ADD", &config);
    assert!(result["ip4"]["ip"].as_str().unwrap().starts_with("10.40.7."), "{result}");
    assert!(is_held());
    assert_eq!(call("weave-ipam", "DEL", &config), Value::Null);
    assert!(!is_held());
}

#[test]
#[ignore = "needs root"]
fn a_warning_that_the_resolver_cannot_listen_ends_when_it_can() {
    let lab = Lab::bare("alsolisten", 1, 0);
    let sh = |line: &str| lab.ok("host1", &["sh", "-c", line]);
    let wait_for_warning = |expected: bool| {
        eventually(&format!("the status warns: {expected}"), PROPAGATION_TIMEOUT, || {
            let status = sh("weft status");
            ensure(status.contains("cannot listen") == expected, status)
        });
    };
    // As at boot, before Docker has made its bridge.
    sh("weft launch --dns-also-listen 172.17.0.1");
    wait_for_warning(true);
    sh("ip link add docker0 up type bridge; ip addr add 172.17.0.1/16 dev docker0");
    wait_for_warning(false);
}
