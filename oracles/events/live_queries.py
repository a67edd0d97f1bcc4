"""Random writes against random live queries, compared with the queries themselves.

The queries run as the superuser and as two roles with row policies, over WebSocket, server-sent events and `ndb sql`.
In each round two connections write at once, some queries are replaced meanwhile, and sometimes the schema changes. Then
every client's copy must become equal to the result of its query, in the same order if it has one. At all times:

* events must fit the copy: no row enters twice, and only known rows change or leave
* a restricted role never receives a marked secret
* after each update the balances of the accounts add up, although transfers change rows on different cores

At the end, rights are revoked and a reader stalls.
"""

import argparse
import base64
import http.client
import json
import random
import shutil
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse
from concurrent.futures import ThreadPoolExecutor

import psycopg
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from testbed.server import Server

ROLES = ["nodedb", "ann", "bob"]
SECRET = "classified"
ITEMS, ACCOUNTS, GROUPS = 120, 8, 6
PATIENCE_S = 30
WORDS = [
    "memory",
    "memories",
    "kernel",
    "debug",
    "debugging",
    "tea",
    "teapot",
    "leak",
    "fast",
    "東京都",
    "Größe",
    "Äpfel",
    "apfel",
    "the",
]
TEXT_OPTIONS = [
    "analyzer = 'english'",
    "analyzer = 'german', stopwords = 'a, the', synonyms = 'tea, leak, fast kernel'",
    "analyzer = 'english', fold_accents = true, stopwords = true",
    "analyzer = 'keyword'",
]

CHEAP = "SELECT id, grp, price, score, title, body, code, note FROM items WHERE price"
SCHEMA = f"""
CREATE ROLE ann LOGIN; CREATE ROLE bob LOGIN;
CREATE TABLE items (id INT PRIMARY KEY, owner TEXT, grp INT, price NUMERIC(8, 2), score FLOAT8, title TEXT, body TEXT,
    place GEOGRAPHY(POINT), shape GEOMETRY, v VECTOR(3), day DATE, code CHAR(4), note TEXT);
CREATE INDEX items_text ON items USING fulltext (title, body) WITH (TEXT_OPTIONS);
CREATE TABLE groups (grp INT PRIMARY KEY, name TEXT, is_open BOOL);
CREATE TABLE log (n INT, line TEXT);
CREATE TABLE series (at TIMESTAMPTZ NOT NULL, n INT, line TEXT) WITH (engine = 'timeseries');
CREATE TABLE pairs (line TEXT PRIMARY KEY, n INT) WITH (engine = 'kv');
CREATE TABLE parts (n INT, line TEXT) PARTITION BY LIST (n);
CREATE TABLE parts_0 PARTITION OF parts FOR VALUES IN (0, 1);
CREATE TABLE parts_2 (line TEXT, n INT);
ALTER TABLE parts ATTACH PARTITION parts_2 FOR VALUES IN (2, 3);
CREATE TABLE parts_rest PARTITION OF parts DEFAULT;
CREATE COLLECTION docs;
CREATE INDEX ON docs (n);
CREATE TABLE accounts (id INT PRIMARY KEY, balance INT);
INSERT INTO accounts SELECT n, 100 FROM generate_series(1, {ACCOUNTS}) n;
INSERT INTO groups SELECT n, 'group ' || n, n % 2 = 0 FROM generate_series(0, {GROUPS - 1}) n;
CREATE VIEW cheap WITH (security_invoker) AS {CHEAP} < 50;
GRANT SELECT ON items, groups, log, series, pairs, parts, docs, accounts, cheap TO ann, bob;
ALTER TABLE items ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON items TO ann USING (owner = current_user OR owner IS NULL);
CREATE POLICY shared ON items TO bob USING (owner <> 'root' AND grp IN (SELECT grp FROM groups WHERE is_open))
"""
OTHERS = ["log", "series", "pairs", "docs", "parts", "parts"]
BALANCES = "SELECT id, balance FROM accounts"


class Difference(Exception):
    pass


