"""Nodes with clocks of their own, and the links over which they pull from each other with HTTPS and a token."""

import contextlib
import glob
import pathlib
import subprocess
import threading

from testbed import link
from testbed.suite import connect, value

PASSWORD = "peers"
SHAPES = {
    "line": [(0, 1), (1, 2), (2, 3), (3, 4)],
    "ring": [(0, 1), (1, 2), (2, 3), (3, 4), (4, 0)],
    "star": [(0, 1), (0, 2), (0, 3), (0, 4)],
    "pair": [(0, 1)],
}


class Link(link.Link):
    """Delivers replies only while it is open. A reply that it has held back arrives late, as after a partition."""

    def __init__(self, source):
        self.is_open = threading.Event()
        super().__init__(lambda: source.server.address("http"))

    def close(self):
        super().close()
        self.is_open.set()

    def _answers(self, pieces):
        return (piece for piece in pieces if self.is_open.wait())


class Node:
    """A server whose clock is `offset_s` ahead. `sql` is a superuser's connection to its present process."""

    def __init__(self, trial, number, certificate, options, has_wrong_clock):
        self.trial, self.name, self._clock = trial, f"node{number}", pathlib.Path(trial.folder, f"clock{number}")
        self.set_clock(0)
        self.server = trial.server(self.name, *options)
        self.server.environment["SSL_CERT_FILE"] = certificate
        if has_wrong_clock:
            libraries = glob.glob("/usr/lib*/*/faketime/libfaketimeMT.so.1")
            assert libraries, "libfaketime is not installed"
            self.server.environment |= {
                "LD_PRELOAD": libraries[0],
                "FAKETIME_TIMESTAMP_FILE": str(self._clock),
                "FAKETIME_NO_CACHE": "1",
                "FAKETIME_DONT_FAKE_MONOTONIC": "1",
                "FAKETIME_FORCE_MONOTONIC_FIX": "0",
                "NO_FAKE_STAT": "1",
            }
        self.start()

    def __repr__(self):
        return self.name

    def set_clock(self, offset_s):
        self.offset_s = offset_s
        self._clock.with_suffix(".new").write_text(f"{offset_s:+d}")
        self._clock.with_suffix(".new").replace(self._clock)

    def start(self):
        self.server.start(self.trial.random.choice([1, 2, 4]))
        self.sql = self.trial.connect(self.server.url(password=PASSWORD))

    def restart(self):
        """kill -9, and a start with any number of cores."""
        self.server.kill()
        self.start()

    def connect(self):
        return connect(self.server.url(password=PASSWORD))

    def rows(self, query):
        """The rows of a query as dictionaries, by their first value."""
        cursor = self.sql.execute(query)
        names = [column.name for column in cursor.description]
        return {row[0]: dict(zip(names, row, strict=True)) for row in cursor}

    def peers(self):
        return self.rows("SELECT name, path, synced_at, last_error, rows_received, rows_merged FROM ndb_peers")


class Network:
    """The nodes of a shape, each with the tables of `schema`. `links[puller, source]` carries one direction."""

    def __init__(self, trial, shape, schema, tables, memory="512MB", has_wrong_clocks=True):
        certificate, key = f"{trial.folder}/cert.pem", f"{trial.folder}/key.pem"
        make = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=peers -days 3650"
        extensions = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]
        # The certificate is valid for a node whose clock is behind.
        command = ["faketime", "-f", "-30d", *make.split(), *extensions, "-out", certificate, "-keyout", key]
        subprocess.run(command, check=True, capture_output=True)
        # Requests name the port of a link, which the server accepts only for a listed host.
        options = ["--tls-cert", certificate, "--tls-key", key, "--host-names", "127.0.0.1", "--memory", memory]
        numbers = range(1 + max(map(max, SHAPES[shape])))
        self.nodes = [Node(trial, number, certificate, options, has_wrong_clocks) for number in numbers]
        self.links, self._tokens, self._tables = {}, {}, tables
        for node in self.nodes:
            node.sql.execute(f"ALTER ROLE nodedb PASSWORD '{PASSWORD}'")
            node.sql.execute(f"{schema}; CREATE ROLE reader LOGIN; GRANT SELECT ON {tables} TO reader")
            self._tokens[node] = value(node.sql, "CREATE TOKEN peers FOR reader VALID FOR '365 days'")
        for pair in SHAPES[shape]:
            for puller, source in ([self.nodes[number] for number in order] for order in (pair, pair[::-1])):
                self.links[puller, source] = trial.enter_context(contextlib.closing(Link(source)))
                self.create_peer(puller, source)

    def create_peer(self, puller, source):
        url = f"https://{self._tokens[source]}@127.0.0.1:{self.links[puller, source].port}"
        puller.sql.execute(f"CREATE PEER {source} CONNECTION '{url}' FOR TABLE {self._tables}")

    def open_only(self, pairs):
        for pair, own in self.links.items():
            own.is_open.set() if pair in pairs else own.is_open.clear()

    def errors(self):
        return {
            (node, name): peer["last_error"]
            for node in self.nodes
            for name, peer in node.peers().items()
            if peer["last_error"]
        }
