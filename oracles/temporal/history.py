"""System-versioned tables against a model of their past, and against MariaDB.

Several roles write at once, while schemas change and the server is killed. The model is built from a change stream, so the
order, the numbers and the roles of commits do not come from the history. It must have every acknowledged transaction.
Then the versions, `AS OF`, `BETWEEN`, `FROM … TO` and `diff` must equal the model. A question across engines must give the
same answer about a moment as about plain tables that hold the model's rows of that moment. Last, versions are erased.

`portions.py` has the comparison with MariaDB.
"""

import argparse
import bisect
import collections
import json
import os
import random
import shutil
import sys
import tempfile
import threading
import time
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import psycopg

from combinations.node import ConnectedCluster, ConnectedServer

from . import portions

OPEN = 2**63 - 1
MICROSECOND = timedelta(microseconds=1)
ROLES = ["ada", "bo", "cy"]
ACCOUNTS, TOTAL, KEYS = 12, 1200, 40
WORDS = "ash birch cedar elm fir hazel larch maple oak pine".split()
# The columns that are compared. The first is part of the key.
TABLES = {
    "accounts": ["id", "balance"],
    "items": ["id", "body", "price", "code", "x", "y", "embedding"],
    "links": ["source", "target", "weight"],
    "tallies": ["id", "changes"],
    "notes": ["id", "item", "size", "tag"],
    "rates": ["id", "since", "until", "amount"],
    "receipts": ["id"],
}
CASTS = {"embedding": "::text", "size": "::int", "tag": "::text", "since": "::text", "until": "::text"}
# These exist twice: versioned in `public`, and plain in `twin`.
SEARCHED = """
CREATE TABLE items (id int PRIMARY KEY, body text, price int, code int UNIQUE, x int, y int, embedding vector(3),
    place geometry GENERATED ALWAYS AS (ST_Point(x, y)) STORED) {versioning};
CREATE INDEX ON items (price);
CREATE INDEX ON items USING fulltext (body);
CREATE INDEX ON items USING rtree (place);
CREATE INDEX ON items USING hnsw (embedding vector_l2_ops);
ALTER TABLE items ENABLE ROW LEVEL SECURITY;
CREATE POLICY shown ON items USING (price % 4 > 0);
CREATE TABLE links (source int, target int, weight int, PRIMARY KEY (source, target)) {versioning};
CREATE INDEX ON links (target);
CREATE PROPERTY GRAPH net VERTEX TABLES (items)
    EDGE TABLES (links SOURCE KEY (source) REFERENCES items (id) DESTINATION KEY (target) REFERENCES items (id))
"""
SCHEMA = f"""
{SEARCHED.format(versioning="WITH SYSTEM VERSIONING")};
ALTER TABLE links ADD FOREIGN KEY (source) REFERENCES items ON DELETE CASCADE ON UPDATE CASCADE;
ALTER TABLE links ADD FOREIGN KEY (target) REFERENCES items ON DELETE CASCADE ON UPDATE CASCADE;
CREATE TABLE accounts (id int PRIMARY KEY, balance int NOT NULL) WITH SYSTEM VERSIONING;
CREATE TABLE receipts (id bigint PRIMARY KEY) WITH SYSTEM VERSIONING;
CREATE TABLE tallies (id int PRIMARY KEY, changes int) WITH (engine = 'columnar');
ALTER TABLE tallies ADD SYSTEM VERSIONING;
CREATE TABLE notes (id int PRIMARY KEY, item int REFERENCES items ON DELETE SET NULL ON UPDATE CASCADE) WITH (engine = 'document');
ALTER TABLE notes ADD SYSTEM VERSIONING;
CREATE TABLE rates (id int, since date, until date, amount int, PERIOD FOR valid (since, until),
    PRIMARY KEY (id, valid WITHOUT OVERLAPS)) WITH SYSTEM VERSIONING;
CREATE FUNCTION tally() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    INSERT INTO tallies VALUES (OLD.id, 1) ON CONFLICT (id) DO UPDATE SET changes = tallies.changes + 1; RETURN NULL; END $$;
CREATE TRIGGER tally AFTER UPDATE OF body OR DELETE ON items FOR EACH ROW EXECUTE FUNCTION tally();
CREATE CHANGE STREAM changes ON {", ".join(TABLES)};
CREATE SCHEMA twin;
SET search_path = twin;
{SEARCHED.format(versioning="")};
RESET search_path;
{"; ".join(f"CREATE ROLE {role} BYPASSRLS" for role in ROLES)};
CREATE ROLE reader;
GRANT USAGE ON SCHEMA twin TO PUBLIC;
GRANT ALL ON {", ".join(TABLES)}, twin.items, twin.links TO PUBLIC;
INSERT INTO rates VALUES (0, '2027-01-01', '2028-01-01', 0); INSERT INTO accounts SELECT n, {TOTAL // ACCOUNTS} FROM generate_series(0, {ACCOUNTS - 1}) n
"""

