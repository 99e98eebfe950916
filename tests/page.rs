//! `cargo xtask page`: the status page in headless Chromium, with made-up reports of 1 to 1,000 hosts.
//!
//! Screenshots are left in `target/tmp`, for people to look at.
#![allow(clippy::unwrap_used, reason = "all of this is test")]

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::thread;

use serde_json::{Value, json};

const PAGE: &str = include_str!("../src/http/status_page/page.html");
const REPORT: &str = include_str!("../cli/tests/snapshots/status-busy.json");
const FLOWS: &str = r#"[
    { "time_ms": 2000, "from": "web1", "to": "db", "port": 5432, "protocol": "tcp", "verdict": "unanswered", "answer_us": null, "why": "host2 is not reached" },
    { "time_ms": 1000, "from": "web1", "to": "web2", "port": null, "protocol": "ping", "verdict": "answered", "answer_us": 310, "why": null }
]"#;
const DARK: &str = "--blink-settings=preferredColorScheme=0";
const LIGHT: &str = "--blink-settings=preferredColorScheme=1";

#[test]
fn it_shows_few_hosts_and_many_with_the_unreachable_ones_first() {
    for (hosts, scheme, summary) in [
        (1, LIGHT, "0 of 0 other hosts reached"),
        (12, DARK, "11 of 11 other hosts reached"),
        (1000, LIGHT, "989 of 999 other hosts reached"),
    ] {
        let picture = format!("{}/page-{hosts}.png", env!("CARGO_TARGET_TMPDIR"));
        let server = serve(report(hosts), "");
        let page = browse(server, &[scheme, &format!("--screenshot={picture}")]);
        assert!(page.contains(summary), "{page}");
        let rows = rows(&page);
        assert_eq!(rows.len(), hosts.min(200));
        let first = if hosts < 100 { ">host1<" } else { ">host100<" };
        assert!(rows[0].contains(first), "{}", rows[0]);
    }
}

#[test]
fn one_host_of_a_thousand_is_found_by_keyboard() {
    let keys = "setTimeout(() => {
        dispatchEvent(new KeyboardEvent('keydown', { key: '/' }));
        document.execCommand('insertText', false, 'web777.');
    }, 500)";
    let page = browse(serve(report(1000), keys), &[]);
    assert!(
        matches!(rows(&page)[..], [row] if row.contains(">host777<")),
        "{page}"
    );
}

#[test]
fn flows_are_shown_once_they_are_opened() {
    assert!(!browse(serve(report(2), ""), &[]).contains(">5432/tcp<"));
    let picture = format!(
        "--screenshot={}/page-flows.png",
        env!("CARGO_TARGET_TMPDIR")
    );
    let open = "setTimeout(() => document.querySelector('summary').click(), 300)";
    let page = browse(
        serve(report(2), open),
        &["--window-size=1280,1600", &picture],
    );
    for cell in [">5432/tcp<", ">host2 is not reached<", ">in 0.31 ms<"] {
        assert!(page.contains(cell), "{cell}: {page}");
    }
}

#[test]
fn what_another_host_calls_itself_is_text() {
    let mut report = report(2);
    report["router"]["peers"][1]["nickname"] = json!("<b>bold</b>");
    let page = browse(serve(report, ""), &[]);
    assert!(
        page.contains("&lt;b&gt;bold") && !page.contains("><b>bold"),
        "{page}"
    );
}

/// The report of the first of so many hosts, each with one container. Every hundredth is unreachable.
fn report(hosts: usize) -> Value {
    let name = |n: usize| format!("02:00:00:00:{:02x}:{:02x}", n >> 8, n & 0xff);
    let peer = |n: usize| {
        let reachable = match n {
            1 => json!("us"),
            2..=20 => json!("direct"),
            _ if n % 100 == 0 => json!("unreachable"),
            _ => json!({ "via": name(2) }),
        };
        let neighbours = (1..=hosts).filter(|other| hosts <= 20 && *other != n);
        let links = neighbours.map(|other| json!({ "peer": name(other), "established": true }));
        json!({
            "name": name(n), "nickname": format!("host{n}"), "version": "0.2.0",
            "links": links.collect::<Value>(), "reachable": reachable,
        })
    };
    let entry = |n: usize| {
        json!({
            "name": format!("web{n}.weft.local."), "container": format!("{n:012}"),
            "origin": name(n), "address": format!("10.32.{}.{}", n >> 8, n & 0xff),
        })
    };
    let mut report: Value = serde_json::from_str(REPORT).unwrap();
    report["router"]["peers"] = (1..=hosts).map(peer).collect();
    report["dns"]["entries"] = (1..=hosts).map(entry).collect();
    report
}

/// Serves the page, with a script behind its own, and the report; until the tests end.
fn serve(report: Value, script: &str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (page, report) = (
        format!("{PAGE}<script>{script}</script>"),
        report.to_string(),
    );
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let lines = BufReader::new(&client).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let (kind, body) = match head.split(' ').nth(1) {
                Some("/status/brief") => ("application/json", report.as_str()),
                Some("/status/flows") => ("application/json", FLOWS),
                _ => ("text/html; charset=utf-8", page.as_str()),
            };
            let _ = write!(
                client,
                "HTTP/1.0 200 OK\r\ncontent-type: {kind}\r\n\r\n{body}"
            );
        }
    });
    address
}

/// The document after its scripts have run for a second.
fn browse(server: SocketAddr, options: &[&str]) -> String {
    let profile = tempfile::tempdir().unwrap();
    let mut browser = Command::new("chromium");
    browser.args([
        "--headless",
        "--disable-gpu",
        "--disable-quic",
        "--no-first-run",
    ]);
    browser.args([
        "--disable-background-networking",
        "--disable-component-update",
        "--disable-sync",
    ]);
    browser.args([
        "--window-size=1280,1000",
        "--virtual-time-budget=1000",
        "--dump-dom",
    ]);
    browser.arg(format!("--user-data-dir={}", profile.path().display()));
    if nix::unistd::geteuid().is_root() {
        // It does not start as root otherwise.
        browser.arg("--no-sandbox");
    }
    let output = browser
        .args(options)
        .arg(format!("http://{server}/"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The rows of the table of hosts.
fn rows(page: &str) -> Vec<&str> {
    let (_, table) = page.split_once("<tbody id=\"hosts\">").unwrap();
    let (table, _) = table.split_once("</tbody>").unwrap();
    table.split("<tr>").skip(1).collect()
}
