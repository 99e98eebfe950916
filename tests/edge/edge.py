#!/usr/bin/env python3
"""The test of a host's edge: `edge.py FIREWALL`, as root on a host of a lab or on a test machine, with weft in PATH.

    friend, stranger, banned, office ── public ── THE HOST ── private ── private
                                                  │      │
                                               engine   web

Every place tries every server, before each feature is turned on, while it is on, and after it is off again. The only
differences allowed are those that the feature promises. The host's firewall drops what `stranger` and `banned` send
through it, and `office` has an address inside weft's range. `web` is on weft's network and `engine` on an engine's own
bridge; both send everything to the host, as do the neighbours. Two virtual machines share a bridge of their own.

FIREWALL is one of these:
    open    nftables that forwards by default, on a host that has forwarding off
    closed  nftables that drops by default, on a host that forwards, with a strict reverse path filter
    docker  real Docker and ufw
"""

import ctypes
import json
import os
import re
import select
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

CLONE_NEWNET = 0x40000000
# How long a change may take to show, and how long a connection that is answered may take, in seconds.
DEADLINE = 60
ANSWER = float(os.environ.get("EDGE_ANSWER_SECONDS", "0.7"))

# Each client with its namespace and its source address.
CLIENTS = {
    "friend": ("public", "192.0.2.2"),
    "stranger": ("public", "192.0.2.66"),
    "banned": ("public", "192.0.2.67"),
    "office": ("public", "10.33.0.5"),
    "private": ("private", "192.168.7.2"),
    "engine": ("engine", "0.0.0.0"),
    "web": ("web", "10.32.1.2"),
    "host": ("host", "0.0.0.0"),
    "vm1": ("vm1", "192.168.9.1"),
    "friend6": ("public", "2001:db8:1::2"),
    "private6": ("private", "2001:db8:7::2"),
}
# Each server with its namespace, address and port. Nothing listens at the published port.
SERVERS = {
    "friend": ("public", "192.0.2.2", 8080),
    "office": ("public", "10.33.0.5", 8080),
    "private": ("private", "192.168.7.2", 8080),
    "engine": ("engine", "172.17.0.2", 8080),
    "web": ("web", "10.32.1.2", 8080),
    "host": ("host", "192.0.2.1", 2222),
    "filtered": ("host", "192.0.2.1", 5432),
    "published": ("nowhere", "192.0.2.1", 80),
    "vm2": ("vm2", "192.168.9.2", 8080),
    "friend6": ("public", "2001:db8:1::2", 8080),
    "private6": ("private", "2001:db8:7::2", 8080),
}

NEIGHBOURS = """
for side in public:192.0.2:1 private:192.168.7:7; do
  ns=${side%%:*} net6=2001:db8:${side##*:}; net=${side#*:}; net=${net%:*}
  ip netns add $ns; ip link add $ns up type veth peer name eth0 netns $ns
  ip addr add $net.1/24 dev $ns; ip addr add $net6::1/64 dev $ns nodad
  ip -n $ns link set eth0 up; ip -n $ns addr add $net.2/24 dev eth0; ip -n $ns addr add $net6::2/64 dev eth0 nodad
  ip -n $ns route add default via $net.1; ip -n $ns route add default via $net6::1
done
for address in 192.0.2.66 192.0.2.67 10.33.0.5; do ip -n public addr add $address/32 dev eth0; done
ip route replace default via 192.0.2.2
ip netns add web; ip netns add pod
"""

MACHINES = """
ip link add vmbr0 up type bridge
for n in 1 2; do
  ip netns add vm$n; ip link add tap$n up master vmbr0 type veth peer name eth0 netns vm$n
  ip -n vm$n addr add 192.168.9.$n/24 dev eth0; ip -n vm$n link set eth0 up
done
"""

# A full tunnel as wg-quick sets it up. Its rules have no priority, and so land just before weft's.
VPN = """
ip route VERB default via 192.0.2.2 table 51820
ip rule VERB not fwmark 51820 table 51820; ip rule VERB table main suppress_prefixlength 0
"""
# What `sysctl --system` does on a hardened host.
SYSCTL_RELOAD = "for file in /proc/sys/net/ipv[46]/conf/*/forwarding; do echo 0 >$file; done"

ENGINE_BRIDGE = """
ip link add podman0 up type bridge; ip addr add 172.17.0.1/16 dev podman0
ip netns add engine; ip link add veth0 up master podman0 type veth peer name eth0 netns engine
ip -n engine addr add 172.17.0.2/16 dev eth0; ip -n engine link set eth0 up
ip -n engine route add default via 172.17.0.1
"""

NFTABLES = """
nft 'table inet own {
  chain input { type filter hook input priority 0; tcp dport 5432 drop; }
  chain forward { type filter hook forward priority 0; policy POLICY
    ip saddr { 192.0.2.66, 192.0.2.67 } drop
    ct state established,related accept
    iifname { podman0, vmbr0 } accept
  }
}'
"""

