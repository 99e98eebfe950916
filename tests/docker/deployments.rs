//! A Compose service is scaled and replaced under load, and no request fails.

use std::fs;

use support::bed::images::BUSYBOX;
use support::bed::{Bed, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

use super::example;

const HOSTS: [&str; 2] = ["node01", "node02"];

/// Returns the Compose file of a server that takes a second to start. On SIGTERM the server keeps serving for a moment,
/// then closes its port and exits.
fn compose_file(version: u8) -> String {
    let serves_on = std::env::var("WEFT_TEST_SERVES_ON").unwrap_or_else(|_| "1".to_owned());
    format!(
        r#"services:
  web:
    image: {BUSYBOX}
    networks: [weft]
    labels: {{ weft.service: shop, weft.service.ports: "80:8080" }}
    command: [sh, -c, 'echo {version} >/index.html; sleep 1; httpd -f -p 8080 & trap "sleep {serves_on}; kill $$!; sleep 1; exit" TERM; wait']
    healthcheck: {{ test: [CMD, wget, -qO-, "http://127.0.0.1:8080/"], interval: 1s, start_period: 30s }}
networks:
  weft: {{ external: true }}
"#
    )
}

/// Returns a script that requests `url` 25 times a second until the file `end` exists in `folder`, and logs each
/// response there.
fn load_script(url: &str, folder: &str) -> String {
    format!(
        "until [ -e {folder}/end ]; do (busybox timeout 20 busybox wget -qO- {url} 2>&1 || echo failed) & busybox usleep 38000; done >{folder}/answers; wait; touch {folder}/ended"
    )
}

#[test]
fn each_of_two_networks_has_its_services() {
    let bed = Bed::up(1);
    let node = HOSTS[0];
    let create = "docker network create -d weft --ipam-driver weft";
    bed.sh(
        node,
        &format!(
            "weft launch; {create} one; {create} --subnet 10.51.0.0/16 front; {create} --subnet 10.52.0.0/16 back"
        ),
    );
    let serve = "busybox sh -c 'echo hello >/index.html; exec httpd -f'";
    bed.sh(node, &format!("docker run -d --net back -l weft.service=db -l weft.service.ports=5432:80 {serve}"));
    bed.sh(
        node,
        "docker run -d --name app --net front $(weft dns-args) busybox sleep infinity; docker network connect back app",
    );
    eventually("the service answers", PROPAGATION_TIMEOUT, || {
        let answer = bed.on(node, &["docker", "exec", "app", "timeout", "2", "wget", "-qO-", "http://db:5432/"]);
        ensure(answer.stdout == "hello\n", format!("{answer:?}"))
    });
    bed.sh(node, "docker network connect weft app");
    let refused = bed.on(node, &["docker", "network", "connect", "one", "app"]).any_failure();
    assert!(refused.contains("give each its own"), "{refused}");
}

mod timed {
    use super::*;

    #[test]
    fn no_request_fails_while_replicas_come_and_go() {
        let bed = Bed::up(3);
        bed.launch(&[]);
        for host in HOSTS {
            bed.sh(host, "mkdir /run/shop");
        }
        let compose = example::compose();
        let deploy = |host, version, replicas: usize, total: usize| {
            fs::write(bed.path(host, "/run/shop/docker-compose.yml"), compose_file(version)).unwrap();
            bed.sh(host, &format!("cd /run/shop && {compose} up -d --scale web={replicas}"));
            eventually("all replicas serve", PROPAGATION_TIMEOUT * 2, || {
                let listed = bed.sh(HOSTS[0], "weft service list");
                ensure(listed.lines().count() == 1 && listed.contains(&format!(" {total} container")), listed)
            });
        };
        deploy(HOSTS[0], 1, 1, 1);
        deploy(HOSTS[1], 1, 1, 2);
        bed.sh(HOSTS[0], "weft service add shop --port 80:8080 --label weft.service=shop --publish 80");
        let outside = load_script("http://node02/", "/run");
        bed.sh(
            HOSTS[0],
            "docker run -d --name client --net weft $(weft dns-args) -v /run/shop:/shop busybox sleep infinity",
        );
        eventually("it answers", PROPAGATION_TIMEOUT, || {
            let inside = bed.on(HOSTS[0], &["docker", "exec", "client", "wget", "-qO-", "http://shop/"]);
            let outside = bed.on("node03", &["curl", "-sm2", "http://node02/"]);
            ensure(inside.stdout == "1\n" && outside.stdout == "1\n", format!("{inside:?} {outside:?}"))
        });
        bed.ok(HOSTS[0], &["docker", "exec", "-d", "client", "sh", "-c", &load_script("http://shop/", "/shop")]);
        bed.sh("node03", &format!("setsid -f sh -c '{outside}' >/dev/null 2>&1"));

        deploy(HOSTS[0], 1, 3, 4);
        deploy(HOSTS[1], 1, 2, 5);
        deploy(HOSTS[0], 1, 2, 4);
        deploy(HOSTS[0], 2, 2, 4);
        deploy(HOSTS[1], 2, 2, 4);
        deploy(HOSTS[1], 2, 1, 3);

        for (host, folder) in [(HOSTS[0], "/run/shop"), ("node03", "/run")] {
            let answers =
                bed.sh(host, &format!("cd {folder}; touch end; until [ -e ended ]; do sleep 0.1; done; cat answers"));
            let failures: Vec<_> = answers.lines().filter(|line| !["1", "2"].contains(line)).collect();
            println!("{host}: {} requests, {failures:?}", answers.lines().count());
            assert!(failures.is_empty() && answers.contains('1') && answers.contains('2'), "{failures:?}");
        }
    }
}
