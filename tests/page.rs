//! `cargo xtask page`: the status page in headless Chromium, with made-up reports of up to 1,000 hosts.
//!
//! Screenshots are left in `target/tmp`, for people to look at.
#![allow(clippy::unwrap_used, reason = "all of this is test")]

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::thread;

use serde_json::{Value, json};

const PAGE: &str = include_str!("../daemon/src/http/status_page/page.html");
const REPORT: &str = include_str!("../cli/tests/snapshots/status-busy.json");
const FLOWS: &str = r#"[
    { "time_ms": 2000, "from": "web1", "to": "db", "port": 5432, "protocol": "tcp", "verdict": "unanswered", "answer_us": null, "why": "host2 is not reached" },
    { "time_ms": 1000, "from": "web1", "to": "web2", "port": null, "protocol": "ping", "verdict": "answered", "answer_us": 310, "why": null }
]"#;
const DENIED: &str = r#"{ "flows": [{
    "from": "10.32.0.2", "to": "10.32.0.1", "protocol": "tcp", "port": 6379, "frames": 12,
    "denied": [{ "direction": "ingress", "policies": ["default/db"] }]
}] }"#;
const DARK: &str = "--blink-settings=preferredColorScheme=0";
const LIGHT: &str = "--blink-settings=preferredColorScheme=1";

#[test]
fn hosts_that_are_down_are_listed_first_in_small_and_large_networks() {
    for (hosts, is_broken, summary, first) in [
        (3, false, "3 of 3 hosts up · 3 containers", ">host1<"),
        (3, true, "2 of 3 hosts up · 2 containers", ">host3<"),
        (1000, false, "1000 of 1000 hosts up", ">host1<"),
        (1000, true, "990 of 1000 hosts up", ">host3<"),
    ] {
        for (name, scheme) in [("light", LIGHT), ("dark", DARK)] {
            let state = if is_broken { "broken" } else { "healthy" };
            let screenshot = format!("--screenshot={}/page-{hosts}-{state}-{name}.png", env!("CARGO_TARGET_TMPDIR"));
            let page = browse(serve(report(hosts, is_broken), ""), &[scheme, &screenshot]);
            let verdict = if is_broken { ">3 problems<" } else { ">healthy<" };
            for text in [summary, verdict, ">shop<", ">default/db<", ">office<", ">web1<"] {
                assert!(page.contains(text), "{text}: {page}");
            }
            let rows = host_rows(&page);
            assert_eq!(rows.len(), hosts.min(200));
            assert!(rows[0].contains(first), "{}", rows[0]);
        }
    }
}

#[test]
fn compose_services_are_shown_with_their_hosts_and_health() {
    let page = browse(serve(report(3, true), ""), &[]);
    for cells in [
        r#"<td>db</td><td>host1</td><td class="good">healthy<"#,
        r#""faint">exited (0)<"#,
        r#""fair">1 healthy, 1 starting<"#,
        r#""bad">host down<"#,
    ] {
        assert!(page.contains(cells), "{cells}: {page}");
    }
}

#[test]
fn a_removed_host_is_listed_but_is_no_problem() {
    let mut report = report(2, false);
    report["roster"] = (1..=3).map(roster_entry).collect();
    let page = browse(serve(report, ""), &[]);
    assert!(host_rows(&page)[0].contains(">absent, not revoked<") && page.contains(">healthy<"), "{page}");
}

#[test]
fn unreachable_owners_are_shown_with_the_advice_to_remove_a_host() {
    let mut report = report(3, true);
    report["ipam"]["status"] = json!("all IP ranges owned by unreachable peers - use 'rmpeer' if they are dead");
    let page = browse(serve(report, ""), &[]);
    assert!(page.contains("owned by unreachable peers<") && page.contains("weft host remove host3</li>"), "{page}");
}

#[test]
fn a_waiting_host_is_shown_as_a_note_and_its_nickname_stays_text() {
    let mut report = report(1, false);
    report["warnings"] = json!(["<b>h2</b> is waiting to join"]);
    report["codes"] = json!({ "warnings": [{ "code": "other", "subcode": "host_waiting" }] });
    let page = browse(serve(report, ""), &[]);
    assert!(page.contains(">Note: &lt;b&gt;h2&lt;/b&gt; is waiting to join."), "{page}");
}

#[test]
fn roles_labels_published_ports_and_denials_are_shown_and_harmless_drops_are_not() {
    let mut report = report(3, false);
    report["containers"][0]["labels"] = json!({ "role": "db" });
    report["router"]["drops"] = json!({ "local_destination": 7 });
    let page = browse(serve(report, ""), &[]);
    let rows = host_rows(&page);
    assert!(rows[0].contains(">admin<") && rows[1].contains(">member<"), "{rows:?}");
    for cells in
        [">8443 → 80/tcp on all hosts<", ">app=shop<", ">role=db<", "<td>web2</td><td>web1</td><td>6379/tcp</td>"]
    {
        assert!(page.contains(cells), "{cells}: {page}");
    }
    assert!(page.contains("<tbody id=\"drops\"></tbody>"), "{page}");
}

