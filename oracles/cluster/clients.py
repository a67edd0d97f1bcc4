"""Threads that work on the cluster through faults, and what their errors mean.

A closed connection or 40003 is an unknown outcome. Any other error means that the write did not happen.
"""

import collections
import contextlib
import random
import re
import socket
import ssl
import threading
import traceback

import psycopg

from .nodes import PASSWORD

FOLLOWER_READS = "-c follower_reads=on"
# Conflicts, a lost leader, a full disk, and a follower's snapshot that is too old.
EXPECTED = {None, "40003", "40001", "40P01", "57P01", "57P03", "53100", "72000"}
REFUSALS = re.compile("has no leader|cannot reach a leader|administrator command|shutting down")

TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
TLS.check_hostname, TLS.verify_mode = False, ssl.CERT_NONE


def is_unknown(error):
    return getattr(error, "sqlstate", None) in (None, "40003")


class RespError(Exception):
    """An error reply. The write did not happen."""


class Resp:
    """A connection with the Redis protocol, for commands that return a number or a string."""

    def __init__(self, node):
        self.socket = socket.create_connection(node.address("resp"))
        if node.is_remote:
            self.socket = TLS.wrap_socket(self.socket)
        self.replies = self.socket.makefile("rb")
        if node.is_remote:
            self.ask("AUTH", PASSWORD)

    def ask(self, *words):
        self.socket.sendall((f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)).encode())
        line = self.replies.readline().decode()
        if not line.endswith("\r\n") or line[0] == "-" and ("40003" in line or "may or may not" in line):
            raise ConnectionError(line)
        if line[0] == "-":
            raise RespError(line[1:-2])
        if line[0] != "$":
            return line[1:-2]
        length = int(line[1:])
        if length < 0:
            return None
        value = self.replies.read(length + 2)
        if len(value) < length + 2:
            raise ConnectionError("the reply is incomplete")
        return value[:-2].decode()

    def close(self):
        self.replies.close()
        self.socket.close()


class Clients:
    """The client threads of a round. `pace` multiplies their rates."""

    def __init__(self, cluster, seed, pace):
        self.cluster, self.seed, self.pace = cluster, seed, pace
        self.is_over, self.threads, self.wakes = threading.Event(), [], []
        self.steps, self.errors = collections.Counter(), collections.Counter()

    def add(self, name, step, pause_s, connect=None):
        """Calls `step(connection, rng)` in a loop. `connect(rng)` opens a connection; by default to any node."""
        connect = connect or (lambda rng: rng.choice(self.cluster.nodes).connect())
        rng = random.Random(f"{self.seed} {len(self.threads)}")
        self.wakes.append(wake := threading.Event())
        self.spawn(name, lambda: self.loop(name, step, pause_s / self.pace, connect, rng, wake))

    def spawn(self, name, work):
        self.threads.append(threading.Thread(target=work, name=name, daemon=True))
        self.threads[-1].start()

    def loop(self, name, step, pause_s, connect, rng, wake):
        def session():
            with contextlib.closing(connect(rng)) as connection:
                while not self.is_over.is_set():
                    step(connection, rng)
                    self.steps[name] += 1
                    wake.wait(rng.uniform(0, 2 * pause_s))
                    wake.clear()
                    # Now and then it moves to another node or protocol.
                    if rng.random() < 0.02:
                        return

        while not self.is_over.is_set():
            self.attempt(name, session)
            self.is_over.wait(rng.uniform(0.1, 0.8))

    def hurry(self):
        """Ends all pauses, so that a fault meets the rare steps too."""
        for wake in self.wakes:
            wake.set()

    def have_begun(self):
        return all(self.steps[thread.name] for thread in self.threads)

    def end(self):
        self.is_over.set()
        self.hurry()

    def attempt(self, name, work):
        try:
            work()
        except psycopg.Error as error:
            self.judge(name, error)
        except RespError as error:
            self.errors[f"RESP {error}"[:60]] += 1
            if "internal" in str(error) or "XX00" in str(error):
                self.cluster.problem(f"{name}: {error}")
        except OSError:
            self.errors["closed"] += 1
        except Exception:
            self.cluster.problem(f"{name}: {traceback.format_exc(limit=-3)}")

    def judge(self, name, error, expected=()):
        self.errors[error.sqlstate or "closed"] += 1
        # libpq gives no SQLSTATE for a refused login.
        is_refused = error.sqlstate is None and "FATAL" in str(error) and not REFUSALS.search(str(error))
        if is_refused or error.sqlstate not in EXPECTED and error.sqlstate not in expected:
            self.cluster.problem(f"{name}: {error.sqlstate} {error}")

    def join(self):
        try:
            self.cluster.wait(
                "the answers to all clients", lambda: not any(thread.is_alive() for thread in self.threads)
            )
        finally:
            if waiting := [thread.name for thread in self.threads if thread.is_alive()]:
                self.cluster.problem(f"no answer for: {', '.join(waiting)}")