ITEM = "items (id, body, price, code, x, y, embedding)"
WRITES = [
    *[f"INSERT INTO {ITEM} VALUES ({{key}}, {{item}}) ON CONFLICT DO NOTHING"] * 3,
    *[
        f"INSERT INTO {ITEM} VALUES ({{key}}, {{item}}) ON CONFLICT (id) DO UPDATE SET body = excluded.body, x = excluded.x"
    ]
    * 2,
    f"INSERT INTO {ITEM} VALUES ({{key}}, {{item}})",
    f"COPY {ITEM} FROM STDIN",
    "UPDATE items SET body = '{body}' WHERE id = {key}",
    "UPDATE items SET embedding = '{vector}', y = {small} WHERE id = {key}",
    "UPDATE items SET price = price + 1 WHERE id BETWEEN {key} AND {key} + 4",
    "UPDATE items SET price = {small} WHERE text_match(items, '{word}') AND x = {small}",
    "UPDATE items SET code = {other} WHERE id = {key}",
    "UPDATE items SET id = {other} WHERE id = {key}",
    "DELETE FROM items WHERE id = {key}",
    "MERGE INTO items USING (VALUES ({key}), ({key} + 1)) s (k) ON id = k WHEN MATCHED AND price % 3 = 0 THEN DELETE "
    "WHEN MATCHED THEN UPDATE SET body = '{body}' WHEN NOT MATCHED THEN INSERT (id, body, price) VALUES (k, '{body}', {small})",
    *[
        "INSERT INTO links SELECT a.id, b.id, 0 FROM items a, items b WHERE a.id = {key} AND b.id % 13 = {small} "
        "ON CONFLICT (source, target) DO UPDATE SET weight = links.weight + 1"
    ]
    * 3,
    "DELETE FROM links WHERE target = {key}",
    "WITH gone AS (DELETE FROM links WHERE source = {key} RETURNING *) "
    "INSERT INTO links SELECT target, source, weight + 1 FROM gone WHERE source <> target ON CONFLICT DO NOTHING",
    "INSERT INTO notes (id, item, size) VALUES ({small}, (SELECT max(id) FROM items WHERE id <= {key}), {other}) ON CONFLICT DO NOTHING",
    "UPDATE notes SET tag = '{word}', size = {other} WHERE id = {small}",
    "DELETE FROM notes WHERE id = {small} AND size < 15",
    "DELETE FROM tallies WHERE changes > 3 AND id < {key}",
    "UPDATE tallies SET changes = changes + 1 WHERE id = {key}",
    "UPDATE accounts SET balance = balance + CASE id WHEN {small} THEN -7 ELSE 7 END WHERE id IN ({small}, {small} + 1)",
    *["UPDATE rates FOR PORTION OF valid FROM {first} TO {last} SET amount = amount + 1 WHERE id <= {small} % 2"] * 3,
    *["INSERT INTO rates VALUES (1, {first}, {last}, 0)"] * 2,
    "DELETE FROM rates FOR PORTION OF valid FROM {first} TO {last} WHERE id = 1",
    "DO $$ BEGIN UPDATE items SET price = price + 2 WHERE id = {key}; "
    "BEGIN DELETE FROM items WHERE id IN ({key}, {other}); RAISE 'undo'; EXCEPTION WHEN raise_exception THEN NULL; END; END $$",
]
# None of them changes a value that is compared.
CHANGES = [
    "ALTER TABLE accounts ALTER balance TYPE bigint",
    "CREATE INDEX ON items (x, y)",
    "ALTER TABLE accounts ADD added_{number} int DEFAULT 1",
    "CREATE INDEX ON links ((weight + {number}))",
    "ALTER TABLE accounts ALTER balance TYPE int",
    "CHECKPOINT",
]
# Deadlocks, serialization failures, duplicates, overlaps and missing parents.
CONFLICTS = ("40P01", "40001", "23505", "23P01", "23503")

