//! The life of Docker's gateway bridge: its separation, its IPv6, and its replacement.

use std::io::{self, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;
use std::{fs, thread};

use support::bed::{Bed, COMMAND_TIMEOUT, INTERNET, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

use super::first_query::start;
use super::hardened::{HOST, OUTSIDE, hardened_host};
use super::names::hosts;
use super::networks::wait_for_weft_network;
use super::projects::wait_for_text;

const SUBNETS: &str = "docker network inspect -f '{{range .IPAM.Config}}{{.Subnet}} {{end}}end' docker_gwbridge";
const CREATE: &str = "docker network create -d weft --ipam-driver weft";
const SERVER: &str = "--stop-signal KILL busybox sh -c 'echo hello >/tmp/index.html; exec httpd -f -h /tmp'";
/// The plugin's socket, below `/run`.
const PLUGIN_SOCKET: &str = "docker/plugins/weft.sock";

#[test]
fn a_link_local_bridge_stays_and_keeps_containers_apart_until_the_owner_follows_the_check() {
    let bed = hardened_host("with_ufw; with_docker_user; ufw route delete allow to any port 80");
    let options = "--subnet 169.254.128.0/20 -o com.docker.network.bridge.name=docker_gwbridge";
    bed.sh(HOST, &format!("docker network create {options} docker_gwbridge && weft launch && weft invite"));
    wait_for_weft_network(&bed, HOST);
    assert_eq!(remedy(&bed, "If rules of your firewall name that subnet"), "docker network rm docker_gwbridge");

    bed.sh(HOST, &format!("docker run -d --name web --net weft -p 8081:80 {SERVER}"));
    bed.sh(HOST, &format!("docker run -d --name db --net weft {SERVER}"));
    let from_public = "curl -sm2 --interface 203.0.113.9 10.77.0.1:8081";
    wait_for_text(&bed, OUTSIDE, from_public, "hello");
    bed.sh(HOST, "nft list table bridge weft_gwbridge");
    let db = bed.sh(HOST, r"docker exec db ip route | grep -oP 'src \K169\.254\.128\S+'");
    bed.ok(HOST, &["ping", "-c1", db.trim()]);
    assert!(bed.ping(HOST, "web", db.trim()).is_err());

    wait_for_text(&bed, HOST, "weft check | grep -o 'docker stop [^;]*'", "db");
    bed.ok(HOST, &["sh", "-ec", &remedy(&bed, "may be open to everybody: 8081/tcp of web")]);
    wait_for_text(&bed, OUTSIDE, "curl -sm2 10.77.0.1:8081", "hello");
    assert_eq!(bed.sh(OUTSIDE, &format!("{from_public}; echo $?")), "28\n");
    bed.wait_for_ping(HOST, "web", "db");
    wait_for_text(&bed, HOST, "weft check", "all is well");
}

#[test]
fn ipv6_clients_are_refused_until_a_used_bridge_is_replaced_by_one_with_ipv6() {
    let bed = hardened_host("true");
    bed.sh(HOST, "weft launch && weft invite");
    wait_for_weft_network(&bed, HOST);
    bed.sh(HOST, &format!("{CREATE} --internal --ipv6 --subnet 10.68.2.0/24 --subnet fd68:2::/64 back"));
    bed.sh(HOST, &format!("docker run -d --name old --net weft {SERVER} && docker network connect back old"));
    bed.sh(HOST, &format!("{CREATE} --ipv6 --subnet 10.68.1.0/24 --subnet fd68:1::/64 front"));
    bed.sh(HOST, &format!("docker run -d --name mail --net front -p 25:80 {SERVER}"));
    let remedy = remedy(&bed, "are refused: 25/tcp of mail");
    assert_eq!(bed.sh(HOST, "sysctl -n net.ipv6.conf.all.forwarding"), "0\n");
    wait_for_text(&bed, OUTSIDE, "curl -sm2 10.77.0.1:25", "hello");
    assert_eq!(bed.sh(OUTSIDE, "curl -sm2 '[fd77::1]:25'; echo $?"), "7\n");
    // An owner who saves the rules must be able to load them.
    bed.sh(HOST, "for family in inet bridge; do nft list table $family weft_gwbridge; done | unshare -n nft -f -");

    bed.ok(HOST, &["sh", "-ec", &remedy]);
    wait_for_text(&bed, OUTSIDE, "curl -sm2 '[fd77::1]:25'", "hello");
    bed.wait_for_ping(HOST, "mail", "2001:db8::9");
    bed.sh(HOST, "docker run --rm --net front busybox ping -c1 2001:db8::9");
    assert!(bed.ping(HOST, "old", "2001:db8::9").is_err());
    wait_for_text(&bed, HOST, "weft check", "all is well");

    bed.sh(HOST, "docker rm -f mail old && docker network rm front");
    wait_for_text(&bed, HOST, SUBNETS, "172.18.0.0/16 end");
}

#[test]
fn the_bridge_gives_way_to_networks_on_weft_with_subnets_of_dockers_pool() {
    let bed = hosts(1);
    wait_for_text(&bed, HOST, SUBNETS, "172.18.0.0/16");
    bed.sh(HOST, &format!("{CREATE} --subnet 172.19.0.0/24 second && {CREATE} --subnet 172.18.0.0/24 first"));
    start(&bed, HOST, "app", "--net first");
    bed.wait_for_ping(HOST, "app", INTERNET);
    assert_eq!(bed.sh(HOST, SUBNETS), "172.20.0.0/16 end\n");
    assert!(!bed.sh(HOST, "docker network ls").contains("placeholder"));
}

#[test]
fn containers_stay_apart_with_any_address_after_a_reboot_and_after_a_flush_without_a_router() {
    let mut bed = hosts(1);
    start(&bed, HOST, "first", "--net weft --restart always");
    start(&bed, HOST, "second", "--net weft --restart always");
    bed.power_off(HOST);
    bed.power_on(HOST);
    bed.sh(HOST, "weft launch");
    bed.start_docker(HOST);
    bed.wait_for_ping(HOST, "first", "second");
    bed.sh(HOST, "sysctl -ew net.bridge.bridge-nf-call-iptables=0");
    let inside = |name: &str| format!("nsenter -n -t $(docker inspect -f '{{{{.State.Pid}}}}' {name})");
    bed.sh(HOST, &format!("{} ip address add 198.51.100.1/24 dev eth0", inside("first")));
    bed.sh(HOST, &format!("{} ip address add 198.51.100.2/24 dev eth0", inside("second")));
    assert!(bed.ping(HOST, "first", "198.51.100.2").is_err());

    bed.sh(HOST, "weft stop; nft delete table bridge weft_gwbridge; nft delete table inet weft_gwbridge");
    wait_for_text(&bed, HOST, "nft list tables | grep -c weft_gwbridge", "2");
    let second = bed.sh(HOST, r"docker exec second ip route | grep -oP 'src \K172\S+'");
    bed.ok(HOST, &["ping", "-c1", second.trim()]);
    bed.wait_for_ping(HOST, "first", INTERNET);
    assert!(bed.ping(HOST, "first", second.trim()).is_err());
}

#[test]
fn a_reset_removes_the_bridge_that_the_plugin_is_just_creating() {
    let bed = Bed::up(1);
    start_relay(&bed, |run| {
        let socket = run.join(PLUGIN_SOCKET);
        eventually("the reset ends the plugin", COMMAND_TIMEOUT, || ensure(!socket.exists(), "its socket exists"));
        thread::sleep(Duration::from_secs(2));
    });
    bed.sh(HOST, "weft launch --docker-socket /run/relay.sock");
    wait_for_weft_network(&bed, HOST);
    wait_for_text(&bed, HOST, SUBNETS, "172.18.0.0/16");

    bed.sh(HOST, "echo armed >/run/creation && docker network rm docker_gwbridge");
    wait_for_text(&bed, HOST, "cat /run/creation", "held");
    bed.sh(HOST, "weft reset");
    wait_for_text(&bed, HOST, "cat /run/creation", "answered");
    let left = bed.sh(HOST, "docker network ls; nft list tables");
    assert!(!left.contains("gwbridge"), "{left}");
}

/// Relays calls from `/run/relay.sock` to Docker. Once `/run/creation` exists, the creation of a network waits for
/// `hold`, which gets the host's `/run`, and that file shows the progress.
fn start_relay(bed: &Bed, hold: fn(&Path)) {
    let run = bed.disk(HOST).join("run");
    let listener = UnixListener::bind(run.join("relay.sock")).unwrap();
    thread::spawn(move || {
        for caller in listener.incoming().flatten() {
            let run = run.clone();
            thread::spawn(move || relay_call(caller, &run, hold));
        }
    });
}

fn relay_call(mut caller: UnixStream, run: &Path, hold: fn(&Path)) -> io::Result<u64> {
    let progress = run.join("creation");
    let mut start = [0; 64];
    let length = caller.read(&mut start)?;
    let is_held = progress.exists() && String::from_utf8_lossy(&start).contains("/networks/create");
    if is_held {
        fs::write(&progress, "held")?;
        hold(run);
    }
    let mut docker = UnixStream::connect(run.join("docker.sock"))?;
    docker.write_all(&start[..length])?;
    let (mut from, mut to) = (caller.try_clone()?, docker.try_clone()?);
    thread::spawn(move || io::copy(&mut from, &mut to));
    let length = docker.read(&mut start)?;
    if is_held {
        fs::write(&progress, "answered")?;
    }
    io::copy(&mut start[..length].chain(docker), &mut caller)
}

/// Waits until `weft check` fails with this text, and returns the commands that it prints.
#[track_caller]
fn remedy(bed: &Bed, text: &str) -> String {
    eventually(text, PROPAGATION_TIMEOUT, || {
        let check = bed.on(HOST, &["weft", "check"]);
        ensure(check.code != Some(0) && check.stdout.contains(text), format!("{check:?}"))?;
        println!("{}", check.stdout);
        Ok::<_, String>(check.stdout.split('`').nth(1).unwrap().to_owned())
    })
}
