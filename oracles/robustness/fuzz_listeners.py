"""Sends broken first messages to each listener of a server, before any login.

    python -m robustness.fuzz_listeners --ndb PATH [--seconds 30] [--seed 1]

The three listeners get them plain and over TLS: random bytes, and the messages of a real client that are cut,
changed, repeated or have absurd lengths. Many connections stay open meanwhile. TLS's own first message is changed,
too. Afterwards the server must answer over each protocol, its log must have no panic, and its resident memory must
be within 20 MB of what it was. Exit status 1 otherwise. The last line says "listeners: N passed N failed".
Needs psycopg.
"""

import argparse
import contextlib
import os
import random
import re
import socket
import ssl
import struct
import subprocess
import sys
import threading
import time

from testbed.accounts import PASSWORD, SUPERUSER, Http, ask, connect, serving

LISTENERS = ["pg", "http", "native"]
CONTEXT = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
CONTEXT.check_hostname, CONTEXT.verify_mode = False, ssl.CERT_NONE
THREADS, OPEN_MAX = 4, 40
GROWTH_MAX_KB = 20 * 1024
SSL_REQUEST = struct.pack("!ii", 8, 80877103)
LENGTHS = [0, 1, 3, 4, 7, 0x7FFFFFFF, 0x80000000, 0xFFFFFFFF, 1 << 24, 1 << 30, 65536]
TEXT_LENGTHS = [b"0", b"-1", b"99999999999999999999", b"4294967296", b"18446744073709551615", b"1e9", b""]


def own_address(text):
    host, port = text.rsplit(":", 1)
    return host, int(port)


# ---- messages of real clients -------------------------------------------------------------------


def record(address, client):
    """What a client sends to a server, one item for each time that it waits for an answer."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=client, args=(f"127.0.0.1:{listener.getsockname()[1]}",))
        thread.start()
        one, _ = listener.accept()
        messages = []
        with one, socket.create_connection(own_address(address)) as other:
            back = threading.Thread(target=forward, args=(other, one))
            back.start()
            while data := one.recv(65536):
                messages.append(data)
                other.sendall(data)
            # The server may have closed the connection already.
            with contextlib.suppress(OSError):
                other.shutdown(socket.SHUT_WR)
            back.join()
        thread.join()
    return messages


def forward(source, target):
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)


def psycopg_client(address):
    connection = connect(address)
    ask(connection, "SELECT 1")
    connection.close()


def http_client(address):
    client = Http(address)
    client.ask("SELECT 1")
    client._connection.close()


def native_client(ndb):
    def run(address):
        url = f"ndb://{SUPERUSER}@{address}"
        subprocess.run(
            [ndb, "sql", "--url", url, "-c", "SELECT 1"],
            capture_output=True,
            check=True,
            env={**os.environ, "PGPASSWORD": PASSWORD},
        )

    return run


def first_tls_message():
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        CONTEXT.wrap_bio(incoming, outgoing, server_hostname="localhost").do_handshake()
    return outgoing.read()


# ---- broken ones --------------------------------------------------------------------------------


def broken(messages, r):
    """Some of a client's messages, changed."""
    if r.random() < 0.15:
        return [r.randbytes(r.choice([1, 4, 8, 100, 5000, 100_000]))]
    messages = [bytearray(m) for m in messages[: r.randint(1, len(messages))]]
    last = messages[-1]
    for _ in range(r.randint(1, 3)):
        at = r.randrange(len(last) + 1)
        choice = r.randrange(7)
        if choice == 0:
            del last[at:]
        elif choice == 1 and last:
            last[min(at, len(last) - 1)] = r.randrange(256)
        elif choice == 2:
            at = r.choice([0, 1, 4, 5, at])
            last[at : at + 4] = struct.pack(r.choice("<>") + "I", r.choice(LENGTHS))
        elif choice == 3:
            last[at:at] = r.randbytes(r.randint(1, 64))
        elif choice == 4:
            last[at:at] = last[:at] * r.choice([1, 2, 50])
        elif choice == 5:
            last[:] = re.sub(rb"(?i)(length: *)\d+", rb"\g<1>" + r.choice(TEXT_LENGTHS), bytes(last))
        else:
            del last[at : at + r.randint(1, 8)]
    return messages