REACHED = "SELECT id FROM GRAPH_TABLE (net {past} MATCH (a WHERE a.id % 7 = {small} % 7)-[]->{{1,2}}(b) COLUMNS (b.id))"
NEAR = "ST_DWithin(place, ST_Point({small}, 5), 5)"
QUESTIONS = [
    "SELECT id, body FROM items {past} AS i WHERE text_match(i, '{word}') ORDER BY id",
    "SELECT id FROM items {past} AS i WHERE text_match(i, '{word} OR \"oak pine\" AND NOT elm') AND price < 9 ORDER BY id",
    "SELECT count(*) FROM items {past} WHERE text_match(items, '{word}~1 OR ma*')",
    "SELECT id, bm25_score(i, '{word} fir') FROM items {past} AS i ORDER BY id",
    "SELECT bm25_score(i, '{word} fir') FROM items {past} AS i ORDER BY bm25_score(i, '{word} fir') DESC LIMIT 4",
    "SELECT id, bm25_score(i, '{word}') FROM items {past} AS i WHERE text_match(i, '{word}') AND x > 2 ORDER BY 2 DESC, id LIMIT 3",
    "SELECT id, embedding <-> '{vector}' FROM items {past} WHERE embedding IS NOT NULL ORDER BY embedding <-> '{vector}' LIMIT 5",
    f"SELECT id FROM items {{past}} WHERE {NEAR} ORDER BY id",
    "SELECT ST_Distance(place, ST_Point({small}, 3)) FROM items {past} ORDER BY place <-> ST_Point({small}, 3) LIMIT 3",
    "SELECT a.id, b.id FROM items {past} AS a JOIN items {past} AS b ON ST_DWithin(a.place, b.place, 1) ORDER BY 1, 2",
    "SELECT price FROM items {past} WHERE price >= {small} ORDER BY price LIMIT 4",
    "SELECT id FROM items {past} WHERE code = {key} OR code = {other} ORDER BY id",
    "SELECT count(*), min(id), max(id), sum(price) FROM items {past}",
    "SELECT i.id, (SELECT sum(weight) FROM links {past} AS l WHERE l.target = i.id) FROM items {past} AS i ORDER BY 1",
    "SELECT l.source, i.body FROM links {past} AS l JOIN items {past} AS i ON i.id = l.target WHERE l.source < {key} ORDER BY 1, 2",
    f"{REACHED} ORDER BY id",
    "SELECT * FROM GRAPH_TABLE (net {past} MATCH p = ANY SHORTEST (a WHERE a.id < {small})-[]->+(b) "
    "COLUMNS (a.id AS first, b.id AS last, path_length(p) AS hops)) ORDER BY 1, 2",
    f"SELECT id FROM items {{past}} AS i WHERE id IN ({REACHED}) AND text_match(i, '{{word}} OR oak OR ash') AND {NEAR} "
    "ORDER BY embedding <-> '{vector}' LIMIT 3",
    "SELECT id, rrf(embedding <-> '{vector}', bm25_score(i, '{word}')) FROM items {past} AS i "
    "ORDER BY rrf(embedding <-> '{vector}', bm25_score(i, '{word}')) DESC LIMIT 4",
]


def now():
    return datetime.now(UTC)


def connect(node, follower_reads=False):
    options = "-c statement_timeout=120s -c vector_recall=1" + " -c follower_reads=on" * follower_reads
    return psycopg.connect(node.url(), autocommit=True, options=options)


def item(rng):
    """The values of an item after its key."""
    body = " ".join(rng.choices(WORDS, k=rng.randint(1, 6)))
    vector = str([round(rng.random(), 3) for _ in range(3)])
    return [
        body,
        rng.randrange(12),
        rng.choice([None, rng.randrange(200)]),
        rng.randrange(10),
        rng.randrange(10),
        vector,
    ]


def blanks(rng):
    """Values for the placeholders of a write or a question."""
    values, (first, last) = item(rng), (f"'2027-01-{day:02}'" for day in sorted(rng.sample(range(1, 32), 2)))
    return {
        "key": rng.randrange(KEYS),
        "other": rng.randrange(KEYS),
        "small": rng.randrange(10),
        "word": rng.choice(WORDS),
        "first": first,
        "last": last,
        "body": values[0],
        "vector": values[-1],
        "item": ", ".join("NULL" if v is None else repr(v) for v in values),
    }


