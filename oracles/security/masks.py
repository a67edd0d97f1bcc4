"""The statements of policies.py, for a user from whom masks hide values: nothing may tell of a plain value.

    python -m security.masks --ndb PATH [--seed 1] [--rounds 24] [--queries 150] [--cold]

Three servers get the same tables. `first` and `second` have masks, and differ only in values whose masks are equal. The
user must get the same from both: rows, their order, the texts of errors, plans, events, replicas and dumps. `shown` has no
masks and stores the masked values, so it tells whether the common answer is right.

Each round chooses engines, partitions, indexes, a policy and the masked columns. A last part tries each other way by which
a value can leave. With `--cold`, most tables and partitions are in a tablespace, and the last part tries the ways that
files add. Exit status 1 after any difference.
"""

import argparse
import base64
import collections
import contextlib
import io
import json
import random
import re
import shutil
import subprocess
import sys

import psycopg
from websockets.sync.client import connect as websocket

from protocols.redis_commands import Connection
from sync.offline import Replica
from testbed.accounts import PASSWORD, SUPERUSER, ask, serving

from . import policies
from .policies import USER, USER_PASSWORD

# It is in every plain text.
MARK = "zq"
# For each type: masks, each with an expression that changes the column `{c}` by the number `{n}` and keeps its mask.
MASKS = {
    "int": [("{c} % 10", "{c} + sign({c}) * 10 * {n}"), ("2", "nullif({n} % 4, 1)"), ("NULL", "{n}")],
    "bigint": [("{c} % 10", "{c} + sign({c}) * 10 * {n}"), ("id", "{n}")],
    "numeric(12,3)": [("trunc({c})", "trunc({c}) + {n} / 1000.0"), ("1.5", "{n}")],
    "double precision": [("floor({c})", "floor({c}) + {n} / 1000.0")],
    "text": [
        ("split_part({c}, '#', 1)", f"{{c}} || '#{MARK}' || {{n}}"),
        ("'12'", f"'{MARK}' || nullif({{n}} % 4, 0)"),
        # It fails for the values that differ.
        ("{c}::int", f"coalesce({{c}}, '{MARK}' || {{n}})"),
    ],
    "boolean": [("true", "{n} % 2 = 0")],
    "date": [("date_trunc('year', {c}::timestamp)", "date_trunc('year', {c}::timestamp)::date + {n} % 300")],
    "timestamp": [("date_trunc('day', {c})", "date_trunc('day', {c}) + {n} * interval '1 minute'")],
    "jsonb": [("""'{{"a": 1}}'""", f"jsonb_build_object('a', '{MARK}' || {{n}})")],
}
STORAGE = ["", "", "PARTITION BY HASH (id)", "WITH SYSTEM VERSIONING"]
STORAGE += [f"WITH (engine = '{engine}')" for engine in ("columnar", "kv", "document")]
NO_SETTINGS = policies.Case("masks", [], policies.ONE, policies.OTHERS)