class Fuzzer(threading.Thread):
    """Opens connections to one listener and sends broken messages until the time is over."""

    def __init__(self, kind, address, messages, hello, until, seed):
        super().__init__()
        self.kind, self.address, self.messages, self.hello = kind, own_address(address), messages, hello
        self.until, self.r, self.sent, self.open = until, random.Random(seed), 0, []

    def run(self):
        while time.monotonic() < self.until:
            with contextlib.suppress(OSError):
                self.one()
            self.sent += 1
        for connection in self.open:
            connection.close()

    def one(self):
        # Failures are counted by address, so there are many of these.
        source = f"127.{self.r.randint(1, 250)}.{self.r.randint(0, 250)}.{self.r.randint(1, 250)}"
        connection = socket.create_connection(self.address, 5, (source, 0))
        connection.settimeout(0.1)
        messages = broken(self.messages, self.r)
        if self.hello:
            if self.kind == "pg" and self.r.random() < 0.9:
                connection.sendall(SSL_REQUEST)
                connection.recv(1)
            if self.r.random() < 0.5:
                messages = broken([self.hello], self.r)
            else:
                connection.settimeout(5)
                connection = encrypted(connection)
                connection.settimeout(0.1)
        for message in messages:
            connection.sendall(message)
            if message is not messages[-1] or self.r.random() < 0.3:
                with contextlib.suppress(TimeoutError):
                    connection.recv(65536)
        if self.r.random() < 0.2:
            self.open.append(connection)
            if len(self.open) > OPEN_MAX:
                self.open.pop(self.r.randrange(OPEN_MAX)).close()
        else:
            connection.close()


def encrypted(connection):
    return CONTEXT.wrap_socket(connection)


# ---- the server afterwards ----------------------------------------------------------------------


def files(server):
    return len(os.listdir(f"/proc/{server.pid}/fd"))


def settle(server, before, limit_s=15):
    """Waits until the server has closed its connections; gives its open files and its memory."""
    until = time.monotonic() + limit_s
    while files(server) > before + 3 and time.monotonic() < until:
        time.sleep(0.1)
    return files(server), server.status("VmRSS")


def panics(server):
    with open(server.log, errors="replace") as log:
        return [line.strip() for line in log if "panic" in line.lower()]


def check(server, clients, before):
    """What is wrong with the server now."""
    problems = []
    if server.has_exited():
        return [f"the server has ended with status {server.process.returncode}"]
    for kind, client in clients.items():
        try:
            client(getattr(server, kind))
        except Exception as error:
            problems.append(f"{kind} does not answer: {error!r}")
    open_files, memory = settle(server, before[0])
    if open_files > before[0] + 3:
        problems.append(f"{open_files} open files, before it were {before[0]}")
    if memory > before[1] + GROWTH_MAX_KB:
        problems.append(f"{memory} kB resident, before it were {before[1]} kB")
    return problems + panics(server)[:5]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--seconds", type=float, default=30, help="for each listener, plain and over TLS")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--only", help="one of pg, http, native")
    options = parser.parse_args()
    clients = {"pg": psycopg_client, "http": http_client, "native": native_client(options.ndb)}
    passed = failed = 0
    with serving(options.ndb) as server:
        messages = {kind: record(getattr(server, kind), clients[kind]) for kind in LISTENERS}
        hello = first_tls_message()
        for kind in [options.only] if options.only else LISTENERS:
            for tls in False, True:
                before = settle(server, 0, 0)
                until = time.monotonic() + options.seconds
                address = getattr(server, kind)
                fuzzers = [
                    Fuzzer(kind, address, messages[kind], tls and hello, until, f"{options.seed} {kind} {tls} {n}")
                    for n in range(THREADS)
                ]
                for fuzzer in fuzzers:
                    fuzzer.start()
                for fuzzer in fuzzers:
                    fuzzer.join()
                problems = check(server, clients, before)
                sent = sum(fuzzer.sent for fuzzer in fuzzers)
                print(
                    f"{kind}{' over TLS' * tls}: {sent} connections, memory {before[1]} kB, then {server.status('VmRSS')} kB",
                    flush=True,
                )
                for problem in problems:
                    print(f"  {problem}")
                passed, failed = passed + (not problems), failed + bool(problems)
                if server.has_exited():
                    break
    print(f"listeners: {passed} passed {failed} failed")
    sys.exit(bool(failed))


if __name__ == "__main__":
    main()
