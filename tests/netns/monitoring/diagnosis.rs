//! `weft trace`, `weft check` and the commands of `weft debug` name what is wrong, and what to do about it.

use std::net::Ipv4Addr;
use std::time::Duration;

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{Outcome, ensure, eventually};

/// The longest wait until the routers detect a fault.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(40);

#[test]
#[ignore = "needs root"]
fn ping_shows_the_route_to_a_container_or_why_it_is_unreachable() {
    let lab = Lab::up("ping", 2, 2, &[]);
    let ping = |target: &str| lab.exec("host1", &["weft", "trace", target]);
    let stdout = eventually("names are known", PROPAGATION_TIMEOUT, || {
        let outcome = ping("c3");
        ensure(outcome.code == Some(0), format!("{outcome:?}"))?;
        Ok::<_, String>(outcome.stdout)
    });
    assert!(stdout.contains("on host2: answers in "), "{stdout}");
    assert!(stdout.contains("; direct, "), "{stdout}");
    let json = lab.ok("host1", &["weft", "--json", "trace", "c3"]);
    let pongs: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert!(pongs[0]["full_frame_us"].is_u64() && pongs[0]["mtu"] == 1376, "{json}");
    assert!(pongs[0]["way"].as_str().unwrap().starts_with("direct, encrypted, "), "{json}");
    assert!(ping("c1").success().contains("on this host"));
    assert!(ping("host2").success().starts_with("host2: direct, "));

    assert!(ping("c9").failure(4).contains("no container, service or host is called c9"));
    assert!(ping("10.32.77.77").failure(1).contains("no container has the address"));
    drop_all_input(&lab, "c3");
    eventually("the container is silent", DETECTION_TIMEOUT, || {
        let stderr = ping("c3").failure(1);
        ensure(stderr.contains("does not answer, even on its own host host2"), stderr)
    });

    let attach = ["weft", "attach", "--network", "blue", "--name", "web"];
    lab.ok("host2", &[&attach[..], &["net:10.50.0.0/16", "netns:c4"]].concat());
    let stderr = eventually("the name is known", PROPAGATION_TIMEOUT, || {
        let outcome = ping("web");
        ensure(outcome.code == Some(1), format!("{outcome:?}"))?;
        Ok::<_, String>(outcome.stderr)
    });
    assert!(stderr.contains("is in the network blue, which this host is not in"), "{stderr}");
}

#[test]
#[ignore = "needs root"]
fn check_reports_blocked_udp_a_narrow_path_a_wrong_target_and_a_dead_host() {
    let lab = Lab::up("check", 3, 3, &[]);
    let check = || lab.exec("host1", &["weft", "check"]);
    let stdout = eventually("all is well", DETECTION_TIMEOUT, || expect_output(check(), 0, "all is well"));
    assert!(stdout.contains("3 hosts, 3 links, weft 0."), "{stdout}");

    drop_on_lan(&lab, "iifname host1 oifname host2 udp dport 6783");
    let stdout =
        eventually("blocked UDP is reported", DETECTION_TIMEOUT, || expect_output(check(), 1, "host1, host2: "));
    assert!(stdout.starts_with("host1, host2: "), "{stdout}");
    stop_dropping(&lab);

    drop_on_lan(&lab, "meta length > 1000");
    eventually("the narrow path is found", DETECTION_TIMEOUT, || {
        // A path's MTU is confirmed only while frames take it.
        lab.ping("c1", "c7")?;
        expect_output(check(), 1, "--mtu ")
    });
    stop_dropping(&lab);

    lab.ok("host1", &["weft", "connect", "198.18.99.99"]);
    eventually("the wrong address is named", DETECTION_TIMEOUT, || expect_output(check(), 1, "host1, 198.18.99.99: "));
    lab.ok("host1", &["weft", "forget", "198.18.99.99"]);

    lab.crash("host3");
    eventually("the dead host is named", DETECTION_TIMEOUT, || expect_output(check(), 1, "weft host revoke host3"));
}

/// Returns a command's stdout if it contains `text` and the command exited with `code`.
fn expect_output(outcome: Outcome, code: i32, text: &str) -> Result<String, String> {
    let as_expected = outcome.code == Some(code) && outcome.stdout.contains(text);
    ensure(as_expected, format!("{outcome:?}"))?;
    Ok(outcome.stdout)
}

