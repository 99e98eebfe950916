//! The discovery socket: real Traefik and Prometheus beside plain Docker, and what the socket hides.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;
use support::bed::{Bed, COMMAND_TIMEOUT};
use support::programs::tool;
use support::{ensure, eventually};

use crate::bridges::setup::{within, write};
use crate::names::hosts;
use crate::projects::wait_for_text;

const PROXY_HOST: &str = "node01";
const SITES: [&str; 2] = ["blog", "shop"];
const CURL: &str = "curl -s --noproxy '*' -m 1";

#[test]
fn traefik_and_prometheus_find_what_they_find_on_one_host_with_plain_docker() {
    let expected = wait_for_servers(&plain_docker(), 6);
    let mut bed = three_hosts();
    assert_eq!(wait_for_servers(&bed, 6), expected);
    for site in SITES {
        let line = format!("for _ in 1 2 3; do {CURL} -H 'Host: {site}' 10.77.0.1; done");
        assert_eq!(bed.sh("node02", &line), format!("{site}\n").repeat(3));
    }

    bed.sh(PROXY_HOST, "weft restart; weft stop; weft launch");
    bed.sh("node02", "docker stop blog-web-1");
    wait_for_servers(&bed, 5);
    bed.power_off("node03");
    wait_for_servers(&bed, 3);
    bed.power_off(PROXY_HOST);
    bed.power_on(PROXY_HOST);
    bed.sh(PROXY_HOST, "weft launch");
    bed.start_docker(PROXY_HOST);
    wait_for_servers(&bed, 1);
}

#[test]
fn restarts_lose_no_request_and_a_rolling_update_no_more_than_on_plain_docker() {
    let plain = plain_docker();
    wait_for_servers(&plain, 6);
    let expected = lost_during(&plain, || (1..=3).for_each(|number| replace(&plain, PROXY_HOST, number, 3)));
    drop(plain);

    let bed = three_hosts();
    wait_for_servers(&bed, 6);
    assert_eq!(lost_during(&bed, || bed.names().iter().for_each(|host| drop(bed.sh(host, "weft restart")))), 0);
    let lost = lost_during(&bed, || bed.names().iter().for_each(|host| replace(&bed, host, 1, 1)));
    println!("the update loses {lost} requests, and {expected} on plain Docker");
    assert!(lost <= expected);
}

