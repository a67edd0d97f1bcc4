"""What a trial runs in: an internet, its relays, and nodes on its machines."""

import contextlib
import itertools
import socket
import subprocess
import time

import psycopg

from testbed.server import Process, Server

from . import dht
from .network import Capture, Router, Switch

# The internet's own machine has these. Addresses for documentation would not count as public.
PUBLIC, PRIVATE = "11.0.0.1", "10.9.0.1"
HOSTS = {
    "localhost": "127.0.0.1",
    "relay.example.com": PUBLIC,
    # The first machine that is attached to the internet.
    "office.example.com": "11.0.0.2",
    "inside.example.com": PRIVATE,
    dht.BOOTSTRAP_NAME: PUBLIC,
}
RELAY, PLAIN_RELAY_PORT = "https://relay.example.com", 3340
# It only ends a hang.
WAIT_S = 180
NOTES = "CREATE TABLE notes (id INT PRIMARY KEY, body TEXT) WITH (sync = 'peers')"


def expect(condition, what):
    if not condition:
        raise AssertionError(what)


def until(what, is_true):
    deadline = time.monotonic() + WAIT_S
    while not (value := is_true()):
        if time.monotonic() > deadline:
            raise AssertionError(f"this did not happen: {what() if callable(what) else what}")
        time.sleep(0.1)
    return value


def make_certificate(folder):
    """Writes `relay.crt`, `relay.key`, and `ca.crt` of the authority that has signed them."""
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    leaf = "-addext subjectAltName=DNS:relay.example.com -addext basicConstraints=CA:FALSE"
    for options in (
        "-subj /CN=authority -keyout ca.key -out ca.crt",
        f"-subj /CN=relay -CA ca.crt -CAkey ca.key {leaf} -keyout relay.key -out relay.crt",
    ):
        subprocess.run(f"{request} {options}".split(), cwd=folder, check=True, capture_output=True)


class Relay(Process):
    name = "the relay"

    def __init__(self, program, machine, port, settings):
        super().__init__()
        with open(f"{self.folder}/relay.toml", "w") as file:
            file.write(f"enable_metrics = false\nkey_cache_capacity = 64\n{settings}")
        with machine.entered():
            self.launch([program, "--config-path", file.name])
            self.wait_until(lambda: self.is_listening(port), 0.05)

    @staticmethod
    def is_listening(port):
        with socket.socket() as probe:
            return probe.connect_ex((PUBLIC, port)) == 0


class Notes:
    """What a trial does with the table `notes` of a node or a cluster."""

    ids = itertools.count(1)

    def sql(self, text, values=None):
        with self.machine.entered():
            connection = psycopg.connect(self.url(), autocommit=True, sslmode="disable")
        with connection:
            cursor = connection.execute(text, values)
            return cursor.fetchall() if cursor.description else None

    def key(self):
        return self.sql("SELECT ndb_peer_key()")[0][0]

    def add_peer(self, other, address=None, name="other"):
        hint = f"ADDRESS '{address}'" if address else ""
        self.sql(f"CREATE PEER {name} KEY '{other.key()}' {hint} FOR TABLE notes")

    def status(self, name="other"):
        """The path and the last error."""
        return self.sql("SELECT path, last_error FROM ndb_peers WHERE name = %s", [name])[0]

    def wait_for_error(self, text):
        until(lambda: f"an error with {text}: {self.status()}", lambda: text in (self.status()[1] or ""))

    def write(self, body="a note"):
        return self.sql("INSERT INTO notes VALUES (%s, %s) RETURNING id", [next(self.ids), body])[0][0]

    def has(self, note):
        return bool(self.sql("SELECT id FROM notes WHERE id = %s", [note]))

    def send(self, other, body="a note"):
        """Writes a note, and waits until `other` has it."""
        note = self.write(body)
        until(lambda: f"a note arrives: {other.status()}", lambda: other.has(note))


class Node(Notes, Server):
    def __init__(self, world, machine, options, data_dir=None):
        self.machine = machine
        super().__init__(world.args.ndb, data_dir, 1, ["--memory", world.args.memory, *options], world.environment)

    def start(self, cores=None):
        with self.machine.entered():
            super().start(cores)


def exchange(a, b, path):
    """Sends notes in both directions until both nodes report `path`."""

    def has_path():
        a.send(b)
        b.send(a)
        return a.status() == b.status() == (path, None)

    until(lambda: f"the path is {path}: {a.status()}, {b.status()}", has_path)


class World(contextlib.ExitStack):
    """It closes all that it has made."""

    def __init__(self, args, folder):
        super().__init__()
        self.args, self.folder, self.nodes = args, folder, []
        self.environment = {"SSL_CERT_FILE": f"{folder}/ca.crt"}
        self.internet, self.homes = Switch(PUBLIC.removesuffix(".1")), itertools.count(1)
        self.internet.run(f"ip addr add {PRIVATE}/32 dev lan")

    def router(self):
        return Router(self.internet, f"192.168.{next(self.homes)}")

    def relay(self, keys=None):
        """Starts a relay as the guide does, and returns its URL. With `keys` it admits only those."""
        settings = f"""
            {f"access.allowlist = {keys}" if keys else ""}
            http_bind_addr = "0.0.0.0:80"
            enable_quic_addr_discovery = true
            [tls]
            hostname = "relay.example.com"
            cert_mode = "Manual"
            manual_cert_path = "{self.folder}/relay.crt"
            manual_key_path = "{self.folder}/relay.key"
        """
        self.enter_context(Relay(self.args.relay, self.internet, 443, settings))
        return RELAY

    def plain_relay(self, host=PUBLIC):
        """Starts a relay without TLS, so that a capture sees all that the relay sees. Returns its URL."""
        settings = f'http_bind_addr = "0.0.0.0:{PLAIN_RELAY_PORT}"'
        self.enter_context(Relay(self.args.relay, self.internet, PLAIN_RELAY_PORT, settings))
        return f"http://{host}:{PLAIN_RELAY_PORT}"

    def dht(self):
        return self.enter_context(contextlib.closing(dht.Dht(self.internet, PUBLIC)))

    def capture(self, machine, link="up0"):
        return self.enter_context(contextlib.closing(Capture(machine, link)))

    def node(self, machine, *options, data_dir=None):
        """Starts a node. A new one gets the table `notes`."""
        node = self.enter_context(Node(self, machine, options, data_dir))
        self.nodes.append(node)
        if not data_dir:
            node.sql(NOTES)
        return node

    def pair(self, machines, *options):
        """Starts two nodes that are peers of each other."""
        a, b = (self.node(machine, *options) for machine in machines)
        a.add_peer(b)
        b.add_peer(a)
        return a, b
