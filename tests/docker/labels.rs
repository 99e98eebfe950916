//! Labels, and the permissions that follow from them, count for the containers that were meant.

use support::bed::{Bed, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

use super::first_query::{serve_names, start};
use super::names::{hosts, wait_for_addresses};

/// A policy that lets only web containers reach a database.
const POLICY: &str = "weft policy apply - <<END
metadata: { name: db }
spec:
  podSelector: { matchLabels: { role: db } }
  ingress: [ from: [ podSelector: { matchLabels: { role: web } } ] ]
END";

#[test]
fn labels_count_behind_a_sidecar_and_make_no_backend_of_a_one_off_container() {
    let bed = hosts(1);
    let host = "node01";
    bed.sh(host, POLICY);
    let labels = "-l role=db -l weft.service=store -l weft.service.ports=80";
    let one_off = start(&bed, host, "shell", &format!("--net weft {labels} -l com.docker.compose.oneoff=True"));
    let shared = start(&bed, host, "vpn", "--net weft");
    start(&bed, host, "db", &format!("--net container:vpn {labels}"));
    start(&bed, host, "web", "--net weft -l role=web");
    start(&bed, host, "other", "--net weft");
    bed.sh(host, "weft service add selected --label role=db --port 80");

    eventually("both services have one backend", PROPAGATION_TIMEOUT, || {
        let listed = bed.sh(host, "weft service list --json");
        let [of_sidecar, of_one_off] =
            [&shared, &one_off].map(|address| listed.matches(&format!("\"{address}\"")).count());
        ensure(of_sidecar == 2 && of_one_off == 0, listed)
    });
    for address in [&shared, &one_off] {
        bed.wait_for_ping(host, "web", address);
        assert!(bed.ping(host, "other", address).is_err(), "{address} is open");
    }

    start(&bed, host, "rival", "--net container:vpn -l role=web");
    eventually("the check names the conflict", PROPAGATION_TIMEOUT, || {
        let found = bed.on(host, &["weft", "check"]).stdout;
        ensure(found.contains("another value of the label role"), found)
    });
}

#[test]
fn a_successor_is_closed_until_all_hosts_know_it_and_a_silent_owner_of_an_address_is_named() {
    let bed = hosts(2);
    bed.sh("node01", POLICY);
    let db = start(&bed, "node02", "db", "--net weft -l role=db");
    let address = start(&bed, "node01", "web", "--net weft -l role=web");
    let near = start(&bed, "node01", "near", "--net weft");
    bed.wait_for_ping("node01", "web", &db);

    signal_router(&bed, "node02", "STOP");
    bed.sh("node01", "docker rm -f web");
    assert_eq!(start(&bed, "node01", "stranger", "--net weft"), address);
    assert!(bed.ping("node01", "stranger", &near).is_err(), "it is open while a host takes it for web");
    signal_router(&bed, "node02", "CONT");
    bed.wait_for_ping("node01", "stranger", &near);
    assert!(bed.ping("node01", "stranger", &db).is_err());
    wait_for_addresses(&bed, "node02", "web", 0);

    bed.sh("node02", "weft stop");
    let refused = bed.on("node01", &["docker", "run", "--net", "weft", "--ip", &db, "busybox", "true"]);
    assert!(refused.stderr.contains("`weft host remove node02`"), "{refused:?}");
}

#[test]
fn an_internal_container_resolves_outside_names_only_with_a_gateway() {
    let bed = hosts(1);
    let host = "node01";
    serve_names(&bed, host, "127.0.0.53", "203.0.113.1");
    bed.sh(host, "rm /etc/resolv.conf; echo nameserver 127.0.0.53 >/etc/resolv.conf");
    bed.sh(host, "docker network create -d weft --ipam-driver weft --internal inside");
    bed.sh(host, "weft gateway add out --to 0.0.0.0/0 --host node01 --label way=out");
    start(&bed, host, "shut", "--net inside");
    start(&bed, host, "open", "--net inside -l way=out");

    for server in ["127.0.0.11", "169.254.67.83"] {
        eventually("the gateway's user has an answer", PROPAGATION_TIMEOUT, || {
            let answer = look_up(&bed, "open", "open.example.com", server);
            ensure(answer.contains("203.0.113.1"), answer)
        });
        look_up(&bed, "shut", "shut.example.com", server);
    }
    assert!(!bed.sh(host, "cat /run/asked-127.0.0.53").contains("shut"));
}

#[test]
fn a_name_with_dots_does_not_cross_the_border_of_a_scope() {
    let bed = Bed::up(2);
    bed.sh("node01", "weft launch");
    bed.sh("node02", &bed.sh("node01", "weft invite --namespace guests"));
    bed.on_all(super::networks::wait_for_weft_network);
    serve_names(&bed, "node01", "127.0.0.53", "203.0.113.1");
    bed.sh("node01", "rm /etc/resolv.conf; echo nameserver 127.0.0.53 >/etc/resolv.conf");
    start(&bed, "node01", "client", "--net weft");
    start(&bed, "node02", "guest", "--net weft --network-alias bank.example.com --network-alias last");
    wait_for_addresses(&bed, "node01", "last", 1);
    assert!(look_up(&bed, "client", "bank.example.com", "127.0.0.11").contains("203.0.113.1"));
}

fn look_up(bed: &Bed, container: &str, name: &str, server: &str) -> String {
    bed.on("node01", &["docker", "exec", container, "nslookup", "-type=a", name, server]).stdout
}

fn signal_router(bed: &Bed, host: &str, signal: &str) {
    bed.sh(host, &format!("kill -{signal} $(ss -Hltnp 'sport = 6783' | grep -oP 'pid=\\K[0-9]+')"));
}
