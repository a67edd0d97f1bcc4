"""The REST catalog, judged by PyIceberg: what each role sees, and tables whose definitions change between refreshes."""

import contextlib
import threading

import psycopg
from pyiceberg.exceptions import ForbiddenError, NoSuchNamespaceError, NoSuchTableError

from buckets.trial import refusal, wait

from .readers import duck, pyiceberg


def refresh(connection):
    return connection.execute("REFRESH ICEBERG").fetchone()[0]


def rows_at(table, tag=None):
    """The rows of an Iceberg table as dictionaries, in the order of their ids."""
    scan = table.scan(snapshot_id=tag and table.snapshot_by_name(tag).snapshot_id)
    return sorted(scan.to_arrow().to_pylist(), key=lambda row: row["id"])


def raises(error, call, *arguments):
    try:
        call(*arguments)
    except error:
        return True
    return False


def rights(lake):
    """A role sees exactly the tables that it may read whole."""
    owner = lake.session()
    owner.execute("""
        CREATE SCHEMA closed; CREATE ROLE ada LOGIN;
        CREATE TABLE granted (id int, a text); GRANT SELECT ON granted TO ada;
        CREATE TABLE denied (id int, a text);
        CREATE TABLE all_columns (id int, a text); GRANT SELECT (id, a) ON all_columns TO ada;
        CREATE TABLE one_column (id int, a text); GRANT SELECT (id) ON one_column TO ada;
        CREATE TABLE closed.inside (id int, a text); GRANT SELECT ON closed.inside TO ada;
        CREATE TABLE policed (id int, a text); GRANT SELECT ON policed TO ada;
        ALTER TABLE policed ENABLE ROW LEVEL SECURITY; CREATE POLICY everybody ON policed USING (true);
        CREATE TABLE masked (id int, a text); GRANT SELECT ON masked TO ada;
        ALTER TABLE masked ALTER a SET MASK (NULL);
        CREATE TABLE unpublished (id int, a text); GRANT SELECT ON unpublished TO ada""")
    tables = ["granted", "denied", "all_columns", "one_column", "closed.inside", "policed", "masked"]
    for table in tables:
        owner.execute(f"ALTER TABLE {table} SET (iceberg = on); INSERT INTO {table} VALUES (1, 'a')")
    refresh(owner)
    [token] = owner.execute("CREATE TOKEN plain FOR ada VALID FOR '1 hour'").fetchone()
    catalog, names = pyiceberg(lake, token=token), {table.split(".")[-1] for table in tables} | {"unpublished"}

    def check(wanted):
        assert catalog.list_namespaces() == [("nodedb",)] * bool(wanted)
        if wanted:
            assert {name for _, name in catalog.list_tables("nodedb")} == wanted
        else:
            assert raises(NoSuchNamespaceError, catalog.list_tables, "nodedb")
        for name in names:
            assert catalog.table_exists(f"nodedb.{name}") == (name in wanted), name
            assert raises(NoSuchTableError, catalog.load_table, f"nodedb.{name}") != (name in wanted), name

    seen = {"granted", "all_columns"}
    check(seen)
    for statement, name in [
        ("GRANT USAGE ON SCHEMA closed TO ada", "inside"),
        ("GRANT UNMASK ON masked TO ada", "masked"),
        ("ALTER ROLE ada BYPASSRLS", "policed"),
        ("ALTER TABLE all_columns ADD b int", "all_columns"),
        ("ALTER TABLE granted RESET (iceberg)", "granted"),
    ]:
        owner.execute(statement)
        seen ^= {name}
        check(seen)
    assert raises(ForbiddenError, catalog.drop_table, "nodedb.masked")
    assert raises(ForbiddenError, catalog.create_namespace, "other")
    [restricted] = owner.execute("CREATE TOKEN page FOR ada VALID FOR '1 hour' RESTRICTED").fetchone()
    assert raises(ForbiddenError, pyiceberg, lake, None, restricted)
    owner.execute("REVOKE CONNECT ON DATABASE nodedb FROM PUBLIC")
    check(set())


# Each step, and whether the snapshots before it stay listed.
STEPS = [
    ("INSERT INTO t VALUES (3, 'c', 3, 'sad'), (103, 'd', 4, 'ok')", True),
    ("ALTER TABLE t RENAME a TO label", True),
    ("ALTER TABLE t ADD later int", True),
    ("ALTER TABLE t ADD filled int DEFAULT 7", True),
    ("ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'", True),
    ("ALTER TABLE t DROP mood", True),
    ("ALTER TABLE low SET TABLESPACE lake", True),
    ("ALTER TABLE t DROP label, ADD label int", True),
    ("ALTER TABLE t ADD other text DEFAULT 'x'", True),
    ("ALTER TABLE t RENAME later TO soon; ALTER TABLE t RENAME filled TO later", True),
    (
        """CREATE TABLE far (other text, label int, later int, soon int, n int, id int NOT NULL);
        INSERT INTO far VALUES ('y', 1, 2, 3, 4, 200); ALTER TABLE far SET TABLESPACE lake;
        ALTER TABLE t ATTACH PARTITION far FOR VALUES FROM (200) TO (300)""",
        True,
    ),
    ("ALTER TABLE t ALTER n TYPE text USING 'n' || n", False),
    ("UPDATE high SET n = 'new'", True),
    ("ALTER TABLE low SET TABLESPACE pg_default", True),
    ("ALTER TABLE t DETACH PARTITION far", True),
    ("TRUNCATE high", True),
    ("DELETE FROM t", True),
]


