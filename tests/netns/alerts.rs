//! The alerts and the dashboard that are handed out with weft speak of metrics that a router has, and Prometheus takes them.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use support::lab::{Lab, SOON, metrics};
use support::programs::tool;
use support::{ensure, eventually, run};

const ALERTS: &str = include_str!("../../dist/prometheus-alerts.yml");
const DASHBOARD: &str = include_str!("../../dist/grafana-dashboard.json");

/// How long a host that has died may be known.
const GONE: Duration = Duration::from_secs(60);

#[test]
fn alerts_and_panels_are_about_metrics_that_there_are() {
    let lab = deployed("alerts");
    let lines = lab.task("host1", &["http-get", "127.0.0.1:6782", "/metrics"]);
    let known = lines.iter().filter_map(|line| line.strip_prefix("# TYPE "));
    let known: BTreeSet<&str> = known.filter_map(|line| line.split(' ').next()).collect();
    let alerts = ALERTS.lines().filter_map(|line| line.trim().strip_prefix("expr: "));
    let panels = panels();
    let queries = alerts.chain(panels.iter().map(String::as_str));
    let words = queries.flat_map(|query| query.split(|c: char| !c.is_alphanumeric() && c != '_'));
    let asked: BTreeSet<&str> = words.filter(|word| word.starts_with("weft_")).collect();
    assert!(asked.len() > 5, "{asked:?}");
    // Only nodes have this one; the tests of Kubernetes read it.
    for name in asked.into_iter().filter(|name| *name != "weft_kubernetes_current") {
        assert!(known.contains(name), "{name} is not among {known:?}");
    }
    let values = metrics(&lab, "host1");
    let of_host2 = |name: &str| {
        let start = format!("weft_peer_{name}_total{{peer=\"host2\"");
        *values.iter().find(|(key, _)| key.starts_with(&start)).unwrap().1
    };
    assert!(of_host2("sent_bytes") > 0 && of_host2("received_bytes") > of_host2("received_packets"));
    assert_eq!(values["weft_service_backends{service=\"web\"}"], 1);
    assert_eq!(values["weft_gateway_local{gateway=\"out\"}"], 1);
    // Where there is a Prometheus, it judges the format of these lines too.
    if let Some(programs) = std::env::var_os("WEFT_TEST_PROMETHEUS") {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("metrics");
        std::fs::write(&file, lines.join("\n") + "\n").unwrap();
        let mut promtool = Command::new(Path::new(&programs).join("promtool"));
        run(promtool.args(["check", "metrics"]).stdin(std::fs::File::open(file).unwrap())).success();
    }
    // Nothing is wrong, so nothing of this rings.
    assert_eq!(values["weft_connections{state=\"established\"}"], 1);
    assert_eq!(values["weft_peers{state=\"unreachable\"}"], 0);
    assert_eq!((values["weft_ready"], values["weft_ipam_unreachable_owners"]), (1, 0));

    // A host that is gone is still missed when it is no peer any more: alerts wait for minutes.
    lab.crash("host2");
    eventually("the peer is forgotten", GONE, || ensure(lab.report("host1").router.peers.len() == 1, "it is known"));
    eventually("it is missed", SOON, || {
        let values = metrics(&lab, "host1");
        let missed = ["weft_peers{state=\"unreachable\"}", "weft_ipam_unreachable_owners"].map(|name| values[name]);
        ensure(missed == [1, 1], format!("{values:?}"))
    });
}

/// Two hosts with a service, a gateway, and a policy that has denied something on the first.
fn deployed(name: &str) -> Lab {
    let lab = Lab::up(name, 2, 1, &[]);
    let deploy = r#"weft attach --label app=web netns:c1
        weft service add web --port 80 --label app=web
        weft gateway add out --to 198.18.0.0/24 --host host1
        echo '{ "metadata": { "name": "shut" }, "spec": {} }' | weft policy apply -"#;
    lab.ok("host1", &["sh", "-ec", deploy]);
    eventually("all is counted", GONE, || {
        let _ = lab.ping("c2", "c1");
        let values = metrics(&lab, "host1");
        let denied = "weft_policy_denied_packets_total{policy=\"default/shut\",direction=\"ingress\"}";
        let counted = [denied, "weft_gateway_active{gateway=\"out\"}", "weft_service_backends{service=\"web\"}"];
        ensure(counted.iter().all(|name| values.get(*name) > Some(&0)), format!("{values:?}"))
    });
    lab
}