FIREWALLS = {
    "open": "sysctl -w net.ipv4.ip_forward=0 net.ipv4.conf.all.rp_filter=2"
    + ENGINE_BRIDGE
    + NFTABLES.replace("POLICY", "accept"),
    "closed": "sysctl -w net.ipv4.ip_forward=1 net.ipv4.conf.all.rp_filter=1"
    + ENGINE_BRIDGE
    + NFTABLES.replace("POLICY", "drop"),
    "docker": """
ufw allow 22/tcp; ufw allow 2222/tcp; ufw route deny from 192.0.2.67; ufw --force enable
iptables -I DOCKER-USER -s 192.0.2.66 -j DROP; iptables -I DOCKER-USER -i vmbr0 -o vmbr0 -j ACCEPT
tar -C / -c usr/bin/busybox | docker import - busybox
docker run -d --name engine busybox /usr/bin/busybox sleep 3600
ip netns attach engine $(docker inspect -f '{{.State.Pid}}' engine)
""",
}

# The container pushes all its packets at the host, whether or not that has an address on the network.
JOIN = """
weft launch --ipalloc-range 10.32.0.0/12,fd57::/64
weft attach --label app=web 10.32.1.2/12 netns:web
ip -n web neigh add 10.47.0.1 lladdr $(cat /sys/class/net/weft/address) dev ethwe
ip -n web route add default via 10.47.0.1
ln -sf $(command -v weft) /run/weft-cni
"""

CNI_CONFIG = {"cniVersion": "1.0.0", "name": "weft", "type": "weft-cni", "isDefaultGateway": True, "ipMasq": True}
CNI = (
    f"echo '{json.dumps(CNI_CONFIG)}' | "
    "CNI_COMMAND=VERB CNI_CONTAINERID=pod CNI_IFNAME=eth0 CNI_NETNS=/run/netns/pod CNI_PATH=/run /run/weft-cni"
)
PUBLISH = "weft service add web --port 80:8080 --label app=web --publish 80"

# What a feature must leave as it has found it.
SETTINGS = r"""
cd /proc/sys/net
grep . ipv4/conf/*/forwarding ipv6/conf/*/forwarding ipv4/conf/all/accept_redirects \
  netfilter/nf_conntrack_tcp_timeout_close_wait netfilter/nf_conntrack_tcp_be_liberal | grep -v /weftpl
echo "links of the resolver: $(ip -br link | grep -c ^weftdns)"
ip rule; ip -6 rule; ip route show table all | grep -v -e 'table local'
nft -s list ruleset 2>/dev/null
"""

# A client that reaches a server.
Connection = tuple[str, str]


@dataclass
class Feature:
    """A feature of weft, and what it promises to change."""

    name: str
    on: str
    off: str
    opens: set[Connection]
    # Whether it gives the host a route to weft's range, which the office then loses.
    routes_range: bool = False


@dataclass
class Host:
    """The host under test, and what was reachable before any feature."""

    firewall: str
    baseline: set[Connection] = field(default_factory=set)
    settings: set[str] = field(default_factory=set)

    def features(self) -> list[Feature]:
        """The features in the order in which they are tried."""
        clients = {"friend", "private", "engine", "host"}
        if self.firewall != "closed":
            # A strict reverse path filter drops the backend's replies to a client inside weft's range.
            clients.add("office")
        attached = {("host", "web"), ("web", "host"), ("web", "friend"), ("web", "private")}
        routed = {("friend", "web"), ("private", "web")} if self.firewall == "open" else set()
        return [
            Feature("a published port", PUBLISH, "weft service remove web", {(name, "published") for name in clients}),
            Feature(
                "a gateway",
                "weft gateway add lan --to 192.168.7.0/24 --host $(hostname)",
                "weft gateway remove lan",
                {("web", "private"), ("web", "host")},
            ),
            Feature("an attached host", "weft attach --host", "weft detach --host", attached | routed, True),
            Feature(
                "a CNI container",
                CNI.replace("VERB", "ADD"),
                CNI.replace("VERB", "DEL") + "; weft detach --host",
                attached,
                True,
            ),
        ]

    def try_feature(self, feature: Feature) -> None:
        """Turns a feature on, disturbs it, and turns it off."""
        expected = self.baseline | feature.opens
        if feature.routes_range:
            expected = {connection for connection in expected if "office" not in connection}
        sh(feature.on)
        expect(f"with {feature.name}", expected)
        sh(VPN.replace("VERB", "add"))
        sh("weft restart")
        if self.firewall == "open":
            sh(SYSCTL_RELOAD)
        if self.firewall == "docker":
            sh("ufw reload")
        else:
            sh("{ echo flush ruleset; nft list ruleset; } >/run/saved; nft -f /run/saved")
        expect(f"with {feature.name}, beside a VPN, after a restart and the reloads", expected)
        sh(VPN.replace("VERB", "del"))
        sh(feature.off)
        self.expect_untouched(f"after {feature.name}")

    def expect_untouched(self, when: str) -> None:
        """Waits until the host is as it was before any feature."""
        deadline = time.monotonic() + DEADLINE
        while changed := read_settings() ^ self.settings:
            if time.monotonic() > deadline:
                sys.exit(f"{when}, these settings differ: {sorted(changed)}")
            time.sleep(0.3)
        expect(when, self.baseline)


