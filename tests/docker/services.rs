//! Services with Docker containers as backends: they outlast their backends, and can preserve clients' addresses.

use std::thread;
use std::time::Duration;

use support::bed::images::BUSYBOX;
use support::bed::{Bed, PROPAGATION_TIMEOUT};
use support::programs::tool;
use support::{ensure, eventually, volume};

use super::names::hosts;

/// A backend that answers with its host's name, and logs its clients.
const SERVER: &str = "sh -c 'echo $HOST >/tmp/index.html; exec httpd -f -v -p 8080 -h /tmp'";

#[test]
fn nginx_in_front_of_a_service_recovers_when_its_backend_moves_to_another_host() {
    let bed = hosts(3);
    let labels = "-l weft.service=api -l weft.service.ports=80:8080";
    let start = |host: &str| {
        bed.sh(host, &format!("docker run -d --init --name app --net weft -e HOST={host} {labels} {BUSYBOX} {SERVER}"))
    };
    start("node02");
    wait_for_output(&bed, "node01", "weft service list", "1 container");
    start_nginx(&bed, "node01");
    let get = "curl -s -m 2 http://node01:8000/";
    wait_for_output(&bed, "node03", get, "node02");

    bed.sh("node02", "docker stop app");
    wait_for_output(
        &bed,
        "node01",
        "weft check",
        "it is down, and refuses connections: its last container ran on node02 until",
    );
    wait_for_output(&bed, "node03", "weft service list", "0 containers");
    wait_for_output(&bed, "node01", "weft trace proxy api:80", "its last container ran on node02");
    wait_for_output(&bed, "node03", get, "502 Bad Gateway");
    bed.sh("node02", "docker rm app");
    wait_for_output(&bed, "node03", "weft service list | grep -q api || echo unlisted", "unlisted");
    thread::sleep(Duration::from_secs(10) * u32::try_from(volume()).unwrap());
    bed.on_all(|bed, host| drop(bed.sh(host, &format!("docker run -d --net weft {BUSYBOX} sleep infinity"))));

    start("node03");
    wait_for_output(&bed, "node02", get, "node03");
    bed.sh("node03", "docker stop app");
    wait_for_output(&bed, "node01", "weft service list", "it is down");
    bed.sh("node01", "weft service remove api");
    wait_for_output(&bed, "node03", "weft service list | grep -q api || echo unlisted", "unlisted");
}

#[test]
fn in_the_local_mode_a_backends_log_has_the_clients_address() {
    let bed = hosts(2);
    bed.sh(
        "node01",
        &format!("docker run -d --name app --net weft -p 8001:8080 -e HOST=node01 -l app=web {BUSYBOX} {SERVER}"),
    );
    bed.sh("node01", "weft service add web --port 80:8080 --label app=web --publish 8000:80 --publish-local");
    wait_for_output(&bed, "node02", "curl -s -m 2 http://node01:8000/", "node01");
    wait_for_output(&bed, "node01", "docker logs app 2>&1", "10.77.0.2");
    // Docker's own port answers as before, and so does the published one for the host and its other containers.
    wait_for_output(&bed, "node02", "curl -s -m 2 http://node01:8001/", "node01");
    wait_for_output(&bed, "node01", "curl -s -m 2 http://node01:8000/", "node01");
    bed.sh("node01", "docker network create new");
    for network in ["weft", "bridge", "new"] {
        // Without `--init`, wget would be the first process, which ignores the signal of `timeout`.
        let get =
            format!("docker run --rm --init --net {network} {BUSYBOX} timeout 3 wget -qO- http://10.77.0.1:8000/");
        wait_for_output(&bed, "node01", &get, "node01");
    }

    bed.sh("node02", &format!("docker run -d --name client --net weft {BUSYBOX} sleep infinity"));
    // A bed with a frozen process cannot be taken down, so nothing may fail before the container is resumed.
    bed.sh("node01", "docker pause app");
    let traced = bed
        .on("node02", &["sh", "-c", "for _ in $(seq 20); do weft trace client app | grep ✗ && break; sleep 1; done"]);
    bed.sh("node01", "docker unpause app");
    assert!(traced.stdout.contains("app is paused"), "{traced:?}");
    wait_for_output(&bed, "node02", "weft trace client app:8080", "TCP port 8080 accepts connections");
}

/// Starts nginx with the plain configuration, by which it resolves `api` once. It uses this machine's libraries.
fn start_nginx(bed: &Bed, host: &str) {
    let paths =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path /tmp;")).concat();
    let server = "server { listen 80; location / { proxy_pass http://api; } }";
    let config = format!(
        "daemon off; master_process off; user root root; events {{}} http {{ access_log off; {paths} {server} }}"
    );
    bed.sh(host, &format!("echo '{config}' >/run/nginx.conf; echo root:x:0: >/run/group"));
    let program = tool("WEFT_TEST_SERVERS").join("usr/sbin/nginx");
    let mounts = format!(
        "-v {}:/nginx -v /lib:/lib:ro -v /lib64:/lib64:ro -v /run/nginx.conf:/nginx.conf -v /run/group:/etc/group",
        program.display()
    );
    bed.sh(host, &format!("docker run -d --name proxy --net weft -p 8000:80 {mounts} {BUSYBOX} /nginx -c /nginx.conf"));
}

/// Waits until a command prints some text, whatever its exit code.
#[track_caller]
fn wait_for_output(bed: &Bed, host: &str, command: &str, text: &str) {
    eventually(&format!("`{command}` on {host} prints {text}"), PROPAGATION_TIMEOUT, || {
        let outcome = bed.on(host, &["sh", "-c", command]);
        ensure(outcome.stdout.contains(text), format!("{outcome:?}"))
    });
}