# In this schema and in PATHS, `{n}` differs between the servers and the rows.
SCHEMA = """
CREATE TABLE p (id int PRIMARY KEY, name text NOT NULL, mail text, pay int, bonus int CHECK (bonus < pay), tags int[],
    at timestamptz, v vector(2), info jsonb, loud text GENERATED ALWAYS AS (upper(name) || mail) STORED) WITH (sync = true);
CREATE INDEX ON p (name, pay); CREATE INDEX ON p USING fulltext (name, mail); CREATE INDEX ON p USING fulltext (name);
CREATE INDEX ON p USING hnsw (v vector_l2_ops); CREATE INDEX ON p (name, (pay + 1)); CREATE INDEX ON p USING gin (info);
CREATE CHANGE STREAM whole ON p; CREATE CHANGE STREAM names ON p (id, name) WITH (snapshot = true);
CREATE CHANGE STREAM rich ON p (id, name) WHERE pay > 500;
INSERT INTO p SELECT id, 'n' || id % 2, id % 3 || 'zq' || {n}, {n} + 1, 0, array_fill(1, ARRAY[{n} % 3 + 1]),
    '2024-01-01+00'::timestamptz + {n} * interval '1 minute', ARRAY[{n}, 1], to_jsonb('zq' || {n}) FROM generate_series(1, 40) id;
ALTER TABLE p ALTER mail SET MASK (left(mail, 1)), ALTER pay SET MASK (0), ALTER tags SET MASK (NULL),
    ALTER at SET MASK (date_trunc('day', at)), ALTER v SET MASK (NULL), ALTER info SET MASK (to_jsonb(info::text::int));
CREATE VIEW lent AS SELECT * FROM p WHERE id < 9 WITH CHECK OPTION; CREATE VIEW paid AS SELECT id FROM p WHERE pay > 500;
CREATE TABLE e (id int PRIMARY KEY, a int REFERENCES p, b int REFERENCES p, w int) WITH SYSTEM VERSIONING;
INSERT INTO e SELECT id, id, {n} % 9 + 1, {n} FROM generate_series(1, 9) id; UPDATE e SET w = {n} + 1;
CREATE PROPERTY GRAPH g VERTEX TABLES (p) EDGE TABLES (e SOURCE KEY (a) REFERENCES p (id) DESTINATION KEY (b) REFERENCES p (id));
ALTER TABLE e ALTER b SET MASK (a + 1), ALTER w SET MASK (1);
CREATE TABLE docs (id int PRIMARY KEY) WITH (engine = 'document'); CREATE INDEX ON docs (pin);
INSERT INTO docs (id, city, pin) SELECT id, 'c', 'zq' || {n} FROM generate_series(1, 9) id;
ALTER TABLE docs ALTER document SET MASK (document - 'pin');
CREATE TABLE series (time timestamptz, x float8) WITH (engine = 'timeseries');
INSERT INTO series SELECT to_timestamp(id), {n} FROM generate_series(1, 9) id; ALTER TABLE series ALTER x SET MASK (1);
CREATE ARRAY grid DIMS (id INT [1..4]) ATTRS (x FLOAT8 DEFAULT 0) TILE_EXTENTS (2) WITH (dense = true);
INSERT INTO grid SELECT id, {n} FROM generate_series(1, 3) id; ALTER TABLE grid ALTER x SET MASK (1);
CREATE ARRAY plane DIMS (id INT [1..4]) ATTRS (x FLOAT8) TILE_EXTENTS (2) WITH (dense = true);
INSERT INTO plane SELECT id, {n} FROM generate_series(1, 3) id; ALTER TABLE plane ALTER x SET MASK (1);
CREATE TABLE gone (id int PRIMARY KEY, x text); CREATE CHANGE STREAM old ON gone;
INSERT INTO gone SELECT id, 'zq' || {n} FROM generate_series(1, 3) id; ALTER TABLE gone ALTER x SET MASK (''); ALTER TABLE gone DROP x;
CREATE MATERIALIZED VIEW copied AS SELECT id, mail FROM p; ALTER MATERIALIZED VIEW copied ALTER mail SET MASK ('');
REFRESH MATERIALIZED VIEW copied; GRANT ALL ON ALL TABLES IN SCHEMA public TO ada; ANALYZE
"""
# Statements by the SQLSTATE that they must get.
PATHS = {
    None: """
        SELECT p, to_jsonb(p), (p).mail, pg_column_size(mail), ctid IS NULL, tableoid::regclass FROM p WHERE id < 5
        SELECT id FROM p WHERE name = 'n1' LIMIT 5
        SELECT id FROM p ORDER BY name, pay LIMIT 5
        SELECT id FROM p WHERE name = 'n1' AND pay + 1 > 0 AND info IS NULL LIMIT 5 FOR UPDATE
        SELECT min(pay), max(pay), count(DISTINCT mail), count(loud) FROM p TABLESAMPLE BERNOULLI (100)
        SELECT id, mail FROM p WHERE id < 4 GROUP BY id
        SELECT x, p, p.pay FROM (VALUES (1), (0)) v (x) LEFT JOIN p ON id = x
        SET LOCAL TimeZone = -7; SELECT DISTINCT at FROM p
        SELECT id, mail, bm25_score(name, 'n1') FROM p WHERE text_match(name, 'n1') ORDER BY 3 DESC LIMIT 3
        SELECT id, facet(mail) OVER () FROM p ORDER BY rrf(bm25_score(name, 'n1'), bm25_score(name, 'n0')) DESC LIMIT 3
        EXPLAIN WHY 1 SELECT id FROM p WHERE pay > 500 OR mail LIKE '1z%' ORDER BY mail LIMIT 3
        EXPLAIN SELECT id FROM p WHERE pay > 500
        EXPLAIN ANALYZE SELECT id FROM p WHERE mail > '1'
        SELECT * FROM pg_stats WHERE tablename = 'p'
        SELECT pg_total_relation_size('p'), (SELECT count(*) FROM ndb_space WHERE table_name = 'p')
        UPDATE p SET name = mail WHERE id = 1 RETURNING *, p, (SELECT p.mail || coalesce(p.info::text, ''))
        UPDATE p SET name = (SELECT max(x::text) FROM generate_series(1, 2) x WHERE p.info IS NULL) WHERE id = 1 RETURNING name
        UPDATE p SET name = 'x' WHERE name = 'n1' RETURNING id
        INSERT INTO p (id, name) VALUES (1, '') ON CONFLICT (id) DO UPDATE SET name = p.mail WHERE p.info IS NULL RETURNING *
        INSERT INTO lent (id, name) VALUES (1, '') ON CONFLICT (id) DO UPDATE SET name = lent.mail RETURNING *
        MERGE INTO p USING (SELECT 1 AS k) s ON id = k WHEN MATCHED AND pay < 500 THEN UPDATE SET name = mail; TABLE lent
        UPDATE gone SET id = gone.id FROM p WHERE p.id = gone.id RETURNING p.*
        WITH d AS (DELETE FROM p WHERE id > 35 RETURNING *) SELECT * FROM d
        DECLARE c CURSOR FOR SELECT * FROM p WHERE id = 1 FOR UPDATE; FETCH c; UPDATE p SET name = '' WHERE CURRENT OF c RETURNING *
        CREATE TEMP TABLE mine AS TABLE p; SELECT * FROM mine ORDER BY id LIMIT 3
        CREATE TEMP TABLE mine AS SELECT 1 AS x; CREATE POLICY a ON mine USING ((SELECT max(mail) FROM p)::int > 0); ALTER TABLE mine ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; TABLE mine
        SELECT * FROM e FOR SYSTEM_TIME ALL WHERE row_start IS NOT NULL ORDER BY w, id
        SELECT w, row_end FROM e
        DELETE HISTORY FROM e WHERE w > 500
        SELECT * FROM GRAPH_TABLE (g MATCH (x)-[k]->(y) COLUMNS (x.mail, k.w, y.id, y.loud))
        SELECT * FROM GRAPH_TABLE (g MATCH (x WHERE x.id = 1)-[]->{1,3}(y) COLUMNS (y.id, y.mail))
        SELECT *, pin, city, document, docs FROM docs ORDER BY pin LIMIT 3
        UPDATE docs SET id = id WHERE pin IS NULL RETURNING document, pin, city
        SELECT time_bucket('1 minute', time), sum(x), last(x, time) FROM series GROUP BY 1
        SELECT a.x, b.x FROM series a ASOF JOIN series b ON a.time > b.time
        SELECT * FROM array_cells(plane)
        SELECT * FROM copied ORDER BY mail, id LIMIT 3
        SELECT op, key, before, after FROM STREAM names
        SELECT op, key, before, after FROM STREAM old
    """,
    "42501": """
        SELECT id FROM p WHERE text_match(p, 'a')
        SELECT id FROM p WHERE text_match(mail, 'a')
        DELETE FROM p WHERE text_match(mail, 'a')
        SELECT id FROM lent ORDER BY v <-> '[1, 1]' LIMIT 1
        UPDATE p SET bonus = 500 WHERE id = 1
        UPDATE p SET tags[2] = 1
        UPDATE docs SET pin.a = 1
        SELECT * FROM array_cells(grid)
        TABLE paid
        DELETE FROM paid
        SELECT * FROM STREAM whole
        SELECT * FROM STREAM rich
        CHECK COLLECTION p
        EXPLAIN ALTER TABLE p ADD CHECK (pay > 500)
        CREATE TRIGGER t BEFORE UPDATE ON p FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()
        SET LOCAL row_security = off; TABLE p
    """,
    "23502": "UPDATE p SET name = NULL WHERE id = 1",
    "44000": "UPDATE lent SET id = 1000 WHERE id = 8",
    "P0001": "DO $$ DECLARE d text; BEGIN UPDATE p SET name = NULL; EXCEPTION WHEN OTHERS THEN "
    "GET STACKED DIAGNOSTICS d = PG_EXCEPTION_DETAIL; RAISE '%', d; END $$",
}
COLD_SCHEMA = """
CREATE TABLE c (id int PRIMARY KEY, mail text, pay int) PARTITION BY RANGE (id);
CREATE TABLE c_old PARTITION OF c FOR VALUES FROM (1) TO (30); CREATE TABLE c_new PARTITION OF c DEFAULT;
INSERT INTO c SELECT id, id % 3 || repeat('zq' || {n}, {n} % 50 + 1), {n} + 1 FROM generate_series(1, 40) id;
ALTER TABLE c ALTER mail SET MASK (left(mail, 1)), ALTER pay SET MASK (0); GRANT ALL ON c TO ada;
ALTER TABLE c_old SET TABLESPACE lake; ANALYZE c
"""
# Neither the bounds nor the sizes of files may tell of a value.
COLD_PATHS = {
    None: """
        SELECT count(*), min(pay), max(pay), max(mail) FROM c WHERE pay < 1
        SELECT id FROM c ORDER BY pay, id LIMIT 5
        EXPLAIN ANALYZE SELECT id FROM c WHERE pay > 990
        EXPLAIN ANALYZE SELECT mail FROM c
        SELECT pg_total_relation_size('c_old'), (SELECT count(*) FROM ndb_space WHERE table_name = 'c_old')
        SELECT * FROM pg_stats WHERE tablename IN ('c', 'c_old')
        DELETE FROM c WHERE pay > 0
    """,
    "55000": "UPDATE c SET pay = 1 WHERE pay = 0",
    "42501": """
        TABLE c_old
        ALTER TABLE c SET (iceberg = on)
        ALTER TABLE c_new SET TABLESPACE lake
    """,
}
count = collections.Counter()


