"""A database of the server under test, and the commands of `ndb` on it."""

import itertools
import json
import os
import re
import subprocess
from collections import Counter
from pathlib import Path

from combinations.connection import Connection, Difference
from combinations.node import PASSWORD

NUMBERS = itertools.count()


def expect(found, wanted, what):
    if found != wanted:
        raise Difference(f"{what}: {found!r}, expected {wanted!r}")


def expect_in(part, text):
    if part not in text:
        raise Difference(f"{part!r} is missing from:\n{text}")


def expect_same_schema(found, wanted):
    """Compares two dumps, but for the order of statements and columns, and for paused consumers."""

    def lines(dump):
        counted, table = Counter(), ""
        for line in filter(None, dump.splitlines()):
            table = table if line.startswith(("    ", ")")) else line
            if not re.match("ALTER CONSUMER .* PAUSE;", line):
                counted[line if line == table else f"{table} {line.rstrip(',')}"] += 1
        return counted

    found, wanted = lines(found), lines(wanted)
    if found != wanted:
        differences = [f"+ {line}" for line in found - wanted] + [f"- {line}" for line in wanted - found]
        raise Difference("the dumps differ:\n" + "\n".join(differences))


class Database:
    def __init__(self, node, template="template0"):
        self.node, self.name = node, f"database_{next(NUMBERS)}"
        self.folder = Path(node.server.folder, self.name)
        self.folder.mkdir()
        node.connection.must(f"CREATE DATABASE {self.name} TEMPLATE {template}")
        self.connection = self.connect()

    @property
    def url(self):
        return self.node.server.url(self.name, password=PASSWORD)

    def connect(self):
        return Connection(self.url)

    def must(self, sql):
        return self.connection.must(sql)

    def value(self, sql):
        return self.must(sql)[0][0]

    def run_lines(self, text):
        """Runs a text that has one statement on each line."""
        for line in text.strip().splitlines():
            self.must(line)

    def write(self, name, text):
        (self.folder / name).parent.mkdir(exist_ok=True)
        (self.folder / name).write_text(text)

    def start(self, *words):
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        environment = {**os.environ, "NODEDB_URL": self.url}
        return subprocess.Popen([self.node.ndb, *words], cwd=self.folder, env=environment, **pipes)

    def ndb(self, *words, status=0):
        """The output of a command, with its errors if it is expected to fail."""
        process = self.start(*words)
        output, errors = process.communicate(timeout=900)
        if process.returncode != status:
            raise Difference(f"ndb {' '.join(words)} exits with {process.returncode}:\n{output}{errors}")
        return output + errors * bool(status)

    def dump(self):
        return self.ndb("dump", "--schema-only")

    def schema(self, action, text, *options):
        """The steps of `ndb schema` for this wanted schema."""
        self.write("schema.sql", text)
        return json.loads(self.ndb("schema", action, "--json", *options))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.connection.close()
        self.node.connection.must(f"DROP DATABASE {self.name} WITH (FORCE)")
