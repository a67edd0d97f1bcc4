"""The rows of one subject do not stop an incremental view for the others."""

from testbed.server import Server

from .site import Site

TABLES = """
SET statement_timeout = '30s';
CREATE TABLE items (id int PRIMARY KEY, owner text DEFAULT auth.uid(), kind int DEFAULT 1, n int DEFAULT 1, x text DEFAULT '1');
CREATE TABLE kinds (id int PRIMARY KEY, price int); INSERT INTO kinds VALUES (1, 100000), (2, 1);
GRANT ALL ON items TO $role; GRANT RESTRICTED ACCESS ON items
"""
JOINED = "FROM items JOIN kinds ON kinds.id = kind"
LONG = "(SELECT string_agg(md5(g::text), '') FROM generate_series(1, 2000) g)"

# For each view: its query, an index, the column and the value with which eve makes it fail, and the SQLSTATE.
ISOLATED = {
    "product": (f"SELECT owner, sum(price * n) {JOINED} GROUP BY 1", None, "n", "100000", "22003"),
    "condition": (f"SELECT owner, count(*) {JOINED} WHERE x::int > 0 GROUP BY 1", None, "x", "'bad'", "22P02"),
    "cast_key": (f"SELECT owner, x::int, count(*) {JOINED} GROUP BY 1, 2", None, "x", "'bad'", "22P02"),
    "cast_join": ("SELECT owner, price FROM items, kinds WHERE kinds.id = x::int", None, "x", "'bad'", "22P02"),
    "ratio": ("SELECT owner, count(*) / sum(n) AS r FROM items GROUP BY 1", None, "n", "-1", "22012"),
    "object": ("SELECT owner, jsonb_object_agg(x, 1) FROM items GROUP BY 1", None, "x", "NULL", "22023"),
    "long_entry": ("SELECT owner, max(x) AS x FROM items GROUP BY 1", "INDEX ON long_entry (x)", "x", LONG, "54000"),
    "duplicate": (
        "SELECT owner, max(id) % 10 AS m FROM items GROUP BY 1",
        "UNIQUE INDEX ON duplicate (m)",
        "n",
        "1",
        "23505",
    ),
}


def letters(site, view):
    return [[letter[4], letter[6]] for letter in site.sql(f"SHOW DEAD LETTERS FOR {view}")]


def isolated(site):
    """Each kind of failure leaves one key stale and visible, until its row is deleted."""
    eve, ada = site.user("eve"), site.user("ada")
    for view, (query, index, column, value, code) in ISOLATED.items():
        site.sql("DELETE FROM items; INSERT INTO items (id, owner) VALUES (1, 'ada'), (2, 'eve')")
        site.sql(f"CREATE MATERIALIZED VIEW {view} WITH (incremental) AS {query}; {f'CREATE {index}' * bool(index)}")
        before = site.sql(f"SELECT * FROM {view} WHERE owner = 'eve'")
        site.sql(f"ALTER CONSUMER {view} PAUSE")
        ada.http("INSERT INTO items (id) VALUES (3)")
        site.same(eve.http(f"INSERT INTO items (id, {column}) VALUES (13, {value})"), [], f"{view}: the write")
        site.sql(f"ALTER CONSUMER {view} RESUME")
        site.sql(f"WAIT FOR CONSUMER {view}")
        ada.http("INSERT INTO items (id) VALUES (-3)")
        site.sql(f"WAIT FOR CONSUMER {view}")
        failed = [(own, *(key["owner"] for key in shown.values())) for own, shown in letters(site, view)]
        site.same(failed, [(code, "eve")], f"{view}: the letters")
        site.same(site.sql(f"SELECT * FROM {view} WHERE owner = 'eve'"), before, f"{view}: the last rows")
        of_ada = site.sql(f"SELECT * FROM {view} WHERE owner = 'ada'")
        eve.http("DELETE FROM items WHERE id = 13")
        site.sql(f"WAIT FOR CONSUMER {view}")
        truth = sorted(site.sql(query), key=repr)
        site.same(of_ada, [row for row in truth if row[0] == "ada"], f"{view}: the rows of another subject")
        site.same([sorted(site.sql(f"TABLE {view}"), key=repr), letters(site, view)], [truth, []], f"{view}: repaired")
        site.sql(f"DROP MATERIALIZED VIEW {view}")


