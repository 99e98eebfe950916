//! The alerts and the dashboard that ship with weft use only metrics that a router exports, and Prometheus accepts
//! them.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use support::lab::{Lab, PROPAGATION_TIMEOUT, metrics};
use support::programs::tool;
use support::{ensure, eventually, run};

const ALERTS: &str = include_str!("../../../dist/prometheus-alerts.yml");
const DASHBOARD: &str = include_str!("../../../dist/grafana-dashboard.json");

/// The longest wait until a router drops a dead host from its peers.
const PEER_EXPIRY_TIMEOUT: Duration = Duration::from_secs(60);

#[test]
#[ignore = "needs root"]
fn alerts_and_panels_use_only_exported_metrics() {
    let lab = lab_with_objects("alerts");
    let lines = lab.task("host1", &["http-get", "127.0.0.1:6782", "/metrics"]);
    let exported: BTreeSet<&str> =
        lines.iter().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()).collect();
    let alerts = ALERTS.lines().filter_map(|line| line.trim().strip_prefix("expr: "));
    let panels = panel_queries();
    let queries = alerts.chain(panels.iter().map(String::as_str));
    let words = queries.flat_map(|query| query.split(|c: char| !c.is_alphanumeric() && c != '_'));
    let queried: BTreeSet<&str> = words.filter(|word| word.starts_with("weft_")).collect();
    assert!(queried.len() > 5, "{queried:?}");
    // Only Kubernetes nodes export this metric; the tests in `kubernetes.rs` read it.
    for name in queried.into_iter().filter(|name| *name != "weft_kubernetes_current") {
        assert!(exported.contains(name), "{name} is not among {exported:?}");
    }
    let values = metrics(&lab, "host1");
    let host2_counter = |name: &str| {
        let prefix = format!("weft_peer_{name}_total{{peer=\"host2\"");
        *values.iter().find(|(key, _)| key.starts_with(&prefix)).unwrap().1
    };
    assert!(host2_counter("sent_bytes") > 0 && host2_counter("received_bytes") > host2_counter("received_packets"));
    assert_eq!(values["weft_service_backends{service=\"web\"}"], 1);
    assert_eq!(values["weft_gateway_local{gateway=\"out\"}"], 1);

    // The network is healthy, so no alert on these metrics would fire.
    assert_eq!(values["weft_connections{state=\"established\"}"], 1);
    assert_eq!(values["weft_peers{state=\"unreachable\"}"], 0);
    assert_eq!((values["weft_ready"], values["weft_ipam_unreachable_owners"]), (1, 0));

    // A dead host must stay unreachable in the metrics after it is dropped as a peer, because alerts wait for minutes.
    lab.crash("host2");
    eventually("the peer is forgotten", PEER_EXPIRY_TIMEOUT, || {
        ensure(lab.report("host1").router.peers.len() == 1, "it is still a peer")
    });
    eventually("the dead host counts as unreachable", PROPAGATION_TIMEOUT, || {
        let values = metrics(&lab, "host1");
        let missed = ["weft_peers{state=\"unreachable\"}", "weft_ipam_unreachable_owners"].map(|name| values[name]);
        ensure(missed == [1, 1], format!("{values:?}"))
    });
}

/// Creates a lab of two hosts with a service, a gateway, and a policy that has denied packets on host1.
fn lab_with_objects(name: &str) -> Lab {
    let lab = Lab::up(name, 2, 1, &[]);
    let deploy = r#"weft attach --label app=web netns:c1
        weft service add web --port 80 --label app=web
        weft gateway add out --to 198.18.0.0/24 --host host1
        echo '{ "metadata": { "name": "shut" }, "spec": {} }' | weft policy apply -"#;
    lab.ok("host1", &["sh", "-ec", deploy]);
    eventually("the metrics count the service, the gateway and the denied packets", PEER_EXPIRY_TIMEOUT, || {
        let _ = lab.ping("c2", "c1");
        let values = metrics(&lab, "host1");
        let denied = "weft_policy_denied_packets_total{policy=\"default/shut\",direction=\"ingress\"}";
        let counted = [denied, "weft_gateway_active{gateway=\"out\"}", "weft_service_backends{service=\"web\"}"];
        ensure(counted.iter().all(|name| values.get(*name) > Some(&0)), format!("{values:?}"))
    });
    lab
}