def select_list(table):
    return ", ".join(column + CASTS.get(column, "") for column in TABLES[table])


def row_of(table, document):
    """The compared values of a row in JSON."""
    fields = {**document, **(document.get("document") or {})}
    values = (fields.get(column) for column in TABLES[table])
    return tuple(json.dumps(value, separators=(",", ":")) if isinstance(value, list) else value for value in values)


def fields_of(table, row):
    """The values of a row by name, with the generated place."""
    fields = dict(zip(TABLES[table], row))
    point = fields.get("x"), fields.get("y")
    return {**fields, "place": None if None in point else point}


def literal(moment):
    return str(moment) if isinstance(moment, int) else f"'{moment.isoformat()}'"


@dataclass
class Version:
    key: str
    row: tuple
    start: int
    start_role: str
    end: int = OPEN
    end_role: str | None = None


class Model:
    """The versions of each table, from the events of the change stream."""

    def __init__(self, events):
        self.versions, current = {table: [] for table in TABLES}, {}
        for commit, table, key, before, after, role in events:
            key = json.dumps(key, sort_keys=True)
            old = current.pop((table, key), None)
            assert (old and old.row) == (before and row_of(table, before)), (
                f"the stream skips a change of {table} {key}"
            )
            if old:
                old.end, old.end_role = commit, role
            if after:
                current[table, key] = Version(key, row_of(table, after), commit, role)
                self.versions[table].append(current[table, key])
        self.commits = sorted({event[0] for event in events})
        # The time of each of `commits`. `Run.check_times` reads and judges them.
        self.times = []

    def number(self, moment):
        """The number that means the same as a moment."""
        if isinstance(moment, int):
            return moment
        count = bisect.bisect_right(self.times, moment)
        return self.commits[count - 1] if count else 0

    def at(self, table, moment):
        number = self.number(moment)
        return {version.key: version.row for version in self.versions[table] if version.start <= number < version.end}

    def during(self, table, first, last):
        first, last = self.number(first), self.number(last)
        return [
            (*version.row, version.start)
            for version in self.versions[table]
            if version.start <= last and version.end > first
        ]


