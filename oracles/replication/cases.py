"""Small cases that a random workload does not reach: schema changes inside a commit, tables that differ between both
sides, and races of the first copy. PostgreSQL on both sides passes each of them."""

import contextlib
import dataclasses

import psycopg

from buckets.trial import wait

from .trial import MARKS, catch_up

KEYED = "CREATE TABLE t (id int PRIMARY KEY, v text)"
KEYLESS = "CREATE TABLE t (id int, v text); ALTER TABLE t REPLICA IDENTITY FULL"
UNIQUE = f"{KEYED}; CREATE UNIQUE INDEX u ON t (v)"
PARTITIONED = f"""{KEYED} PARTITION BY RANGE (id);
    CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (10); CREATE TABLE high PARTITION OF t DEFAULT"""
FILL = "INSERT INTO t (id, v) SELECT g, 'v' || g FROM generate_series(1, 20) g"
SWAP = "ALTER TABLE t RENAME TO old; ALTER TABLE u RENAME TO t"
VIA_ROOT = "TABLE t, marks WITH (publish_via_partition_root)"


@dataclasses.dataclass
class Case:
    """`commit` runs after the copy. Then `query` on the publisher must give what `local_query` does on the subscriber."""

    schema: str
    commit: str
    local_schema: str = None
    published: str = "ALL TABLES"
    local_write: str = "SELECT"
    query: str = "SELECT id::int, v FROM t"
    local_query: str = None