#[test]
fn the_socket_changes_nothing_shows_no_secret_and_keeps_to_networks_and_scopes() {
    let bed = hosts(2);
    let file = "services:
  web: {<<: *server, environment: [KEY=secret], labels: [role=web], networks: {default: {aliases: [a.example]}, back: }}
  db: {<<: *server, networks: [back]}
  proxy: {<<: *server, volumes: [/data, /var/run/docker.sock:/var/run/docker.sock], links: ['web:site']}
networks: {back: }";
    bed.on_all(|bed, host| write(bed, host, "shop", file));
    assert!(within(&bed, "node01", "shop", "weft setup compose").contains("--discovery proxy"));
    let setup = "weft setup compose --discovery proxy --place proxy=node01 --place web=node02 --place db=node02";
    bed.on_all(|bed, host| drop(within(bed, host, "shop", &format!("{setup}; docker compose up -d"))));
    bed.wait_for_ping("node01", "shop-proxy-1", "site");

    // The client is recognized by its network namespace, and uses the file that the container has.
    let docker = "p=$(docker inspect -f {{.State.Pid}} shop-proxy-1); nsenter -n -t $p docker -H unix:///proc/$p/root/var/run/docker.sock";
    let names = format!("echo [$({docker} ps --format {{{{.Names}}}} | sort)]");
    wait_for_text(&bed, "node01", &names, "[shop-proxy-1 shop-web-1]");
    let shown = bed.sh("node01", &format!("{docker} inspect shop-web-1 shop-proxy-1; {docker} ps --no-trunc"));
    assert!(
        shown.contains("role") && ["secret", "httpd", "/data", "shop_back"].iter().all(|part| !shown.contains(part)),
        "{shown}"
    );
    for command in ["create busybox", "stop shop-proxy-1", "logs shop-proxy-1", "container inspect shop-db-1"] {
        let refusal = bed.on("node01", &["sh", "-c", &format!("{docker} {command}")]).failure(1);
        assert!(refusal.contains("discovery socket") || refusal.contains("No such container"), "{refusal}");
    }

    let said = bed.sh("node01", "weft restart; weft admin scope node02 edge 2>&1");
    assert!(said.contains("the names with dots of shop-web-1"), "{said}");
    wait_for_text(&bed, "node01", &names, "[shop-proxy-1]");
    assert!(!bed.sh("node02", "weft ps --all --json").contains(r#"service": "proxy""#));
    bed.sh("node01", "weft admin scope node02 --none");
    wait_for_text(&bed, "node01", &names, "[shop-proxy-1 shop-web-1]");
    bed.sh("node02", "docker kill shop-web-1");
    let stopped = Instant::now();
    wait_for_text(&bed, "node01", &names, "[shop-proxy-1]");
    println!("the end of a container is seen after {:?}", stopped.elapsed());

    bed.sh("node01", "rm /run/weft/discovery/handover.sock; weft restart");
    wait_for_text(&bed, "node01", "weft check || true", "docker restart shop-proxy-1");
}

fn plain_docker() -> Bed {
    let bed = Bed::up(1);
    deploy(&bed, PROXY_HOST, "docker compose up -d", 3);
    bed
}

fn three_hosts() -> Bed {
    let bed = hosts(3);
    let setup = "weft setup compose --discovery traefik --discovery prometheus";
    deploy(&bed, PROXY_HOST, &format!("{setup}; docker compose up -d"), 1);
    for host in ["node02", "node03"] {
        deploy(&bed, host, &format!("{setup}; docker compose create"), 1);
    }
    // A project without a network of its own can be placed too.
    bed.on_all(|bed, host| {
        drop(within(bed, host, "blog", "weft setup compose --place web=node01,node02,node03; weft setup compose"))
    });
    bed
}

fn deploy(bed: &Bed, host: &str, start_of_edge: &str, replicas: usize) {
    let programs = tool("WEFT_TEST_DISCOVERERS");
    write(bed, host, "edge", &include_str!("edge.yaml").replace("$PROGRAMS", programs.to_str().unwrap()));
    within(bed, host, "edge", start_of_edge);
    for site in SITES {
        write(bed, host, site, include_str!("site.yaml"));
        within(bed, host, site, &format!("docker compose up -d --scale web={replicas}"));
    }
}

/// Starts a further container of the shop, lets an old one fail its health check, and removes it two seconds later.
fn replace(bed: &Bed, host: &str, number: usize, replicas: usize) {
    let old = format!("shop-web-{number}");
    let start = format!("docker compose up -d --wait --scale web={}", replicas + 1);
    let drain = format!("docker exec {old} touch /ill; until docker ps | grep unhealthy; do sleep 0.1; done; sleep 2");
    within(bed, host, "shop", &format!("{start}; {drain}; docker rm -f {old}"));
}

/// Counts the requests to the shop that fail during an action, or in the seconds after it.
fn lost_during(bed: &Bed, action: impl FnOnce() + Send) -> usize {
    thread::scope(|scope| {
        let action = scope.spawn(|| {
            action();
            thread::sleep(Duration::from_secs(3));
        });
        let mut lost = 0;
        while !action.is_finished() {
            let request = format!("{CURL} -m 5 -H 'Host: shop' 10.77.0.1; sleep 0.05");
            lost += usize::from(bed.on(PROXY_HOST, &["sh", "-c", &request]).stdout != "shop\n");
        }
        lost
    })
}

/// Waits until Traefik and Prometheus have this many backends. Returns what they know, with projects for addresses.
#[track_caller]
fn wait_for_servers(bed: &Bed, count: usize) -> Vec<String> {
    eventually(&format!("both find {count} backends"), COMMAND_TIMEOUT, || {
        let [traefik, prometheus] = ["8080/api/rawdata", "9090/api/v1/targets"].map(|path| {
            bed.on(PROXY_HOST, &["sh", "-c", &format!("{CURL} 10.77.0.1:{path}")])
                .stdout
                .parse::<Value>()
                .unwrap_or_default()
        });
        let mut targets = BTreeMap::new();
        for target in prometheus["data"]["activeTargets"].as_array().into_iter().flatten() {
            let labels = &target["discoveredLabels"];
            let facts = ["container_label_com_docker_compose_project", "network_name", "port_private"]
                .map(|key| labels[format!("__meta_docker_{key}")].to_string());
            targets.insert(format!("http://{}", labels["__address__"].as_str().unwrap()), facts.concat());
        }
        let mut known = Vec::new();
        for (name, service) in traefik["services"].as_object().into_iter().flatten() {
            for server in service["loadBalancer"]["servers"].as_array().into_iter().flatten() {
                known.push(format!(
                    "{name} {}",
                    targets.get(server["url"].as_str().unwrap()).ok_or(format!("no target {server}"))?
                ));
            }
        }
        ensure(known.len() == count && targets.len() == count, format!("{known:?} and {targets:?}"))?;
        known.push(traefik["routers"].to_string());
        Ok::<_, String>(known)
    })
}