/// Makes a container drop all incoming IP and ARP packets.
fn drop_all_input(lab: &Lab, container: &str) {
    let rules = "for family in arp inet; do
        nft add table $family deaf
        nft \"add chain $family deaf c { type filter hook input priority 0; policy drop; }\"
    done";
    lab.ok(container, &["sh", "-ec", rules]);
}

/// Makes the LAN drop the packets that match an nftables expression.
fn drop_on_lan(lab: &Lab, matching: &str) {
    let rules = format!(
        "nft -f - <<E
add table bridge cut
add chain bridge cut forward {{ type filter hook forward priority 0; }}
add rule bridge cut forward {matching} drop
E"
    );
    lab.ok("lan", &["sh", "-c", &rules]);
}

fn stop_dropping(lab: &Lab) {
    lab.ok("lan", &["nft", "delete", "table", "bridge", "cut"]);
}

#[test]
#[ignore = "needs root"]
fn json_logs_follow_the_log_level_and_a_support_bundle_omits_the_password() {
    let quiet = ["--log-format", "json", "--log-level", "warning"];
    let launch = [&quiet[..], &["--password", "hush hush hush"]].concat();
    let lab = Lab::without_certificates("bundle", 2, 1, &launch);
    let read_log = || lab.ok("host1", &["cat", "/var/lib/weft/weft.log"]);
    let info_level = "\"level\":\"INFO\"";
    assert_eq!(read_log().matches(info_level).count(), 0);

    let file = "/run/bundle.txt";
    lab.ok("host1", &["weft", "report", "--bundle", file]);
    let bundle = lab.ok("host1", &["cat", file]);
    for part in [
        "==== weft check\n",
        "\"nickname\": \"host2\"",
        "weft_connections",
        "==== ip address\n",
        "==== tail -n 2000 /var/lib/weft/weft.log\n",
    ] {
        assert!(bundle.contains(part), "{part} is missing");
    }
    assert!(!bundle.contains("hush"), "the password is in it");
    // An existing file is not overwritten.
    let again = lab.exec("host1", &["weft", "report", "--bundle", file]);
    assert_eq!(again.code, Some(1), "{again:?}");

    lab.ok("host1", &["weft", "settings", "set", "log-level", "info"]);
    lab.ok("host2", &["weft", "reset"]);
    eventually("a line is logged at INFO", PROPAGATION_TIMEOUT, || ensure(read_log().contains(info_level), "none is"));
    for line in read_log().lines() {
        let line: serde_json::Value = serde_json::from_str(line).unwrap();
        assert!(line["message"].is_string(), "{line}");
    }
}

#[test]
#[ignore = "needs root"]
fn capture_writes_a_containers_frames_as_pcapng() {
    let lab = Lab::up("capture", 2, 1, &[]);
    let start_captures = "weft debug capture c2 -w /run/all >/dev/null 2>&1 & \
        weft debug capture --count 2 -w /run/two >/run/said 2>&1 &";
    lab.ok("host1", &["sh", "-c", start_captures]);
    eventually("an echo is written", PROPAGATION_TIMEOUT, || {
        lab.ping("c1", "c2")?;
        let file = lab.exec("host1", &["od", "-An", "-tx1", "-v", "-w1000000", "/run/all"]);
        let address = lab.exec("host1", &["weft", "dns-lookup", "c2"]).stdout;
        let address: Ipv4Addr = address.trim().parse().map_err(|_| address.clone())?;
        let address = address.octets().map(|byte| format!(" {byte:02x}")).concat();
        // The file starts with the magic number of pcapng, and contains the IPv4 address of c2.
        let is_pcapng = file.stdout.starts_with(" 0a 0d 0d 0a");
        ensure(is_pcapng && file.stdout.contains(&address), file.stdout)
    });
    eventually("the counted capture ends", PROPAGATION_TIMEOUT, || {
        lab.ping("c1", "c2")?;
        let output = lab.exec("host1", &["cat", "/run/said"]).stdout;
        ensure(output.contains("2 frames"), output)
    });
    let unknown = lab.exec("host1", &["weft", "debug", "capture", "nobody", "-w", "/run/x"]);
    assert!(unknown.failure(1).contains("nobody"));
}

