"""What must hold at the end of a round."""

import difflib
import os
import re
import shutil
import subprocess
import types
from collections.abc import Callable
from dataclasses import dataclass

from . import (
    attacks,
    cold,
    consumers,
    embeddings,
    end_users,
    escalations,
    firings,
    graphs,
    masks,
    peers,
    queries,
    replicas,
    topics,
    versions,
    writes,
)
from .connection import GUEST, OWNER, SUPERUSER, Connection, Difference, literal
from .draw import Statement
from .live import Subscriber
from .node import PASSWORD, ROLES, ConnectedServer
from .reprints import reprinted_dump
from .statements import attempt

RELATIONS = (
    "FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace {} "
    "WHERE n.nspname NOT IN ('pg_catalog', 'information_schema', 'vault') AND c.relpersistence = 'p'"
)
ATTRIBUTES = RELATIONS.format("JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped")
CONSTRAINTS = RELATIONS.format("JOIN pg_constraint k ON k.conrelid = c.oid")
# What a copy of the database must have in its catalog.
CATALOG = [
    "SELECT n.nspname, c.relname, c.relkind, c.reloptions::text, pg_get_userbyid(c.relowner), "
    # A list with the owner alone means the same as none.
    "CASE WHEN cardinality(c.relacl) > 1 THEN c.relacl::text END, "
    "c.relrowsecurity, c.relforcerowsecurity " + RELATIONS.format(""),
    "SELECT c.relname, a.attname, format_type(a.atttypid, a.atttypmod), a.attnotnull, a.attidentity, a.attgenerated, "
    "a.attacl::text, col_description(c.oid, a.attnum) " + ATTRIBUTES + " AND c.relkind <> 'i'",
    "SELECT table_name, column_name, column_default FROM information_schema.columns WHERE column_default IS NOT NULL",
    "SELECT c.relname, k.conname, pg_get_constraintdef(k.oid) " + CONSTRAINTS,
    "SELECT indexdef FROM pg_indexes",
    "SELECT * FROM pg_policies",
    "SELECT pg_get_triggerdef(oid), tgenabled FROM pg_trigger",
    "SELECT pg_get_functiondef(oid), pg_get_userbyid(proowner), has_function_privilege('public', oid, 'EXECUTE'), "
    f"has_function_privilege('{GUEST}', oid, 'EXECUTE') FROM pg_proc WHERE pronamespace <> 11 AND prokind <> 'a'",
    "SELECT aggfnoid::text, aggtransfn::text, aggfinalfn::text, agginitval FROM pg_aggregate "
    "JOIN pg_proc p ON p.oid = aggfnoid WHERE pronamespace <> 11",
    "SELECT collname, colliculocale, collisdeterministic FROM pg_collation WHERE collnamespace <> 11",
    "SELECT table_name, column_name, collation_name FROM information_schema.columns WHERE collation_name LIKE '% %'",
    "SELECT pg_get_statisticsobjdef(oid) FROM pg_statistic_ext",
    "SELECT enumtypid::regtype::text, enumlabel, enumsortorder FROM pg_enum",
    "SELECT typname, typnotnull, typdefault, pg_get_constraintdef(k.oid) "
    "FROM pg_type t LEFT JOIN pg_constraint k ON contypid = t.oid WHERE typtype = 'd'",
    "SHOW WEBHOOKS WITH SECRETS",
    "SELECT kind, name, owner FROM ndb_consumers WHERE kind IN ('trigger', 'webhook')",
    "SELECT extname FROM pg_extension",
    "SELECT name, collection, retention_bytes FROM ndb_streams",
    *topics.CATALOG,
    *graphs.CATALOG,
    *embeddings.CATALOG,
    *replicas.CATALOG,
    *peers.CATALOG,
    *masks.CATALOG,
    *end_users.CATALOG,
    *versions.CATALOG,
]


def agree(what, sql, expected, found):
    if expected.outcome() != found.outcome():
        raise Difference(f"{sql}\n  expected: {expected}\n  {what}: {found}")