CASES = {
    "detached": Case(
        PARTITIONED,
        "INSERT INTO t VALUES (0, 'last'); DELETE FROM t WHERE id = 1; ALTER TABLE t DETACH PARTITION low",
        KEYED,
        VIA_ROOT,
        query="TABLE t UNION ALL TABLE low",
        local_query="TABLE t",
    ),
    "written after it is detached": Case(
        PARTITIONED,
        "ALTER TABLE t DETACH PARTITION low; INSERT INTO low VALUES (500, 'private'); ALTER TABLE low ADD w int",
        KEYED,
        VIA_ROOT,
        query="TABLE t UNION ALL SELECT id, v FROM low WHERE id < 500",
        local_query="TABLE t",
    ),
    "detached and truncated": Case(
        PARTITIONED, "INSERT INTO t VALUES (0, 'last'); ALTER TABLE t DETACH PARTITION low; TRUNCATE t", KEYED, VIA_ROOT
    ),
    "truncated and detached": Case(
        PARTITIONED,
        "TRUNCATE t; INSERT INTO t VALUES (0, 'last'); ALTER TABLE t DETACH PARTITION low; ALTER TABLE low RENAME v TO w",
        KEYED,
        VIA_ROOT,
        query="TABLE low",
        local_query="TABLE t",
    ),
    "written after a swap": Case(
        f"{KEYED}; CREATE TABLE u (LIKE t INCLUDING ALL)",
        f"{SWAP}; INSERT INTO t VALUES (0, 'new')",
        query="TABLE t UNION ALL TABLE old",
        local_query="TABLE t",
    ),
    "staged and swapped": Case(
        f"{KEYED}; CREATE TABLE u (LIKE t INCLUDING ALL)",
        f"TRUNCATE u; INSERT INTO u VALUES (0, 'new'); {SWAP}",
        query="SELECT 'u', * FROM t UNION ALL SELECT 't', * FROM old",
        local_query="SELECT 'u', * FROM u UNION ALL SELECT 't', * FROM t",
    ),
    "written after a column is dropped": Case(
        KEYLESS,
        "ALTER TABLE t DROP v; INSERT INTO t VALUES (0)",
        local_write="ALTER TABLE t DROP v",
        query="TABLE t",
    ),
    "written after it is withdrawn": Case(
        KEYED,
        "ALTER PUBLICATION p DROP TABLE t; INSERT INTO t VALUES (0, 'private')",
        published="TABLE t, marks",
        query="SELECT * FROM t WHERE id > 0",
        local_query="TABLE t",
    ),
    "dropped and truncated": Case(
        PARTITIONED, "INSERT INTO t VALUES (0, 'last'); DROP TABLE low; TRUNCATE t", KEYED, VIA_ROOT
    ),
    "dropped column": Case(KEYLESS, "DELETE FROM t WHERE id = 9; ALTER TABLE t DROP v", query="SELECT id FROM t"),
    "new identity": Case(
        KEYED,
        """ALTER TABLE t ADD k int; UPDATE t SET k = -id; ALTER TABLE t ALTER k SET NOT NULL;
        CREATE UNIQUE INDEX u ON t (k); ALTER TABLE t REPLICA IDENTITY USING INDEX u""",
        f"{KEYED}; ALTER TABLE t ADD k int",
        query="TABLE t",
    ),
    "dropped index": Case(UNIQUE, "UPDATE t SET v = '-' || v; UPDATE t SET v = 'v' || 21 - id; DROP INDEX u"),
    "replaced table": Case(
        KEYLESS,
        "CREATE TABLE newer (LIKE t); INSERT INTO newer TABLE t; DROP TABLE t; ALTER TABLE newer RENAME TO t",
        f"{KEYLESS}; CREATE TABLE newer (LIKE t)",
    ),
    "rotated table": Case(
        KEYED,
        "INSERT INTO t VALUES (0, 'last'); ALTER TABLE t RENAME TO old; CREATE TABLE t (LIKE old)",
        query="TABLE old",
        local_query="TABLE t",
    ),
    "swapped on both sides": Case(
        f"{KEYED}; CREATE TABLE u (LIKE t INCLUDING ALL)", f"{SWAP}; COMMIT; {FILL}", local_write=SWAP
    ),
    "narrowed filter": Case(
        KEYED,
        "DELETE FROM t WHERE id = 9; ALTER PUBLICATION p SET TABLE t WHERE (id > 10), marks",
        published="TABLE t, marks",
    ),
    "filtered column dropped": Case(
        f"{KEYLESS}; ALTER TABLE t ADD w int DEFAULT 1",
        "INSERT INTO t VALUES (0, 'last'); ALTER PUBLICATION p DROP TABLE t; ALTER TABLE t DROP w",
        published="TABLE t WHERE (w > 0), marks",
    ),
    "renamed schema": Case(
        KEYED,
        "ALTER SCHEMA public RENAME TO other; COMMIT; ALTER SCHEMA other RENAME TO public; COMMIT; DELETE FROM t",
        published="TABLES IN SCHEMA public",
    ),
    "local column": Case(
        UNIQUE,
        "UPDATE t SET v = upper(v)",
        f"{UNIQUE}; ALTER TABLE t ADD note text",
        local_write="UPDATE t SET note = 'local'",
        query="SELECT id, v, 'local' FROM t",
        local_query="TABLE t",
    ),
    "rounded key": Case(
        KEYED.replace("int", "numeric"),
        "INSERT INTO t VALUES (30.123, 'a'); COMMIT; UPDATE t SET v = 'b'",
        KEYED.replace("int", "numeric(9, 2)"),
    ),
    "identity of the root": Case(
        f"{PARTITIONED}; ALTER TABLE t REPLICA IDENTITY FULL", "UPDATE t SET v = 'x'", KEYED, VIA_ROOT
    ),
    "deferred and truncated": Case(
        f"{KEYED}; ALTER TABLE t ADD UNIQUE (v) DEFERRABLE",
        "INSERT INTO t VALUES (0, 'x'); TRUNCATE t; INSERT INTO t VALUES (0, 'y')",
    ),
}


def run(name, case, publisher, subscriber):
    for server in (publisher, subscriber):
        server.sql("DROP SCHEMA public CASCADE; CREATE SCHEMA public", MARKS)
    publisher.sql(case.schema, FILL, f"CREATE PUBLICATION p FOR {case.published}")
    subscribe = f"CREATE SUBSCRIPTION s CONNECTION '{publisher.conninfo()}' PUBLICATION p"
    subscriber.sql(case.local_schema or case.schema, subscribe)
    subscriber.wait_for_copy()
    subscriber.sql(case.local_write)
    publisher.sql(case.commit)
    catch_up(publisher, subscriber)
    found, expected = subscriber.sql(case.local_query or case.query), publisher.sql(case.query)
    assert sorted(found) == sorted(expected), f"{name}: {found} instead of {expected}"
    subscriber.sql("DROP SUBSCRIPTION s")
    publisher.sql("DROP PUBLICATION p")


