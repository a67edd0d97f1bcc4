"""What connections cost a server: idle ones over TLS, and logins that fail.

    python -m robustness.logins --ndb PATH [--idle 2000] [--rate 200] [--seconds 10]

Opens idle sessions over TLS and prints the memory that the server needs for each (goal: 40 kB). Then times the
selects of one session, by key, beside logins with a wrong password, and beside the same logins at another server on
the same machine (goal: the 99th percentile is at most 10 % larger). Exit status 1 when a goal is missed. The last line
says "logins: N passed N failed". Needs psycopg.
"""

import argparse
import base64
import contextlib
import multiprocessing
import os
import random
import re
import resource
import selectors
import socket
import struct
import sys
import time

from testbed.accounts import SUPERUSER, connect, serving

IDLE_MAX_KB, SLOWER_MAX = 40, 1.10
ROWS = 10_000


def idle(server, number):
    """The memory of the server for each of many idle sessions over TLS."""
    # The first ones make what all share.
    first = [connect(server.pg, sslmode="require") for _ in range(20)]
    before, started = server.status("VmRSS"), time.monotonic()
    connections = [connect(server.pg, sslmode="require") for _ in range(number)]
    seconds = time.monotonic() - started
    time.sleep(1)
    each = (server.status("VmRSS") - before) / number
    assert connections[-1].pgconn.ssl_in_use
    for connection in first + connections:
        connection.close()
    print(f"{number} idle sessions over TLS: {each:.1f} kB for each, {1000 * seconds / number:.1f} ms to connect")
    return each <= IDLE_MAX_KB


# ---- logins that fail ---------------------------------------------------------------------------


def startup():
    body = struct.pack("!i", 196608) + f"user\0{SUPERUSER}\0database\0nodedb\0\0".encode()
    return struct.pack("!i", len(body) + 4) + body


def password_message(body):
    return b"p" + struct.pack("!i", len(body) + 4) + body


class Login:
    """A login by SCRAM with a wrong proof, which costs this program next to nothing."""

    def __init__(self, address):
        self.nonce = base64.b64encode(random.randbytes(18)).decode()
        self.step, self.socket = 0, socket.socket()
        # Failures are counted by address, and make the next answers late.
        self.socket.bind((f"127.{random.randint(1, 250)}.{random.randint(0, 250)}.{random.randint(1, 250)}", 0))
        self.socket.connect(address)
        self.socket.sendall(startup())

    def go_on(self):
        """Answers the server; whether the login is over."""
        data = self.socket.recv(4096)
        self.step += 1
        if self.step == 1:
            first = f"n,,n=,r={self.nonce}".encode()
            self.socket.sendall(password_message(b"SCRAM-SHA-256\0" + struct.pack("!i", len(first)) + first))
        elif self.step == 2 and data[:1] == b"R":
            nonce = re.search(rb"r=([^,]+)", data)[1].decode()
            proof = base64.b64encode(random.randbytes(32)).decode()
            self.socket.sendall(password_message(f"c=biws,r={nonce},p={proof}".encode()))
        else:
            self.socket.close()
            return b"28P01" in data
        return None


def fail(address, rate, seconds, refused):
    """Begins so many logins a second; counts those that were refused for their password.

    Runs at the lowest priority: what is measured is the server's work, not this one's.
    """
    os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
    host, port = address.rsplit(":", 1)
    selector, started, begun, running = selectors.DefaultSelector(), time.monotonic(), 0, 0
    while time.monotonic() < started + seconds:
        while begun < (time.monotonic() - started) * rate:
            login = Login((host, int(port)))
            selector.register(login.socket, selectors.EVENT_READ, login)
            begun, running = begun + 1, running + 1
        for key, _ in selector.select(1 / rate):
            descriptor = key.fileobj
            with contextlib.suppress(OSError):
                over = key.data.go_on()
                if over is None:
                    continue
                refused.value += over
            selector.unregister(descriptor)
            running -= 1


def percentile(times, part):
    return sorted(times)[int(len(times) * part)] * 1e6


def selects(connection, seconds):
    """How long selects by key take, one after the other."""
    times, until = [], time.monotonic() + seconds
    while (now := time.monotonic()) < until:
        connection.execute("SELECT v FROM points WHERE id = %s", (random.randint(1, ROWS),)).fetchall()
        times.append(time.monotonic() - now)
    return times


def beside(server, other, rate, seconds):
    """The times of selects while logins fail at this server, and while they fail at another one, in turns.

    Both share the processors with the same work, so the difference is what the logins do to the server's sessions.
    """
    connection = connect(server.pg)
    connection.prepare_threshold = 1
    connection.execute("CREATE TABLE points (id int PRIMARY KEY, v int)")
    connection.execute(f"INSERT INTO points SELECT x, x FROM generate_series(1, {ROWS}) AS g (x)")
    selects(connection, 1)
    times, refused = {}, {}
    for name, address in [("elsewhere", other.pg), ("here", server.pg)] * 6:
        count = refused.setdefault(name, multiprocessing.Value("i", 0))
        process = multiprocessing.Process(target=fail, args=(address, rate, seconds / 6 + 0.5, count))
        process.start()
        time.sleep(0.5)
        times.setdefault(name, []).extend(selects(connection, seconds / 6))
        process.join()
    for name, found in times.items():
        print(
            f"selects beside {refused[name].value / (seconds + 3):.0f} failing logins a second {name}: {len(found)}, "
            f"median {percentile(found, 0.5):.0f} µs, p99 {percentile(found, 0.99):.0f} µs"
        )
    return percentile(times["here"], 0.99) <= percentile(times["elsewhere"], 0.99) * SLOWER_MAX


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--idle", type=int, default=2000, help="sessions; 0 leaves them out")
    parser.add_argument("--rate", type=int, default=200, help="failing logins a second; 0 leaves them out")
    parser.add_argument("--seconds", type=float, default=12, help="of selects beside the logins at each server")
    parser.add_argument("--cores", type=int, default=os.cpu_count())
    options = parser.parse_args()
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    with serving(options.ndb, options.cores) as server:
        good = [idle(server, options.idle)] if options.idle else []
        if options.rate:
            with serving(options.ndb, options.cores) as other:
                good += [beside(server, other, options.rate, options.seconds)]
    print(f"logins: {good.count(True)} passed {good.count(False)} failed")
    sys.exit(not all(good))


if __name__ == "__main__":
    main()
