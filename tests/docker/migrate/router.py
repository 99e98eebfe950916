"""A stand-in for Weave Net's router, as far as a migration meets it. It runs in the container `weave`.

It carries frames between the hosts in user space with a path MTU of 1414, gives out the lowest free address of its
part of the range, has the names of the peers that are connected, and serves the API and Docker's network driver.
"""
import http.client
import http.server
import ipaddress
import json
import os
import select
import signal
import socket
import socketserver
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from urllib.parse import parse_qs, urlparse

RANGE, PATH_MTU, PORT = "10.32.0.0/24", 1414, 6783
PARTS = {1: ("10.32.0.0", 128), 2: ("10.32.0.128", 64), 3: ("10.32.0.192", 64)}
if os.path.exists("/run/weave-net/alone"):
    PARTS = {1: ("10.32.0.0", 256)}
DB, PLUGIN = "/run/weave-net/db.json", "/run/docker/plugins/weavemesh.sock"
US = int(socket.gethostname()[-1])
IS_FAST = "--no-fastdp" not in sys.argv
MTU = 1376 if IS_FAST else 65535

Name = dict[str, str]

lock = threading.RLock()
owned: dict[str, str]
names: list[Name]
owned, names = json.load(open(DB)) if os.path.exists(DB) else ({}, [])
# Only the names of containers are found again after a start.
names = [name for name in names if len(name["ContainerID"]) == 64]
connected: dict[int, list[Name]] = {}


def peer(n: int) -> str:
    return f"96:3f:7c:12:00:0{n}"


def spawn(job: Callable[..., None], *arguments: object) -> None:
    threading.Thread(target=job, args=arguments, daemon=True).start()


def sh(line: str) -> str:
    return subprocess.run(line, shell=True, check=True, capture_output=True, text=True).stdout


def allocate(holder: str = "") -> str:
    first, size = PARTS[US]
    used = set(owned.values()) | {"10.32.0.0/24", "10.32.0.255/24"}
    free = (f"{ipaddress.ip_address(first) + n}/24" for n in range(size))
    address = next(address for address in free if address not in used)
    return owned.setdefault(holder or address.split("/")[0], address)


def expose(cidr: str, masquerade: bool) -> None:
    subnet = ipaddress.ip_interface(cidr).network
    sh(f"ip addr replace {cidr} dev weave; iptables -A WEAVE-EXPOSE -d {subnet} -j ACCEPT")
    if masquerade:
        sh(f"iptables -t nat -A WEAVE -d {subnet} ! -s {subnet} -j MASQUERADE")
        sh(f"iptables -t nat -A WEAVE -s {subnet} ! -d {subnet} -j MASQUERADE")


def prepare_bridge() -> None:
    """Creates the bridge unless it exists, and masquerades the addresses that it has."""
    if "weave" not in [name for _, name in socket.if_nameindex()]:
        sh(f"ip link add weave mtu {MTU} up type bridge; ip link del vethwe-bridge || true")
        sh(f"ip link add vethwe-bridge mtu {MTU} master weave up type veth peer name vethwe-pcap mtu {MTU}")
        sh("ip link set vethwe-pcap up; python3 /run/weave-net/talk.py no-offload vethwe-bridge")
    sh("iptables -t nat -F WEAVE; iptables -F WEAVE-EXPOSE")
    for line in sh("ip -4 -o addr show weave").splitlines():
        expose(line.split()[3], masquerade=True)


def record(holder: str, address: str, fqdn: str) -> Name:
    return {"Hostname": fqdn.rstrip(".") + ".", "Origin": peer(US), "ContainerID": holder, "Address": address}


def report() -> object:
    path = {"name": "fastdp" if IS_FAST else "sleeve"}
    return {
        "Version": "2.8.1",
        "Router": {
            "Name": peer(US), "NickName": f"node0{US}", "Port": PORT,
            "Targets": [] if US == 1 else ["node01"],
            "TrustedSubnets": ["10.77.0.0/24"] if IS_FAST else [],
            "Connections": [
                {"Address": f"10.77.0.{n}:{PORT}", "State": "established", "Attrs": path} for n in connected
            ],
        },
        "IPAM": {
            "Range": RANGE, "DefaultSubnet": RANGE,
            "Entries": [
                {
                    "Token": first, "Size": size, "Peer": peer(n), "Nickname": f"node0{n}",
                    "IsKnownPeer": n == US or n in connected,
                }
                for n, (first, size) in PARTS.items()
            ],
        },
        "DNS": {"Domain": "weave.local.", "Address": "172.17.0.1:53", "Entries": sum(connected.values(), names)},
    }