# Commits whose writes to one table would need two names.
UNREPLICABLE = [
    (f"{KEYED}; CREATE TABLE u (LIKE t)", f"INSERT INTO u TABLE t; {SWAP}; INSERT INTO t VALUES (0, 'x')"),
    (KEYED, "DELETE FROM t WHERE id = 1; ALTER TABLE t RENAME TO old; DELETE FROM old; CREATE TABLE t (LIKE old)"),
    (PARTITIONED, "UPDATE t SET v = 'x'; ALTER TABLE t DETACH PARTITION low; DELETE FROM low"),
]


def refuse(schema, commit, node):
    node.sql("DROP SCHEMA public CASCADE; CREATE SCHEMA public", MARKS, schema, FILL)
    node.sql(f"CREATE PUBLICATION p FOR {VIA_ROOT}", "SELECT pg_create_logical_replication_slot('r', 'pgoutput')")
    with contextlib.suppress(psycopg.errors.FeatureNotSupported):
        node.sql(commit)
        raise AssertionError(f"accepted: {commit}")
    assert node.sql("SELECT count(*) FROM t WHERE v = 'v' || id") == [(20,)], commit
    node.sql("SELECT pg_drop_replication_slot('r')", commit, "DROP PUBLICATION p")


def cases(trial):
    """Each case in both directions."""
    servers = [trial.postgres(), trial.node()]
    for name, case in CASES.items():
        run(name, case, *servers)
        run(name, case, *reversed(servers))
    for schema, commit in UNREPLICABLE:
        refuse(schema, commit, servers[1])


INDEX = """
CREATE FUNCTION trap() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN RETURN 0; END $$;
CREATE INDEX ON t (v) WHERE length(v) > trap()
"""
TRAP = """
CREATE OR REPLACE FUNCTION trap() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
    IF current_setting('application_name') = 's' THEN RAISE 'the trap has run'; END IF;
    RETURN 0;
END $$
"""


def altered_before_copy(trial):
    """A table is rewritten, or replaced by a view, between the snapshot of its copy and its lock."""
    source, node = trial.postgres(), trial.node()
    # Planning any query on the table would call the function too.
    source.sql(KEYED, FILL, INDEX, TRAP, "CREATE PUBLICATION p FOR TABLE t")
    node.sql(KEYED)
    replace = "ALTER TABLE t RENAME TO old; CREATE VIEW t AS SELECT public.trap() AS id, v FROM old"
    for change in ["ALTER TABLE t ALTER id TYPE bigint", replace]:
        node.sql(f"CREATE SUBSCRIPTION s CONNECTION '{source.conninfo()}' PUBLICATION p WITH (enabled = false)")
        with source.connect() as first, source.connect() as second, source.connect() as third:
            # A new slot waits for two generations of transactions. One of the third is not in its snapshot.
            first.execute("BEGIN; SELECT txid_current()")
            node.sql("ALTER SUBSCRIPTION s ENABLE")
            steps = [(first, second, "SELECT txid_current()"), (second, third, change), (third, first, "SELECT")]
            for older, newer, statement in steps:
                blocks = f"{older.info.backend_pid} = ANY (pg_blocking_pids(pid))"
                source.until("a wait", f"SELECT count(*) > 0 FROM pg_locks WHERE NOT granted AND {blocks}")
                newer.execute(f"BEGIN; {statement}")
                older.execute("COMMIT")
        if change == replace:
            wait("the stop", node.stop_reason)
            assert "trap has run" not in node.output(0)
        else:
            node.wait_for_copy()
            assert node.rows("t") == source.rows("t")
        node.sql("DROP SUBSCRIPTION s", "TRUNCATE t")
