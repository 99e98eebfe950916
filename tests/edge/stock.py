#!/usr/bin/env python3
"""The test of a stock host: as root on a test machine with the kernel's defaults and Docker 28, with weft in PATH."""

import socket
import sys
import threading

from edge import MACHINES, greet, inside, sh

CLIENTS = 30
BACKENDS = 40
SERVICE = "10.32.9.9"


def main() -> None:
    """Follows weft from its launch to its removal, and reports all that has failed."""
    sh("sysctl -n net.ipv4.neigh.default.gc_thresh3 | grep -x 1024; iptables -S FORWARD | grep -x -- '-P FORWARD DROP'")
    sh(MACHINES + "tar -C / -c usr/bin/busybox | docker import - busybox")
    listen(["vm2"])
    faults = bystanders("before weft")
    sh("weft launch; until docker network inspect weft; do sleep 1; done")
    faults += bystanders("after the launch")
    sh("docker run -d --name first --net weft busybox /usr/bin/busybox sleep 3600")
    faults += bystanders("after the first container")
    faults += crowd()
    sh("docker rm -f first; weft uninstall --force")
    faults += bystanders("after the removal")
    if faults:
        sys.exit("\n".join(faults))
    print("stock: 2 passed, 0 failed")


def bystanders(when: str) -> list[str]:
    """Returns a fault unless the virtual machines reach each other."""
    return [] if reaches("vm1", "192.168.9.2") else [f"{when}, the virtual machines are cut off"]


def crowd() -> list[str]:
    """Has each client call a service once for each of its backends, and returns the first failure."""
    clients = [f"client{n}" for n in range(CLIENTS)]
    backends = [f"backend{n}" for n in range(BACKENDS)]
    for name in clients + backends:
        sh(f"ip netns add {name}; weft attach --label role={name[0]} netns:{name}")
    listen(backends)
    sh(f"weft service add crowd --address {SERVICE}/12 --port 8080 --label role=b")
    for client in clients:
        sh(f"until ip netns exec {client} nft list ruleset | grep -q {SERVICE}; do sleep 1; done")
    for client in clients * BACKENDS:
        if not reaches(client, SERVICE):
            return [f"{client} does not reach the service"]
    # A call that is repeated may get through although the kernel has dropped its first packet.
    return sh("dmesg | grep -m 1 'neighbor table overflow' || true").splitlines()


def listen(namespaces: list[str]) -> None:
    """Starts a server in each namespace."""
    listeners = []
    for namespace in namespaces:
        with inside(namespace):
            listeners.append(socket.create_server(("", 8080)))
    threading.Thread(target=greet, args=(listeners,), daemon=True).start()


def reaches(namespace: str, address: str) -> bool:
    """Whether a server greets a client in this namespace."""
    try:
        with inside(namespace), socket.create_connection((address, 8080), timeout=10) as connection:
            return bool(connection.recv(5))
    except OSError:
        return False


if __name__ == "__main__":
    main()
