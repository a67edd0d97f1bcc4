"""One random workload on PostgreSQL and on NodeDB decodes to the same net changes, read with `pg_recvlogical`.

NodeDB sends the net effect of a commit, and PostgreSQL each step. So both streams are replayed on a model of the tables,
and what each commit has removed and added is compared. A change that does not fit the model is an error.
"""

import collections
import dataclasses
import io
import json
import subprocess

from testbed.server import pg_tool

from . import workload
from .trial import mark
from .workload import FIRST_ROWS

KEYLESS = ("notes", "journal")


@dataclasses.dataclass
class Change:
    """`old` finds the row, and `new` lacks the large values that have not changed. Both map columns to values."""

    kind: str
    table: str
    old: dict = None
    new: dict = None


class Messages(io.BytesIO):
    """The fields of pgoutput's messages."""

    def number(self, size):
        return int.from_bytes(self.read(size), "big", signed=True)

    def text(self):
        return b"".join(iter(lambda: self.read(1), b"\0")).decode()

    def row(self, columns):
        assert self.number(2) == len(columns)
        fields = {}
        for name in columns:
            if (form := self.read(1)) != b"u":
                fields[name] = None if form == b"n" else self.read(self.number(4)).decode()
        return fields


def pgoutput(data, types, name=lambda _, table: table):
    """Yields the changes of each commit, and adds the declared types to `types`. `name` gets a schema and a table."""
    stream, relations, commit, last_end = Messages(data), {}, None, 0
    while kind := stream.read(1).decode():
        if kind == "B":
            commit, lsn, _ = [], stream.number(8), stream.read(12)
        elif kind == "C":
            _, own, end, _ = stream.read(1), stream.number(8), stream.number(8), stream.read(8)
            assert last_end <= lsn == own < end, "the LSNs of commits do not ascend"
            last_end = end
            yield commit
        elif kind == "R":
            oid, table, identity = stream.number(4), name(stream.text(), stream.text()), stream.read(1)
            columns = [
                (stream.number(1), stream.text(), stream.number(4), stream.number(4)) for _ in range(stream.number(2))
            ]
            relations[oid] = table, [own[1] for own in columns], [own[1] for own in columns if own[0]]
            # Only built-in types have the same OID on both servers.
            types.update((table, identity, *own[:2], own[2] * (own[2] < 10_000), own[3]) for own in columns)
        elif kind == "Y":
            stream.read(4), stream.text(), stream.text()
        elif kind == "T":
            count, _ = stream.number(4), stream.read(1)
            commit += [Change("T", relations[stream.number(4)][0]) for _ in range(count)]
        else:
            assert kind in "IUD", kind
            (table, names, keys), rows = relations[stream.number(4)], {}
            while "N" not in rows and not (kind == "D" and rows):
                part = stream.read(1).decode()
                rows[part] = stream.row(names)
            old = rows.get("O") or rows.get("K") or rows["N"]
            commit.append(Change(kind, table, None if kind == "I" else {key: old[key] for key in keys}, rows.get("N")))
        assert stream.read(1) == b"\n"


def parsed(data):
    return (json.loads(line, parse_float=str, parse_int=str) for line in data.splitlines())


def wal2json_1(data, types):
    for message in parsed(data):
        commit = []
        for change in message["change"]:
            table, keys, names = change["table"], change.get("oldkeys", {}), change.get("columnnames", [])
            types.update((table, *column) for column in zip(names, change.get("columntypes", [])))
            old = dict(zip(keys.get("keynames", []), keys.get("keyvalues", [])))
            commit.append(
                Change(change["kind"][0].upper(), table, old, dict(zip(names, change.get("columnvalues", []))))
            )
        yield commit


def wal2json_2(data, types):
    for message in parsed(data):
        if message["action"] == "B":
            commit = []
        elif message["action"] == "C":
            yield commit
        else:
            types.update((message["table"], own["name"], own["type"]) for own in message.get("columns", []))
            old, new = (
                {own["name"]: own["value"] for own in message.get(part, [])} for part in ("identity", "columns")
            )
            commit.append(Change(message["action"], message["table"], old, new))