#[test]
#[ignore = "needs root"]
fn watch_shows_unanswered_flows_with_the_reason() {
    let lab = Lab::up("watch", 2, 1, &[]);
    let line = "weft debug watch --dropped > /run/watch 2>&1 & weft debug watch --json > /run/all 2>&1 & sleep 1";
    lab.ok("host1", &["sh", "-c", line]);
    let unused_address = "10.32.99.99";
    lab.exec("c1", &["weft", "lab", "ping", unused_address]);
    lab.exec("c1", &["timeout", "5", "bash", "-c", ": </dev/tcp/c2/99"]);
    lab.assert_ping("c1", "c2");
    let wait_for_line = |file: &str, parts: [&str; 2]| {
        eventually(&format!("{parts:?} is shown"), PROPAGATION_TIMEOUT, || {
            let text = lab.ok("host1", &["cat", file]);
            let found = text.lines().any(|line| parts.iter().all(|part| line.contains(part)));
            ensure(found, text)
        });
    };
    wait_for_line("/run/watch", ["c1              -> 10.32.99.99 ", "no container has the address"]);
    wait_for_line("/run/watch", ["-> c2:99/tcp ", "refused"]);
    wait_for_line("/run/all", ["\"to\":\"c2\",\"port\":null,\"protocol\":\"ping\"", "answered"]);
}

#[test]
#[ignore = "needs root"]
fn the_status_page_serves_flows_only_to_loopback_clients_and_captures_only_on_demand() {
    let lab = Lab::up("page-flows", 2, 1, &["--status-addr", "0.0.0.0:6782"]);
    let is_watching = || {
        let sockets = lab.ok("host1", &["cat", "/proc/net/packet"]);
        // A packet socket for all ethertypes has the protocol 0003.
        sockets.contains(" 0003 ")
    };
    assert!(!is_watching());
    eventually("a ping is shown", PROPAGATION_TIMEOUT, || {
        lab.ping("c1", "c2")?;
        let get = ["http-get", "127.0.0.1:6782", "/status/flows"];
        let flows = lab.task("host1", &get).concat();
        let ping = r#""from":"c1","to":"c2","port":null,"protocol":"ping","verdict":"answered""#;
        ensure(flows.contains(ping), flows)
    });
    assert!(is_watching());

    let get = |path: &str| {
        let request = format!("GET {path} HTTP/1.0\\r\\nHost: 127.0.0.1\\r\\n\\r\\n");
        let line = format!("exec 3<>/dev/tcp/host1/6782; printf '{request}' >&3; cat <&3");
        lab.ok("host2", &["bash", "-c", &line])
    };
    assert!(get("/status/brief").contains(" 200 OK"));
    let refused = get("/status/flows");
    assert!(refused.contains("only to clients at a loopback"), "{refused}");
    eventually("the watch ends", DETECTION_TIMEOUT, || ensure(!is_watching(), ""));
}

#[test]
#[ignore = "needs root"]
fn each_source_replaces_its_own_problems_which_all_hosts_see() {
    let lab = Lab::up("sources", 2, 0, &[]);
    let put = |path: &str, list: &str| {
        let url = format!("http://weft{path}");
        lab.ok("host1", &["curl", "-sSf", "--unix-socket", "/run/weft/weft.sock", "-XPUT", &url, "-d", list]);
    };
    let later = r#"[{"code": "of_later", "subject": {"kind": "container", "name": "db"}, "problem": "db is odd"}]"#;
    put("/problems/plugin", later);
    put("/container-faults", r#"[{"container": "web", "setting": "own_name", "why": "no room"}]"#);
    put("/gateway-bridge/faults", r#"[{"cause": "surplus_ipv6", "ports": ["80/tcp of web"], "replacement": ""}]"#);
    let report = lab.report("host1");
    let codes = Vec::from_iter(report.codes.warnings.iter().map(|diagnosis| diagnosis.label()));
    assert_eq!(codes, ["container_setting", "gateway_bridge", "of_later"]);
    eventually("the other host sees the problem", DETECTION_TIMEOUT, || {
        expect_output(lab.exec("host2", &["weft", "check", "--host", "host1"]), 1, "host1: db is odd")
    });

    put("/problems/docker-containers", "[]");
    put("/problems/docker-gateway-bridge", "[]");
    assert_eq!(lab.report("host1").warnings, ["db is odd"]);
}
