//! Only the home of a service with data gets clients, however another copy was started.

use support::bed::Bed;

use crate::bridges::setup::{within, write};
use crate::names::hosts;
use crate::projects::wait_for_text;

/// A database that serves the name of its volume's host, with a published port and a service, and its client.
const SHOP: &str = "services:
  db:
    <<: *server
    volumes: [\"data:/data\"]
    ports: [\"5432:80\"]
    labels: {weft.service: store, weft.service.ports: \"80\"}
  web: {<<: *server, volumes: [], tmpfs: /data}
volumes: {data: }";
const NAME_THE_VOLUME: &str = "docker exec shop-db-1 sh -c \"echo $(hostname) >/data/index.html\"";

#[test]
fn a_second_copy_gets_no_client_on_any_path_until_it_is_taken() {
    let bed = hosts(2);
    bed.on_all(|bed, host| write(bed, host, "shop", SHOP));
    bed.on_all(|bed, host| drop(within(bed, host, "shop", "weft setup compose")));
    for host in ["node01", "node02"] {
        within(&bed, host, "shop", &format!("docker compose up -d; {NAME_THE_VOLUME}"));
    }
    assert_clients_get(&bed, "node01", "node02");
    wait_for_text(&bed, "node01", "weft check", "gets no clients on node02, because its home is node01");

    // The copy's own host does not hand out its address even while the home has none.
    within(&bed, "node01", "shop", "docker compose stop db");
    wait_for_text(&bed, "node02", "docker exec shop-web-1 timeout 3 wget -qO- db 2>&1", "bad address");
    within(&bed, "node01", "shop", "docker compose start db");

    let said = within(&bed, "node02", "shop", "weft project take db");
    assert!(said.contains("db gets older data") && said.contains("on node01 stays there"), "{said}");
    assert_clients_get(&bed, "node02", "node01");
    bed.sh("node01", "weft restart; nft flush ruleset");
    wait_for_text(&bed, "node01", "nft list tables", "weft_fence");

    within(&bed, "node01", "shop", "docker compose down -v");
    wait_for_text(&bed, "node02", "weft check", "all is well");
    assert!(!bed.sh("node01", "nft list tables").contains("weft_fence"));
}

#[test]
fn a_copy_on_docker_alone_is_not_left_behind_and_is_closed_only_once_it_starts_beside_wefts_files() {
    let bed = hosts(2);
    bed.on_all(|bed, host| write(bed, host, "shop", SHOP));
    within(&bed, "node02", "shop", &format!("docker compose up -d; {NAME_THE_VOLUME}; sleep 1"));
    let setup = "weft setup compose --place db=node01 --place web=node02";
    let refusal = within(&bed, "node01", "shop", &format!("! {setup}"));
    assert!(refusal.contains("db has data on node02 from before weft"), "{refusal}");
    within(&bed, "node01", "shop", &format!("weft project take db; {setup}; docker compose up -d"));
    wait_for_text(&bed, "node02", "weft ps --projects", "running");

    bed.sh("node02", &format!("cp -r {}/.weft /run/shop", bed.path("node01", "/run/shop").display()));
    within(&bed, "node02", "shop", "docker compose restart web");
    wait_for_text(&bed, "node02", "weft check", "has .weft, but not the lines that load it");
    assert_eq!(bed.sh("node02", "docker exec shop-web-1 timeout 5 wget -qO- db"), "node02\n");

    within(&bed, "node02", "shop", "docker compose up -d --force-recreate db");
    bed.sh("node02", "! docker exec shop-web-1 timeout 2 wget -qO- db && ! curl -sm2 127.0.0.1:5432");
    wait_for_text(&bed, "node01", "weft check", "gets no clients on node02");
}

#[test]
fn a_renamed_service_keeps_the_home_of_its_volume() {
    let bed = hosts(2);
    bed.on_all(|bed, host| write(bed, host, "shop", SHOP));
    bed.on_all(|bed, host| drop(within(bed, host, "shop", "weft setup compose")));
    within(&bed, "node01", "shop", &format!("docker compose up -d; {NAME_THE_VOLUME}"));
    for host in ["node02", "node01"] {
        within(&bed, host, "shop", "sed -i 's/^  db:/  pg:/' compose.yaml; docker compose up -d --remove-orphans");
    }
    wait_for_text(&bed, "node02", "docker exec shop-web-1 timeout 2 wget -qO- pg", "node01");
    wait_for_text(&bed, "node01", "weft check", "pg of the Compose project shop gets no clients on node02");
}

#[test]
fn projects_on_the_network_weft_have_homes_too() {
    let bed = hosts(2);
    bed.on_all(|bed, host| {
        write(bed, host, "shop", &format!("{SHOP}\nnetworks: {{default: {{name: weft, external: true}}}}"))
    });
    for host in ["node01", "node02"] {
        within(&bed, host, "shop", &format!("docker compose up -d; {NAME_THE_VOLUME}"));
    }
    assert_clients_get(&bed, "node01", "node02");
}

/// Asserts that all clients get the database of the home, and that the other copy answers none.
#[track_caller]
fn assert_clients_get(bed: &Bed, home: &str, other: &str) {
    for host in [home, other] {
        for name in ["db", "store"] {
            let answers =
                format!("for _ in $(seq 12); do timeout 2 wget -qO- {name} || echo failed; done | sort -u | xargs");
            wait_for_text(
                bed,
                host,
                &format!("echo \"<$(docker exec shop-web-1 sh -c '{answers}')>\""),
                &format!("<{home}>"),
            );
        }
    }
    assert_eq!(bed.sh(other, &format!("curl -sm5 {home}:5432")), format!("{home}\n"));
    bed.sh(home, &format!("! curl -sm2 {other}:5432"));
    let address = "$(docker inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' shop-db-1)";
    bed.sh(other, &format!("! curl -sm2 127.0.0.1:5432 && ! docker exec shop-web-1 timeout 2 wget -qO- {address}"));
}
