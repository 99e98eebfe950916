//! `weft setup compose`: what it keeps of a project, what it refuses, and how a project moves.

use support::bed::Bed;
use support::programs::last_release;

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
/// A command that prints the networks of projects on all hosts.
const PROJECT_NETWORKS: &str = "curl -s --unix-socket /run/weft/weft.sock weft/project-networks";
/// The folder with the Compose files that release 0.5.0 has written.
const RECORDED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/0.5.0/compose");

#[test]
#[ignore = "needs the last release"]
fn a_project_on_the_driver_fails_the_check_and_moves_only_when_asked_with_its_volumes() {
    let bed = Bed::up(2);
    bed.sh("node02", &format!("mv /run/bin/weft /run/next; install {} /usr/local/bin/weft", last_release()));
    bed.launch(&[]);
    let labels = "labels: {weft.service: app, weft.service.ports: \"80\"}";
    bed.on_all(|bed, host| {
        wait_for_weft_network(bed, host);
        let services =
            format!("web: {{<<: *server, volumes: [], tmpfs: /data, networks: [back]}}, db: {{<<: *server, networks: [back], {labels}}}");
        write(bed, host, "shop", &format!("services: {{{services}}}\nnetworks: {{back: }}"));
    });
    let copy = format!("cp {RECORDED}/single/compose.*.yaml .");
    within(&bed, "node02", "shop", &format!("{copy}; docker compose up -d db"));
    bed.sh("node02", "docker exec shop-db-1 sh -c 'echo rows >/data/index.html'");

    // A fresh checkout is refused as the files on the driver are.
    wait_for_text(&bed, HOST, PROJECT_NETWORKS, "shop_back");
    assert_needs_move(&bed, "shop");
    within(&bed, HOST, "shop", &copy);
    assert_needs_move(&bed, "shop");
    within(&bed, HOST, "shop", "docker compose up -d web; docker compose -p stage up -d web");
    wait_for_text(&bed, HOST, "docker exec shop-web-1 timeout 2 wget -qO- db", "rows");
    for project in ["shop", "stage"] {
        wait_for_advice_to_move(&bed, project);
    }
    let said = bed.sh(HOST, "weft restart 2>&1");
    assert!(said.contains("project shop") && said.contains("--move"), "an upgrade must say so at once: {said}");

    let notes = within(&bed, HOST, "shop", "weft setup compose --move");
    assert!(notes.contains(", in place of 10.68.") && notes.contains("restarts db, web"), "{notes}");
    assert_stage_stays_until_it_is_moved(&bed);

    bed.sh("node02", &format!("cp -r {}/. /run/shop", bed.path(HOST, "/run/shop").display()));
    within(&bed, HOST, "shop", "docker compose up -d --force-recreate web");
    wait_for_text(&bed, HOST, "weft check", "shop_back of the Compose project shop");
    within(&bed, "node02", "shop", "docker compose up -d --force-recreate db");
    assert_eq!(bed.sh("node02", &format!("{DRIVERS} shop_back")), "bridge weft-bridge\n");
    for name in ["db", "app"] {
        wait_for_text(&bed, HOST, &format!("docker exec shop-web-1 timeout 2 wget -qO- {name}"), "rows");
    }
    bed.sh("node02", "install /run/next /usr/local/bin/weft && weft restart");
    wait_for_text(&bed, HOST, "weft check", "all is well");
}

#[test]
#[ignore = "needs the last release"]
fn an_old_fallback_serves_only_the_names_that_run_on_it() {
    let bed = Bed::up(2);
    bed.sh(HOST, &format!("mv /run/bin/weft /run/next; install {} /usr/local/bin/weft", last_release()));
    bed.launch(&[]);
    bed.on_all(|bed, host| {
        wait_for_weft_network(bed, host);
        write(bed, host, "shop", "services: {web: {<<: *server, networks: [back]}}\nnetworks: {back: }");
        within(bed, host, "shop", &format!("mkdir .weft; cp {RECORDED}/folder/.weft/fallback.yaml .weft"));
    });
    within(
        &bed,
        "node02",
        "shop",
        &format!("weft setup compose; cmp {RECORDED}/folder/.weft/fallback.yaml .weft/fallback.yaml"),
    );
    bed.sh(HOST, &format!("cp -r {}/. /run/shop", bed.path("node02", "/run/shop").display()));
    within(&bed, HOST, "shop", "docker compose -p stage up -d");

    let refusal = within(&bed, "node02", "shop", "! docker compose -p new up -d");
    assert!(refusal.contains("`COMPOSE_PROJECT_NAME=new weft setup compose`"), "{refusal}");
    assert_eq!(bed.sh("node02", "docker ps -aq; docker network ls -qf name=new_"), "");
    wait_for_text(&bed, "node02", PROJECT_NETWORKS, "stage_back");
    within(&bed, "node02", "shop", "docker compose -p stage up -d; docker compose -p stage down");

    bed.sh(HOST, "install /run/next /usr/local/bin/weft && weft restart");
    wait_for_advice_to_move(&bed, "stage");
    within(&bed, HOST, "shop", "weft setup compose");
    assert_stage_stays_until_it_is_moved(&bed);
    wait_for_text(&bed, HOST, "weft check", "all is well");
}