#[test]
fn keyboard_search_finds_one_host_among_a_thousand() {
    let keys = "setTimeout(() => {
        dispatchEvent(new KeyboardEvent('keydown', { key: '/' }));
        document.execCommand('insertText', false, 'web777.');
    }, 500)";
    let page = browse(serve(report(1000, false), keys), &[]);
    assert!(matches!(host_rows(&page)[..], [row] if row.contains(">host777<")), "{page}");
}

#[test]
fn flows_are_shown_only_after_their_section_is_expanded() {
    assert!(!browse(serve(report(2, false), ""), &[]).contains(">5432/tcp<"));
    let screenshot = format!("--screenshot={}/page-flows.png", env!("CARGO_TARGET_TMPDIR"));
    let open = "setTimeout(() => document.querySelectorAll('summary').forEach(one => one.click()), 300)";
    let page = browse(serve(report(2, false), open), &["--window-size=1280,1600", &screenshot]);
    for cell in [">5432/tcp<", ">host2 is not reached<", ">in 0.31 ms<"] {
        assert!(page.contains(cell), "{cell}: {page}");
    }
}

#[test]
fn on_a_phone_no_cell_lies_outside_the_screen_and_events_have_their_signer() {
    let mut report = report(5, true);
    report["events"] =
        json!([{ "time": 1, "kind": "object", "subject": "service web", "text": "was added", "by": "host1" }]);
    let count = "document.body.style.width = '360px'; const edge = document.body.getBoundingClientRect().right;
        document.body.dataset.outside = [...document.querySelectorAll('td')].filter(td => td.getBoundingClientRect().right > edge).length";
    let screenshot = format!("--screenshot={}/page-phone.png", env!("CARGO_TARGET_TMPDIR"));
    let page = browse(
        serve(report, &format!("setTimeout(() => {{ {count} }}, 500)")),
        &["--window-size=500,1400", &screenshot],
    );
    assert!(page.contains(r#"data-outside="0""#) && page.contains("was added, signed by host1"), "{page}");
}

#[test]
fn names_from_users_stay_text() {
    let mut report = report(2, false);
    report["router"]["peers"][1]["nickname"] = json!("<b>bold</b>");
    report["problems"] = json!([{ "hosts": ["<b>bold"], "problem": "<b>bold", "since": 1 }]);
    report["events"] = json!([{ "time": 1, "kind": "host", "subject": "<b>bold", "text": "<b>bold" }]);
    report["traffic"] = json!([{ "name": "<b>bold", "addresses": [], "sent_bytes": 1500, "received_bytes": 0 }]);
    let page = browse(serve(report, ""), &[]);
    assert!(page.contains("&lt;b&gt;bold") && page.contains(">1.5 kB<") && !page.contains("><b>bold"), "{page}");
}

/// Builds the report of the first of `hosts` hosts, each with one container. If `is_broken`, the third of every hundred
/// is down, and with it a service and a gateway.
fn report(hosts: usize, is_broken: bool) -> Value {
    let is_down = |n: usize| is_broken && n % 100 == 3;
    let (down, up): (Vec<usize>, Vec<usize>) = (1..=hosts).partition(|n| is_down(*n));

    let mut report: Value = serde_json::from_str(REPORT).unwrap();
    report["router"]["peers"] = up.iter().map(|n| peer(*n, hosts)).collect();
    report["router"]["down"] = down.iter().map(|n| peer(*n, hosts)).collect();
    report["router"]["connections"] = up.into_iter().filter(|n| (2..=20).contains(n)).map(connection).collect();
    report["containers"] = (1..=hosts).map(|n| container(n, is_down(n))).collect();
    report["roster"] = (1..=hosts).map(roster_entry).collect();
    report["policy_list"] = json!([{ "name": "default/db", "source": "weft", "selects": 1 }]);
    report["services"] = json!([{
        "service": { "name": "shop", "addresses": ["10.47.0.1/12"], "ports": [{ "port": 80, "target": 8080, "protocol": "tcp" }], "labels": { "app": "shop" } },
        "publish": { "ports": [{ "port": 8443, "target": 80, "protocol": "tcp" }] },
        "backends": ["10.32.0.3"], "trouble": [],
    }]);
    report["gateways"] = json!([{
        "gateway": { "name": "office", "to": ["10.9.0.0/16"] }, "carrier": { "nickname": "host3" }, "containers": ["10.32.0.1"], "trouble": [],
    }]);
    report["compose_services"] = json!([
        { "project": "shop", "service": "db", "host": "host1", "placed_on": ["host1"], "containers": { "a": "healthy" } },
        { "project": "shop", "service": "migrate", "host": "host1", "placed_on": ["host1"], "containers": { "a": { "exited": 0 } } },
        { "project": "shop", "service": "web", "host": "host2", "containers": { "a": "healthy", "b": "starting" } },
        { "project": "shop", "service": "web", "host": "host3", "containers": { "a": "healthy" }, "down": is_broken },
    ]);
    report["codes"] = json!({ "warnings": [] });
    for list in ["warnings", "problems", "traffic", "events"] {
        report[list] = json!([]);
    }
    if is_broken {
        report["services"][0]["backends"] = json!([]);
        report["services"][0]["trouble"] = json!(["connections are refused: no container that runs has app=shop"]);
        report["gateways"][0]["carrier"] = Value::Null;
        report["gateways"][0]["trouble"] = json!(["no host carries it"]);
        let problems = [
            ("host3", "unreachable: weft host remove host3"),
            ("host1", "gateway office: no host carries it"),
            ("host1", "service shop: connections are refused"),
        ];
        report["problems"] =
            problems.map(|(host, text)| json!({ "hosts": [host], "problem": text, "since": 1 })).into();
    }
    report
}

fn peer_name(n: usize) -> String {
    format!("02:00:00:00:{:02x}:{:02x}", n >> 8, n & 0xff)
}

/// Builds the report's entry for host `n`. Up to 20 hosts form a full mesh; further ones are reached through host 2.
fn peer(n: usize, hosts: usize) -> Value {
    let reachable = match n {
        1 => json!("us"),
        2..=20 => json!("direct"),
        _ => json!({ "via": peer_name(2) }),
    };
    let neighbours = (1..=hosts).filter(|other| hosts <= 20 && *other != n);
    let links: Value = neighbours.map(|other| json!({ "peer": peer_name(other), "established": true })).collect();
    json!({
        "name": peer_name(n), "nickname": format!("host{n}"), "version": "0.2.0",
        "links": links, "reachable": reachable,
    })
}

fn roster_entry(n: usize) -> Value {
    let role = if n == 1 { "admin" } else { "member" };
    json!({ "name": peer_name(n), "nickname": format!("host{n}"), "role": role, "namespaces": [] })
}

fn connection(n: usize) -> Value {
    json!({ "peer": peer_name(n), "state": "established", "cipher": "aegis-256", "rtt_us": 400 + n, "info": "" })
}

fn container(n: usize, is_down: bool) -> Value {
    json!({
        "name": format!("web{n}"), "names": [format!("web{n}"), format!("web{n}.shop")], "id": n, "network": "default",
        "peer": peer_name(n), "host": format!("host{n}"), "down": is_down,
        "addresses": [format!("10.32.{}.{}", n >> 8, n & 0xff)],
    })
}

/// Serves the status page, with `script` after its own, and the report, until the tests end.
fn serve(report: Value, script: &str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let page = format!("{PAGE}<script>{script}</script>");
    let report = report.to_string();
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let lines = BufReader::new(&client).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let (kind, body) = match head.split(' ').nth(1) {
                Some("/status/brief") => ("application/json", report.as_str()),
                Some("/status/denied") => ("application/json", DENIED),
                Some("/status/flows") => ("application/json", FLOWS),
                _ => ("text/html; charset=utf-8", page.as_str()),
            };
            let _ = write!(client, "HTTP/1.0 200 OK\r\ncontent-type: {kind}\r\n\r\n{body}");
        }
    });
    address
}

/// Loads the page in Chromium, and returns the document after its scripts have run for a second.
fn browse(server: SocketAddr, options: &[&str]) -> String {
    let profile = tempfile::tempdir().unwrap();
    let mut browser = Command::new("chromium");
    browser.args(["--headless", "--disable-gpu", "--disable-quic", "--no-first-run"]);
    browser.args(["--disable-background-networking", "--disable-component-update", "--disable-sync"]);
    browser.args(["--window-size=1280,1000", "--virtual-time-budget=1000", "--dump-dom"]);
    browser.arg(format!("--user-data-dir={}", profile.path().display()));
    if nix::unistd::geteuid().is_root() {
        // Chromium refuses to start as root with its sandbox.
        browser.arg("--no-sandbox");
    }
    let output = browser.args(options).arg(format!("http://{server}/")).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the rows of the page's table of hosts.
fn host_rows(page: &str) -> Vec<&str> {
    let (_, table) = page.split_once("<tbody id=\"hosts\">").unwrap();
    let (table, _) = table.split_once("</tbody>").unwrap();
    table.split("<tr>").skip(1).collect()
}