class Draw(random.Random):
    def words(self):
        return "'" + " ".join(self.choices(WORDS, k=self.randint(0, 3))) + "'"

    def point(self):
        """Near the antimeridian, a pole or neither."""
        lon, lat = self.choice([(10, 50), (180, 0), (0, 89)])
        lon = (lon + self.uniform(-1, 1) + 180) % 360 - 180
        return f"ST_Point({lon:.3f}, {lat + self.uniform(-1, 1):.3f})::geography"

    def shape(self):
        x, y = self.randint(-5, 5), self.randint(-5, 5)
        return "'" + self.choice([f"POINT({x} {y})", f"LINESTRING({x} {y}, {y} {x + 1})"]) + "'::geometry"

    def value(self, column):
        return {
            "grp": lambda: self.randrange(GROUPS),
            "price": lambda: self.choice([self.randint(-5, 100), round(self.uniform(0, 100), 2)]),
            "score": lambda: self.choice([self.randint(-3, 3), round(self.uniform(-3, 3), 1), "'-0'", "'NaN'"]),
            "title": self.words,
            "body": self.words,
            "place": self.point,
            "shape": self.shape,
            "v": lambda: f"'{[self.randint(-2, 2) for _ in range(3)]}'",
            "day": lambda: f"'2024-01-{self.randint(10, 20)}'",
            "code": lambda: self.choice(["'a'", "'a '", "'ab'", "'b'"]),
            "id": lambda: self.randrange(ITEMS),
        }[column]()

    def stored(self, column):
        return "NULL" if self.random() < 0.1 else str(self.value(column))

    def text_query(self):
        a, b, c = self.choices(WORDS, k=3)
        return self.choice(
            [
                a,
                f"{a} {b}",
                f"{a} OR {b}",
                f"{a[:3]}*",
                f'"{a} {b}"',
                f"title:{a}",
                f"{a} AND NOT {b}",
                f"NOT {a}",
                f"({a} OR {b[:2]}*) {c}",
                "京",
                "...",
                f"{a[1:]}~1",
                f"{a[1:]}~2 {b}",
                f'"{a} {b}"~2',
            ]
        )

    def condition(self, depth=2):
        if depth and self.random() < 0.45:
            left, right = self.condition(depth - 1), self.condition(depth - 1)
            return self.choice(
                [f"({left} AND {right})", f"({left} AND {right})", f"({left} OR {right})", f"NOT ({left})"]
            )
        column = self.choice(["id", "grp", "price", "score", "title", "day", "code"])
        a, b = self.value(column), self.value(column)
        return self.choice(
            [
                f"{column} = {a}",
                f"{column} IN ({a}, {b})",
                f"{column} {self.choice(['<', '<=', '>', '>=', '<>'])} {a}",
                f"{column} BETWEEN {a} AND {b}",
                f"{column} IS NULL",
                f"text_match(items, '{self.text_query()}')",
                f"text_search(items, '{self.choice(WORDS)} -{self.choice(WORDS)}')",
                f"ST_DWithin(place, {self.point()}, {self.choice([5e4, 1e5, 3e5])})",
                self.choice(
                    [
                        f"ST_Distance(place, {self.point()}) < 1e5",
                        f"ST_Intersects(shape, {self.shape()})",
                        f"ST_DWithin({self.shape()}, shape, {self.randint(0, 3)})",
                    ]
                ),
                f"v <-> {self.value('v')} < 2.1",
                self.choice(["id % 3 = 1", "body LIKE '%e%'", "price * 2 > id", "grp < 2.5", "id > 1e10"]),
            ]
        )

    def query(self):
        where, n = self.condition(), self.randrange(8)
        shown = self.choice(["id, note", "id, title, price, code", "grp", "id, price + grp, upper(body), score, note"])
        other = self.choice(OTHERS)
        return self.choice(
            [
                *[f"SELECT {shown} FROM items WHERE {where}"] * 9,
                f"SELECT id, text_match(items, '{self.text_query()}') FROM items WHERE {where}",
                f"SELECT {shown} FROM cheap WHERE grp = {n % GROUPS}",
                f"SELECT n, line FROM {other} WHERE n {self.choice(['=', '<', '>='])} {n}",
                f"SELECT line FROM {other} WHERE n {self.choice(['=', '<'])} {n}",
                f"SELECT {shown} FROM items WHERE {where} ORDER BY price DESC, id"
                + self.choice(["", " LIMIT 5", " OFFSET 3"]),
                f"SELECT id FROM items WHERE text_match(items, '{self.choice(WORDS)}') AND v IS NOT NULL"
                f" ORDER BY v <-> {self.value('v')}, id LIMIT 3",
                self.choice(
                    [
                        f"SELECT grp, count(*), sum(price) FROM items WHERE {where} GROUP BY grp",
                        f"SELECT count(*), max(note) FROM items WHERE {where}",
                        f"SELECT DISTINCT code FROM items WHERE {where}",
                    ]
                ),
                self.choice(
                    [
                        f"SELECT name, id, note FROM groups LEFT JOIN items USING (grp) WHERE {where}",
                        f"SELECT name FROM groups g WHERE EXISTS (SELECT FROM items WHERE grp = g.grp AND {where})",
                        f"SELECT grp FROM items WHERE {where} EXCEPT SELECT n FROM log",
                    ]
                ),
            ]
        )

    def item(self):
        """The values of a new row, by column."""
        columns = ["grp", "price", "score", "title", "body", "place", "shape", "v", "day", "code"]
        return {column: self.stored(column) for column in columns} | self.owner()

    def owner(self):
        owner = self.choice(["'ann'", "'ann'", "'bob'", "'root'", "NULL"])
        return {"owner": owner, "note": f"'{SECRET}'" if owner == "'root'" else "'public'"}

    def write(self):
        item, key, n = self.item(), self.value("id"), self.randrange(8)
        some = {column: item[column] for column in self.sample(sorted(item.keys() - {"owner", "note"}), 2)}
        changes = ", ".join(f"{column} = {value}" for column, value in self.choice([some, some, self.owner()]).items())
        insert = f"INSERT INTO items (id, {', '.join(item)}) VALUES ({key}, {', '.join(item.values())})"
        other, line = self.choice(OTHERS), f"'line {self.randrange(20)}'"
        time_column, time_value = ("at, ", "now(), ") if other == "series" else ("", "")
        source, target = self.sample(range(1, ACCOUNTS + 1), 2)
        return self.choice(
            [
                *[f"{insert} ON CONFLICT (id) DO UPDATE SET {changes}"] * 5,
                f"UPDATE items SET {changes} WHERE id = {key}",
                f"UPDATE items SET {changes} WHERE id % 10 = {n}",
                f"UPDATE items SET id = {self.value('id')} WHERE id = {key}",
                f"DELETE FROM items WHERE id = {key}",
                f"BEGIN; DELETE FROM items WHERE id = {key}; {insert}; SAVEPOINT s; DELETE FROM items WHERE grp = 1;"
                f" ROLLBACK TO s; {self.choice(['COMMIT', 'ROLLBACK'])}",
                f"UPDATE groups SET is_open = NOT is_open WHERE grp = {n}",
                *[f"INSERT INTO {other} ({time_column}n, line) VALUES ({time_value}{n}, {line})"] * 2,
                self.choice(
                    [f"UPDATE {other} SET n = {self.randrange(8)} WHERE n = {n}", f"DELETE FROM {other} WHERE n = {n}"]
                ),
                f"UPDATE accounts SET balance = balance + CASE id WHEN {source} THEN -7 ELSE 7 END WHERE id IN ({source}, {target})",
            ]
        )

    def schema_change(self):
        column = f"c{self.randrange(10**6)}"
        return self.choice(
            [
                "TRUNCATE log",
                f"ALTER TABLE items ADD {column} INT DEFAULT 1",
                f"CREATE INDEX ON items ({self.choice(['grp', 'price', 'day'])})",
                f"CREATE TABLE {column} (n INT)",
                f"ALTER POLICY own ON items USING (owner = current_user OR owner = 'bob' AND grp = {self.randrange(GROUPS)})",
                f"CREATE OR REPLACE VIEW cheap WITH (security_invoker) AS {CHEAP} < {self.randrange(99)}",
                "BEGIN; TRUNCATE series; INSERT INTO series VALUES (now(), 1, 'first'); COMMIT",
                "DROP TABLE IF EXISTS parts_4; DELETE FROM parts WHERE n = 4;"
                " CREATE TABLE parts_4 PARTITION OF parts FOR VALUES IN (4); INSERT INTO parts VALUES (4, 'first')",
                "ALTER TABLE parts DETACH PARTITION parts_2; UPDATE parts_2 SET n = 5 - n;"
                " ALTER TABLE parts ATTACH PARTITION parts_2 FOR VALUES IN (2, 3)",
                "TRUNCATE parts_0",
                "CHECKPOINT",
            ]
        )


