"""Relays between the nodes of a cluster, which can make a node's links slow, or drop their large packets."""

import contextlib
import os
import socket
import threading
import time

from testbed.server import free_port

# Heartbeats and votes are smaller.
PACKET_MAX = 4096
SLOW_BYTES_PER_S = 100_000


def owns_port(pid, port):
    """Whether a process has a TCP socket with this local port."""
    with open("/proc/net/tcp") as table:
        inodes = {row[9] for row in map(str.split, table) if row[1].endswith(f":{port:04X}")}
    for descriptor in os.listdir(f"/proc/{pid}/fd"):
        with contextlib.suppress(OSError):
            if os.readlink(f"/proc/{pid}/fd/{descriptor}")[len("socket:[") : -1] in inodes:
                return True
    return False


class Links:
    """`fault` is None, or a node, "slow" or "large", and whether it hits what that node "sends", "gets" or "both"."""

    def __init__(self, trial):
        self.trial, self.nodes, self.fault = trial, [], None

    def attach(self, node):
        """Puts a relay in front of a node that has not started yet."""
        listener, port = self.trial.enter_context(socket.create_server(("127.0.0.1", 0))), free_port()
        node.options += ["--cluster-port", port, "--advertise", f"127.0.0.1:{listener.getsockname()[1]}"]
        self.nodes.append(node)
        self.trial.callback(listener.shutdown, socket.SHUT_RDWR)
        threading.Thread(target=self.accept, args=(listener, node, int(port)), daemon=True).start()

    def accept(self, listener, node, port):
        while True:
            try:
                near, (_, source_port) = listener.accept()
            except OSError:
                return
            try:
                running = [own for own in self.nodes if own.process and not own.has_exited()]
                caller = next((own for own in running if owns_port(own.pid, source_port)), None)
                far = socket.create_connection(("127.0.0.1", port))
            except OSError:
                near.close()
                continue
            for direction in (near, far, caller, node), (far, near, node, caller):
                threading.Thread(target=self.carry, args=direction, daemon=True).start()

    def carry(self, source, target, sender, receiver):
        is_blocked = False
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                node, kind, side = self.fault or (None, None, None)
                is_hit = node and (node is sender and side != "gets" or node is receiver and side != "sends")
                # Nothing passes a packet that is lost again and again. After a repair the connection has timed out.
                if is_blocked and not node:
                    break
                is_blocked |= bool(is_hit) and kind == "large" and len(data) > PACKET_MAX
                if is_hit and kind == "slow":
                    time.sleep(0.02 + len(data) / SLOW_BYTES_PER_S)
                if not is_blocked:
                    target.sendall(data)
        for end in source, target:
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