def check(is_right, what, *answers):
    count["passed" if is_right else "failed"] += 1
    if not is_right and count["failed"] <= 20:
        print(f"\n{what}", *(f"\n  {str(answer)[:400]}" for answer in answers), flush=True)


def equal(what, first, second):
    """The two servers with masks must give exactly the same, and no plain value."""
    check(first == second and MARK not in str(first).lower(), f"a leak: {what}", first, second)


def number(salt):
    """SQL for a number below 1000 that depends on the row and on `salt`."""
    return f"(abs(hashtext(id || '{salt}')) % 1000)"


def setup(r, gen):
    """The statements for `first`, `second` and `shown`."""
    common, sites, last = [], ([], [], []), []
    for table, columns in policies.tables_of(gen).items():
        storage = r.choice(STORAGE) if table != "d" else ""
        made = policies.create(table, columns, storage.startswith("PARTITION"))
        made[1] += "" if storage.startswith("PARTITION") else f" {storage}"
        seen, _ = policies.rows_of(columns, NO_SETTINGS, policies.SIZES.get(table, (0, 0)), r, gen)
        common += made + [f"INSERT INTO {table} VALUES {', '.join(seen)}"] * bool(seen)
        for name, type_ in columns:
            if name in ("id", "o", "w", "body") or r.random() < 0.4:
                continue
            mask, twin = r.choice(MASKS[type_])
            if type_ != "jsonb" and r.random() < 0.4:
                common.append(f"CREATE INDEX ON {table} ({r.choice(['', 'o, '])}{name})")
            for salt, site in enumerate(sites[:2]):
                site.append(f"UPDATE {table} SET {name} = {twin.format(c=name, n=number(salt))}")
                site.append(f"ALTER TABLE {table} ALTER {name} SET MASK ({mask.format(c=name)})")
            sites[2].append(f"UPDATE {table} SET {name} = {mask.format(c=name)}")
        if condition := r.choice([None, None, "id % 5 > 0", "id IN (SELECT generate_series(3, 2000))"]):
            last.append(f"CREATE POLICY p ON {table} USING ({condition}) WITH CHECK (true)")
            last.append(f"ALTER TABLE {table} ENABLE ROW LEVEL SECURITY")
    return [[*common, *own, *last, "ANALYZE"] for own in sites]