def main() -> None:
    """Sets the host up, and tries each feature."""
    if len(sys.argv) != 2 or sys.argv[1] not in FIREWALLS:
        sys.exit(__doc__)
    host = Host(sys.argv[1])
    sh(NEIGHBOURS + MACHINES + FIREWALLS[host.firewall])
    serve()
    # The first round also fills the neighbour caches.
    host.baseline = probe() | probe()
    for client in ["friend", "office", "private", "engine"]:
        if (client, "host") not in host.baseline:
            sys.exit(f"without weft, {client} does not reach the host")
    if ("vm1", "vm2") not in host.baseline:
        sys.exit("without weft, the virtual machines do not reach each other")
    without_weft = read_settings()

    sh(JOIN)
    expect("with a router", host.baseline)
    host.settings = read_settings()
    features = host.features()
    for feature in features:
        host.try_feature(feature)

    sh(features[0].on)
    expect("before the reset", host.baseline | features[0].opens)
    if host.firewall == "closed":
        sh("sysctl -w net.ipv4.conf.private.forwarding=0")
        # The engine's container loses the replies that the host no longer forwards.
        expect("with a link that does not forward", host.baseline - {("engine", "private")} | features[0].opens)
        sh("sysctl -w net.ipv4.conf.private.forwarding=1")
    sh("weft reset --force")
    host.settings = without_weft
    host.expect_untouched("after a reset")
    print(f"edge: {len(features)} passed, 0 failed")


def read_settings() -> set[str]:
    """Reads the host's settings, without the numbers of the resolver's links.

    The router recreates such a link, under any free number, if it checks the link between the VPN's two rules.
    """
    return set(re.sub(r"weftdns\d+", "weftdns", sh(SETTINGS)).splitlines())


def expect(when: str, expected: set[Connection]) -> None:
    """Waits until two rounds in a row find exactly these connections."""
    deadline = time.monotonic() + DEADLINE
    agreed = 0
    while agreed < 2:
        found = probe()
        agreed = agreed + 1 if found == expected else 0
        if not agreed and time.monotonic() > deadline:
            sys.exit(f"{when}: opened {sorted(found - expected)}, and closed {sorted(expected - found)}")
    print(f"{when}: as promised", flush=True)


def probe() -> set[Connection]:
    """Has every client try every server of another namespace, all at once."""
    attempts: dict[socket.socket, Connection] = {}
    for client, (namespace, source) in CLIENTS.items():
        with inside(namespace):
            for server, (home, address, port) in SERVERS.items():
                # A backend reaches its own service by the service's address.
                if home == namespace or family(source) != family(address) or (client, server) == ("web", "published"):
                    continue
                attempt = socket.socket(family(address))
                attempt.setblocking(False)
                try:
                    attempt.bind((source, 0))
                    attempt.connect((address, port))
                except BlockingIOError:
                    pass
                except OSError:
                    attempt.close()
                    continue
                attempts[attempt] = (client, server)
    time.sleep(ANSWER)
    found = set()
    for attempt in select.select(list(attempts), [], [], 0)[0]:
        if attempt.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == 0:
            found.add(attempts[attempt])
    for attempt in attempts:
        attempt.close()
    return found


def serve() -> None:
    """Starts the servers, which greet each client and hang up."""
    listeners = []
    for namespace, port in {(home, port) for home, _, port in SERVERS.values() if home != "nowhere"}:
        with inside(namespace):
            listeners.append(socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True))
    threading.Thread(target=greet, args=(listeners,), daemon=True).start()


def greet(listeners: list[socket.socket]) -> None:
    """Answers the clients of these sockets until the program ends."""
    while True:
        for listener in select.select(listeners, [], [])[0]:
            try:
                with listener.accept()[0] as connection:
                    connection.send(b"hello")
            except OSError:
                pass


@contextmanager
def inside(namespace: str) -> Iterator[None]:
    """Moves this thread to a named network namespace for a while. A socket stays in the one that it was made in."""
    if namespace == "host":
        yield
        return
    with open("/proc/thread-self/ns/net", "rb") as home, open(f"/run/netns/{namespace}", "rb") as there:
        enter(there.fileno())
        try:
            yield
        finally:
            enter(home.fileno())


def enter(namespace: int) -> None:
    """Moves this thread to the network namespace with this descriptor."""
    if ctypes.CDLL(None, use_errno=True).setns(namespace, CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "setns")


def family(address: str) -> socket.AddressFamily:
    """The family of an address."""
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def sh(script: str) -> str:
    """Runs a script that must succeed, and returns what it printed."""
    done = subprocess.run(["sh", "-ec", script], capture_output=True, text=True, timeout=300, check=False)
    if done.returncode != 0:
        sys.exit(f"{script}\n{done.stdout}{done.stderr}")
    return done.stdout


if __name__ == "__main__":
    main()