def evolution(lake):
    """After each change, the new snapshot has the rows of SQL, and the earlier ones still have theirs."""
    owner = lake.session()
    owner.execute("""
        CREATE TYPE mood AS ENUM ('sad', 'ok');
        CREATE TABLE t (id int PRIMARY KEY, a text, n int, mood mood) PARTITION BY RANGE (id) WITH (iceberg = on);
        CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (100);
        CREATE TABLE high PARTITION OF t FOR VALUES FROM (100) TO (200);
        INSERT INTO t VALUES (1, 'a', 1, 'sad'), (101, 'b', 2, NULL)""")
    catalog, model = pyiceberg(lake), {}
    for statement, keeps_snapshots in [("SELECT", True), *STEPS]:
        owner.execute(statement)
        if not keeps_snapshots:
            model.clear()
        cursor = owner.cursor(row_factory=psycopg.rows.dict_row)
        rows = model[refresh(owner)] = cursor.execute("SELECT * FROM t ORDER BY id", prepare=False).fetchall()
        table = catalog.load_table("nodedb.t")
        assert rows_at(table) == rows, statement
        assert set(table.refs()) == {"main", *model}, statement
        assert {tag: rows_at(table, tag) for tag in model} == model, statement
        for row in rows:
            assert table.scan(row_filter=f"id = {row['id']}").to_arrow().to_pylist() == [row], statement
        with contextlib.closing(duck(lake)) as other:
            found = other.execute("SELECT * FROM ndb.nodedb.t ORDER BY id").fetchall()
        assert found == [tuple(row.values()) for row in rows], statement


def table_kinds(lake):
    """Tables of each engine are published, also by a schedule. Rows that expire leave without a commit."""
    owner = lake.session()
    owner.execute("""
        CREATE TABLE columnar (id int PRIMARY KEY) WITH (engine = columnar, iceberg = on);
        CREATE TABLE series (id int, time timestamptz DEFAULT now()) WITH (engine = timeseries, iceberg = on);
        CREATE TABLE kv (id int PRIMARY KEY, expires_at timestamptz) WITH (engine = kv, iceberg = on);
        CREATE COLLECTION documents (id int PRIMARY KEY) WITH (engine = document, iceberg = on);
        CREATE TABLE versioned (id int PRIMARY KEY) WITH SYSTEM VERSIONING WITH (iceberg = on);
        CREATE TABLE copied WITH (iceberg = on) AS SELECT 1 AS id""")
    owner.execute("CREATE MATERIALIZED VIEW kept WITH (incremental, iceberg) AS SELECT id FROM copied GROUP BY id")
    for table in ["columnar", "series", "kv", "versioned"]:
        owner.execute(f"INSERT INTO {table} (id) VALUES (1)")
    owner.execute("INSERT INTO documents (id, color) VALUES (1, 'red')")
    owner.execute("INSERT INTO kv VALUES (2, now() + '2 s')")
    owner.execute("CREATE SCHEDULE publish EVERY '1 second' AS REFRESH ICEBERG")
    catalog = pyiceberg(lake)
    wait("a refresh", lambda: catalog.list_tables("nodedb"))
    wait("the expiry", lambda: len(rows_at(catalog.load_table("nodedb.kv"))) == 1)
    found = {name[1]: rows_at(catalog.load_table(name)) for name in catalog.list_tables("nodedb")}
    assert len(found) == 7 and all([row["id"] for row in rows] == [1] for rows in found.values()), found
    assert found["documents"] == [{"id": 1, "document": '{"color": "red"}'}], found


def races(lake):
    """Each tag has the same total, while transactions move rows between tables and change the tables' definitions."""
    owner, is_over, failures = lake.session(keep="0"), threading.Event(), []
    owner.execute("""
        CREATE TABLE a (id int PRIMARY KEY, n bigint) WITH (iceberg = on);
        CREATE TABLE b (id int PRIMARY KEY, n bigint) PARTITION BY LIST (id) WITH (iceberg = on);
        CREATE TABLE hot PARTITION OF b FOR VALUES IN (1); CREATE TABLE moved PARTITION OF b FOR VALUES IN (2);
        INSERT INTO a VALUES (1, 0); INSERT INTO b VALUES (1, 0), (2, 1000)""")

    def repeat(connection, *statements):
        while not is_over.is_set():
            for statement in statements:
                failures.extend({refusal(connection, statement)} - {None, "40001", "40P01"})
                is_over.wait(0.02 if len(statements) > 1 else 0)

    transfer = "UPDATE a SET n = n + 1; UPDATE hot SET n = n - 1"
    moves = [f"ALTER TABLE moved SET TABLESPACE {name}" for name in ("lake", "pg_default")]
    attach = """CREATE TABLE extra (id int PRIMARY KEY, n bigint); INSERT INTO extra VALUES (3, 50);
        ALTER TABLE b ATTACH PARTITION extra FOR VALUES IN (3); UPDATE a SET n = n - 50"""
    changes = [attach, "DROP TABLE extra; UPDATE a SET n = n + 50", "ALTER TABLE a ADD x int", "ALTER TABLE a DROP x"]
    work = [[transfer], moves + changes, ["REFRESH ICEBERG", "VACUUM"]]
    threads = [threading.Thread(target=repeat, args=[lake.connect(), *own]) for own in work]
    lake.stack.callback(is_over.set)
    for thread in threads:
        thread.start()
    tags = [refresh(owner) for _ in range(20 if lake.options.short else 100)]
    is_over.set()
    for thread in threads:
        thread.join()
    assert not failures, failures
    tables = [pyiceberg(lake).load_table(f"nodedb.{name}") for name in "ab"]
    assert set(tables[0].refs()) == set(tables[1].refs()) >= set(tags)
    for tag in set(tables[0].refs()) - {"main"}:
        assert sum(row["n"] for table in tables for row in rows_at(table, tag)) == 1000, tag
    return f"{len(tables[0].snapshots())} tags"
