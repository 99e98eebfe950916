//! On a machine with systemd-resolved, the first query of each of 200 containers finds a name of another host.

use super::machine::Machine;
use crate::debian;

/// systemd-resolved as its package would set it up. The image lacks it, as Debian does by default.
const RESOLVED: &str = "cp -a resolved/usr/. /usr/; systemd-sysusers; systemctl daemon-reload
    systemctl start systemd-resolved; ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
    grep 'nameserver 127.0.0.53' /etc/resolv.conf";

/// The other host is a network namespace, which spares an emulated processor.
const HOSTS: &str = "ip netns add other; ip link add other up type veth peer name eth0 netns other
    ip addr add 192.0.2.1/24 dev other; ip -n other addr add 192.0.2.2/24 dev eth0
    ip -n other link set eth0 up; ip -n other link set lo up
    weft launch
    other='nsenter --net=/run/netns/other weft --socket /run/other/weft.sock'
    $other launch --nickname other --state-dir /var/lib/other --no-plugin --no-proxy 192.0.2.1
    $other dns add 203.0.113.7 --name web
    mkdir -p image/bin; cp /bin/busybox image/bin/; tar -C image -c . | docker import - busybox";

const QUERIES: &str = "docker create --name first --net weft busybox busybox nslookup -type=a web
    found=0
    for run in $(seq 200); do
        if docker start -a first | grep -q 203.0.113.7; then found=$((found + 1)); else echo \"run $run failed\"; fi
    done
    echo \"$found of 200 first queries were answered\"; [ $found = 200 ]";

/// Runs the test on a machine that has the program.
pub(super) fn run(machine: &Machine<'_>) -> Result<(), String> {
    let resolved = debian::cache("resolved")?;
    debian::unpack("trixie", &["systemd-resolved"], &resolved)?;
    machine.put(&resolved, "")?;
    machine.sh(RESOLVED)?;
    machine.wait("Docker runs", super::BOOTED, "docker info")?;
    machine.sh(HOSTS)?;
    machine.wait("the name is known", super::BOOTED, "docker network inspect weft; weft dns lookup web")?;
    machine.run(QUERIES)
}
