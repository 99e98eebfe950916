//! Projects whose services are placed on hosts: plain Compose commands, the manual's move, and the verdict.

mod dependencies;
mod homes;
mod upgrade;
mod verdict;

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use support::bed::Bed;
use support::programs::tool;

use crate::bridges::setup::{within, write};
use crate::example::run_section;
use crate::names::hosts;
use crate::projects::wait_for_text;

const MANUAL: &str = "docs/reference/compose.md";
const DATA_PAGE: &str = "docs/reference/data.md";
const PLACE_AS_BEFORE: &str = "weft setup compose --place db=node03 --place migrate=node03";
/// A line that asks the proxy for the number of rows.
const COUNT: &str = "sleep 1 | busybox nc 10.77.0.1 80";

#[test]
fn a_database_is_awaited_across_hosts_and_moves_with_its_rows_as_the_manual_says() {
    let bed = shop();
    run_section(&bed, "/run/shop", MANUAL, "Placing the services");
    copy_files(&bed, "node01", "node02");
    copy_files(&bed, "node01", "node03");
    up_and_fill(&bed);
    run_section(&bed, "/run/shop", MANUAL, "Starting the project");

    let to = bed.path("node02", "/run/shop");
    bed.sh("node03", &format!("echo 'cp $1 {}' >/run/bin/scp; chmod +x /run/bin/scp", to.display()));
    run_section(&bed, "/run/shop", DATA_PAGE, "Moving a database");
    assert_eq!(hosts_with_database(&bed), ["node02"]);
    wait_for_text(&bed, "node03", COUNT, "1000");
    wait_for_text(&bed, "node03", "weft check", "all is well");
    bed.sh("node03", "test -e /var/lib/docker/volumes/shop_data/_data/PG_VERSION");

    // A rollback of the files changes no container on either host.
    for host in ["node02", "node03"] {
        let refusal = within(&bed, host, "shop", &format!("{PLACE_AS_BEFORE}; ! docker compose up -d"));
        assert!(refusal.contains("db has its data on node02, but these files place it on node03"), "{refusal}");
        within(&bed, host, "shop", "weft setup compose --place db=node02 --place migrate=node02");
    }
    assert_eq!(hosts_with_database(&bed), ["node02"]);
    bed.sh("node01", "docker exec shop-web-1 psql -c 'insert into stock values (1)'");

    run_section(&bed, "/run/shop", DATA_PAGE, "Losing a database");
    within(&bed, "node03", "shop", &format!("{PLACE_AS_BEFORE}; docker compose up -d"));
    bed.sh("node02", "weft launch");
    wait_for_text(&bed, "node01", "weft check", "gets no clients on node02, because its home is node03");
    for host in ["node01", "node02"] {
        wait_for_text(&bed, host, "docker exec shop-web-1 psql -Atc 'select count(*) from stock'", "1000");
    }

    for host in ["node01", "node02"] {
        within(&bed, host, "shop", "docker compose down");
    }
    within(&bed, "node03", "shop", "weft setup compose --undo; test ! -e .weft; docker compose up -d --force-recreate");
    wait_for_text(&bed, "node02", &COUNT.replace("0.1", "0.3"), "1000");
}

#[test]
fn plain_commands_in_any_order_never_leave_two_databases() {
    let bed = shop();
    let places = "--place db=node03 --place migrate=node03 --place web=node01,node02 --place proxy=node01";
    bed.on_all(|bed, host| drop(within(bed, host, "shop", &format!("weft setup compose {places}"))));
    up_and_fill(&bed);

    let commands = ["up -d", "up -d db", "run --rm web true", "run --rm migrate", "start", "restart", "stop", "down"];
    let names = bed.names();
    let mut steps = Vec::from_iter(names.iter().flat_map(|host| commands.map(|command| (host, command)))).repeat(2);
    let mut random = ChaCha8Rng::seed_from_u64(1);
    steps.sort_by_cached_key(|_| random.next_u32());
    for (host, command) in steps {
        // A command may fail, or wait for a host that is down.
        within(&bed, host, "shop", &format!("timeout -s INT 10 docker compose {command} || true"));
        assert!(hosts_with_database(&bed).iter().all(|found| found == "node03"), "after {command} on {host}");
    }
    for host in names.iter().rev() {
        within(&bed, host, "shop", "docker compose up -d");
    }
    wait_for_text(&bed, "node03", COUNT, "1000");
}

