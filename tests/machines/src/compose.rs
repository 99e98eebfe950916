//! A Compose project on two machines with ufw comes back after both have rebooted, and leaves nothing when it is taken down.
//! The machine with the published ports has its own kernel, whose modules and settings after a boot decide what is open.

use std::path::Path;
use std::time::Duration;

use super::first_host::{install, power_on, run_commands};
use super::image;
use super::machine::{Kernel, Lan, Machine};
use xtask::{engines, in_parallel};

/// The time that an emulated machine may take to start Docker and its containers.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(300);

/// A script that turns on ufw, with the usual rules by which strangers reach only the chosen ports of containers.
const FIREWALL: &str = "cat >>/etc/ufw/after.rules <<END
*filter
:DOCKER-USER - [0:0]
-A DOCKER-USER -s 172.16.0.0/12 -j RETURN
-A DOCKER-USER -p tcp -m conntrack --ctorigdstport 8080 -j RETURN
-A DOCKER-USER -d 172.16.0.0/12 -m conntrack --ctstate NEW -j DROP
COMMIT
END
ufw allow 22; ufw allow 6783/tcp; ufw allow 6783/udp; ufw --force enable";
const PROJECT: &str = "cd shop; cat >compose.yaml <<END
x-server: &server { image: busybox, command: busybox httpd -f, restart: always, stop_signal: KILL }
services:
  db: { <<: *server, networks: [back], labels: { role: db } }
  web: { <<: *server, networks: [front, back], ports: ['8080:80', '8081:80'], depends_on: [db] }
networks: { front: , back: { internal: true } }
END
weft setup compose";
/// A container on the network `weft`, whose port the firewall closes too.
const SINGLE: &str = "docker run -d --name single --net weft -p 8082:80 --restart always busybox busybox httpd -f";
/// A policy by which the database may open no connections.
const POLICY: &str = "weft policy apply - <<END
{ apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: { name: db },
  spec: { podSelector: { matchLabels: { role: db } }, policyTypes: [Egress] } }
END";
/// A script that lists the links, rules and held addresses of a machine. The default bridge's rule is left out, since a
/// router that boots before Docker puts it into another chain.
const TRACES: &str = "{ ls /sys/class/net; ip rule; iptables -S | grep weft-; nft list tables | grep weft
weft report --json | grep -c '\"docker[:-]' || true; } | sort";

/// Runs the scenario on two new machines.
pub(super) fn run(program: &Path) -> Result<(), String> {
    image::build_missing(&["trixie"])?;
    let lan = Lan::new()?;
    let mut machines = [power_on(&lan, 1, Kernel::Shared)?, power_on(&lan, 2, Kernel::Own)?];
    in_parallel(&machines, |machine| install(machine, program))?;
    prepare(&machines)?;
    in_parallel(&machines, |machine| machine.sh(&format!("{TRACES} >before\n{FIREWALL}\n{PROJECT}")))?;
    let [first, second] = &machines;
    first.sh("cd shop; docker compose up -d db")?;
    second.sh("cd shop; docker compose up -d --no-deps web")?;
    second.sh(SINGLE)?;
    first.wait("db reaches web", START_TIMEOUT, "docker exec shop-db-1 busybox wget -qO- web")?;
    first.sh(POLICY)?;
    check(&machines)?;
    println!("== the project runs on both machines, and its closed ports are closed");

    machines.iter_mut().try_for_each(Machine::shut_down)?;
    machines.iter_mut().try_for_each(Machine::power_on)?;
    in_parallel(&machines, Machine::wait_until_up)?;
    check(&machines)?;
    println!("== it is back after both have rebooted");

    machines[0].sh("weft policy remove db")?;
    machines[1].sh("docker rm -f single")?;
    in_parallel(&machines, |machine| {
        machine.sh("cd shop; docker compose down")?;
        machine.wait("nothing is left", START_TIMEOUT, &format!("{TRACES} | diff before -"))
    })?;
    println!("== it has left nothing");
    Ok(())
}

/// Joins the machines into a network, and gives each Compose, the image `busybox` and the empty folder `shop`.
pub(super) fn prepare(machines: &[Machine<'_>; 2]) -> Result<(), String> {
    let compose = engines::nomad_and_compose()?.join("docker-compose");
    run_commands(machines, "host1# weft launch\nhost1# weft invite\nhost2# weft join weft1_…\n")?;
    in_parallel(machines, |machine| {
        machine.sh("mkdir -p .docker/cli-plugins image/bin shop")?;
        machine.upload(&compose, ".docker/cli-plugins/docker-compose")?;
        machine.wait("Docker has weft", START_TIMEOUT, "docker network inspect weft")?;
        machine.sh("cd image; cp /bin/busybox bin/; echo hello >index.html; tar -c . | docker import - busybox")
    })
    .map(drop)
}

fn check([first, second]: &[Machine<'_>; 2]) -> Result<(), String> {
    second.wait("web reaches db", START_TIMEOUT, "docker exec shop-web-1 busybox wget -qO- db")?;
    second.wait("the ports answer", START_TIMEOUT, "for port in 8081 8082; do curl -fsm20 127.0.0.1:$port; done")?;
    first.wait("the open port answers", START_TIMEOUT, "curl -fsm20 h2:8080; weft check")?;
    first.sh("for port in 8081 8082; do curl -sm10 h2:$port && exit 1; [ $? = 28 ]; done")?;
    let denied =
        "docker exec shop-db-1 busybox timeout 10 wget -qO- web && exit 1; weft policy denied | grep default/db";
    first.wait("the policy holds", START_TIMEOUT, denied)
}