def reads(round_):
    """Each table and view as the superuser and as the guest."""
    relations = round_.schema.tables + round_.schema.views
    everything = [(relation.select(), SUPERUSER) for relation in relations]
    return everything + [(r.select(columns), GUEST) for r in relations if (columns := round_.draw.columns(r))]


def samples(round_, makers):
    return [statement for make in makers if (statement := attempt(round_.draw, make))]


def same_as_postgres(round_):
    for sql, role in reads(round_):
        round_.compare(Statement(sql), role)


def same_by_shard_columns(node):
    """A lookup of each value in the `shard_by` columns misses a row that is on the wrong shard."""
    tables = "SELECT oid::regclass::text, substr(o, 10) FROM pg_class, unnest(reloptions) o WHERE o LIKE 'shard_by=%'"
    for table, columns in node.must(tables):
        known = f"FROM {table} WHERE num_nulls({columns}) = 0"
        for count, *values in node.must(f"SELECT count(*), {columns} {known} GROUP BY {columns} LIMIT 8"):
            sql = f"SELECT count(*) FROM {table} WHERE ({columns}) = ({', '.join(map(literal, values))})"
            if node.must(sql)[0][0] != count:
                raise Difference(f"{sql}\n  does not find {count} rows")


def same_without_indexes(round_):
    node = round_.node.connection
    same_by_shard_columns(node)
    # It rewrites rows and indexes in place, so the checks below also judge its result.
    node.must("VACUUM FULL")
    for table in round_.schema.tables:
        if problems := node.must(f"CHECK COLLECTION {table.sql}"):
            raise Difference(f"CHECK COLLECTION {table.sql} finds {problems}")
    # A text search needs its index. PostgreSQL is its oracle.
    indexes = [t.beside(i.name) for t in round_.schema.tables for i in t.indexes if i.method != "fulltext"]
    answers = [(query.sql, round_.compare(query, SUPERUSER)) for query in samples(round_, queries.QUERIES)]
    if indexes:
        node.must(f"BEGIN; DROP INDEX {', '.join(indexes)} CASCADE")
        for sql, answer in answers:
            if not answer.code:
                agree("without indexes", sql, answer, node.run(sql))
        node.end("ROLLBACK")


def same_from_streams(round_):
    round_.follow_streams()


def same_in_incremental_views(round_):
    """Each has the rows of its query, unless it could not be created any more, as under a policy with a subquery."""
    node = round_.node.connection
    views = """SELECT k.id, c.oid::regclass::text, pg_get_viewdef(c.oid), k.owner FROM ndb_consumers k, pg_class c, pg_namespace n
        WHERE k.kind = 'view' AND n.oid = c.relnamespace
        AND k.name = CASE n.nspname WHEN 'public' THEN '' ELSE n.nspname || '.' END || c.relname"""
    for number, name, query, owner in node.must(views):
        node.must("BEGIN")
        twin = node.run(f"CREATE MATERIALIZED VIEW twin WITH (incremental) AS {query.rstrip(';')} WITH NO DATA", owner)
        node.end("ROLLBACK")
        if twin.code:
            continue
        node.must(f"WAIT FOR CONSUMER {number}")
        agree("the incremental view", query, node.run(query, owner), node.run(f"SELECT * FROM {name}"))