class Copy:
    """A client's copy of the result of one query."""

    def __init__(self, sql, role):
        self.sql, self.role = sql, role
        self.rows, self.order = {}, []
        # The rows after the last whole update.
        self.settled = None
        self.error = self.fault = None
        self.events = 0

    def take(self, message):
        try:
            self._take(message)
        except (Difference, KeyError, ValueError) as fault:
            self.fault = self.fault or f"{fault!r} at {message}"

    def _take(self, message):
        self.events += 1
        event, key = message["event"], message.get("id")
        if self.role != "nodedb" and SECRET in json.dumps(message):
            raise Difference("a hidden row was sent")
        if event == "error":
            self.error = message["error"]
            return
        if event == "rows":
            self.rows = {row["id"]: row["row"] for row in message["rows"]}
            self.order = list(self.rows)
        elif event != "ready":
            if (
                (key in self.rows) == (event == "enter")
                or event == "change"
                and "after" not in message
                and repr(self.rows[key]) == repr(message["row"])
                and "score" not in self.sql
            ):
                raise Difference("the event does not fit the copy")
            if event != "enter":
                self.order.remove(key)
                del self.rows[key]
            if event != "leave":
                after = message.get("after")
                self.order.insert(self.order.index(after) + 1 if after else 0, key)
                self.rows[key] = message["row"]
        if not message.get("more"):
            self.settled = [self.rows[key] for key in self.order]
            if self.sql == BALANCES and sum(balance for _, balance in self.settled) != 100 * ACCOUNTS:
                raise Difference("a part of a transaction was sent")

    def comparable(self, rows):
        return rows if rows is None or "ORDER BY" in self.sql else sorted(rows, key=repr)


