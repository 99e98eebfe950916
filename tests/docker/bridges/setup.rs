//! `weft setup compose`: what it keeps of a project, what it refuses, and how a project moves.

use support::bed::Bed;
use support::programs::release;

use crate::example::install_compose;
use crate::names::hosts;
use crate::networks::wait_for_weft_network;
use crate::projects::wait_for_text;

const HOST: &str = "node01";
/// The start of each project's file. `*server` has an anonymous volume, and serves what is in it.
const HEAD: &str =
    "x-server: &server {image: busybox, stop_signal: KILL, volumes: [/data], command: httpd -f -h /data}";
/// A command that prints the network driver and the IPAM driver of a network.
const DRIVERS: &str = "docker network inspect -f '{{.Driver}} {{.IPAM.Driver}}'";

#[test]
#[ignore = "needs release 0.4.0"]
fn a_project_of_0_4_0_moves_only_when_asked_and_keeps_its_volumes() {
    let bed = Bed::up(2);
    bed.sh("node02", &format!("mv /run/bin/weft /run/next; install {} /usr/local/bin/weft", release("0.4.0")));
    bed.launch(&[]);
    let labels = "labels: {weft.service: app, weft.service.ports: \"80\"}";
    bed.on_all(|bed, host| {
        wait_for_weft_network(bed, host);
        write(bed, host, "shop", &format!("services: {{web: *server, db: {{<<: *server, {labels}}}}}"));
    });
    let written = within(&bed, "node02", "shop", "weft setup compose 2>/dev/null; cat compose.*.yaml");
    within(
        &bed,
        "node02",
        "shop",
        "docker compose up -d db; docker exec shop-db-1 sh -c 'echo rows >/data/index.html'",
    );

    // A fresh checkout on a newer host gets the files with which the project runs.
    wait_for_text(&bed, HOST, "weft ps --all", "shop-db-1");
    for _ in 0..2 {
        assert_eq!(within(&bed, HOST, "shop", "weft setup compose 2>/dev/null; cat compose.*.yaml"), written);
    }
    within(&bed, HOST, "shop", "docker compose up -d web; docker compose -p stage up -d web");
    wait_for_text(&bed, HOST, "docker exec shop-web-1 timeout 2 wget -qO- db", "rows");

    wait_for_text(&bed, HOST, "curl -s --unix-socket /run/weft/weft.sock weft/project-networks", "stage_default");
    let notes = within(&bed, HOST, "shop", "weft setup compose --move");
    assert!(notes.contains(", in place of 10.68.") && notes.contains("restarts db, web"), "{notes}");
    let stage = "docker inspect -f '{{.State.StartedAt}}' stage-web-1";
    let started = bed.sh(HOST, stage);
    within(&bed, HOST, "shop", "COMPOSE_PROJECT_NAME=stage weft setup compose; docker compose -p stage up -d web");
    assert_eq!(bed.sh(HOST, stage), started);

    let new = within(&bed, HOST, "shop", "COMPOSE_PROJECT_NAME=new weft setup compose");
    assert!(new.contains("new_default crosses hosts"), "{new}");

    let copy =
        format!("cp -r {}/. {}", bed.path(HOST, "/run/shop").display(), bed.path("node02", "/run/shop").display());
    bed.sh(HOST, &copy);
    let refusal = within(&bed, "node02", "shop", "! weft setup compose");
    assert!(refusal.contains("was not written by this command"), "{refusal}");
    within(&bed, HOST, "shop", "docker compose up -d web");
    wait_for_text(&bed, HOST, "weft check", "shop_default of the Compose project shop");

    bed.sh("node02", "install /run/next /usr/local/bin/weft && weft restart");
    within(&bed, "node02", "shop", "docker compose up -d db");
    assert_eq!(bed.sh("node02", &format!("{DRIVERS} shop_default")), "bridge weft-bridge\n");
    for name in ["db", "app"] {
        wait_for_text(&bed, HOST, &format!("docker exec shop-web-1 timeout 2 wget -qO- {name}"), "rows");
    }
    wait_for_text(&bed, HOST, "weft check", "all is well");
}