/// The query of each panel, as Grafana sends it.
fn panels() -> Vec<String> {
    let dashboard: serde_json::Value = serde_json::from_str(DASHBOARD).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets = panels.flat_map(|panel| panel["targets"].as_array().unwrap());
    let queries = targets.map(|target| target["expr"].as_str().unwrap());
    let queries: Vec<String> =
        queries.map(|query| query.replace("$__rate_interval", "1m").replace("$host", ".*")).collect();
    assert!(queries.len() > 10, "the dashboard has another form");
    queries
}

#[test]
#[ignore = "needs Prometheus"]
fn each_alert_fires_when_it_should_and_only_then() {
    let programs = tool("WEFT_TEST_PROMETHEUS");
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/netns/alerts/test.yml");
    let mut promtool = Command::new(programs.join("promtool"));
    run(promtool.args(["test", "rules"]).arg(tests)).success();
    let alerts = Path::new(env!("CARGO_MANIFEST_DIR")).join("dist/prometheus-alerts.yml");
    run(Command::new(programs.join("promtool")).args(["check", "rules"]).arg(alerts)).success();
}

#[test]
#[ignore = "needs Prometheus"]
fn a_real_prometheus_reads_the_metrics_and_evaluates_every_alert_and_panel() {
    let programs = tool("WEFT_TEST_PROMETHEUS");
    let lab = deployed("prometheus");
    // Each panel becomes a rule, so that one answer tells how all queries went.
    let panels = panels();
    let rules = panels
        .iter()
        .enumerate()
        .map(|(n, query)| serde_json::json!({ "record": format!("panel:{n}"), "expr": query }));
    let rules = serde_json::json!({
        "groups": [{ "name": "panels", "rules": rules.collect::<Vec<_>>() }]
    });
    let config = serde_json::json!({
        "global": { "scrape_interval": "1s", "evaluation_interval": "1s" },
        "rule_files": ["/run/alerts.yml", "/run/panels.yml"],
        "scrape_configs": [{
            "job_name": "weft",
            "static_configs": [{ "targets": ["127.0.0.1:6782"] }],
        }],
    });
    let folder = tempfile::tempdir().unwrap();
    for (name, text) in
        [("alerts.yml", ALERTS.to_owned()), ("panels.yml", rules.to_string()), ("prometheus.yml", config.to_string())]
    {
        let file = folder.path().join(name);
        std::fs::write(&file, text).unwrap();
        lab.ok("host1", &["cp", file.to_str().unwrap(), "/run"]);
    }
    let program = |name: &str| programs.join(name).display().to_string();
    let start = format!(
        "{} --config.file=/run/prometheus.yml --storage.tsdb.path=/run/data \
         --web.listen-address=127.0.0.1:9090 >/run/prometheus.log 2>&1 &",
        program("prometheus")
    );
    lab.ok("host1", &["sh", "-c", &start]);
    eventually("it listens", SOON, || {
        let log = lab.ok("host1", &["cat", "/run/prometheus.log"]);
        ensure(log.contains("Server is ready"), log)
    });

    let ask = |path: &str| -> Result<serde_json::Value, String> {
        let lines = lab.task("host1", &["http-get", "127.0.0.1:9090", path]).concat();
        serde_json::from_str(&lines).map_err(|error| format!("{error}: {lines}"))
    };
    eventually("every rule was evaluated", SOON, || {
        let answer = ask("/api/v1/rules")?;
        let groups = answer["data"]["groups"].as_array().ok_or("no groups")?;
        let rules = groups.iter().flat_map(|group| group["rules"].as_array());
        let rules: Vec<_> = rules.flatten().collect();
        let ill: Vec<_> = rules.iter().filter(|rule| rule["health"] != "ok").collect();
        ensure(rules.len() > panels.len() && ill.is_empty(), format!("{ill:?}"))?;
        let fires = |rule: &&&serde_json::Value| rule["state"] == "firing";
        ensure(rules.iter().find(fires).is_none(), answer)
    });
    // Those that ask for what is above zero have nothing to show here.
    let expected = panels.iter().filter(|query| !query.ends_with("> 0")).count();
    eventually("the panels show something", SOON, || {
        let answer = ask("/api/v1/label/__name__/values")?;
        let names = answer["data"].as_array().ok_or("no names")?.iter();
        let shown = names.filter_map(|name| name.as_str()?.strip_prefix("panel:"));
        ensure(shown.count() >= expected, answer)
    });
}