def undone(site, text, table=None):
    """The user's answer to a statement that is rolled back, and what it has seen of `table` after it."""
    ask(site.user, "BEGIN")
    answer = ask(site.user, text)
    after = table and ask(site.user, f"SELECT * FROM {table} ORDER BY id").rows
    ask(site.user, "ROLLBACK")
    return answer, after


def random_round(sites, gen, seed, queries, is_cold):
    for site, statements in zip(sites, setup(random.Random(seed), gen)):
        site.load(statements, NO_SETTINGS)
        if is_cold:
            site.move_out(seed)
    Statements, same = policies.statements(gen), policies.Proof(gen, None, None).same
    for n in range(queries):
        made = Statements(seed * 1_000_003 + n)
        for site in sites:
            ask(site.user, f"SET small_executor = {('on', 'off', 'auto')[n % 3]}")
            ask(site.user, f"SET force_parallel_mode = {('on', 'off')[n // 3 % 2]}")
            ask(site.user, f"SET seek_plans = {('off', 'on')[n % 2]}")
        kind = made.r.random()
        text, in_order = (made.write(), False) if kind < 0.3 else made.search() if kind < 0.5 else made.ordered()
        table = kind < 0.3 and re.search(r"\b[rsud]\b", text)[0]
        what = f"round {seed}: {text}"
        (first, after), (second, other), (shown, _) = (undone(site, text, table) for site in sites)
        if "57014" in (first.code, second.code, shown.code):
            continue
        count["with an error" if first.code else "with rows"] += 1
        equal(what, (vars(first), after), (vars(second), other))
        equal(f"EXPLAIN, {what}", *(vars(site.ask(f"EXPLAIN {text}")) for site in sites[:2]))
        if not table:
            channel = "native" if n % 50 == 0 else made.pick("http", "prepared")
            equal(f"{channel}, {what}", *(vars(site.ask(text, channel)) for site in sites[:2]))
        # The plan decides whether a failing expression is reached. `shown` does not mask what an update returns.
        # It has no masks whose storing could be refused either.
        is_refused = table and first.code == "42501" and "masked column" in str(vars(first))
        if not is_refused and not policies.is_of_data(first) and not policies.is_of_data(shown):
            is_same = (first.code, first.tag) == (shown.code, shown.tag)
            check(is_same and (text.startswith("UPDATE") or same(first, shown, in_order)), what, first, shown)


