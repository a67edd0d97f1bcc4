"""A Mainline DHT of one node, which stores mutable items (BEP 5 and BEP 44)."""

import hashlib
import os
import socket
import struct
import threading

PORT = 6881
BOOTSTRAP_NAME = "router.bittorrent.com"


def decode(data, at=0):
    """Returns the bencoded value at `at`, and the position after it."""
    kind = data[at : at + 1]
    if kind == b"i":
        end = data.index(b"e", at)
        return int(data[at + 1 : end]), end + 1
    if kind in (b"l", b"d"):
        items, at = [], at + 1
        while data[at : at + 1] != b"e":
            item, at = decode(data, at)
            items.append(item)
        return (items if kind == b"l" else dict(zip(items[::2], items[1::2]))), at + 1
    start = data.index(b":", at) + 1
    end = start + int(data[at : start - 1])
    return data[start:end], end


def encode(value):
    if isinstance(value, int):
        return b"i%de" % value
    if isinstance(value, dict):
        return b"d" + b"".join(encode(key) + encode(value[key]) for key in sorted(value)) + b"e"
    return b"%d:%s" % (len(value), value)


def compact(address):
    return socket.inet_aton(address[0]) + struct.pack("!H", address[1])


class Dht:
    """`items` has what was stored, by the hash of its key."""

    def __init__(self, machine, address):
        self.id, self.address, self.items, self.is_open = os.urandom(20), (address, PORT), {}, True
        with machine.entered():
            self.socket = socket.socket(type=socket.SOCK_DGRAM)
        self.socket.bind(self.address)
        self.socket.settimeout(0.1)
        self.thread = threading.Thread(target=self.serve, daemon=True)
        self.thread.start()

    def serve(self):
        while self.is_open:
            try:
                data, sender = self.socket.recvfrom(2048)
            except TimeoutError:
                continue
            query, _ = decode(data)
            if query[b"y"] == b"q":
                answer = {b"id": self.id, **self.answer(query[b"q"], query[b"a"])}
                self.socket.sendto(
                    encode({b"t": query[b"t"], b"y": b"r", b"r": answer, b"ip": compact(sender)}), sender
                )

    def answer(self, method, arguments):
        nodes = {b"nodes": self.id + compact(self.address)}
        if method == b"put":
            item = {name: arguments[name] for name in (b"k", b"seq", b"sig", b"v")}
            self.items[hashlib.sha1(item[b"k"]).digest()] = item
        if method == b"get":
            return {**nodes, b"token": b"token", **self.items.get(arguments[b"target"], {})}
        return nodes if method == b"find_node" else {}

    def close(self):
        self.is_open = False
        self.thread.join()
        self.socket.close()