class Fingerprint:
    """What a server answers, and which writes it accepts. A copy of the server must do the same."""

    def __init__(self, round_):
        self._schema = round_.schema
        self._reads = [(sql, SUPERUSER) for sql in CATALOG] + reads(round_)
        self._reads += [(query.sql, SUPERUSER) for query in samples(round_, queries.QUERIES)]
        self._reads += [(f"CHECK COLLECTION {table.sql}", SUPERUSER) for table in round_.schema.tables]
        self._reads += [(sql, SUPERUSER) for sql in round_.past.reads()]
        self._writes = [write.sql for write in samples(round_, [writes.insert, writes.update, writes.delete] * 2)]
        self._sequences = [f"SELECT last_value FROM {sequence.sql}" for sequence in round_.schema.sequences]
        self._answers = list(self._ask(round_.node.connection))
        self._positions = self._read_positions(round_.node.connection)

    def _ask(self, connection):
        for sql, role in self._reads:
            yield sql, connection.run(sql, role)
        for sql in self._writes:
            connection.must("BEGIN")
            answer = connection.run(sql)
            if self._schema.triggers and not answer.code:
                answer.rows += firings.take(connection, self._schema).items()
            yield sql, answer
            connection.end("ROLLBACK")

    def _read_positions(self, connection):
        return [int(connection.must(sql)[0][0]) for sql in self._sequences]

    def check(self, what, node, is_all_local=False):
        for (sql, expected), (_, found) in zip(self._answers, self._ask(node.connection), strict=True):
            if not (is_all_local and cold.is_refusal(expected)):
                agree(what, sql, expected, found)
        # A sequence may skip values, but never repeats one.
        for sql, expected, found in zip(self._sequences, self._positions, self._read_positions(node.connection)):
            if found < expected:
                raise Difference(f"{sql}\n  expected: at least {expected}\n  {what}: {found}")


def same_after_dump(round_):
    node, file = round_.node, f"{round_.node.directory}.sql"
    fingerprint = round_.fingerprint()
    if error := node.command("dump", file, "--allow-incomplete", "--url", node.url()):
        raise Difference(f"ndb dump fails: {error}")
    with ConnectedServer(node.ndb, f"{node.directory}-loaded", round_.draw.randint(1, 3)) as copy:
        copy.connection.must(ROLES)
        if error := node.command("load", file, "--url", copy.url()):
            with open(file) as dump:
                raise Difference(f"ndb load fails: {error}\n{dump.read()}")
        fingerprint.check("after dump and load", copy, is_all_local=True)
    os.remove(file)


def pg_dump(node):
    environment = os.environ | {"PGOPTIONS": "-c allow_incomplete_dump=on"}
    done = subprocess.run(["pg_dump", node.url()], env=environment, capture_output=True, text=True, timeout=300)
    if done.returncode:
        raise Difference(f"pg_dump fails: {done.stderr}")
    return done.stdout


def comparable(dump):
    """The lines of a dump without psql's random keys.

    An index with an expression or a condition rewrites its table. That changes the order of rows if the table has no key,
    as the guide on databases says, so such rows are sorted.
    """

    def ordered(copy):
        table = re.escape(copy["table"])
        has_key = re.search(rf"^ALTER TABLE ONLY {table}\n +ADD CONSTRAINT .* PRIMARY KEY", dump, re.M)
        is_rewritten = re.search(rf"^CREATE .*INDEX .* ON {table} USING \w+ \(.*(\(| WHERE )", dump, re.M)
        return (
            copy["head"] + "".join(sorted(copy["rows"].splitlines(True))) if is_rewritten and not has_key else copy[0]
        )

    dump = re.sub(
        r"^(?P<head>COPY (?P<table>.*?) \(.*\) FROM stdin;\n)(?P<rows>(?:(?!\\\.$).*\n)*)", ordered, dump, flags=re.M
    )
    return [line for line in dump.split("\n") if not line.startswith(("\\restrict", "\\unrestrict"))]


def same_after_pg_dump(round_):
    node = round_.node
    # pg_dump leaves property graphs out, and so cannot restore the views over them.
    for (graph,) in node.connection.must("SELECT format('%I.%I', schema_name, name) FROM ndb_property_graphs"):
        node.connection.must(f"DROP PROPERTY GRAPH {graph} CASCADE")
    dump = pg_dump(node)
    with ConnectedServer(node.ndb, f"{node.directory}-piped", round_.draw.randint(1, 3)) as copy:
        copy.connection.must(ROLES)
        done = subprocess.run(
            ["psql", "-qXv", "ON_ERROR_STOP=1", copy.url()], input=dump, capture_output=True, text=True, timeout=300
        )
        if done.returncode:
            raise Difference(f"psql cannot restore what pg_dump wrote: {done.stderr}\n{dump}")
        expected, found = comparable(reprinted_dump(dump)), comparable(pg_dump(copy))
        if changed := list(difflib.unified_diff(expected, found, lineterm="")):
            raise Difference("the restored database gives another pg_dump:\n" + "\n".join(changed))
        for table in round_.schema.tables:
            # It also leaves out the undeclared fields of documents.
            if declared := [column for column in table.columns if not column.is_field]:
                sql = table.select(declared)
                agree("after pg_dump and psql", sql, node.connection.run(sql), copy.connection.run(sql))


