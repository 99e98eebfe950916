//! `weft ping`, `weft check` and the commands of `weft debug` name what is wrong, and what to do about it.

use std::net::Ipv4Addr;
use std::time::Duration;

use support::lab::{Lab, SOON};
use support::{Outcome, ensure, eventually};

/// How long it may take until the routers have noticed a fault.
const NOTICED: Duration = Duration::from_secs(40);

#[test]
fn a_ping_says_which_way_leads_to_a_container_and_where_it_ends() {
    let lab = Lab::up("ping", 2, 2, &[]);
    let ping = |target: &str| lab.exec("host1", &["weft", "ping", target]);
    let c1 = eventually("names are known", SOON, || {
        let outcome = ping("c3");
        ensure(outcome.code == Some(0), format!("{outcome:?}"))?;
        Ok::<_, String>(outcome.stdout)
    });
    assert!(c1.contains("on host2: answers in "), "{c1}");
    assert!(c1.contains("a frame of 1376 bytes in "), "{c1}");
    assert!(c1.contains("direct, encrypted, "), "{c1}");
    assert!(ping("c1").success().contains("on this host"));
    assert!(ping("host2").success().starts_with("host2: direct, "));

    assert!(ping("c9").failure(4).contains("no container, service or host is called c9"));
    assert!(ping("10.32.77.77").failure(1).contains("no container has the address"));
    silence(&lab, "c3");
    eventually("the container is silent", NOTICED, || {
        let said = ping("c3").failure(1);
        ensure(said.contains("does not answer, even on its own host host2"), said)
    });

    let attach = ["weft", "attach", "--network", "blue", "--name", "web"];
    lab.ok("host2", &[&attach[..], &["net:10.50.0.0/16", "netns:c4"]].concat());
    let said = eventually("the name is known", SOON, || {
        let outcome = ping("web");
        ensure(outcome.code == Some(1), format!("{outcome:?}"))?;
        Ok::<_, String>(outcome.stderr)
    });
    assert!(said.contains("is in the network blue, which this host is not in"), "{said}");
}

#[test]
fn a_check_finds_what_is_wrong_between_hosts() {
    let lab = Lab::up("check", 3, 3, &[]);
    let check = || lab.exec("host1", &["weft", "check"]);
    let well = eventually("all is well", NOTICED, || found(check(), 0, "all is well"));
    assert!(well.contains("3 hosts, 3 links, weft 0."), "{well}");

    cut(&lab, "iifname host1 oifname host2 udp dport 6783");
    let said = eventually("UDP is missed", NOTICED, || found(check(), 1, "host1, host2: "));
    assert!(said.starts_with("host1, host2: "), "{said}");
    mend(&lab);

    cut(&lab, "meta length > 1000");
    eventually("the narrow path is found", NOTICED, || found(check(), 1, "--mtu "));
    mend(&lab);

    lab.ok("host1", &["weft", "connect", "198.18.99.99"]);
    eventually("the wrong address is named", NOTICED, || found(check(), 1, "host1, 198.18.99.99: "));
    lab.ok("host1", &["weft", "forget", "198.18.99.99"]);

    lab.crash("host3");
    eventually("the dead host is named", NOTICED, || found(check(), 1, "weft rmpeer host3"));
}

/// What a check printed, if it ended with this code and says this.
fn found(outcome: Outcome, code: i32, text: &str) -> Result<String, String> {
    let as_expected = outcome.code == Some(code) && outcome.stdout.contains(text);
    ensure(as_expected, format!("{outcome:?}"))?;
    Ok(outcome.stdout)
}

/// Has a container hear nothing any more.
fn silence(lab: &Lab, container: &str) {
    let rules = "for family in arp inet; do
        nft add table $family deaf
        nft \"add chain $family deaf c { type filter hook input priority 0; policy drop; }\"
    done";
    lab.ok(container, &["sh", "-ec", rules]);
}

/// Drops packets between the hosts.
fn cut(lab: &Lab, what: &str) {
    let rules = format!(
        "nft -f - <<E
add table bridge cut
add chain bridge cut forward {{ type filter hook forward priority 0; }}
add rule bridge cut forward {what} drop
E"
    );
    lab.ok("lan", &["sh", "-c", &rules]);
}

fn mend(lab: &Lab) {
    lab.ok("lan", &["nft", "delete", "table", "bridge", "cut"]);
}