def refused(site):
    """A view of one table refuses a row that fails alone, on every way in, unless it excludes the row."""
    site.sql("""DELETE FROM items; CREATE MATERIALIZED VIEW total WITH (incremental) AS
        SELECT sum(n * n) FROM items WHERE kind = 1 AND x::int > 0;
        CREATE MATERIALIZED VIEW numbers WITH (incremental) AS SELECT body::int FROM notes""")
    eve = site.user("eve")
    for way in eve.ways:
        site.same(way("INSERT INTO items (id, n) VALUES (1, 100000)"), "23514", "an overflow")
    site.same(eve.http("INSERT INTO items (id, x) VALUES (1, 'bad')"), "23514", "a cast in a condition")
    site.same(eve.http("INSERT INTO items (id, kind, n, x) VALUES (1, 2, 100000, 'bad')"), [], "an excluded row")
    for update in [
        "UPDATE items SET kind = 1",
        "INSERT INTO items (id) VALUES (1) ON CONFLICT (id) DO UPDATE SET kind = 1",
        "MERGE INTO items USING (SELECT 1) s ON true WHEN MATCHED THEN UPDATE SET kind = 1",
    ]:
        site.same(eve.http(update), "23514", update)
    site.same(eve.push("r", 1, "insert", 1, body="bad"), "23514", "a push")
    site.sql("ALTER TABLE items ALTER n SET MASK (0)")
    site.same(eve.http("UPDATE items SET kind = 1"), [], "no error tells of a masked value")
    site.sql("""ALTER TABLE items ALTER n DROP MASK; CREATE VIEW narrow AS SELECT id, kind FROM items;
        GRANT ALL ON narrow TO $role; GRANT RESTRICTED ACCESS ON narrow""")
    site.same(eve.http("UPDATE narrow SET kind = 1"), [], "no error tells of a column that a view leaves out")
    site.sql("DROP VIEW narrow; DROP MATERIALIZED VIEW total, numbers")


def many_keys(site):
    """Many failing keys take one pass. Their letters outlast a crash, and end with a retry or a refresh."""
    site.sql(f"CREATE MATERIALIZED VIEW each WITH (incremental) AS SELECT items.id, max(price * n) {JOINED} GROUP BY 1")
    site.user("eve").http("INSERT INTO items (id, n) SELECT g, 100000 FROM generate_series(1, 10000) g")
    site.user("ada").http("INSERT INTO items (id) VALUES (0)")
    warnings = []
    site.owner.add_notice_handler(lambda notice: warnings.append(notice.severity))
    site.sql("WAIT FOR CONSUMER each")
    status = "SELECT dead_letters, last_error FROM ndb_consumers WHERE name = 'each'"
    site.same([site.sql(status), warnings], [[[1000, "integer out of range"]], ["WARNING"]], "what the owner sees")
    site.server.kill()
    site.server.start()
    site.connect()
    site.sql("SET statement_timeout = '30s'; UPDATE items SET n = 2 WHERE id IN (0, 1)")
    site.sql("ALTER CONSUMER each RETRY DEAD LETTERS")
    site.same(
        [site.sql("TABLE each ORDER BY 1"), site.sql(status)[0][0]], [[[0, 200000], [1, 200000]], 1000], "a crash"
    )
    site.sql("ALTER CONSUMER each PAUSE")
    site.sql("DELETE FROM items WHERE id > 1; REFRESH MATERIALIZED VIEW each")
    site.same(letters(site, "each"), [], "a refresh")


def run(site, options):
    site.sql(TABLES)
    isolated(site)
    refused(site)
    with Server(options.ndb, cores=options.cores) as server:
        killed = Site(server, "killed")
        killed.sql(TABLES)
        many_keys(killed)
    site.results += killed.results
