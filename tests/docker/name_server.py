"""A name server outside weft, and a client that asks over TCP.

name_server.py serve ADDRESS ANSWER LOG   answers every query for an IPv4 address with ANSWER, and logs the names
name_server.py ask SERVER NAME            prints the last address of the answer
"""

import socket
import struct
import sys

HEADER = 12
SO_RCVBUFFORCE = 33


def serve(address: str, answer: str, log: str) -> None:
    server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    server.bind((address, 53))
    server.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 1 << 22)
    with open(log, "w", buffering=1, encoding="ascii") as names:
        while True:
            query, client = server.recvfrom(4096)
            labels, end = [], HEADER
            while query[end]:
                labels.append(query[end + 1 : end + 1 + query[end]].decode())
                end += 1 + query[end]
            # The router asks for the root zone, to see whether the server answers.
            if labels:
                print(".".join(labels), file=names)
            is_ipv4 = query[end + 1 : end + 3] == b"\0\1"
            reply = query[:2] + struct.pack("!5H", 0x8180, 1, is_ipv4, 0, 0) + query[HEADER : end + 5]
            if is_ipv4:
                reply += struct.pack("!3HIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(answer)
            server.sendto(reply, client)


def ask(server: str, name: str) -> None:
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    query = struct.pack("!6H", 7, 0x0100, 1, 0, 0, 0) + labels + struct.pack("!B2H", 0, 1, 1)
    with socket.create_connection((server, 53), timeout=10) as connection:
        connection.sendall(struct.pack("!H", len(query)) + query)
        stream = connection.makefile("rb")
        (length,) = struct.unpack("!H", stream.read(2))
        print(socket.inet_ntoa(stream.read(length)[-4:]))


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        serve(*sys.argv[2:5])
    else:
        ask(*sys.argv[2:4])
