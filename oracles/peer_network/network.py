"""An internet of network namespaces: machines, routers with NAT, and captures of their packets.

No namespace has a name or a link to this machine's network, so all of them end with the process. It needs root.
"""

import contextlib
import ctypes
import itertools
import os
import socket
import struct
import subprocess
import threading
from typing import NamedTuple

CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000
ETH_P_ALL, ETH_P_IP = 0x0003, 0x0800
SO_RCVBUFFORCE = 33
LIBC = ctypes.CDLL(None, use_errno=True)


def checked(result):
    if result != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def own_namespace():
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY)


def use_hosts(folder, hosts):
    """Makes `hosts` the only names that this process and its children can resolve. Call it before any thread starts."""
    checked(LIBC.unshare(CLONE_NEWNS))
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)
    files = {"hosts": "".join(f"{address} {name}\n" for name, address in hosts.items()), "resolv.conf": ""}
    for name, text in files.items():
        with open(f"{folder}/{name}", "w") as file:
            file.write(text)
        subprocess.run(["mount", "--bind", f"{folder}/{name}", f"/etc/{name}"], check=True)


class Machine:
    """A network namespace. It has no IPv6, so its kernel sends no IP packet by itself."""

    links = itertools.count()

    def __init__(self):
        outside = own_namespace()
        checked(LIBC.unshare(CLONE_NEWNET))
        self.namespace, self.address = own_namespace(), None
        self.set("ipv6/conf/default/disable_ipv6")
        checked(LIBC.setns(outside, CLONE_NEWNET))
        os.close(outside)
        self.run("ip link set lo up")

    @contextlib.contextmanager
    def entered(self):
        """The sockets and processes that this thread creates meanwhile belong to the machine."""
        outside = own_namespace()
        checked(LIBC.setns(self.namespace, CLONE_NEWNET))
        try:
            yield
        finally:
            checked(LIBC.setns(outside, CLONE_NEWNET))
            os.close(outside)

    def set(self, name):
        with self.entered(), contextlib.suppress(FileNotFoundError), open(f"/proc/sys/net/{name}", "w") as file:
            file.write("1")

    def run(self, *commands):
        with self.entered():
            subprocess.run(["sh", "-ec", "\n".join(commands)], check=True)


class Switch(Machine):
    """A machine with a bridge for the network `prefix`.0/24, in which it is the gateway `prefix`.1."""

    def __init__(self, prefix):
        super().__init__()
        self.prefix, self.numbers = prefix, itertools.count(2)
        self.run(
            "ip link add lan type bridge mcast_snooping 0", f"ip addr add {prefix}.1/24 dev lan", "ip link set lan up"
        )

    def attach(self, machine=None):
        """Connects a machine, or a new one, and returns it. Its link is called `up0`."""
        machine, link = machine or Machine(), f"link{next(Machine.links)}"
        machine.address = f"{self.prefix}.{next(self.numbers)}"
        self.run(
            f"ip link add {link} type veth peer name up0 netns /proc/{os.getpid()}/fd/{machine.namespace}",
            f"ip link set {link} master lan up",
        )
        machine.run(
            f"ip addr add {machine.address}/24 dev up0",
            "ip link set up0 up",
            f"ip route add default via {self.prefix}.1",
        )
        return machine


class Router(Switch):
    """A home router: NAT for its network, and a firewall that drops what nobody inside has asked for."""

    def __init__(self, internet, prefix):
        super().__init__(prefix)
        internet.attach(self)
        self.set("ipv4/ip_forward")
        self.nft("""
            table ip router {
                chain nat { type nat hook postrouting priority srcnat; oifname up0 masquerade; }
                chain input { type filter hook input priority filter; iifname up0 drop; }
                chain forward { type filter hook forward priority filter; iifname up0 ct state new drop; }
            }""")

    def nft(self, rules):
        with self.entered():
            subprocess.run(["nft", "-f", "-"], input=rules, text=True, check=True)

    def block_udp(self):
        self.nft("add rule ip router forward ip protocol udp drop")


class Packet(NamedTuple):
    source: str
    destination: str
    protocol: int
    # Without the header of UDP or TCP.
    payload: bytes


class Capture:
    """Collects the IP packets of one link of a machine in `packets`, until it is closed."""

    def __init__(self, machine, link="up0"):
        with machine.entered():
            self.socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ETH_P_ALL))
            self.socket.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 256 << 20)
            self.socket.bind((link, ETH_P_ALL))
        self.socket.settimeout(0.1)
        self.packets, self.is_open = [], True
        self.thread = threading.Thread(target=self.collect, daemon=True)
        self.thread.start()

    def collect(self):
        while True:
            try:
                data, (_, kind, *_) = self.socket.recvfrom(1 << 17)
            except TimeoutError:
                if self.is_open:
                    continue
                return
            if kind == ETH_P_IP:
                protocol, source, destination = struct.unpack("!9xB2x4s4s", data[:20])
                body = data[4 * (data[0] & 15) :]
                start = 4 * (body[12] >> 4) if protocol == socket.IPPROTO_TCP else 8
                self.packets.append(
                    Packet(socket.inet_ntoa(source), socket.inet_ntoa(destination), protocol, body[start:])
                )

    def destinations(self, machine):
        """The addresses to which `machine` has sent packets."""
        return {packet.destination for packet in self.packets if packet.source == machine.address}

    def close(self):
        self.is_open = False
        self.thread.join()
        self.socket.close()
