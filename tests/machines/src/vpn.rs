//! The manual's recipes for WireGuard, on two machines whose kernels have it.

use std::path::Path;

use super::first_host::{install, power_on, run_commands};
use super::machine::{Kernel, Lan, Machine};
use super::manual::Manual;
use super::recipes::{IS_HEALTHY, TIMEOUT};
use super::{IMPORT_BUSYBOX, image};
use xtask::in_parallel;

/// A script that counts the VXLAN packets which leave a machine outside WireGuard.
const COUNT_LEAKS: &str = "nft 'table inet leaks { chain out { type filter hook postrouting priority 300; \
    oifname != wg0 udp dport 6784 counter; }; }'";
/// A script that succeeds if no such packet has left.
const HAS_NO_LEAKS: &str = "nft list table inet leaks | grep 'packets 0 '";
/// The arguments of `docker network create` for a project's network.
const NETWORK: &str = "--ipam-driver weft-bridge -o com.docker.network.driver.mtu=1321 --subnet 172.16.4.0/22 shop";
/// A script that sends the longest ping that needs no fragments.
const FULL_PING: &str = "docker exec client ping -c 1 -W 10 -s 1293 web";

/// Runs the recipes on two new machines.
pub(super) fn run(program: &Path) -> Result<(), String> {
    image::build_missing(&["trixie"])?;
    let lan = Lan::new()?;
    let machines = [power_on(&lan, 1, Kernel::Own)?, power_on(&lan, 2, Kernel::Own)?];
    in_parallel(&machines, |machine| {
        install(machine, program)?;
        machine.sh(&format!("{IMPORT_BUSYBOX} busybox"))
    })?;
    follow(&machines, &Manual::read()?)
}

/// Runs the recipes on two machines that have weft installed, and are in no network.
fn follow(machines: &[Machine<'_>; 2], manual: &Manual) -> Result<(), String> {
    connect_by_wireguard(machines, manual)?;
    run_commands(machines, manual.commands("weft invite --address 10.200.0.1")?)?;
    let [first, second] = machines;
    for (machine, container) in [(first, "web"), (second, "client")] {
        machine.wait("Docker has weft", TIMEOUT, "docker network inspect weft")?;
        machine.sh(&format!(
            "docker network create {NETWORK}; docker run -d --name {container} --net shop busybox sleep 9999"
        ))?;
    }
    second.wait("a container is reached", TIMEOUT, FULL_PING)?;
    second.wait(
        "the link is healthy",
        TIMEOUT,
        &format!("weft host list | grep '10.200.0.1 .* 1321'; {IS_HEALTHY}"),
    )?;
    println!("== hosts that reach each other only over WireGuard are joined, and split no packets");

    let settings = manual.commands("fastdp-networks = ")?;
    in_parallel(machines, |machine| {
        let settings = settings.replace("10.200.0.1", &format!("10.200.0.{}", machine.number));
        machine.sh(&format!("{COUNT_LEAKS}\ncat >>/etc/weft/weft.toml <<END\n{settings}END\nweft restart"))
    })?;
    wait_for_fast_datapath(machines)?;
    println!("== a project's network takes the fast datapath inside WireGuard");

    let lost_pings = format!("! docker exec client ping -c 3 -W 1 {}", first.sh("docker exec web hostname -i")?.trim());
    second.sh(&format!("wg-quick down wg0; {lost_pings}"))?;
    second.sh(&format!("{HAS_NO_LEAKS}; wg-quick up wg0"))?;
    wait_for_fast_datapath(machines)?;
    println!("== nothing leaves in clear while WireGuard is down");

    second.sh(&format!("ip route del unreachable 10.200.0.0/24 metric 1000; wg-quick down wg0; {lost_pings}"))?;
    second.sh(&format!("! {HAS_NO_LEAKS}"))?;
    println!("== without the recipe's route, it does");
    Ok(())
}

/// Sets WireGuard up with the manual's file, and closes weft's port on all other interfaces.
fn connect_by_wireguard(machines: &[Machine<'_>; 2], manual: &Manual) -> Result<(), String> {
    let keys =
        in_parallel(machines, |machine| machine.sh("umask 077; wg genkey | tee /etc/wireguard/key | wg pubkey"))?;
    let file = manual.commands("[Interface]")?;
    in_parallel(machines, |machine| {
        let own = machine.number;
        let other = 3 - own;
        let file = file
            .replace("Address = 10.200.0.1", &format!("Address = 10.200.0.{own}"))
            .replace("AllowedIPs = 10.200.0.2", &format!("AllowedIPs = 10.200.0.{other}"))
            .replace("host2:", &format!("h{other}:"))
            .replace("PRIVATE_KEY", "$(cat /etc/wireguard/key)")
            .replace("PUBLIC_KEY", keys[other - 1].trim());
        machine.sh(&format!(
            "umask 077; cat >/etc/wireguard/wg0.conf <<END\n{file}END\nwg-quick up wg0
            for protocol in tcp udp; do iptables -I INPUT ! -i wg0 -p $protocol --dport 6783 -j DROP; done"
        ))
    })
    .map(drop)
}

fn wait_for_fast_datapath(machines: &[Machine<'_>; 2]) -> Result<(), String> {
    let is_fast = "weft host list | grep 'unencrypted: default, shop'";
    in_parallel(machines, |machine| machine.wait("the fast datapath is used", TIMEOUT, is_fast))?;
    let [_, second] = machines;
    let sent = "cat /sys/class/net/weft-*v/statistics/tx_bytes";
    let through_vxlan = format!("before=$({sent}); {FULL_PING}; [ $({sent}) -ge $((before + 1321)) ]");
    second.wait("a full packet takes it", TIMEOUT, &format!("{through_vxlan}; {IS_HEALTHY}"))?;
    in_parallel(machines, |machine| machine.sh(HAS_NO_LEAKS)).map(drop)
}
