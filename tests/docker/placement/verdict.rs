//! `weft check` and `weft trace` name each mistake in a project alike, until its remedy is applied.

use serde_json::Value;
use support::bed::{Bed, COMMAND_TIMEOUT};
use support::{ensure, eventually};

use crate::bridges::setup::{within, write};
use crate::names::hosts;

const PLACE: &str = "weft setup compose --place db=node01 --place web=node02; docker compose up -d";

#[test]
fn check_and_trace_name_each_mistake_in_a_project() {
    let bed = hosts(2);
    let on_both = |line: &str| bed.on_all(|bed, host| drop(within(bed, host, "shop", line)));
    bed.on_all(|bed, host| {
        write(bed, host, "shop", "services: {db: *server, web: {<<: *server, volumes: [], tmpfs: /data}}")
    });

    within(&bed, "node01", "shop", "weft setup compose; docker compose up -d db");
    within(
        &bed,
        "node02",
        "shop",
        "cp -r . ../shop-main; cd ../shop-main; weft setup compose; docker compose up -d web",
    );
    expect_in_trace(&bed, "project_names_differ");
    within(&bed, "node02", "shop-main", "docker compose down");

    bed.sh("node02", &format!("cp -r {}/. /run/shop", bed.path("node01", "/run/shop").display()));
    within(&bed, "node02", "shop", "docker compose up -d");
    expect_in_trace(&bed, "service_not_at_home");
    on_both(PLACE);
    expect(&bed, &[]);

    let refusal = within(&bed, "node02", "shop", "! docker compose up -d --scale db=1");
    assert!(refusal.contains("db-has-its-data-on-node01"), "{refusal}");
    within(&bed, "node01", "shop", "docker compose up -d --scale web=1; docker start shop-web-1");
    expect(&bed, &["service_misplaced"]);
    within(&bed, "node01", "shop", "docker compose up -d");
    within(&bed, "node02", "shop", "echo '# new' >>compose.yaml; docker compose up -d");
    expect(&bed, &["project_files_differ"]);

    let file = "services: {db: {<<: *server, networks: [back]}, web: {<<: *server, volumes: [], tmpfs: /data, networks: [default, back]}}";
    bed.on_all(|bed, host| write(bed, host, "shop", &format!("{file}\nnetworks: {{back: }}")));
    on_both("docker compose up -d");
    expect_in_trace(&bed, "project_network_local");
    on_both(PLACE);
    expect(&bed, &[]);
    bed.wait_for_ping("node02", "shop-web-1", "db");
}

/// Waits until the check has exactly the problems with these codes, and returns them.
#[track_caller]
fn expect(bed: &Bed, codes: &[&str]) -> Vec<Value> {
    eventually(&format!("the check finds {codes:?}"), COMMAND_TIMEOUT, || {
        let result: Value = serde_json::from_str(&bed.on("node01", &["weft", "check", "--json"]).stdout).unwrap();
        let problems = result["findings"].as_array().unwrap();
        ensure(problems.iter().map(|problem| &problem["code"]).eq(codes), result.to_string()).map(|()| problems.clone())
    })
}

#[track_caller]
fn expect_in_trace(bed: &Bed, code: &str) {
    let problems = expect(bed, &[code]);
    let trace = bed.sh("node02", "! weft trace web db:80");
    assert!(trace.contains(problems[0]["problem"].as_str().unwrap()), "{trace}");
}