def same_after_restore(round_):
    node, restored = round_.node, f"{round_.node.directory}-restored"
    fingerprint = round_.fingerprint()
    round_.back_up()
    if error := node.command("restore", round_.backup, "--data-dir", restored, *node.restore_options):
        raise Difference(f"ndb restore fails: {error}")
    shutil.rmtree(round_.backup)
    with ConnectedServer(node.ndb, restored, round_.draw.randint(1, 3), node.database) as copy:
        copy.connection.must("RESUME JOBS")
        fingerprint.check("after backup and restore", copy)


def same_in_fork(round_):
    source, fingerprint = round_.node.connection, round_.fingerprint()
    [(url, *_)] = source.must("CREATE FORK trial")
    fork = types.SimpleNamespace(connection=Connection(url.replace("//", f"//nodedb:{PASSWORD}@")))
    fingerprint.check("in a fork", fork)
    fork.connection.close()
    source.must("DROP FORK trial")


def same_after_kill(round_):
    node, fingerprint = round_.node, round_.fingerprint()
    # The kill interrupts a transaction, which must leave nothing behind.
    node.connection.must("BEGIN")
    for write in samples(round_, [writes.insert]):
        node.connection.run(write.sql)
    node.restart(round_.next_cores)
    fingerprint.check("after kill -9", node)
    round_.follow_streams()


def same_live(round_):
    subscribers = {role: Subscriber(round_.node, role) for role in (SUPERUSER, GUEST)}
    for sql, role in reads(round_) + [(query.sql, SUPERUSER) for query in samples(round_, queries.QUERIES)]:
        subscribers[role].subscribe(sql)
    for write in samples(round_, [writes.insert, writes.update, writes.delete] * 2):
        round_.log(write.sql, round_.node.connection.run(write.sql, OWNER).code)
    for subscriber in subscribers.values():
        subscriber.check()
        subscriber.close()


@dataclass
class Check:
    run: Callable
    # It starts a server or waits for one, so only some rounds run it.
    is_slow: bool = False


CHECKS = [
    Check(cold.move_most_out),
    Check(same_as_postgres),
    Check(same_without_indexes),
    Check(same_from_streams),
    Check(versions.same_in_the_past),
    Check(same_in_incremental_views),
    # The next checks write rows, copy the database, or add what a cold table cannot have.
    Check(cold.move_all_back),
    Check(consumers.check),
    Check(peers.drop),
    Check(end_users.check),
    Check(topics.same_from_topic),
    Check(topics.same_from_snapshot),
    Check(graphs.same_from_graph),
    Check(embeddings.create),
    Check(replicas.create),
    Check(peers.create),
    Check(cold.move_most_out),
    Check(attacks.attack),
    Check(escalations.escalate),
    Check(masks.create),
    Check(masks.check),
    Check(end_users.create, is_slow=True),
    Check(same_after_dump, is_slow=True),
    Check(same_after_restore, is_slow=True),
    Check(same_in_fork, is_slow=True),
    Check(same_after_kill, is_slow=True),
    # Last, because PostgreSQL does not get their changes.
    Check(same_live, is_slow=True),
    Check(same_after_pg_dump, is_slow=True),
    Check(cold.move_all_back),
    Check(replicas.check),
    Check(embeddings.check),
    Check(versions.same_in_portions),
    Check(peers.check, is_slow=True),
]