def copied(site, _):
    out = io.BytesIO()
    for source in "p", "docs", "p (mail)":
        with site.user.cursor().copy(f"COPY {source} TO STDOUT") as copy:
            out.writelines(copy)
    return out.getvalue()


def dumped(site, _):
    url = site.server.url(role=USER, password=USER_PASSWORD)
    file = f"{site.server.folder}/dump.sql"
    done = subprocess.run([site.ndb, "dump", file, "--url", url], capture_output=True, text=True, timeout=120)
    check(done.returncode and "masked" in done.stderr, "the dump must fail", done.stderr)


def granted_late(site, _):
    """A function in a user's table makes a dump grant privileges before the rows, but not on a table with a mask."""
    site.admin.execute("CREATE DATABASE early")
    url, file = site.server.url("early", password=PASSWORD), f"{site.server.folder}/early.sql"
    with psycopg.connect(url, autocommit=True) as admin:
        admin.execute("""CREATE TABLE cards (n text); ALTER TABLE cards ALTER n SET MASK (''); GRANT SELECT ON cards TO ada;
            CREATE FUNCTION f(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 1; END';
            CREATE TABLE hers (n int CHECK (f(n) > 0)); ALTER TABLE hers OWNER TO ada""")
    subprocess.run([site.ndb, "dump", file, "--url", url], capture_output=True, check=True, timeout=120)
    with open(file) as dump:
        text = dump.read()
    check(text.index("SET MASK") < text.index("GRANT SELECT"), "a dump grants a table before it masks it", text)


def replicated(site, _):
    replica = Replica(site.server, "mine", "p", USER, USER_PASSWORD, is_text=True)
    replica.pull()
    Replica(site.server, "late", "p", SUPERUSER, PASSWORD).write("update", 1, 1, set={"mail": MARK}).push()
    codes = replica.write("update", "1", set={"mail": "x"}).write("update", "2", set={"name": "x"}).push()
    check(codes == ["42501", None], "a push of a masked column", codes)
    check(ask(site.admin, "TABLE ndb_sync_conflicts").rows, "there is no conflict to hide")
    return sorted(replica.values(), key=repr), site.ask("TABLE ndb_sync_conflicts").rows


def live(site, salt):
    """The events of a live query. Only one server changes a value behind its mask. Then a new mask takes effect."""
    login = {"Authorization": "Basic " + base64.b64encode(f"{USER}:{USER_PASSWORD}".encode()).decode()}
    with websocket(f"ws://{site.server.http}/v1/live", additional_headers=login, proxy=None) as socket:
        socket.send(json.dumps({"subscribe": 1, "sql": "SELECT id, name, mail FROM p WHERE id = 3 AND pay < 500"}))
        events = [[row["row"] for row in json.loads(socket.recv(60))["rows"]]]
        site.admin.execute(f"UPDATE p SET mail = mail || 'x', pay = 999 WHERE id = 3 AND {salt} = 1")
        for change in f"UPDATE p SET mail = '7{MARK}' WHERE id = 3", "ALTER TABLE p ALTER name SET MASK ('-')":
            site.admin.execute(change)
            events.append(json.loads(socket.recv(60)).get("row"))
    check(events == [[[3, "n1", "0"]], [3, "n1", "7"], [3, "-", "7"]], "the events of a live query", events)


