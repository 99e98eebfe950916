//! The manual's recipes, such as those for firewalls and a reverse proxy, run as printed on two hosts that joined by invitation.

use std::time::Duration;

use super::machine::Machine;
use super::manual::Manual;
use xtask::in_parallel;

/// The time that hosts or containers may take to answer on an emulated machine.
pub(super) const TIMEOUT: Duration = Duration::from_secs(180);
/// A script that succeeds if the link between the two hosts is up, and `weft check` finds no fault in it.
pub(super) const IS_HEALTHY: &str = "weft check | grep 'all is well: 2 hosts, 1 link'";
/// The error of a call over D-Bus that was not answered in time.
const DBUS_TIMED_OUT: &str = "Did not receive a reply";

/// The image and command of a backend of the service `shop`.
const SHOP: &str = "busybox sh -c 'echo shop >/index.html; exec httpd -f -p 8080'";

/// Runs the recipes. The first host has a container `web`.
pub(super) fn run(machines: &[Machine<'_>; 2], manual: &Manual) -> Result<(), String> {
    addresses(machines, manual)?;
    println!("== a container has a fixed address, and a host reaches containers");
    reverse_proxy(machines, manual)?;
    println!("== a reverse proxy with TLS reaches a service on the other host, also after a rolling update");
    firewalls(machines, manual)?;
    println!("== containers reach each other behind ufw and firewalld");
    change_range(machines)?;
    println!("== the range is changed, and new containers reach each other");
    Ok(())
}

fn addresses([_, second]: &[Machine<'_>; 2], manual: &Manual) -> Result<(), String> {
    second.sh(manual.commands("--ip 10.32.7.7")?)?;
    second.wait("the host reaches a container", TIMEOUT, manual.commands("curl http://$(weft dns lookup web)")?)?;
    second.sh("docker rm -f fixed; weft detach --host").map(drop)
}

fn reverse_proxy([first, second]: &[Machine<'_>; 2], manual: &Manual) -> Result<(), String> {
    second
        .sh(&manual.commands("weft.service.ports=80:8080 IMAGE")?.replace("IMAGE", &format!("--name shop1 {SHOP}")))?;
    // There is no registry, so the image is made of Debian's program. Caddy signs for `localhost` names by itself.
    first.sh("tar -ch /usr/bin/caddy $(ldd /usr/bin/caddy | grep -o '/[^ ]*') | docker import -c 'ENV XDG_DATA_HOME=/data' - caddy")?;
    let run_proxy = manual.commands("caddy reverse-proxy")?.replace("DOMAIN", "shop.localhost");
    first.sh(&run_proxy)?;
    second.wait("the proxy answers", TIMEOUT, &fetch_shop("10.99.0.1"))?;
    first.wait("the trace succeeds", TIMEOUT, "weft trace proxy shop:80")?;

    second.sh(&manual.commands("--name shop2")?.replace("IMAGE", SHOP))?;
    first.sh("docker rm -f proxy")?;
    first.sh(&run_proxy.replace("-p 80:80 -p 443:443", "--label role=proxy"))?;
    first.sh(&manual.commands("weft service add edge")?.replace("192.0.2.7", "10.99.0.77"))?;
    second.wait("the proxy answers at a floating address", TIMEOUT, &fetch_shop("10.99.0.77"))?;
    first.sh("weft service remove edge; docker rm -f proxy")?;
    second.sh("docker rm -f shop2").map(drop)
}

/// Returns a script that fetches the shop's page through the proxy at an address.
fn fetch_shop(address: &str) -> String {
    format!("curl -fsSk -m 20 --resolve shop.localhost:443:{address} https://shop.localhost | grep -x shop")
}

/// Follows the steps of "Changing the range".
fn change_range(machines: &[Machine<'_>; 2]) -> Result<(), String> {
    in_parallel(machines, |machine| machine.sh("docker ps -aq | xargs -r docker rm -f"))?;
    for machine in machines {
        machine.sh("echo 'ipalloc-range = \"10.48.0.0/12\"' >>/etc/weft/weft.toml; weft restart")?;
    }
    in_parallel(machines, |machine| {
        machine.wait("Docker has the new subnet", TIMEOUT, "docker network inspect weft | grep 10.48.0.0/12")
    })?;
    let [first, second] = machines;
    first.sh("docker run -d --name web --net weft busybox sleep 1000")?;
    let ping = "docker run --rm --net weft busybox ping -c 1 -W 10 web | grep -E 'from 10[.](4[89]|[56].)[.]'";
    second.wait("a container is reached", TIMEOUT, ping)?;
    second.wait("the link is healthy", TIMEOUT, IS_HEALTHY)
}

fn firewalls(machines: &[Machine<'_>; 2], manual: &Manual) -> Result<(), String> {
    let [first, second] = machines;
    // A firewall sees the frames between containers only with this, which is on wherever Docker has loaded its module.
    in_parallel(machines, |machine| machine.sh("sysctl net.bridge.bridge-nf-call-iptables=1"))?;
    first.sh("ufw allow 22/tcp; ufw allow 8000/tcp; ufw --force enable")?;
    // firewalld's calls over D-Bus can time out on an emulated processor.
    second.wait("firewalld runs", TIMEOUT, "systemctl start firewalld; firewall-cmd --state")?;
    first.sh(manual.inline_command("ufw allow 6783")?)?;
    match second.sh(manual.commands("firewall-cmd --permanent")?) {
        Err(why) if !why.contains(DBUS_TIMED_OUT) => return Err(why),
        // The reload goes on after its caller has given up, and another one would take as long.
        _ => second.wait("the ports are open", TIMEOUT, "firewall-cmd --list-ports | grep 6783/tcp | grep 6783/udp")?,
    }

    // Both firewalls would let the existing connection go on.
    in_parallel(machines, |machine| machine.sh("systemctl stop weft; systemctl start weft"))?;
    second.wait("a container is reached", TIMEOUT, "docker run --rm --net weft busybox wget -qT 10 -O- http://web")?;
    second.wait("the link is healthy", TIMEOUT, IS_HEALTHY)?;
    second.wait("the bridge is trusted", TIMEOUT, "firewall-cmd --get-zone-of-interface=weft | grep -x trusted")?;
    first.sh("ufw --force reset")?;
    second.sh("systemctl stop firewalld").map(drop)
}