class Handler(http.server.BaseHTTPRequestHandler):
    def answer(self, body: bytes) -> object:
        raise NotImplementedError

    def serve(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        with lock:
            answer = self.answer(body)
            with open(DB + ".new", "w") as db:
                json.dump([owned, names], db)
            os.replace(DB + ".new", DB)
        self.send_response(200)
        self.end_headers()
        self.wfile.write((answer if isinstance(answer, str) else json.dumps(answer)).encode())

    do_GET = do_PUT = do_POST = do_DELETE = serve

    def log_message(self, *_: object) -> None:
        pass


class Api(Handler):
    def answer(self, body: bytes) -> object:
        url = urlparse(self.path)
        what, *rest = url.path.split("/")[1:]
        if what == "name":
            name = record(rest[0], rest[1], parse_qs(url.query)["fqdn"][0])
            names[:] = [other for other in names if other != name] + [name] * (self.command == "PUT")
            return ""
        if what == "expose":
            expose("/".join(rest), masquerade="skipNAT" not in url.query)
            return ""
        if what == "ip" and rest:
            return allocate(rest[0])
        if what == "ip":
            return {"owned": [{"containerid": holder, "addrs": [cidr]} for holder, cidr in owned.items()]}
        return report()


class Driver(Handler):
    def answer(self, body: bytes) -> object:
        asked = json.loads(body or "null") or {}
        ends = [prefix + asked.get("EndpointID", "")[:9] for prefix in ("vethwl", "vethwg")]
        call = self.path.split(".")[1]
        if call == "RequestAddress" and (asked["Options"] or {}).get("RequestAddressType"):
            return {"Address": RANGE}
        if call == "RequestAddress":
            return {"Address": allocate()}
        if call == "ReleaseAddress":
            owned.pop(asked["Address"], None)
        if call == "CreateEndpoint":
            sh(f"ip link add {ends[0]} mtu {MTU} master weave up type veth peer name {ends[1]} mtu {MTU}")
            mac = json.loads(sh(f"ip -j link show {ends[1]}"))[0]["address"]
            return {} if asked["Interface"].get("MacAddress") else {"Interface": {"MacAddress": mac}}
        if call == "DeleteEndpoint":
            sh(f"ip link del {ends[0]} || true")
        return {
            "Activate": {"Implements": ["NetworkDriver", "IpamDriver"]},
            "GetCapabilities": {"Scope": "local"},
            "GetDefaultAddressSpaces": {"LocalDefaultAddressSpace": "weavelocal"},
            "RequestPool": {"PoolID": f"weave-{RANGE}-{RANGE}", "Pool": RANGE},
            "Join": {"InterfaceName": {"SrcName": ends[1], "DstPrefix": "ethwe"}},
        }.get(call, {})


def follow_docker() -> None:
    """Names the containers of the plugin, and forgets those that have ended."""
    while True:
        before = {name["ContainerID"] for name in names}
        docker = http.client.HTTPConnection("docker")
        docker.sock = socket.socket(socket.AF_UNIX)
        docker.sock.connect("/run/docker.sock")
        docker.request("GET", "/containers/json")
        running = {container["Id"]: container for container in json.load(docker.getresponse())}
        docker.close()
        with lock:
            for gone in [holder for holder in before if len(holder) == 64 and holder not in running]:
                names[:] = [name for name in names if name["ContainerID"] != gone]
                owned.pop(gone, None)
            for holder, container in running.items():
                address = container["NetworkSettings"]["Networks"].get("weave", {}).get("IPAddress")
                name = record(holder, address, container["Names"][0][1:] + ".weave.local")
                if address and name not in names:
                    names.append(name)
        time.sleep(0.3)


class Gossip(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        try:
            # A caller that opens with another protocol is reset before it has read the greeting.
            if select.select([self.request], [], [], 0.2)[0] and self.request.recv(5) != b"weave":
                self.request.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                self.request.close()
                return
            self.wfile.write(b"weave")
            while True:
                self.wfile.write(json.dumps(names).encode() + b"\n")
                time.sleep(0.1)
        except OSError:
            pass


def listen_to(n: int) -> None:
    while True:
        try:
            with socket.create_connection((f"10.77.0.{n}", PORT), 10) as connection:
                connection.sendall(b"weave" + bytes(64))
                lines = connection.makefile("rb")
                for line in lines if lines.read(5) == b"weave" else []:
                    with lock:
                        connected[n] = json.loads(line)
        except (OSError, ValueError):
            pass
        with lock:
            connected.pop(n, None)
        time.sleep(1)


def checksum(data: bytes) -> bytes:
    total = sum(struct.unpack(f"!{len(data) // 2}H", data))
    return struct.pack("!H", 0xFFFF - total % 0xFFFF)


def too_big(frame: bytes) -> bytes:
    icmp = struct.pack("!BBHHH", 3, 4, 0, 0, PATH_MTU) + frame[14:42]
    header = struct.pack("!BBHIBBH", 0x45, 0, 56, 0, 64, 1, 0) + frame[30:34] + frame[26:30]
    packet = header[:10] + checksum(header) + header[12:] + icmp[:2] + checksum(icmp) + icmp[4:]
    return frame[6:12] + frame[:6] + frame[12:14] + packet


def send_frames(port: socket.socket, udp: socket.socket) -> None:
    while True:
        frame = port.recv(65600)
        if len(frame) > 14 + PATH_MTU and frame[12:14] == b"\x08\x00" and frame[20] & 0x40:
            port.send(too_big(frame))
        else:
            for n in list(connected):
                udp.sendto(b"weave" + frame, (f"10.77.0.{n}", PORT))


def receive_frames(port: socket.socket, udp: socket.socket) -> None:
    while True:
        datagram = udp.recv(65600)
        if datagram.startswith(b"weave"):
            port.send(datagram[5:])


def resolve(udp: socket.socket) -> None:
    while True:
        query, asker = udp.recvfrom(512)
        question = query[12:query.index(0, 12) + 5]
        name, at = "", 0
        while question[at]:
            name, at = name + question[at + 1:at + 1 + question[at]].decode() + ".", at + 1 + question[at]
        with lock:
            found = [it["Address"] for it in sum(connected.values(), names) if it["Hostname"] == name]
        records = [b"\xc0\x0c" + struct.pack("!HHIH", 1, 1, 1, 4) + socket.inet_aton(it) for it in found]
        records = records if question[-3] == 1 else []
        header = query[:2] + struct.pack("!5H", 0x8580 if found else 0x8583, 1, len(records), 0, 0)
        udp.sendto(header + question + b"".join(records), asker)


def bound(family: int, kind: int, address: tuple[str, int]) -> socket.socket:
    made = socket.socket(family, kind)
    made.bind(address)
    return made


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    if os.path.exists("/run/weave-net/broken"):
        sys.exit("the kernel lacks Open vSwitch")
    prepare_bridge()
    if IS_FAST:
        # It stays when the router ends.
        sh("ip link show vxlan-6784 || ip link add vxlan-6784 up type vxlan dstport 6784 external")
    port = bound(socket.AF_PACKET, socket.SOCK_RAW, ("vethwe-pcap", 3))
    udp = bound(socket.AF_INET, socket.SOCK_DGRAM, ("", PORT))
    spawn(send_frames, port, udp)
    spawn(receive_frames, port, udp)
    spawn(resolve, bound(socket.AF_INET, socket.SOCK_DGRAM, ("172.17.0.1", 53)))
    socketserver.TCPServer.allow_reuse_address = True
    spawn(socketserver.ThreadingTCPServer(("", PORT), Gossip).serve_forever)
    if os.path.lexists(PLUGIN):
        os.remove(PLUGIN)
    spawn(socketserver.ThreadingUnixStreamServer(PLUGIN, Driver).serve_forever)
    for other in PARTS.keys() - {US}:
        spawn(listen_to, other)
    spawn(follow_docker)
    socketserver.ThreadingTCPServer(("127.0.0.1", 6784), Api).serve_forever()


main()