#[test]
#[ignore = "needs release 0.4.0"]
fn a_host_with_0_4_0_refuses_the_new_files() {
    let bed = Bed::up(1);
    write(&bed, HOST, "shop", "services: {web: *server}");
    within(&bed, HOST, "shop", "weft setup compose");
    bed.sh(HOST, &format!("rm /run/bin/weft; install {} /usr/local/bin/weft; weft launch", release("0.4.0")));
    let refusal = within(&bed, HOST, "shop", "! docker compose up -d");
    assert!(refusal.contains("plugin \"weft-bridge\" not found"), "{refusal}");
    assert_eq!(bed.sh(HOST, "docker ps -q"), "");
}

#[test]
fn a_running_project_keeps_its_settings_and_volumes_on_weft_and_off_it() {
    let bed = hosts(1);
    let file = "services:
  db: {<<: *server, ports: [\"5432:80\"], networks: {default: {aliases: [store]}}}
  app: {<<: *server, networks: {default: {ipv4_address: 172.28.0.2}}, profiles: [app]}
networks:
  default:
    driver_opts: {com.docker.network.bridge.host_binding_ipv4: 127.0.0.1, com.docker.network.driver.mtu: 1300}
    ipam: {config: [{subnet: 172.28.0.0/29, gateway: 172.28.0.1}, {subnet: \"fd28::/64\"}]}
    enable_ipv6: true";
    write(&bed, HOST, "shop", file);
    within(&bed, HOST, "shop", "docker compose up -d; docker exec shop-db-1 sh -c 'echo rows >/data/index.html'");
    let notes = within(&bed, HOST, "shop", "weft setup compose");
    assert!(notes.contains("restarts app, db") && notes.contains("add --force-recreate"), "{notes}");

    // The files are found from any folder.
    within(&bed, HOST, "shop", "mkdir sub; cd sub; docker compose up -d --force-recreate");
    assert_eq!(bed.sh(HOST, &format!("{DRIVERS} shop_default")), "bridge weft-bridge\n");
    wait_for_text(&bed, HOST, "curl -sm2 127.0.0.1:5432", "rows");
    bed.sh(HOST, "! curl -sm2 10.77.0.1:5432");
    assert_eq!(bed.sh(HOST, "docker exec shop-db-1 cat /sys/class/net/eth0/mtu"), "1300\n");
    // These take all free addresses.
    let filled = bed.sh(HOST, "for _ in 1 2 3; do docker run -d --net shop_default busybox sleep infinity; done");
    within(&bed, HOST, "shop", "docker compose up -d app");
    bed.wait_for_ping(HOST, "shop-app-1", "db");
    bed.wait_for_ping(HOST, "shop-app-1", "store");
    bed.sh(HOST, &format!("docker rm -f shop-app-1 {}", filled.replace('\n', " ")));
    assert!(!within(&bed, HOST, "shop", "weft setup compose").contains("restarts"));

    // weft's network driver would open the port.
    let refusal = within(&bed, HOST, "shop", "! docker compose -p stage up -d");
    assert!(refusal.contains("host_binding_ipv4 needs Docker's bridge"), "{refusal}");

    let notes = within(&bed, HOST, "shop", "weft setup compose --undo; docker compose up -d --force-recreate");
    assert!(notes.contains("add --force-recreate"), "{notes}");
    bed.sh(HOST, "docker run --rm --net shop_default busybox sh -c 'ping -c1 db && ping -c1 store'");
    assert_eq!(within(&bed, HOST, "shop", "ls -A"), "compose.yaml\nsub\n");
    assert_eq!(bed.sh(HOST, &format!("{DRIVERS} shop_default")), "bridge default\n");
    wait_for_text(&bed, HOST, "curl -sm2 127.0.0.1:5432", "rows");
}

#[test]
fn projects_share_a_named_network_and_avoid_the_routes_of_other_hosts() {
    let bed = hosts(2);
    let [first, second] = [HOST, "node02"].map(|host| {
        write(&bed, host, host, &format!("services: {{{host}: *server}}\nnetworks: {{default: {{name: shared}}}}"));
        format!("grep -o '172.*' .weft/{host}/networks.yaml")
    });
    let taken = within(&bed, "node02", "node02", &format!("weft setup compose 2>/dev/null; {second}"));
    bed.sh("node02", &format!("ip route add {} via 10.77.0.254", taken.trim()));
    let refusal = within(&bed, "node02", "node02", "! docker compose up -d");
    assert!(refusal.contains("run `weft setup compose` here"), "{refusal}");
    let chosen = within(&bed, "node02", "node02", &format!("weft setup compose 2>/dev/null; {second}"));
    assert_ne!(chosen, taken);
    within(&bed, "node02", "node02", "docker compose up -d");

    wait_for_text(&bed, HOST, "weft ps --all", "node02-node02-1");
    assert_eq!(within(&bed, HOST, HOST, &format!("weft setup compose 2>/dev/null; {first}")), chosen);
    within(&bed, HOST, HOST, "docker compose up -d");
    bed.wait_for_ping(HOST, "node01-node01-1", "node02-node02-1");
    wait_for_text(&bed, HOST, "weft check", "all is well");

    // A wider subnet meets the range of the former one.
    bed.on_all(|bed, host| drop(within(bed, host, host, "docker compose down")));
    let run = "docker network create --ipam-driver weft-bridge -o com.docker.network.driver.mtu=1376 --subnet";
    bed.sh(
        HOST,
        &format!("{run} 172.29.0.0/24 small && docker run --rm --net small busybox true && docker network rm small"),
    );
    let refusal = bed.sh(HOST, &format!("{run} 172.29.0.0/16 wide && ! docker run --rm --net wide busybox true 2>&1"));
    let remedy = refusal.split('`').nth(1).unwrap_or_else(|| panic!("{refusal}"));
    wait_for_text(&bed, HOST, &format!("{remedy}; docker run --rm --net wide busybox echo runs"), "runs");
}

#[test]
fn the_users_files_count_wherever_they_are_and_a_refusal_changes_nothing() {
    let bed = Bed::bare(1);
    let services =
        "services: {web: *server, tool: {<<: *server, profiles: [tools], env_file: absent, networks: [back]}}";
    write(&bed, HOST, "shop", &format!("{services}\nnetworks: {{back: {{ipam: {{driver: dhcp}}}}}}"));
    let refusal = within(&bed, HOST, "shop", "! weft setup compose && ls -A");
    assert!(refusal.contains("back cannot cross hosts with its setting `ipam.driver`"), "{refusal}");
    assert!(refusal.ends_with("`external`\ncompose.yaml\n"), "{refusal}");

    write(&bed, HOST, "shop", &format!("{services}\nnetworks: {{back: }}"));
    let notes = within(&bed, HOST, "shop", "mv compose.yaml docker-compose.yml; weft setup compose");
    assert!(notes.contains("shop_back crosses hosts") && notes.contains("other profiles are left out"), "{notes}");
    let ignored = "git init -q; echo .env >.gitignore; git add .; git ls-files";
    let committed = within(&bed, HOST, "shop", ignored);
    assert!(committed.contains("docker-compose.override.yml") && committed.contains(".weft/shop/.env"), "{committed}");
    let notes = within(&bed, HOST, "shop", "echo '{}' >compose.override.yaml; weft setup compose");
    assert!(notes.contains("Compose ignores docker-compose.override.yml"), "{notes}");

    let listed =
        "weft setup compose --undo; mv docker-compose.yml ../listed.yml; mkdir deploy; mv ../listed.yml deploy/
        printf 'COMPOSE_FILE=deploy/listed.yml\\n' >.env; weft setup compose; docker compose config";
    assert!(within(&bed, HOST, "shop", listed).contains("driver: weft-bridge"));
}

/// Gives a host Compose, and the file of a project.
#[track_caller]
pub(crate) fn write(bed: &Bed, host: &str, project: &str, file: &str) {
    install_compose(bed, host);
    bed.sh(host, &format!("mkdir -p /run/{project}; cat >/run/{project}/compose.yaml <<'END'\n{HEAD}\n{file}\nEND"));
}

/// Runs a script in a project's folder, and returns all that it prints.
#[track_caller]
pub(crate) fn within(bed: &Bed, host: &str, project: &str, script: &str) -> String {
    bed.ok(host, &["sh", "-ec", &format!("cd /run/{project}; export COMPOSE_PROGRESS=quiet; exec 2>&1; {script}")])
}