/// Returns the query of each dashboard panel, with its variables filled in as Grafana would.
fn panel_queries() -> Vec<String> {
    let dashboard: serde_json::Value = serde_json::from_str(DASHBOARD).unwrap();
    let mut queries = Vec::new();
    for panel in dashboard["panels"].as_array().unwrap() {
        for target in panel["targets"].as_array().unwrap() {
            let query = target["expr"].as_str().unwrap();
            queries.push(query.replace("$__rate_interval", "1m").replace("$host", ".*"));
        }
    }
    assert!(queries.len() > 10, "the dashboard has another form");
    queries
}

#[test]
#[ignore = "needs Prometheus"]
fn each_alert_fires_when_it_should_and_only_then() {
    let programs = tool("WEFT_TEST_PROMETHEUS");
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/netns/monitoring/alerts/test.yml");
    let mut promtool = Command::new(programs.join("promtool"));
    run(promtool.args(["test", "rules"]).arg(tests)).success();
    let alerts = Path::new(env!("CARGO_MANIFEST_DIR")).join("dist/prometheus-alerts.yml");
    run(Command::new(programs.join("promtool")).args(["check", "rules"]).arg(alerts)).success();
}

#[test]
#[ignore = "needs root and Prometheus"]
fn a_real_prometheus_reads_the_metrics_and_evaluates_every_alert_and_panel() {
    let programs = tool("WEFT_TEST_PROMETHEUS");
    let lab = lab_with_objects("prometheus");
    let page = lab.task("host1", &["http-get", "127.0.0.1:6782", "/metrics"]).join("\n") + "\n";
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, page).unwrap();
    run(Command::new(programs.join("promtool")).args(["check", "metrics"]).stdin(file.reopen().unwrap())).success();

    // Each panel becomes a recording rule, so that one API response shows the health of all queries.
    let panels = panel_queries();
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

    let start = format!(
        "{} --config.file=/run/prometheus.yml --storage.tsdb.path=/run/data \
         --web.listen-address=127.0.0.1:9090 >/run/prometheus.log 2>&1 &",
        programs.join("prometheus").display()
    );
    lab.ok("host1", &["sh", "-c", &start]);
    eventually("Prometheus listens", PROPAGATION_TIMEOUT, || {
        let log = lab.ok("host1", &["cat", "/run/prometheus.log"]);
        ensure(log.contains("Server is ready"), log)
    });

    let query_api = |path: &str| -> Result<serde_json::Value, String> {
        let lines = lab.task("host1", &["http-get", "127.0.0.1:9090", path]).concat();
        serde_json::from_str(&lines).map_err(|error| format!("{error}: {lines}"))
    };
    eventually("every rule was evaluated", PROPAGATION_TIMEOUT, || {
        let response = query_api("/api/v1/rules")?;
        let groups = response["data"]["groups"].as_array().ok_or("no groups")?;
        let rules: Vec<_> = groups.iter().filter_map(|group| group["rules"].as_array()).flatten().collect();
        let unhealthy: Vec<_> = rules.iter().filter(|rule| rule["health"] != "ok").collect();
        ensure(rules.len() > panels.len() && unhealthy.is_empty(), format!("{unhealthy:?}"))?;
        let is_any_firing = rules.iter().any(|rule| rule["state"] == "firing");
        ensure(!is_any_firing, response)
    });

    // Panels that filter on `> 0` have no data in a healthy network.
    let expected = panels.iter().filter(|query| !query.ends_with("> 0")).count();
    eventually("the panels show something", PROPAGATION_TIMEOUT, || {
        let response = query_api("/api/v1/label/__name__/values")?;
        let names = response["data"].as_array().ok_or("no names")?.iter();
        let shown = names.filter_map(|name| name.as_str()?.strip_prefix("panel:"));
        ensure(shown.count() >= expected, response)
    });
}