def in_background(work):
    threading.Thread(target=work, daemon=True).start()


def credentials(role):
    return {"Authorization": "Basic " + base64.b64encode(f"{role}:".encode()).decode()}


class Socket:
    """A WebSocket with many queries."""

    def __init__(self, server, role):
        self._socket = connect(f"ws://{server.http}/v1/live", additional_headers=credentials(role), proxy=None)
        self.role, self.copies, self.error = role, [], None
        in_background(self._read)

    def _read(self):
        try:
            for text in self._socket:
                message = json.loads(text)
                if message["query"] is None:
                    self.error = message["error"]
                elif message["event"] != "end":
                    self.copies[message["query"]].take(message)
        except ConnectionClosed:
            pass

    def subscribe(self, sql):
        self.copies.append(Copy(sql, self.role))
        self._socket.send(json.dumps({"subscribe": len(self.copies) - 1, "sql": f"LIVE {sql}"}))
        return self.copies[-1]

    def unsubscribe(self, copy):
        self._socket.send(json.dumps({"unsubscribe": self.copies.index(copy)}))


def server_sent(server, sql, role, start=None):
    """Follows a query as server-sent events. With `start`, nothing is read before that event is set."""
    copy, connection = Copy(sql, role), http.client.HTTPConnection(server.http)
    connection.request("GET", "/v1/live?" + urllib.parse.urlencode({"sql": sql}), headers=credentials(role))
    response = connection.getresponse()
    if response.status != 200:
        raise Difference(f"{sql}: {response.read()}")

    def read():
        if start:
            start.wait()
        try:
            for line in response:
                if line.startswith(b"data: "):
                    copy.take(json.loads(line[6:]))
        except (OSError, http.client.HTTPException):
            pass

    in_background(read)
    return copy