#[test]
fn outdated_files_and_a_host_without_weft_start_no_database_and_none_of_it_needs_root() {
    let bed = hosts(2);
    let file = "services:
  db: {<<: *server, deploy: {replicas: 1, placement: {constraints: [node.hostname == node01]}}}
  web: {<<: *server, volumes: [], tmpfs: /data, depends_on: [db]}";
    bed.on_all(|bed, host| write(bed, host, "shop", file));
    // The tests' own programs lie where only root may look.
    let prepare = "chown -R 1000 .; cp $(which weft docker) /opt/; cd /usr/local/lib/docker/cli-plugins
        cp --remove-destination $(readlink docker-compose) .";
    within(&bed, "node01", "shop", prepare);
    let user =
        "env HOME=/run/shop PATH=/opt:/bin setpriv --reuid 1000 --regid $(stat -c %g /run/docker.sock) --clear-groups";
    let plan = within(&bed, "node01", "shop", &format!("{user} weft setup compose --place web=node02,nod03"));
    assert!(plan.contains("no host is called nod03") && plan.contains("db       node01"), "{plan}");
    within(&bed, "node01", "shop", &format!("{user} docker compose up -d"));

    copy_files(&bed, "node01", "node02");
    within(&bed, "node02", "shop", "docker compose up -d; docker compose stop; docker compose start");
    bed.wait_for_ping("node02", "shop-web-1", "db");
    let refusal = within(&bed, "node02", "shop", "weft setup compose --place db=node02; ! docker compose up -d");
    assert!(refusal.contains("db has its data on node01, but these files place it on node02"), "{refusal}");
    let refusal =
        within(&bed, "node02", "shop", "weft stop; docker compose ps; rm -r /run/weft; ! docker compose up -d");
    assert!(refusal.contains("weft has not said which host this is"), "{refusal}");
    assert_eq!(hosts_with_database(&bed), ["node01"]);
}

#[test]
fn a_checkout_without_the_placement_gets_the_home_and_a_standby_needs_a_take() {
    let bed = hosts(2);
    bed.on_all(|bed, host| write(bed, host, "shop", "services: {db: *server}"));
    within(&bed, "node01", "shop", "weft setup compose --place db=node01; docker compose up -d");
    wait_for_text(&bed, "node02", "weft ps --projects", "running");
    let said = within(&bed, "node02", "shop", "weft setup compose");
    assert!(said.contains("placed where the data is: db on node01"), "{said}");

    bed.sh("node01", "weft stop");
    wait_for_text(&bed, "node02", "cat /var/lib/weft/weft.log", "a peer is gone");
    let refusal = within(&bed, "node02", "shop", "weft setup compose --place db=node02; ! docker compose up -d");
    assert!(refusal.contains("copy its data and run `weft project take db` on node02"), "{refusal}");
    let said = within(&bed, "node02", "shop", "weft project take db; docker compose up -d");
    assert!(said.contains("is empty or missing"), "{said}");
    assert_eq!(hosts_with_database(&bed), ["node01", "node02"]);
}

/// Starts three hosts that have the project's file.
fn shop() -> Bed {
    let bed = hosts(3);
    let programs = tool("WEFT_TEST_APPLICATIONS");
    let file = include_str!("shop.yaml").replace("$APPLICATIONS", programs.parent().unwrap().to_str().unwrap());
    bed.on_all(|bed, host| write(bed, host, "shop", &file));
    bed
}

/// Starts the project on all hosts at the same time, and stores 1,000 rows.
fn up_and_fill(bed: &Bed) {
    bed.on_all(|bed, host| drop(within(bed, host, "shop", "docker compose up -d")));
    for host in ["node01", "node02"] {
        bed.sh(host, "docker exec shop-web-1 psql -c 'insert into stock select generate_series(1, 500)'");
    }
    wait_for_text(bed, "node03", COUNT, "1000");
}

fn copy_files(bed: &Bed, from: &str, to: &str) {
    bed.sh(to, &format!("cp -r {}/. /run/shop", bed.path(from, "/run/shop").display()));
}

fn hosts_with_database(bed: &Bed) -> Vec<String> {
    let mut names = bed.names();
    names.retain(|host| !bed.sh(host, "docker ps -aqf label=com.docker.compose.service=db").is_empty());
    names
}
