//! On a machine with systemd-resolved, the first query of each container finds a name of another host.

use super::machine::Machine;
use xtask::debian;

/// A script that sets up systemd-resolved as its package would. The image lacks it, as Debian does by default.
const SET_UP_RESOLVED: &str = "cp -a resolved/usr/. /usr/; systemd-sysusers; systemctl daemon-reload
    systemctl start systemd-resolved; ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
    grep 'nameserver 127.0.0.53' /etc/resolv.conf";

/// A script that launches two routers. The second runs in a network namespace, which is cheaper than another machine.
const SET_UP_HOSTS: &str = "ip netns add other; ip link add other up type veth peer name eth0 netns other
    ip addr add 192.0.2.1/24 dev other; ip -n other addr add 192.0.2.2/24 dev eth0
    ip -n other link set eth0 up; ip -n other link set lo up
    weft launch 192.0.2.2
    other='nsenter --net=/run/netns/other weft --socket /run/other/weft.sock'
    $other launch --nickname other --state-dir /var/lib/other --no-plugin --no-proxy 192.0.2.1
    $other dns add 203.0.113.7 --name web
    mkdir -p image/bin; cp /bin/busybox image/bin/; tar -C image -c . | docker import - busybox";

/// Starts a container `count` times on a machine on which weft is installed, and fails unless each first query is
/// answered.
pub(super) fn run(machine: &Machine<'_>, count: usize) -> Result<(), String> {
    let resolved = debian::cache("resolved")?;
    debian::unpack("trixie", &["systemd-resolved"], &resolved)?;
    machine.upload(&resolved, "")?;
    machine.sh(SET_UP_RESOLVED)?;
    machine.wait("Docker runs", super::SERVICE_START_TIMEOUT, "docker info")?;
    machine.sh(SET_UP_HOSTS)?;
    machine.wait(
        "the name is known",
        super::SERVICE_START_TIMEOUT,
        "docker network inspect weft; weft dns lookup web",
    )?;

    machine.sh("docker create --name first --net weft busybox busybox nslookup -type=a web")?;
    for number in 1..=count {
        machine.sh("docker start -a first >answer || true; cat answer; grep -q 203.0.113.7 answer")?;
        println!("{number} of {count} first queries were answered");
    }
    Ok(())
}
