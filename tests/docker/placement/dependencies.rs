//! A dependency on another host holds for this deployment.

use crate::bridges::setup::{within, write};
use crate::names::hosts;
use crate::projects::wait_for_text;

const SHOP: &str = "services:
  migrate: {image: busybox, command: [echo, \"${VERSION:-1}\"]}
  cache: {<<: *server, volumes: [], tmpfs: /data}
  web: {<<: *server, volumes: [], tmpfs: /data, depends_on: {migrate: {condition: service_completed_successfully}}}";
/// A line that starts the project, and prints what it waits for if that takes some seconds.
const TRY_UP: &str = "timeout -s INT 6 docker compose --progress plain up -d || true";

#[test]
fn a_job_counts_for_its_own_settings_also_after_a_prune_but_not_while_its_docker_is_silent() {
    let bed = hosts(2);
    bed.on_all(|bed, host| {
        write(bed, host, "shop", SHOP);
        within(bed, host, "shop", "weft setup compose --place migrate=node01 --place cache=node01 --place web=node02");
    });
    bed.on_all(|bed, host| drop(within(bed, host, "shop", "docker compose up -d")));

    let said = within(&bed, "node02", "shop", &format!("VERSION=2 {TRY_UP}"));
    assert!(said.contains("migrate has last run on node01 with another image, command"), "{said}");
    within(&bed, "node01", "shop", "VERSION=2 docker compose up -d");
    let named = "cd /; VERSION=2 docker compose -f /run/shop/compose.yaml -f /run/shop/compose.weft.yaml up -d";
    within(&bed, "node02", "shop", named);

    bed.sh("node01", "docker container prune -f; weft restart");
    wait_for_text(&bed, "node02", "weft ps --projects", "exited(0), removed");
    within(&bed, "node02", "shop", "VERSION=2 docker compose up -d");

    bed.sh("node01", "kill -STOP $(cat /run/docker.pid)");
    wait_for_text(&bed, "node02", "weft ps --projects", "unknown");
    let said = within(&bed, "node02", "shop", &format!("VERSION=2 {TRY_UP}"));
    assert!(said.contains("waiting, since"), "{said}");
    bed.sh("node01", "kill -CONT $(cat /run/docker.pid)");
    within(&bed, "node02", "shop", "VERSION=2 docker compose up -d");

    within(&bed, "node01", "shop", "docker compose down");
    wait_for_text(&bed, "node02", "weft ps --projects | grep -c node01", "0");
}