#[test]
fn a_router_logs_json_more_when_told_so_and_a_bundle_has_it_all_but_the_password() {
    let quiet = ["--log-format", "json", "--log-level", "warning"];
    let launch = [&quiet[..], &["--password", "hush hush hush"]].concat();
    let lab = Lab::up("bundle", 2, 1, &launch);
    let lines = || lab.ok("host1", &["cat", "/var/lib/weft/weft.log"]);
    let is_news = |line: &&str| line.contains("\"level\":\"INFO\"");
    assert_eq!(lines().lines().filter(is_news).count(), 0);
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
    // What is there is not written over.
    let again = lab.exec("host1", &["weft", "report", "--bundle", file]);
    assert_eq!(again.code, Some(1), "{again:?}");

    lab.ok("host1", &["weft", "log-level", "info"]);
    lab.ok("host2", &["weft", "reset"]);
    eventually("news is logged", SOON, || ensure(lines().lines().any(|line| is_news(&line)), "no news"));
    for line in lines().lines() {
        let line: serde_json::Value = serde_json::from_str(line).unwrap();
        assert!(line["message"].is_string(), "{line}");
    }
}

#[test]
fn frames_of_a_container_are_written_for_other_programs() {
    let lab = Lab::up("capture", 2, 1, &[]);
    let begin = "weft capture c2 -w /run/all >/dev/null 2>&1 & \
        weft capture --count 2 -w /run/two >/run/said 2>&1 &";
    lab.ok("host1", &["sh", "-c", begin]);
    eventually("an echo is written", SOON, || {
        lab.ping("c1", "c2")?;
        let file = lab.exec("host1", &["od", "-An", "-tx1", "-v", "-w1000000", "/run/all"]);
        let address = lab.exec("host1", &["weft", "dns-lookup", "c2"]).stdout;
        let address: Ipv4Addr = address.trim().parse().map_err(|_| address.clone())?;
        let address = address.octets().map(|byte| format!(" {byte:02x}")).concat();
        // What pcapng begins with, and IPv4 to that address.
        let is_whole = file.stdout.starts_with(" 0a 0d 0d 0a");
        ensure(is_whole && file.stdout.contains(&address), file.stdout)
    });
    let said = lab.ok("host1", &["cat", "/run/said"]);
    assert!(said.contains("2 frames"), "{said}");
    let unknown = lab.exec("host1", &["weft", "capture", "nobody", "-w", "/run/x"]);
    assert!(unknown.failure(1).contains("nobody"));
}

#[test]
fn who_gets_no_answer_is_shown_with_the_reason() {
    let lab = Lab::up("watch", 2, 1, &[]);
    let line = "weft watch --dropped > /run/watch 2>&1 & weft watch --json > /run/all 2>&1 & sleep 1";
    lab.ok("host1", &["sh", "-c", line]);
    let nobody = "10.32.99.99";
    lab.exec("c1", &["weft", "lab", "ping", nobody]);
    lab.exec("c1", &["timeout", "5", "bash", "-c", ": </dev/tcp/c2/99"]);
    lab.ping("c1", "c2").unwrap();
    let shown = |file: &str, all: [&str; 2]| {
        eventually(&format!("{all:?} is shown"), SOON, || {
            let text = lab.ok("host1", &["cat", file]);
            let found = text.lines().any(|line| all.iter().all(|part| line.contains(part)));
            ensure(found, text)
        });
    };
    shown("/run/watch", ["c1              -> 10.32.99.99 ", "no container has the address"]);
    shown("/run/watch", ["-> c2:99/tcp ", "refused"]);
    shown("/run/all", ["\"to\":\"c2\",\"port\":null,\"protocol\":\"ping\"", "answered"]);
}

#[test]
fn the_status_page_has_flows_for_its_own_host_and_only_while_it_asks() {
    let lab = Lab::up("page-flows", 2, 1, &["--status-addr", "0.0.0.0:6782"]);
    let is_watching = || {
        let sockets = lab.ok("host1", &["cat", "/proc/net/packet"]);
        // Those for all ethertypes.
        sockets.contains(" 0003 ")
    };
    assert!(!is_watching());
    eventually("a ping is shown", SOON, || {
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
    eventually("the watch ends", NOTICED, || ensure(!is_watching(), ""));
}