class Run:
    """One server or cluster, from its load to the erasure of its history."""

    def __init__(self, node, options, cores):
        self.node, self.options, self.cores = node, options, cores
        self.rng = random.Random(f"{options.seed} {cores}")
        self.is_cluster = isinstance(node, ConnectedCluster)
        self.counts, self.problems = collections.Counter(), []
        # For each acknowledged receipt: the role, and the clock before and after its COMMIT.
        self.receipts = {}
        # Moments that were read during the load, with the accounts that they showed.
        self.observed = []

    def fail(self, problem):
        self.problems.append(problem)
        if len(self.problems) <= 10:
            print(f"FAILED: {problem:.1500}", flush=True)

    def same(self, what, found, expected):
        """Compares rows in any order."""
        found, expected = collections.Counter(found), collections.Counter(expected)
        if found != expected:
            self.fail(f"{what}\n  unexpected: {list(found - expected)[:5]}\n  missing: {list(expected - found)[:5]}")

    def ask(self, sql, *parameters):
        return self.reader.execute(sql, parameters or None).fetchall()

    def reconnect(self):
        self.admin, self.reader = connect(self.node), connect(self.node, self.is_cluster)

    def restart(self):
        self.cores = {1: 2, 2: 4}.get(self.cores, 1)
        self.node.start(self.cores)
        self.reconnect()
        self.counts["kills"] += 1

    # ---- the load

    def write(self, connection, rng):
        values, sql = blanks(rng), rng.choice(WRITES)
        if sql.startswith("COPY"):
            with connection.cursor().copy(sql) as copy:
                for key in rng.sample(range(KEYS), rng.randint(1, 2)):
                    copy.write_row([key, *item(rng)])
        else:
            connection.execute(sql.format(**values))

    def transact(self, connection, rng, role):
        if rng.random() < 0.4:
            return self.write(connection, rng)
        connection.execute(
            "BEGIN ISOLATION LEVEL " + rng.choice(["READ COMMITTED"] * 3 + ["REPEATABLE READ", "SERIALIZABLE"])
        )
        amount = rng.randint(1, 50)
        for change, account in zip((amount, -amount), sorted(rng.sample(range(ACCOUNTS), 2))):
            connection.execute("UPDATE accounts SET balance = balance + %s WHERE id = %s", [change, account])
        # With the same seed the same rows are written again.
        seeds = [rng.random() for _ in range(3)]
        for seed in rng.choices(seeds, k=rng.randrange(4)):
            connection.execute("SAVEPOINT s")
            try:
                self.write(connection, random.Random(seed))
                connection.execute(rng.choice(["RELEASE s", "RELEASE s", "ROLLBACK TO s"]))
            except psycopg.IntegrityError:
                connection.execute("ROLLBACK TO s")
        receipt = rng.getrandbits(62)
        connection.execute("INSERT INTO receipts VALUES (%s)", [receipt])
        if rng.random() < 0.1:
            return connection.execute("ROLLBACK")
        sent = now()
        connection.execute("COMMIT")
        self.receipts[receipt] = role, sent, now()

    def observe(self, connection, rng, _):
        moment = max(self.loaded, now() - timedelta(seconds=rng.choice([0, 0.002, 0.05, 1])))
        asked = now()
        rows = connection.execute("SELECT id, balance::int FROM accounts FOR SYSTEM_TIME AS OF %s", [moment]).fetchall()
        self.observed.append((moment, asked, rows))
        time.sleep(0.02)

    def repeat(self, step, role, connection, rng, stop, progress):
        with connection:
            while not connection.closed and not stop.is_set():
                try:
                    step(connection, rng, role)
                except psycopg.Error as error:
                    if error.sqlstate not in CONFLICTS and (
                        not stop.is_set() or (error.sqlstate or "").startswith("XX")
                    ):
                        self.fail(f"under load: {error.sqlstate} {error}")
                    try:
                        connection.rollback()
                    except psycopg.OperationalError:
                        connection.close()
                if role:
                    progress.release()
            connection.close()

    def load(self):
        self.reconnect()
        for sql in SCHEMA.split(";\n"):
            self.admin.execute(sql)
        self.loaded = now()
        for number in range(self.options.kills + 1):
            stop, progress, threads = threading.Event(), threading.Semaphore(0), []
            for step, role in [(self.transact, role) for role in ROLES] + [(self.observe, None)]:
                connection = connect(self.node, self.is_cluster and not role)
                connection.execute(f"SET ROLE {role or 'reader'}")
                arguments = step, role, connection, random.Random(self.rng.random()), stop, progress
                threads.append(threading.Thread(target=self.repeat, args=arguments, daemon=True))
                threads[-1].start()
            for done in range(self.options.transactions):
                assert progress.acquire(timeout=300), "the writers make no progress"
                if done == self.options.transactions // 2:
                    try:
                        self.admin.execute(CHANGES[number % len(CHANGES)].format(number=number))
                    except psycopg.errors.DeadlockDetected:
                        pass
            stop.set()
            if number < self.options.kills:
                self.node.kill()
            for thread in threads:
                thread.join()
            if number < self.options.kills:
                self.restart()
        events = "SELECT commit_ts, table_name, key, before, after, role_name FROM STREAM changes"
        self.model = Model([event for event in self.admin.execute(events) if event[2]])
        self.counts.update(commits=len(self.model.commits), versions=sum(map(len, self.model.versions.values())))

    # ---- the checks

    def check_versions(self):
        for table, versions in self.model.versions.items():
            sql = f"SELECT {select_list(table)}, row_start_commit, row_end_commit, row_start_role, row_end_role FROM {table}"
            expected = [(*v.row, v.start, v.end, v.start_role, v.end_role) for v in versions]
            self.same(f"all versions of {table}", self.ask(f"{sql} FOR SYSTEM_TIME ALL"), expected)
            self.same(f"the current versions of {table}", self.ask(sql), [row for row in expected if row[-3] == OPEN])
            self.same(
                f"the rows of {table}",
                self.ask(f"SELECT {select_list(table)} FROM {table}"),
                self.model.at(table, OPEN - 1).values(),
            )
            self.same(f"CHECK COLLECTION {table}", self.admin.execute(f"CHECK COLLECTION {table}").fetchall(), [])

    def check_times(self):
        """A commit has one time in all tables. Times follow the numbers, and lie within the client's COMMIT."""
        pairs = set()
        for table in TABLES:
            pairs.update(self.ask(f"SELECT row_start_commit, row_start FROM {table} FOR SYSTEM_TIME ALL"))
            pairs.update(
                self.ask(f"SELECT row_end_commit, row_end FROM {table} FOR SYSTEM_TIME ALL WHERE row_end < 'infinity'")
            )
        self.same("commits with a time", [commit for commit, _ in pairs], self.model.commits)
        times = dict(pairs)
        self.model.times = [times[commit] for commit in self.model.commits]
        if self.model.times != sorted(self.model.times):
            self.fail("commit times go back")
        stored = {version.row[0]: version for version in self.model.versions["receipts"]}
        for receipt, (role, sent, acknowledged) in self.receipts.items():
            if not (version := stored.get(receipt)) or version.start_role != role:
                self.fail(f"receipt {receipt} of {role} is {version}")
            elif not sent <= times[version.start] <= acknowledged:
                self.fail(f"a commit between {sent} and {acknowledged} has the time {times[version.start]}")

    def check_periods(self):
        """Racing writers leave no overlap, and no gap in the rate that is only updated."""
        for commit in {version.start for version in self.model.versions["rates"]}:
            rows = sorted(self.model.at("rates", commit).values())
            for (key, _, until, _), (next_key, since, _, _) in zip(rows, rows[1:]):
                if key == next_key and (until > since or key == 0 and until < since):
                    self.fail(f"the periods at {commit} overlap or have a gap: {rows}")

    def check_observed(self):
        """What a moment showed during the load, it shows for ever."""
        for moment, asked, rows in self.observed:
            self.same(f"AS OF {moment}, read {asked - moment} later", rows, self.model.at("accounts", moment).values())
        self.counts["reads under load"] = len(self.observed)

    def moment(self, is_number=None):
        """At a commit, or just beside it."""
        at, offset = self.rng.randrange(1, len(self.model.commits)), self.rng.choice([0, 0, -1, 1])
        if self.rng.random() < 0.5 if is_number is None else is_number:
            return self.model.commits[at] + offset
        return self.model.times[at] + offset * MICROSECOND

    def ask_past(self, sql, moment):
        """Asks in one of the ways to name a moment. `{past}` stands for the clause."""
        # Graphs refuse a moment with a subquery.
        takes_subquery = "GRAPH_TABLE" not in sql
        way = self.rng.choice(["literal", "parameter", "setting"] + ["subquery"] * takes_subquery)
        if way == "setting":
            self.reader.execute("SELECT set_config('system_time', %s, false)", [str(moment)])
            try:
                return way, self.ask(sql.replace("{past}", ""))
            finally:
                self.reader.execute("RESET system_time")
        if way == "parameter":
            sql = sql.replace("%", "%%").replace("{past}", "FOR SYSTEM_TIME AS OF %(moment)s")
            return way, self.reader.execute(sql, {"moment": moment}).fetchall()
        text = (
            literal(moment)
            if way == "literal"
            else f"(SELECT {literal(moment)}::{'bigint' if isinstance(moment, int) else 'timestamptz'})"
        )
        return way, self.ask(sql.replace("{past}", f"FOR SYSTEM_TIME AS OF {text}"))

    def check_moments(self):
        for _ in range(self.options.moments):
            moment, key = self.moment(), self.rng.randrange(KEYS)
            for table, columns in TABLES.items():
                expected, sql = (
                    self.model.at(table, moment).values(),
                    f"SELECT {select_list(table)} FROM {table} {{past}}",
                )
                if table == "receipts":
                    sql, expected = "SELECT count(*) FROM receipts {past}", [(len(expected),)]
                way, rows = self.ask_past(sql, moment)
                self.same(f"{sql} at {moment}, as a {way}", rows, expected)
                if table == "accounts" and sum(balance for _, balance in rows) != TOTAL:
                    self.fail(f"the transfers do not sum up at {moment}: {rows}")
                if table != "receipts" and self.rng.random() < 0.3:
                    way, rows = self.ask_past(f"{sql} WHERE {columns[0]} = {key}", moment)
                    self.same(
                        f"key {key} of {table} at {moment}, as a {way}",
                        rows,
                        [row for row in expected if row[0] == key],
                    )
            self.counts["moments"] += 1

    def check_spans(self):
        for _ in range(self.options.moments // 4):
            is_number, table = self.rng.random() < 0.5, self.rng.choice(list(TABLES))
            first, last = sorted([self.moment(is_number), self.moment(is_number)])
            sql = f"SELECT {select_list(table)}, row_start_commit FROM {table} FOR SYSTEM_TIME"
            for clause, end in [
                ("BETWEEN {} AND {}", last),
                ("FROM {} TO {}", last - (1 if is_number else MICROSECOND)),
            ]:
                clause = clause.format(literal(first), literal(last))
                # As in SQL:2011, an empty span has no versions.
                self.same(
                    f"{table} {clause}",
                    self.ask(f"{sql} {clause}"),
                    self.model.during(table, first, end) if first <= end else [],
                )
            self.check_diff(table, *self.rng.sample([first, last], 2))
            self.counts["spans"] += 1

    def check_diff(self, table, first, last):
        old, new, expected, found = self.model.at(table, first), self.model.at(table, last), [], []
        for key in old.keys() | new.keys():
            before, after = old.get(key), new.get(key)
            if before and after and before != after:
                a, b = fields_of(table, before), fields_of(table, after)
                expected.append((key, "update", frozenset(name for name in a if a[name] != b[name]), before, after))
            elif before != after:
                expected.append((key, "delete" if before else "insert", None, before, after))
        sql = f"SELECT key, change, fields, old_row, new_row FROM diff({table}, {literal(first)}, {literal(last)})"
        for key, change, fields, *rows in self.ask(sql):
            fields = frozenset(fields) if change == "update" else None
            found.append(
                (json.dumps(key, sort_keys=True), change, fields, *(row and row_of(table, row) for row in rows))
            )
        self.same(sql, found, expected)

    def check_questions(self):
        rounded = lambda rows: [tuple(float(f"{v:.5g}") if isinstance(v, float) else v for v in row) for row in rows]
        twin = connect(self.node)
        twin.execute("SET search_path = twin")
        for _ in range(self.options.questions):
            moment, role = self.moment(), self.rng.choice(["NONE", "NONE", "reader"])
            twin.execute("RESET ROLE; TRUNCATE items, links")
            for table in ("items", "links"):
                with twin.cursor().copy(f"COPY {table} ({', '.join(TABLES[table])}) FROM STDIN") as copy:
                    for row in self.model.at(table, moment).values():
                        copy.write_row(row)
            for connection in (twin, self.reader):
                connection.execute(f"SET ROLE {role}")
            for question in QUESTIONS:
                sql = question.format(past="{past}", **blanks(self.rng))
                expected = twin.execute(sql.replace("{past}", "")).fetchall()
                try:
                    way, found = self.ask_past(sql, moment)
                except psycopg.Error as error:
                    self.fail(f"{sql} at {moment}, role {role}\n  fails: {error.sqlstate} {error}")
                    continue
                if rounded(found) != rounded(expected):
                    self.fail(f"{sql} at {moment}, as a {way}, role {role}\n  found: {found}\n  expected: {expected}")
                self.counts["questions"] += 1
        self.reader.execute("RESET ROLE")
        twin.close()

    def check_erasure(self):
        moment, key = self.moment(), self.rng.randrange(KEYS)
        for table, clause, is_erased in [
            ("items", f"WHERE id < {key} AND price % 2 = 0", lambda v: v.row[0] < key and v.row[2] % 2 == 0),
            (
                "links",
                f"BEFORE SYSTEM_TIME {literal(self.model.commits[len(self.model.commits) // 2] + 1)}",
                lambda v: v.end <= self.model.commits[len(self.model.commits) // 2],
            ),
            ("tallies", "", lambda v: True),
        ]:
            versions = self.model.versions[table]
            self.model.versions[table] = [v for v in versions if v.end == OPEN or not is_erased(v)]
            count = self.admin.execute(f"DELETE HISTORY FROM {table} {clause}").rowcount
            self.same(
                f"the count of DELETE HISTORY FROM {table} {clause}",
                [count],
                [len(versions) - len(self.model.versions[table])],
            )
            way, rows = self.ask_past(f"SELECT {select_list(table)} FROM {table} {{past}}", moment)
            self.same(
                f"{table} at {moment} after DELETE HISTORY, as a {way}", rows, self.model.at(table, moment).values()
            )
        self.check_versions()

    def is_kept(self, moment):
        """Whether the accounts of a moment are shown. If so, they must be complete."""
        try:
            way, rows = self.ask_past("SELECT id, balance FROM accounts {past}", moment)
        except psycopg.Error as error:
            if error.sqlstate != "72000":
                raise
            return False
        self.same(
            f"accounts at {moment} under a retention, as a {way}", rows, self.model.at("accounts", moment).values()
        )
        return True

    def check_retention(self):
        """The limit of the history lies in the middle of the load, and moves on."""
        ends = sorted(version.end for version in self.model.versions["accounts"] if version.end != OPEN)
        middle = ends[len(ends) // 2]
        while (seconds := int((now() - self.model.times[self.model.commits.index(middle)]).total_seconds())) < 1:
            time.sleep(0.1)
        self.admin.execute(f"ALTER TABLE accounts SET (history_retention = '{seconds} seconds')")
        deadline, retention = time.monotonic() + 180, timedelta(seconds=seconds)
        while self.ask("SELECT count(*) FROM accounts FOR SYSTEM_TIME ALL WHERE row_end_commit < %s", middle) != [(0,)]:
            assert time.monotonic() < deadline, "old versions are not erased"
            moment = self.moment(is_number=False)
            if not self.is_kept(moment) and moment > now() - retention:
                self.fail(f"{moment} is refused at {now()}, with a retention of {seconds} s")
            time.sleep(0.02)
        self.admin.execute("ALTER TABLE accounts RESET (history_retention)")
        limit = self.model.number(now() - retention)
        self.node.kill()
        self.restart()
        self.same(
            "versions within the retention",
            self.ask(
                "SELECT id, balance, row_start_commit FROM accounts FOR SYSTEM_TIME ALL WHERE row_end_commit > %s",
                limit,
            ),
            self.model.during("accounts", limit, OPEN),
        )
        for moment in [middle - 2, *(self.moment() for _ in range(20))]:
            if not self.is_kept(moment) and self.model.number(moment) > limit:
                self.fail(f"{moment} is refused, although its versions are kept")

    def run(self):
        """Returns for each check whether it has passed."""
        results = []
        for check in (
            self.load,
            self.check_versions,
            self.check_times,
            self.check_periods,
            self.check_observed,
            self.check_moments,
            self.check_spans,
            self.check_questions,
            self.check_erasure,
            self.check_retention,
        ):
            self.problems = []
            try:
                check()
            except psycopg.Error as error:
                self.fail(f"{error.sqlstate} {error}")
            results.append(not self.problems)
            if self.problems:
                print(f"{check.__name__}: {len(self.problems)} problems", flush=True)
                if check == self.load and not hasattr(self, "model"):
                    break
        if self.is_cluster:
            self.node.check_replicas()
        return results


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True, type=os.path.abspath)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 30))
    parser.add_argument(
        "--cores", default="1,2,4", help="one server for each; it starts with another number after a kill"
    )
    parser.add_argument(
        "--cluster", action="store_true", help="three nodes for each: kill the leader, and read on a follower"
    )
    parser.add_argument("--kills", type=int, default=6, help="for each server, as the next three")
    parser.add_argument("--transactions", type=int, default=200, help="between two kills")
    parser.add_argument("--moments", type=int, default=350, help="at which all tables are compared")
    parser.add_argument(
        "--questions", type=int, default=40, help="moments at which all questions across engines are asked"
    )
    parser.add_argument("--programs", type=int, default=100, help="that MariaDB runs too; 0 needs no MariaDB")
    options = parser.parse_args()
    folder, results = tempfile.mkdtemp(prefix="history-"), []
    print(f"seed {options.seed}", flush=True)
    try:
        for cores in map(int, filter(None, options.cores.split(","))):
            started = time.monotonic()
            with (ConnectedCluster if options.cluster else ConnectedServer)(
                options.ndb, f"{folder}/{cores}", cores
            ) as node:
                run = Run(node, options, cores)
                results += run.run()
            print(
                f"{cores} cores, {time.monotonic() - started:.0f} s: "
                + ", ".join(f"{n} {what}" for what, n in run.counts.items()),
                flush=True,
            )
        if options.programs:
            with (
                ConnectedServer(options.ndb, f"{folder}/portions", 2) as node,
                portions.MariaDb(f"{folder}/mariadb") as mariadb,
            ):
                results += portions.compare(node.connection, mariadb, options.seed, options.programs)
    finally:
        shutil.rmtree(folder)
    print(f"history: {results.count(True)} passed {results.count(False)} failed")
    return not all(results)


if __name__ == "__main__":
    sys.exit(main())
