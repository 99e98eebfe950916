//! Projects with volumes that the last release has set up are upgraded host by host, without a lost request.

use std::thread;
use std::time::Duration;

use support::bed::{Bed, PROPAGATION_TIMEOUT};
use support::programs::last_release;
use support::{ensure, eventually};

use crate::bridges::setup::{within, write};
use crate::networks::wait_for_weft_network;
use crate::projects::wait_for_text;

const HOSTS: [&str; 2] = ["node01", "node02"];
const PROJECT: &str = "services:
  db: {<<: *server, volumes: [\"data:/data\"]}
  web: {<<: *server, volumes: [], tmpfs: /data, depends_on: [db]}
volumes: {data: }";
/// A loop that asks `db` by name without a pause, and logs each answer or its loss.
const CLIENT: &str = "while :; do timeout 10 wget -qO- db || echo lost; done >>/data/answers 2>&1";
/// The time in which a router would close a copy that it takes for a second one.
const SETTLING_TIME: Duration = Duration::from_secs(5);

#[test]
#[ignore = "needs the last release"]
fn placed_and_unplaced_databases_answer_each_request_during_an_upgrade() {
    let bed = hosts_of_the_last_release();
    // The project `shop` has one database, and `blog` one on each host.
    deploy(&bed, "shop", "--place db=node01 --place web=node02");
    deploy(&bed, "blog", "");
    let databases = [("node01", "shop"), ("node01", "blog"), ("node02", "blog")];
    for (host, project) in databases {
        bed.sh(host, &format!("docker exec {project}-db-1 sh -c 'echo {host} >/data/index.html'"));
    }
    let clients = [("node02", "shop"), ("node01", "blog"), ("node02", "blog")];
    for (host, project) in clients {
        wait_for_text(&bed, host, &format!("docker exec {project}-web-1 timeout 2 wget -qO- db"), "node0");
        bed.ok(host, &["docker", "exec", "-d", &format!("{project}-web-1"), "sh", "-c", CLIENT]);
    }

    for line in ["install /run/next /usr/local/bin/weft && weft restart", "weft restart"] {
        for host in HOSTS {
            bed.sh(host, line);
            for (host, project) in clients {
                wait_for_more_answers(&bed, host, project);
            }
        }
        thread::sleep(SETTLING_TIME);
        assert_both_copies_answer(&bed);
    }
    for (host, project) in clients {
        let others = bed.sh(host, &format!("docker exec {project}-web-1 sed /^node0/d /data/answers"));
        assert_eq!(others, "", "the client of {project} on {host} has lost requests");
    }

    for host in HOSTS {
        within(&bed, host, "shop", "docker compose up -d");
        within(&bed, host, "blog", "docker compose up -d");
    }
    assert_both_copies_answer(&bed);
    wait_for_text(&bed, "node02", "docker exec shop-web-1 timeout 2 wget -qO- db", "node01");

    // The check may name the separate data of `blog`.
    for host in HOSTS {
        within(&bed, host, "blog", "docker compose down -v");
    }
    for host in HOSTS {
        wait_for_text(&bed, host, "weft check", "all is well");
    }
}

/// Starts two hosts with the last release, which have the program under test as `/run/next`.
fn hosts_of_the_last_release() -> Bed {
    let bed = Bed::up(2);
    for host in HOSTS {
        bed.sh(host, &format!("mv /run/bin/weft /run/next; install {} /usr/local/bin/weft", last_release()));
    }
    bed.launch(&[]);
    bed.on_all(wait_for_weft_network);
    bed
}

/// Sets a project up on the first host, and starts it on both.
fn deploy(bed: &Bed, project: &str, places: &str) {
    for host in HOSTS {
        write(bed, host, project, PROJECT);
    }
    within(bed, "node01", project, &format!("weft setup compose {places}; docker compose up -d"));
    let files = bed.path("node01", &format!("/run/{project}"));
    within(bed, "node02", project, &format!("cp -r {}/. .; docker compose up -d", files.display()));
}

/// Waits until a client has finished the request that it is making now, and begun others.
#[track_caller]
fn wait_for_more_answers(bed: &Bed, host: &str, project: &str) {
    let before = count_answers(bed, host, project);
    eventually("the client goes on", PROPAGATION_TIMEOUT, || {
        let count = count_answers(bed, host, project);
        ensure(count > before + 10, format!("it has {count} answers"))
    });
}

fn count_answers(bed: &Bed, host: &str, project: &str) -> usize {
    bed.sh(host, &format!("docker exec {project}-web-1 cat /data/answers")).lines().count()
}

/// Asserts that both hosts reach both databases of `blog` at their addresses.
#[track_caller]
fn assert_both_copies_answer(bed: &Bed) {
    for server in HOSTS {
        let address = bed.sh(server, "docker exec blog-db-1 hostname -i");
        for client in HOSTS {
            let answer = bed.sh(client, &format!("docker exec blog-web-1 timeout 10 wget -qO- {address}"));
            assert_eq!(answer.trim(), server);
        }
    }
}