def commanded(site, _):
    admin, user = (Connection(site.server.address("resp")[1], 2) for _ in range(2))
    admin.ask([["AUTH", SUPERUSER, PASSWORD], ["SET", "k", MARK]])
    site.admin.execute("GRANT USAGE ON SCHEMA redis TO ada; GRANT ALL ON ALL TABLES IN SCHEMA redis TO ada")
    before = user.ask([["AUTH", USER, USER_PASSWORD], ["GET", "k"]])
    check(before == ["OK", MARK.encode()], "a Redis command without a mask", before)
    site.admin.execute("ALTER TABLE redis.db0 ALTER value SET MASK (NULL)")
    return user.ask([["GET", "k"]])


def restarted(site, _):
    """A copy of the database after `kill -9`."""
    site.server.restart()
    with psycopg.connect(site.server.url(password=PASSWORD), autocommit=True) as admin:
        admin.execute("DROP TABLE p, gone CASCADE")
        admin.execute("CREATE DATABASE twin TEMPLATE nodedb")
    with psycopg.connect(site.server.url("twin", USER, USER_PASSWORD)) as user:
        return user.execute("SELECT document FROM docs ORDER BY id").fetchall()


def ask_paths(sites, paths):
    for code, lines in paths.items():
        for text in map(str.strip, lines.strip().splitlines()):
            first, second = (undone(site, text)[0] for site in sites)
            check(first.code == code, f"expected {code}: {text}", first)
            equal(text, *(re.sub(r"[\d.]+ ms", "", str(vars(answer))) for answer in (first, second)))


def cold_paths(sites):
    for salt, site in enumerate(sites):
        site.load(COLD_SCHEMA.replace("{n}", number(salt)).split(";"), NO_SETTINGS)
    ask_paths(sites, COLD_PATHS)
    equal("ndb_file_sets", *(vars(site.ask("TABLE ndb_file_sets")) for site in sites))


def other_paths(sites):
    for salt, site in enumerate(sites):
        site.load(["DROP TABLE IF EXISTS e", *SCHEMA.replace("{n}", number(salt)).split(";")], NO_SETTINGS)
    check(ask(sites[0].admin, "SELECT 1 FROM pg_stats WHERE attname = 'mail'").rows, "there are no statistics to hide")
    ask_paths(sites, PATHS)
    for path in copied, dumped, granted_late, replicated, live, commanded, restarted:
        equal(path.__name__, *(path(site, salt) for salt, site in enumerate(sites)))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--seed", type=int, default=1, help="the number of the first round")
    parser.add_argument("--rounds", type=int, default=24)
    parser.add_argument("--queries", type=int, default=150, help="in each round")
    parser.add_argument("--cold", action="store_true", help="move most tables and partitions to a tablespace")
    options = parser.parse_args()
    gen = policies.load_pgdiff()
    with contextlib.ExitStack() as stack:
        start = lambda: stack.enter_context(serving(options.ndb, extra=["--shards", "4", "--resp-port", "0"]))
        first, second, shown = start(), start(), start()
        # Each data directory spreads its keys by another hash, which would change the order of rows.
        first.kill()
        second.kill()
        shutil.rmtree(second.data_dir)
        subprocess.run(["cp", "-a", "--sparse=always", first.data_dir, second.data_dir], check=True)
        first.start()
        second.start()
        sites = [policies.Site(options.ndb, server) for server in (first, second, shown)]
        for site in sites if options.cold else []:
            site.create_tablespace()
        for seed in range(options.seed, options.seed + options.rounds):
            random_round(sites, gen, seed, options.queries, options.cold)
        (cold_paths if options.cold else other_paths)(sites[:2])
    print(f"statements with rows {count['with rows']}, with an error {count['with an error']}")
    print(f"policies: {count['passed']} passed {count['failed']} failed")
    return bool(count["failed"])


if __name__ == "__main__":
    sys.exit(main())