def net_changes(commits):
    """For each commit that has an effect, the rows that it has removed and added. Also returns the rows at the end."""
    tables, changes = collections.defaultdict(list), []
    listed = lambda names: collections.Counter(
        (name, json.dumps(row, sort_keys=True)) for name in names for row in tables[name]
    )
    for commit in commits:
        names = {change.table for change in commit} - {"marks"}
        before = listed(names)
        for change in commit:
            rows, found = tables[change.table], {}
            if change.kind == "T":
                rows.clear()
            if change.kind in "UD":
                # wal2json leaves the NULLs out of an old row.
                fits = lambda row: all(
                    change.old.get(name) == row[name] for name in (row if change.table in KEYLESS else change.old)
                )
                found = next(filter(fits, rows), None)
                assert found, f"no row fits {change!r:.500}"
                rows.remove(found)
            if change.kind in "IU":
                rows.append(found | change.new)
        after = listed(names)
        if after != before:
            changes.append((before - after, after - before))
    return changes, tables


# The plugin, its options, and the parser of its output.
FORMS = {
    "pgoutput": ("pgoutput", ["proto_version=1", "publication_names=p"], pgoutput),
    "wal2json_1": ("wal2json", ["format-version=1"], wal2json_1),
    "wal2json_2": ("wal2json", ["format-version=2"], wal2json_2),
}


def recvlogical(server, slot, *options, user=None):
    return [pg_tool("pg_recvlogical"), "--dbname", server.conninfo(user=user), "--slot", slot, "--no-loop", *options]


def reading(server, slot, *options, form="pgoutput", user=None):
    """The command that writes a slot's changes to its output."""
    of_plugin = [f"--option={text}" for text in FORMS[form][1]]
    return recvlogical(server, slot, "--start", "--file=-", *of_plugin, *options, user=user)


def read_to_end(server, slot, form="pgoutput"):
    mark(server)
    end = server.value("SELECT pg_current_wal_lsn()::text")
    mark(server)
    done = subprocess.run(reading(server, slot, "--endpos", end, form=form), capture_output=True, timeout=600)
    assert done.returncode == 0, done.stderr
    return done.stdout


def decoders(trial):
    """Format 1 of wal2json has no TRUNCATE, so its slot is read before the first one."""
    servers = reference, node = trial.postgres(is_newer=False), trial.node()
    work, results = workload.create(*servers), collections.defaultdict(list)
    for server in servers:
        # Recent releases of PostgreSQL load only the plugins that this setting lists.
        if server.sql("SELECT 1 FROM pg_settings WHERE name = 'output_plugin_libraries'"):
            server.sql("ALTER SYSTEM SET output_plugin_libraries = pgoutput, wal2json", "SELECT pg_reload_conf()")
        server.sql(f"CREATE PUBLICATION p FOR TABLE marks, {', '.join(work.tables)}")
        for slot, (plugin, _, _) in FORMS.items():
            subprocess.run(recvlogical(server, slot, "--create-slot", "--plugin", plugin), check=True)
    transactions = [work.transaction(trial.random) for _ in range(trial.size(300, 3000))]
    first = [FIRST_ROWS, *work.every_value(0), *(text for text in transactions[::2] if "TRUNCATE" not in text)]
    for statements, forms in [(first, ["wal2json_1"]), (transactions[1::2], ["pgoutput", "wal2json_2"])]:
        for server in servers:
            server.sql(*statements, prepare_threshold=None)
            for form in forms:
                types = set()
                results[form].append((*net_changes(FORMS[form][2](read_to_end(server, form, form), types)), types))
    for form, ((expected, _, declared), (found, _, types)) in results.items():
        for at, (theirs, ours) in enumerate(zip(expected, found)):
            assert ours == theirs, f"{form}, commit {at}: {ours!r:.2000}\ninstead of {theirs!r:.2000}"
        assert len(found) == len(expected) > 50, (form, len(found), len(expected))
        assert types == declared, f"{form} declares {types - declared} instead of {declared - types}"
    model = results["pgoutput"][1][1]
    for table in work.tables:
        with node.connect() as connection:
            stored = connection.execute(f"TABLE {table}").pgresult
            rows = [[stored.get_value(row, at) for at in range(stored.nfields)] for row in range(stored.ntuples)]
        decoded = [
            [text if text is None else text.encode() for text in row.values()] for row in model[table.strip('"')]
        ]
        assert sorted(map(repr, rows)) == sorted(map(repr, decoded)), f"the changes do not add up to {table}"
    return ", ".join(f"{len(both[0][0])} commits with {form}" for form, both in results.items())
