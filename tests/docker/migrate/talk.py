"""Traffic that goes on during a migration; run in a container's network namespace.

    talk.py echo                       answers on TCP port 7
    talk.py call ADDRESS NAME FILE     keeps one connection busy with large packets, and asks for a name
    talk.py no-offload LINK            has the kernel finish checksums and segments before a link, as Weave Net does

FILE has the number of echoes and of right answers so far, and the longest time without each in seconds.
"""
import ctypes
import fcntl
import os
import socket
import struct
import sys
import threading
import time
from collections.abc import Callable

BLOCK = bytes(range(256)) * 24
INTERVAL = 0.05


def echo() -> None:
    connection, _ = socket.create_server(("", 7)).accept()
    while data := connection.recv(1 << 16):
        connection.sendall(data)


class Progress:
    def __init__(self) -> None:
        self.count, self.last, self.gap = 0, 0.0, 0.0

    def note(self) -> None:
        now = time.monotonic()
        self.count, self.last, self.gap = self.count + 1, now, max(self.gap, now - (self.last or now))


def ask(name: str, address: str, progress: Progress) -> None:
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    udp = socket.socket(type=socket.SOCK_DGRAM)
    udp.settimeout(0.2)
    while True:
        try:
            udp.sendto(struct.pack("!6H", 7, 0x100, 1, 0, 0, 0) + labels + b"\0\0\1\0\1", ("172.17.0.1", 53))
            if udp.recv(512).endswith(socket.inet_aton(address)):
                progress.note()
        except OSError:
            pass
        time.sleep(INTERVAL)


def call(address: str, name: str, file: str) -> None:
    echoes, answers = Progress(), Progress()
    threading.Thread(target=ask, args=(name, address, answers), daemon=True).start()
    while (connection := socket.socket()).connect_ex((address, 7)):
        time.sleep(INTERVAL)
    while True:
        connection.sendall(BLOCK)
        if connection.recv(len(BLOCK), socket.MSG_WAITALL) != BLOCK:
            sys.exit("the connection is broken")
        echoes.note()
        with open(file + ".new", "w") as fresh:
            print(echoes.count, answers.count, f"{echoes.gap:.1f} {answers.gap:.1f}", file=fresh)
        os.replace(file + ".new", file)
        time.sleep(INTERVAL)


def no_offload(link: str) -> None:
    siocethtool, set_tx_checksum = 0x8946, 0x17
    value = ctypes.create_string_buffer(struct.pack("II", set_tx_checksum, 0))
    fcntl.ioctl(socket.socket(), siocethtool, struct.pack("16sP16x", link.encode(), ctypes.addressof(value)))


TASKS: dict[str, Callable[..., None]] = {"echo": echo, "call": call, "no-offload": no_offload}
TASKS[sys.argv[1]](*sys.argv[2:])