#[test]
fn a_name_without_a_record_is_refused_and_files_on_the_driver_can_be_moved_or_undone() {
    let bed = Bed::bare(1);
    write(&bed, HOST, "shop", "services: {web: {<<: *server, networks: [back]}}\nnetworks: {back: {driver: weft}}");
    let copy = format!("cp {RECORDED}/single/compose.*.yaml .");
    within(&bed, HOST, "shop", &format!("{copy}; weft setup compose --undo"));
    assert_eq!(within(&bed, HOST, "shop", "ls -A"), "compose.yaml\n");

    let config = within(&bed, HOST, "shop", "weft setup compose 2>/dev/null; docker compose config");
    assert!(config.contains("driver: bridge") && config.contains("driver: weft-bridge"), "{config}");
    let refusal = within(&bed, HOST, "shop", "! docker compose -p stage config");
    let command = refusal.split('`').nth(1).unwrap_or_else(|| panic!("{refusal}"));
    assert_eq!(command, "COMPOSE_PROJECT_NAME=stage weft setup compose");
    within(&bed, HOST, "shop", "WEFT_COMPOSE_SERVICES=none.yaml docker compose -p stage config");
    assert!(within(&bed, HOST, "shop", &format!("{command}; docker compose -p stage config")).contains("weft-bridge"));

    // Release 0.5.0 has recorded a network for which the user's file names weft's driver in this form.
    within(&bed, HOST, "shop", &format!("cp {RECORDED}/single/compose.weft.yaml .weft/shop/networks.yaml"));
    assert_needs_move(&bed, "shop");
    let notes = within(&bed, HOST, "shop", "weft setup compose --move");
    assert!(notes.contains("shop_back crosses hosts with the subnet 172.16."), "{notes}");

    // A project without networks of its own needs no record.
    write(&bed, HOST, "shop", "services: {web: *server}\nnetworks: {default: {name: weft, external: true}}");
    within(&bed, HOST, "shop", "weft setup compose; docker compose -p other config");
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

    let refusal = within(&bed, HOST, "shop", "! docker compose -p stage up -d");
    assert!(refusal.contains("weft has no subnets for the project name stage"), "{refusal}");
    assert_eq!(bed.sh(HOST, "docker ps -aqf name=stage; docker network ls -qf name=stage"), "");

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

/// Asserts that `weft setup compose` refuses a project from the folder `shop`, and changes no file.
#[track_caller]
fn assert_needs_move(bed: &Bed, project: &str) {
    let files = "find . -type f -exec md5sum {} + | sort";
    let before = within(bed, HOST, "shop", files);
    let refusal = within(bed, HOST, "shop", &format!("! COMPOSE_PROJECT_NAME={project} weft setup compose"));
    assert!(refusal.contains("nothing was changed") && refusal.contains("add --move"), "{refusal}");
    assert_eq!(within(bed, HOST, "shop", files), before);
}

/// Waits until `weft check` fails, and names the command that moves a project.
#[track_caller]
fn wait_for_advice_to_move(bed: &Bed, project: &str) {
    let command = format!("`COMPOSE_PROJECT_NAME={project} weft setup compose --move`");
    wait_for_text(bed, HOST, "said=$(weft check) || echo \"$said\"", &command);
}

/// Asserts that the project `stage`, which runs on the driver without a record, is left alone, and then moves it.
#[track_caller]
fn assert_stage_stays_until_it_is_moved(bed: &Bed) {
    let started = "docker inspect -f '{{.State.StartedAt}}' stage-web-1";
    let before = bed.sh(HOST, started);
    assert_needs_move(bed, "stage");
    within(bed, HOST, "shop", "docker compose -p stage up -d web");
    assert_eq!(bed.sh(HOST, started), before);

    within(bed, HOST, "shop", "COMPOSE_PROJECT_NAME=stage weft setup compose --move");
    within(bed, HOST, "shop", "docker compose -p stage up -d --force-recreate web");
    assert_eq!(bed.sh(HOST, &format!("{DRIVERS} stage_back")), "bridge weft-bridge\n");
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