def in_shell(ndb, server, sql):
    """Follows a query with `ndb sql`. The process ends with the server."""
    copy = Copy(sql, "nodedb")
    command = [ndb, "sql", "--url", f"ndb://{server.native}", "--format", "ndjson", "-c", f"LIVE {sql}"]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)

    def read():
        for line in process.stdout:
            event, key, after, more, *row = json.loads(line).values()
            copy.take({"event": event.replace("row", "enter"), "id": key, "after": after, "more": more, "row": row})

    in_background(read)
    return copy


class Run:
    def __init__(self, options, server):
        self.options, self.server = options, server
        self.draw = Draw(options.seed)
        self.writers = [psycopg.connect(server.url(), autocommit=True) for _ in range(2)]
        self.http = http.client.HTTPConnection(server.http)
        self.compared = self.writes = 0
        for sql in SCHEMA.replace("TEXT_OPTIONS", TEXT_OPTIONS[options.seed % len(TEXT_OPTIONS)]).split(";"):
            self.must(sql)
        self.write(0, [self.draw.write() for _ in range(ITEMS * 2)])
        self.sockets = {role: Socket(server, role) for role in ROLES}
        self.replaced = [self.subscribe() for _ in range(options.queries)]
        self.fixed = [self.sockets["ann"].subscribe(BALANCES), server_sent(server, BALANCES, "bob")]
        self.fixed += [server_sent(server, f"SELECT n, line FROM parts WHERE n {own}", "ann") for own in ("= 2", "> 0")]
        self.fixed += [server_sent(server, self.draw.query(), role) for role in ROLES]
        for sql in [BALANCES, "SELECT id, grp, title FROM items WHERE grp < 4 ORDER BY grp, title, id LIMIT 20"]:
            self.fixed.append(in_shell(options.ndb, server, sql))

    def must(self, sql):
        self.writers[0].execute(sql)

    def subscribe(self):
        return self.sockets[self.draw.choice(ROLES)].subscribe(self.draw.query())

    def write(self, writer, statements):
        connection = self.writers[writer]
        for sql in statements:
            try:
                connection.execute(sql)
                self.writes += 1
            except (
                psycopg.errors.UniqueViolation,
                psycopg.errors.DeadlockDetected,
                psycopg.errors.SerializationFailure,
            ):
                connection.execute("ROLLBACK")

    def request(self, method, path, body=None, role="nodedb"):
        self.http.request(method, path, body, credentials(role) | {"Content-Type": "application/sql"})
        return self.http.getresponse().read()

    def compare(self, copy):
        answer = json.loads(self.request("POST", "/v1/query", copy.sql.encode(), copy.role))
        if "rows" not in answer:
            raise Difference(f"{copy.sql}\n  fails: {answer}")
        expected = copy.comparable(answer["rows"])
        wait_until(lambda: copy.fault or copy.error or copy.comparable(copy.settled) == expected)
        if copy.fault or copy.error or copy.comparable(copy.settled) != expected:
            found = copy.fault or copy.error or copy.comparable(copy.settled)
            raise Difference(f"{copy.sql} as {copy.role}\n  live: {found}\n  query: {expected}")
        self.compared += 1

    def round(self):
        draw = self.draw
        count = draw.choice([1, 5, 30])
        statements = [[draw.write() for _ in range(count)] for _ in self.writers]
        if draw.random() < 0.3:
            statements[0].insert(draw.randrange(count), draw.schema_change())
        with ThreadPoolExecutor() as pool:
            writing = [pool.submit(self.write, writer, own) for writer, own in enumerate(statements)]
            for at in draw.sample(range(len(self.replaced)), len(self.replaced) // 20):
                self.sockets[self.replaced[at].role].unsubscribe(self.replaced[at])
                self.replaced[at] = self.subscribe()
            for writer in writing:
                writer.result()
        for copy in self.replaced + self.fixed:
            self.compare(copy)

    def stall(self):
        """A reader that does not read gets the last state of a row, and not each version."""
        self.must("CREATE TABLE wide (id INT PRIMARY KEY, n INT); INSERT INTO wide VALUES (1, 0)")
        start, versions = threading.Event(), 200
        copy = server_sent(self.server, "SELECT n, repeat('x', 400000) FROM wide", "nodedb", start)
        for _ in range(versions):
            self.must("UPDATE wide SET n = n + 1")
        start.set()
        self.compare(copy)
        if copy.events > versions / 2:
            raise Difference(f"a stalled reader got {copy.events} of {versions} versions")

    def effects(self):
        """A function that claims to be stable has no effects."""
        body = "BEGIN PERFORM pg_advisory_lock(1); RETURN 1; END"
        self.must(f"CREATE FUNCTION locking() RETURNS int STABLE LANGUAGE plpgsql AS '{body}'")
        copy = self.sockets["ann"].subscribe("SELECT locking()")
        wait_until(lambda: copy.error or copy.rows)
        if (copy.error or {}).get("code") != "25006":
            raise Difference(f"an advisory lock in a live query gives {copy.error}, not 25006")

    def revoke(self):
        """Nothing that is committed with or after the end of a right is sent."""
        ann, bob = self.sockets["ann"], self.sockets["bob"]
        copies = [ann.subscribe("SELECT line FROM log"), server_sent(self.server, "SELECT max(line) FROM log", "ann")]
        for copy in copies + [bob.subscribe("SELECT line FROM log")]:
            self.compare(copy)
        for sql in [
            "ALTER ROLE bob NOLOGIN",
            "BEGIN",
            "REVOKE SELECT ON log FROM ann",
            f"INSERT INTO log VALUES (1, '{SECRET}')",
            "COMMIT",
        ]:
            self.must(sql)
        for ended, codes in [(copies[0], ["42501"]), (copies[1], ["42501"]), (bob, ["28000", "57P01"])]:
            wait_until(lambda: ended.error)
            if (ended.error or {}).get("code") not in codes:
                raise Difference(f"a revoked right gives {ended.error}, not {codes}")
        for copy in copies + bob.copies:
            if copy.fault:
                raise Difference(f"{copy.sql}: {copy.fault}")
        self.compare(self.fixed[0])


def wait_until(is_done):
    deadline = time.monotonic() + PATIENCE_S
    while not is_done() and time.monotonic() < deadline:
        time.sleep(0.005)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True, help="the server's binary")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    parser.add_argument("--cores", type=int, default=2)
    parser.add_argument("--queries", type=int, default=200, help="random live queries at a time")
    parser.add_argument("--rounds", type=int, default=100)
    parser.add_argument("--seconds", type=float, default=float("inf"), help="no round begins after this time")
    options = parser.parse_args()
    folder, deadline = tempfile.mkdtemp(), time.monotonic() + options.seconds
    server, run, failed = Server(options.ndb, f"{folder}/data", options.cores, ["--memory", "1GB"]), None, 0
    try:
        run = Run(options, server)
        for _ in range(options.rounds):
            run.round()
            if time.monotonic() > deadline:
                break
        metrics = [line for line in run.request("GET", "/metrics").decode().splitlines() if line.startswith("ndb_live")]
        print(f"seed {options.seed}: {run.writes} writes;", ", ".join(metrics))
        run.stall()
        run.effects()
        run.revoke()
    except Difference as difference:
        print(f"seed {options.seed}: {difference}\n{server.tail()}")
        failed = 1
    finally:
        server.stop()
        shutil.rmtree(folder)
    print(f"live: {run.compared if run else 0} passed {failed} failed")
    return failed


if __name__ == "__main__":
    sys.exit(main())
