"""Offline sync against the real server, with replicas that share no code with it.

Replicas under row policies write concurrently, lose replies and have wrong clocks, while the server is killed. All must end
equal to a model, and no reply may have a hidden key or value. Further checks: the merge rules and their conflicts, rights,
schema changes, nodes that subscribe, dumps and backups.
"""

import argparse
import base64
import http.client
import itertools
import json
import os
import random
import shutil
import subprocess
import sys
import tempfile
import threading
import time

import psycopg

from testbed.server import Server

from .offline_stories import ON_THE_SERVER, ROWS, STORIES, TABLES

# The value of hidden columns, and part of the keys of hidden rows.
HIDDEN = "hidden-from-"
PASSWORD = "a-password-that-no-log-may-have"
MASK, NUMBER_MAX = (1 << 64) - 1, (1 << 53) - 1
PATIENCE_S = 120


class Refused(Exception):
    """A request that the server has answered with an error."""


def bucket(key, buckets):
    h = 0xCBF29CE484222325
    for byte in key.encode():
        h = (h ^ byte) * 0x100000001B3 & MASK
    h = (h ^ h >> 30) * 0xBF58476D1CE4E5B9 & MASK
    h = (h ^ h >> 27) * 0x94D049BB133111EB & MASK
    return ((h ^ h >> 31) & NUMBER_MAX) % buckets


def key_text(key):
    return json.dumps(key, sort_keys=True, separators=(",", ":"), ensure_ascii=False)


class Replica:
    """A replica of one table. `node.http` is looked up for each request, since a restart changes its port."""

    BUCKETS = 7

    def __init__(self, node, name, table, user=None, password=PASSWORD, is_text=False, **subscription):
        self.node, self.name, self.table, self.is_text, self.subscription = node, name, table, is_text, subscription
        self.login = (
            {"Authorization": "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()} if user else {}
        )
        self.rows, self.position, self.applied, self.acknowledged = {}, None, 0, 0
        self.changes, self.refused, self.received, self.skew_us = [], {}, [], 0

    def post(self, route, **body):
        connection = http.client.HTTPConnection(self.node.http, timeout=PATIENCE_S)
        try:
            body = json.dumps({"replica": self.name, "text": self.is_text, **body})
            headers = {"Content-Type": "application/json", "Database": getattr(self.node, "database", "nodedb")}
            connection.request("POST", f"/v1/sync/{route}", body, headers | self.login)
            response = connection.getresponse()
            self.received.append(response.read().decode())
        finally:
            connection.close()
        reply = json.loads(self.received[-1])
        if response.status != 200:
            raise Refused(reply["code"], reply["message"])
        return reply

    def write(self, op, key, time_us=None, **parts):
        key = key if isinstance(key, dict) else {"id": key}
        row = self.rows.get(key_text(key))
        earlier = [change["time_us"] for change in self.changes if change["key"] == key] + [
            row["version"] if row else 0
        ]
        time_us = time_us or max(time.time_ns() // 1000 + self.skew_us, max(earlier) + 1)
        seen = {"seen": row["version"]} if row and op != "insert" else {}
        self.changes.append(
            {
                "number": len(self.changes) + 1,
                "table": self.table,
                "key": key,
                "op": op,
                "time_us": time_us,
                **seen,
                **parts,
            }
        )
        return self

    def push(self, is_lost=False):
        """Returns the SQLSTATEs of the changes that it has sent, with None for a merged one."""
        changes = self.changes[self.acknowledged :][:256]
        reply = self.post("push", confirmed=self.acknowledged, changes=changes)
        if not is_lost:
            self.acknowledged = reply["applied"]
            self.refused.update((refusal["number"], refusal["code"]) for refusal in reply["refused"])
        return [self.refused.get(change["number"]) for change in changes]

    def pull(self, wait_ms=0, is_lost=False):
        """Returns the number of rows that were sent."""
        digests = [0] * self.BUCKETS
        for key, row in self.rows.items():
            digests[bucket(key, self.BUCKETS)] = (digests[bucket(key, self.BUCKETS)] + row["hash"]) & NUMBER_MAX
        table = {"table": self.table, **self.subscription, **({} if self.position else {"digests": digests})}
        reply = self.post("pull", applied=self.applied, wait_ms=wait_ms, position=self.position, tables=[table])
        if is_lost:
            return 0
        self.position = reply.get("position")
        if not self.position:
            return self.pull(wait_ms)
        (difference,), self.applied = reply["tables"], reply["applied"]
        self.rows = {
            key: row for key, row in self.rows.items() if bucket(key, self.BUCKETS) not in difference["cleared"]
        }
        for key in difference["removed"]:
            # It fails for a key that the replica never had.
            del self.rows[key_text(key)]
        self.rows.update((key_text(row["key"]), row) for row in difference["rows"])
        return len(difference["rows"])

    def values(self):
        return sorted((tuple(row["values"].values()) for row in self.rows.values()), key=repr)

    def pulled(self):
        self.pull()
        return self.values()


def four_shards(ndb, data_dir, cores=2):
    return Server(ndb, data_dir, cores, ["--shards", "4"])


def run(node, *statements):
    """The sorted rows of the last statement."""
    with psycopg.connect(node.url(), autocommit=True) as connection:
        cursor = [connection.execute(sql) for sql in statements][-1]
        return sorted(cursor.fetchall(), key=repr) if cursor.description else None


def failure_of(action, *arguments):
    try:
        action(*arguments)
    except psycopg.Error as error:
        return error.sqlstate
    except Refused as error:
        return error.args[0]


def expect(what, found, wanted):
    assert found == wanted, f"{what}:\n  found  {str(found)[:2000]}\n  wanted {str(wanted)[:2000]}"


def eventually(what, find, wanted):
    deadline = time.monotonic() + PATIENCE_S
    while find() != wanted() and time.monotonic() < deadline:
        time.sleep(0.05)
    expect(what, find(), wanted())


def create_users(node):
    for user in ("ada", "bob"):
        failure_of(run, node, f"CREATE USER {user} PASSWORD '{PASSWORD}'")


def model(replicas, hidden):
    """Keys are never used twice. A field has the value with the greatest stamp, and a deletion wins unless its row was `hidden`."""
    merged = [
        (change["time_us"], replica.name, change)
        for replica in replicas
        for change in replica.changes
        if change["number"] not in replica.refused
    ]
    rows = {}
    for _, _, change in sorted(merged, key=lambda write: write[:2]):
        row = rows.setdefault(change["key"]["id"], {"a": None, "b": None, "n": 0})
        row.update(change.get("set", {}))
        row["n"] += change.get("add", {}).get("n", 0)
    deleted = {change["key"]["id"] for *_, change in merged if change["op"] == "delete"} - hidden
    return sorted(((key, row["a"], row["b"], row["n"]) for key, row in rows.items() if key not in deleted), key=repr)


def under_kills(node, options):
    create_users(node)
    run(
        node,
        "CREATE TABLE items (id text PRIMARY KEY, a int CHECK (a <> 13), b int, n int NOT NULL DEFAULT 0, reader text, "
        f"secret text DEFAULT '{HIDDEN}all') WITH (sync = true, sync_counters = 'n')",
        "GRANT SELECT (id, a, b, n, reader), INSERT, UPDATE, DELETE ON items TO ada, bob; ALTER TABLE items ENABLE ROW LEVEL SECURITY",
        "CREATE POLICY own ON items USING (reader IS NULL OR reader = current_user)",
    )
    replicas = [
        Replica(
            node,
            f"r{at}",
            "items",
            ("ada", "bob")[at % 2],
            **({"where": "b IS NULL OR b < $1", "params": [10]} if at == 3 else {}),
        )
        for at in range(4)
    ]
    stop, errors, hidden = threading.Event(), [], set()

    def step(replica, draw, user, other):
        own = f"own-{replica.name}"
        keys = [row["key"]["id"] for row in replica.rows.values() if not row["key"]["id"].startswith("own")]
        action = draw.random()
        if not replica.changes:
            replica.write("insert", own)
        elif action < 0.06 or not keys and action < 0.5:
            is_private = draw.random() < 0.3
            replica.write(
                "insert",
                f"{HIDDEN + other if is_private else 'row'}-{replica.name}-{len(replica.changes)}",
                set={"reader": user} if is_private else {},
            )
        elif action < 0.08:
            replica.write("delete", draw.choice(keys))
        elif action < 0.5:
            replica.skew_us = draw.choice([0, 0, 0, -3_600, 100, 3_600]) * 1_000_000 * (draw.random() < 0.2)
            replica.write(
                "update", draw.choice(keys), set={draw.choice("ab"): draw.randrange(15)}, add={"n": draw.randrange(5)}
            )
            replica.skew_us = 0
        elif action < 0.6:
            replica.write("update", own, add={"n": 1})
        elif action < 0.8:
            replica.push(is_lost=draw.random() < 0.3)
        else:
            replica.pull(wait_ms=draw.choice([0, 30]), is_lost=draw.random() < 0.2)
            counted = sum(change["key"]["id"] == own for change in replica.changes[1 : replica.applied])
            found = replica.rows.get(key_text({"id": own}), {"values": {"n": 0}})["values"]["n"]
            expect("a pull has exactly the changes that it names", found, counted)

    def work(step, *arguments):
        while not stop.is_set():
            try:
                step(*arguments)
            except (OSError, http.client.HTTPException, psycopg.Error):
                time.sleep(0.05)
            except Refused as error:
                errors.extend([] if error.args[0][:2] in ("08", "40", "57") else [error])
            except Exception as error:
                errors.append(error)

    def hide(draw):
        reader = draw.choice(["NULL", "NULL", "'ada'", "'bob'"])
        for (key,) in run(node, "SELECT id FROM items WHERE id LIKE 'row%' ORDER BY random() LIMIT 1"):
            hidden.update([key] * (reader != "NULL"))
            run(node, f"UPDATE items SET reader = {reader} WHERE id = '{key}'")
        time.sleep(0.05)

    users = lambda at: (("ada", "bob"), ("bob", "ada"))[at % 2]
    jobs = [(step, replica, random.Random(options.seed + at), *users(at)) for at, replica in enumerate(replicas)]
    threads = [threading.Thread(target=work, args=job) for job in jobs + [(hide, random.Random(options.seed))]]
    for thread in threads:
        thread.start()
    try:
        for kill in range(options.kills + 1):
            goal = sum(replica.acknowledged for replica in replicas) + options.changes
            eventually(
                "progress",
                lambda: bool(errors) or sum(replica.acknowledged for replica in replicas) >= goal,
                lambda: True,
            )
            if kill < options.kills:
                node.restart(1 + kill % 3)
    finally:
        stop.set()
        for thread in threads:
            thread.join()
    expect("errors", errors, [])
    for replica in replicas:
        while replica.acknowledged < len(replica.changes):
            replica.push()
    rows = run(node, "SELECT id, a, b, n FROM items")
    expect("the table", rows, model(replicas, hidden & {key for key, *_ in rows}))
    for at, replica in enumerate(replicas):
        user, _ = users(at)
        seen = run(
            node, f"SET ROLE {user}", "SELECT id, a, b, n, reader FROM items" + " WHERE b IS NULL OR b < 10" * (at == 3)
        )
        expect(replica.name, replica.pulled(), seen)
        received = str([replica.received, run(node, f"SET ROLE {user}", "TABLE ndb_sync_conflicts")])
        expect(
            f"what is hidden from {user}", [word for word in (HIDDEN + user, HIDDEN + "all") if word in received], []
        )
    refusals = [code for replica in replicas for code in replica.refused.values()]
    expect("reasons of refusals", set(refusals) - {"23514", "22008", "P0002"}, set())
    print(
        f"{sum(len(replica.changes) for replica in replicas)} changes, {len(refusals)} refused, {len(run(node, 'TABLE ndb_sync_conflicts'))} conflicts"
    )


def in_a_cluster(node, options):
    from combinations.node import ConnectedCluster

    with ConnectedCluster(options.ndb, f"{node.data_dir}-cluster", 1) as cluster:
        under_kills(cluster, argparse.Namespace(**{**vars(options), "kills": (options.kills + 2) // 3}))
        expect("CHECK CLUSTER", run(cluster, "CHECK CLUSTER"), [])


def merge_rules(node, _):
    run(
        node,
        "CREATE TABLE notes (id int PRIMARY KEY, title text, body text, likes int DEFAULT 0) WITH (sync = true, sync_counters = 'likes')",
        "INSERT INTO notes SELECT g, 't', 'b' FROM generate_series(1, 5) g",
    )
    early, late = Replica(node, "early", "notes"), Replica(node, "late", "notes")
    early.pull(), late.pull()
    conflicts = lambda: run(
        node,
        "SELECT key ->> 'id', column_name, value, reason, replica FROM ndb_sync_conflicts WHERE table_name = 'notes'",
    )
    early.write("update", 1, set={"title": "early", "body": "early"}, add={"likes": 2}).write(
        "update", 2, set={"body": "too late"}
    )
    early.write("update", 3, set={"title": "early"}).write("insert", 6, set={"title": "early", "likes": 1}).write(
        "update", 4, set={"body": "old life"}
    )
    late.write("update", 1, set={"title": "late"}, add={"likes": 3}).write("delete", 2).write(
        "insert", 6, set={"body": "late", "likes": 1}
    )
    run(
        node,
        "UPDATE notes SET title = 'server', likes = likes + 10 WHERE id = 3",
        "UPDATE notes SET body = 'unseen' WHERE id = 5",
        "DELETE FROM notes WHERE id = 4",
        "INSERT INTO notes VALUES (4, 'again', 'again')",
    )
    late.write("delete", 5)
    expect("pushes", late.push() + early.push(is_lost=True) + early.push(), [None] * 14)
    rows = [(1, "late", "early", 5), (3, "server", "b", 10), (4, "again", "again", 0), (6, "early", "late", 2)]
    expect("merged", (run(node, "TABLE notes"), early.pulled(), late.pulled()), (rows,) * 3)
    expect(
        "conflicts",
        conflicts(),
        [
            ("1", "title", "early", "overwritten", "early"),
            ("2", "body", "too late", "deleted", "early"),
            ("3", "title", "early", "overwritten", "early"),
            ("4", "body", "old life", "deleted", "early"),
            ("5", "body", "unseen", "deleted", None),
        ],
    )
    early.skew_us = -(10**12)
    expect(
        "a slow clock wins over what it has seen",
        (early.write("update", 1, set={"title": "last"}).push(), len(conflicts())),
        ([None], 5),
    )
    late.write("update", 1, time_us=time.time_ns() // 1000 + 10**10, set={"title": "x"}).write(
        "update", 3, set={"nothing": 1}
    ).write("update", 3, add={"title": 1})
    late.write("update", 3, set={"likes": "many"}).write("update", {"title": "t"}, set={"body": ""}).write(
        "update", 99, set={"body": ""}
    ).write("update", 3, add={"likes": 1 << 40})
    expect("refusals", late.push(), ["22008", "42703", "22023", "22P02", "22023", "P0002", "22003"])
    expect("only the changed row is sent", (late.pull(), late.values()[0]), (1, (1, "last", "early", 5)))

    waiting = threading.Thread(target=late.pull, args=(60_000,))
    waiting.start()
    run(node, "UPDATE notes SET id = 7 WHERE id = 6")
    waiting.join(50)
    expect("a waiting pull", (waiting.is_alive(), late.values()[-1]), (False, (7, "early", "late", 2)))
    run(node, "ALTER TABLE notes SET (sync_retention = '1 second')")
    eventually(
        "conflicts and tombstones expire",
        lambda: (conflicts(), early.write("update", 2, seen=1, add={"likes": 1}).push()),
        lambda: ([], ["P0002"]),
    )


def rights(node, _):
    create_users(node)
    run(
        node,
        "CREATE TABLE members (list int, name text); CREATE TABLE lists (id int PRIMARY KEY); INSERT INTO lists VALUES (1), (2)",
        "CREATE TABLE tasks (id int PRIMARY KEY, list int REFERENCES lists DEFERRABLE INITIALLY DEFERRED, body text UNIQUE, locked text, edits int) WITH (sync = true)",
        "CREATE FUNCTION edited() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN IF NEW.body = 'bad' THEN RAISE 'no'; END IF; NEW.edits := coalesce(OLD.edits, 0) + 1; RETURN NEW; END $$",
        "CREATE TRIGGER edited BEFORE UPDATE ON tasks FOR EACH ROW EXECUTE FUNCTION edited()",
        "GRANT SELECT ON members TO PUBLIC; GRANT SELECT, INSERT, UPDATE (body, list) ON tasks TO ada, bob; ALTER TABLE tasks ENABLE ROW LEVEL SECURITY",
        "CREATE POLICY member ON tasks USING (list IN (SELECT list FROM members WHERE name = current_user))",
        f"INSERT INTO members VALUES (1, 'ada'), (3, 'ada'), (1, 'bob'), (2, 'bob'); INSERT INTO tasks VALUES (1, 1, 'one'), (2, 2, '{HIDDEN}ada')",
    )
    ada, bob = Replica(node, "adas", "tasks", "ada"), Replica(node, "bobs", "tasks", "bob")
    ada.pull(), bob.pull()
    ada.write("update", 2, set={"body": "x"}).write("insert", 2, set={"list": 1, "body": "x"}).write(
        "insert", 3, set={"list": 2}
    ).write("delete", 1)
    ada.write("update", 1, set={"locked": "x"}).write("update", 1, set={"body": "bad"}).write(
        "insert", 4, set={"list": 3}
    )
    ada.write("insert", 5, set={"list": 1, "body": "one"}).write("update", 1, set={"body": "by ada"})
    expect("refusals", ada.push(), ["P0002", "23505", "42501", "42501", "42501", "P0001", "23503", "23505", None])
    bob.write("update", 1, set={"body": "by bob"}).push()
    expect("a trigger", ada.pulled(), [(1, 1, "by bob", None, 2)])
    lost = lambda user: run(node, f"SET ROLE {user}", "SELECT value FROM ndb_sync_conflicts WHERE table_name = 'tasks'")
    expect("conflicts under a policy", (lost("ada"), lost("bob"), lost("nodedb")), ([("by ada",)], [], [("by ada",)]))
    thief = Replica(node, "adas", "tasks", "bob")
    expect("another role's replica", (failure_of(thief.push), failure_of(thief.pull)), ("42501", "42501"))
    for where, code in [
        ("$1 = id", "08P01"),
        ("true) OR (true", "42601"),
        ("pg_advisory_lock(1) IS NULL", "25006"),
        (f"1 / (body <> '{HIDDEN}ada')::int = 1", None),
    ]:
        expect(where, failure_of(Replica(node, "probe", "tasks", "ada", where=where).pull), code)
    run(node, "DELETE FROM tasks WHERE id = 2", "INSERT INTO tasks VALUES (8, 2, 'eight')")
    run(node, "GRANT DELETE ON tasks TO ada")
    for key in (2, 8, 99):
        ada.write("update", key, seen=0, set={"body": "x"}).write("delete", key)
    expect("deleted, hidden and absent rows are alike", ada.push(), ["P0002", None] * 3)
    expect("hidden rows", (len(ada.pulled()), HIDDEN in str(ada.received)), (1, False))
    run(node, "UPDATE members SET list = 2 WHERE name = 'ada' AND list = 1")
    ada.pull(wait_ms=60_000)
    expect("another membership", ada.values(), [(8, 2, "eight", None, None)])
    run(node, "ALTER POLICY member ON tasks USING (false)")
    expect("another policy", ada.pulled(), [])
    run(node, "REVOKE SELECT ON tasks FROM ada")
    expect(
        "no privilege",
        (failure_of(ada.pull), failure_of(Replica(node, "x", "members", "ada").pull)),
        ("42501", "55000"),
    )


def schema_changes(node, _):
    run(
        node,
        "CREATE TABLE shapes (k char(4), n numeric, doc jsonb, at timestamptz, tags text[], PRIMARY KEY (k, n))",
        "INSERT INTO shapes VALUES ('old', 1)",
        "ALTER TABLE shapes SET (sync = true)",
    )
    replica, key = Replica(node, "shaped", "shapes"), {"k": "a", "n": "1.50"}
    given = {"doc": "a string", "at": "2026-01-01 00:00:00+00", "tags": ["x", None]}
    replica.write("insert", key, set=given).push()
    expect("types", replica.pulled()[0], (*key.values(), *given.values()))
    replica.write("update", key, set={"doc": "x" * 1_000_000}).write(
        "update", {"k": "old", "n": "1"}, set={"doc": {"a": 1}}
    )
    run(node, "UPDATE shapes SET doc = '1'")
    expect(
        "a large conflict",
        (
            replica.push(),
            run(node, "SELECT max(length(value::text)) FROM ndb_sync_conflicts WHERE table_name = 'shapes'"),
        ),
        ([None] * 2, [(1_000_002,)]),
    )
    for sql in [
        "DELETE FROM shapes WHERE k = 'a'",
        "ALTER TABLE shapes ADD more int DEFAULT 3, DROP tags",
        "ALTER TABLE shapes RENAME more TO other",
        "INSERT INTO shapes (k, n) SELECT 'many', g FROM generate_series(1, 1500) g",
        "UPDATE shapes SET other = 4 WHERE n < 50",
        "MERGE INTO shapes USING (VALUES (7)) v (n) ON shapes.n = v.n WHEN MATCHED THEN DELETE",
        "ALTER TABLE shapes ALTER other TYPE text",
        "TRUNCATE shapes",
    ]:
        run(node, sql)
        columns = ", ".join(
            f"{name}::text"
            for (name,) in run(
                node,
                "SELECT attname FROM pg_attribute WHERE attrelid = 'shapes'::regclass AND attname IN ('more', 'other')",
            )
        )
        found = sorted(((row[0], row[1], *([str(row[-1])] if columns else [])) for row in replica.pulled()), key=repr)
        expect(sql, found, run(node, f"SELECT k::text, n::text{columns and ', ' + columns} FROM shapes"))
    with psycopg.connect(node.url()) as connection, connection.cursor().copy("COPY shapes (k, n) FROM STDIN") as copy:
        copy.write("copy\t1\n")
    expect("COPY is stamped", (len(replica.pulled()), all(row["version"] for row in replica.rows.values())), (1, True))


def subscribers(node, options):
    create_users(node)
    table = "CREATE TABLE shared (id text PRIMARY KEY, body text UNIQUE, hits int, reader text, doc jsonb{})"
    run(
        node,
        table.format(", CHECK (body <> 'bad')") + " WITH (sync = true, sync_counters = 'hits')",
        "GRANT ALL ON shared TO ada, bob",
        "ALTER TABLE shared ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON shared USING (reader IS NULL OR reader = current_user)",
        f"INSERT INTO shared (id, hits, reader) VALUES ('total', 0, NULL), ('{HIDDEN}ada', 0, 'bob'), ('filtered', -1, NULL)",
    )
    nodes = {user: four_shards(options.ndb, f"{node.data_dir}-{user}", 1) for user in ("ada", "bob")}
    connection = lambda user: f"CONNECTION 'http://{user}:{PASSWORD}@{node.http}/nodedb'"
    draw, added = random.Random(options.seed), 0

    def settle():
        for local in nodes.values():
            eventually(
                "pending changes",
                lambda: run(local, "SELECT pending, last_error FROM ndb_subscriptions"),
                lambda: [(0, None)],
            )
        for user, local in nodes.items():
            eventually(
                user,
                lambda: run(local, "TABLE shared"),
                lambda: run(node, f"SET ROLE {user}", "SELECT * FROM shared WHERE hits >= 0"),
            )

    try:
        for user, local in nodes.items():
            run(
                local,
                table.format(""),
                "CREATE EXTENSION pg_stat_statements",
                f"CREATE SUBSCRIPTION s {connection(user)} FOR TABLE shared WHERE (hits >= 0)",
            )
        settle()
        run(node, "INSERT INTO shared (id, hits) SELECT 'many ' || g, nullif(g % 2, 0) FROM generate_series(1, 150) g")
        for kill in range(options.kills + 1):
            for _ in range(options.changes // 4):
                key, body = f"'{draw.randrange(8)}'", draw.choice(["'bad'", "NULL", *(f"'{n}'" for n in range(12))])
                write = draw.choice(
                    [f"INSERT INTO shared VALUES ({key}, {body}, 1, NULL, '[1.10, null]')"] * 2
                    + [f"UPDATE shared SET body = {body} WHERE id = {key}"] * 2
                    + [
                        f"DELETE FROM shared WHERE id = {key}",
                        f"DELETE FROM shared WHERE body = {body} AND id <> 'total'",
                    ]
                )
                local = draw.choice([node, *nodes.values()])
                failure_of(run, local, write)
                run(local, "UPDATE shared SET hits = hits + 1 WHERE id = 'total'")
                added += 1
            if kill < options.kills:
                victim = [nodes["ada"], node, nodes["bob"]][kill % 3]
                victim.restart(1 + kill % 2)
                for user, local in nodes.items():
                    run(local, f"ALTER SUBSCRIPTION s {connection(user)}")
        settle()
        expect("the counter", run(node, "SELECT hits FROM shared WHERE id = 'total'"), [(added,)])

        ada = nodes["ada"]
        run(
            ada,
            "ALTER SUBSCRIPTION s DISABLE",
            "INSERT INTO shared VALUES ('wrong', NULL, 0, 'bob')",
            "INSERT INTO shared VALUES ('large', NULL, 0, NULL)",
            "UPDATE shared SET doc = to_jsonb(repeat('x', 1000000)) WHERE id = 'large'",
        )
        expect("offline", run(ada, "SELECT pending, enabled FROM ndb_subscriptions"), [(3, False)])
        run(ada, "ALTER SUBSCRIPTION s ENABLE")
        settle()
        expect(
            "a refusal",
            run(
                ada,
                "SELECT value ->> 'reader', detail LIKE '%(42501)' FROM ndb_sync_conflicts WHERE key ->> 'id' = 'wrong'",
            ),
            [("bob", True)],
        )
        run(ada, f"ALTER SUBSCRIPTION s {connection('bob')}")
        eventually(
            "another role",
            lambda: run(ada, "SELECT last_error LIKE '%(42501)' FROM ndb_subscriptions"),
            lambda: [(True,)],
        )
        for wrong in (
            'CREATE SUBSCRIPTION x CONNECTION "{}"',
            "CREATE SUBSCRIPTION x CONNECTION 'u:{}@h' FOR TABLE shared",
            "ALTER SUBSCRIPTION s CONNECTION 'http://u:{}",
        ):
            expect(wrong, bool(failure_of(run, ada, wrong.format(PASSWORD))), True)
        shown = str(
            [
                run(ada, query)
                for query in ("TABLE ndb_audit", "TABLE ndb_subscriptions", "SELECT query FROM pg_stat_statements")
            ]
        )
        expect("the password is shown", PASSWORD in shown + ada.tail(1 << 24), False)
        run(ada, "DROP SUBSCRIPTION s", "TRUNCATE shared")
        ada.stop()
    finally:
        for local in nodes.values():
            local.kill()


def hard_cases(node, options):
    """Rows in the wrong order, a refusal whose old value is taken, counters before the first contact, and values of triggers."""
    create_users(node)
    table = "CREATE TABLE tree (id int PRIMARY KEY, up int REFERENCES tree, v int UNIQUE, n int)"
    run(
        node,
        table + " WITH (sync = true, sync_counters = 'n')",
        "INSERT INTO tree VALUES (1, NULL, 1, 0), (9, NULL, NULL, 100)",
    )
    local, is_done = four_shards(options.ndb, f"{node.data_dir}-local", 1), lambda: [(0, None)]
    state = lambda: run(local, "SELECT pending, last_error FROM ndb_subscriptions")
    try:
        run(
            local,
            table,
            f"CREATE SUBSCRIPTION s CONNECTION 'http://{node.http}' FOR TABLE tree; ALTER SUBSCRIPTION s DISABLE",
            "INSERT INTO tree VALUES (9, NULL, NULL, 0), (5, 4, NULL, 0), (4, NULL, NULL, 0); UPDATE tree SET n = n + 1 WHERE id = 9",
            "ALTER SUBSCRIPTION s ENABLE",
        )
        eventually("the first changes", state, is_done)
        expect("the first changes", run(node, "SELECT id, n FROM tree"), [(1, 0), (4, 0), (5, 0), (9, 101)])
        run(
            local,
            "ALTER SUBSCRIPTION s DISABLE",
            "UPDATE tree SET v = 2 WHERE id = 1; INSERT INTO tree VALUES (2, NULL, 1)",
        )
        run(node, "UPDATE tree SET v = 3 WHERE id = 1; INSERT INTO tree VALUES (3, NULL, 2)")
        run(local, "ALTER SUBSCRIPTION s ENABLE")
        eventually("unique values", state, is_done)
        expect("unique values", run(local, "TABLE tree"), run(node, "TABLE tree"))
        run(node, "ALTER TABLE tree ALTER v TYPE bigint")
        run(local, "ALTER SUBSCRIPTION s DISABLE", "ALTER TABLE tree ADD CHECK (n > -1)", "ALTER SUBSCRIPTION s ENABLE")
        eventually("another type", lambda: "42804" in str(state()), lambda: True)
    finally:
        local.kill()
    run(
        node,
        "CREATE TABLE owned (who text, id int, v text, PRIMARY KEY (who, id)) WITH (sync = true)",
        "GRANT ALL ON owned TO ada, bob",
        "ALTER TABLE owned ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON owned USING (who = current_user); INSERT INTO owned VALUES ('bob', 1)",
    )
    ada = (
        Replica(node, "prober", "owned", "ada")
        .write("insert", {"who": "bob", "id": 1})
        .write("insert", {"who": "bob", "id": 2})
    )
    expect("a hidden key", ada.push(), ["42501"] * 2)
    ada.write("insert", {"who": "ada", "id": 1}, set={"v": "mine"}).push()
    run(node, f"ALTER TABLE owned ALTER v TYPE text USING '{HIDDEN}'")
    Replica(node, "other", "owned").write("update", {"who": "ada", "id": 1}, set={"v": "new"}).push()
    lost = "SELECT value FROM ndb_sync_conflicts WHERE table_name = 'owned'"
    expect(
        "a value that the role has not pushed", (run(node, lost), run(node, "SET ROLE ada", lost)), ([(HIDDEN,)], [])
    )


def exact_values(node, options):
    """An equal value in another form is a change, and a long number never names its neighbour."""
    table, shown = (
        "CREATE TABLE exact (id numeric PRIMARY KEY, i interval, n numeric, f float8)",
        "SELECT exact::text FROM exact",
    )
    run(node, table + " WITH (sync = true)", "INSERT INTO exact VALUES (1e20, '1 mon', 1.0, 0)")
    expect("a long key", failure_of(Replica(node, "long", "exact").write("delete", 10**20 + 1).push), "22003")
    local = four_shards(options.ndb, f"{node.data_dir}-exact", 1)
    try:
        run(local, table, f"CREATE SUBSCRIPTION s CONNECTION 'http://{node.http}' FOR TABLE exact")
        eventually("the first pull", lambda: run(local, shown), lambda: run(node, shown))
        run(local, "UPDATE exact SET i = '30 days', n = 1.00, f = '-0'")
        eventually("a push", lambda: run(node, shown), lambda: [(f'({10**20},"30 days",1.00,-0)',)])
        run(node, "UPDATE exact SET i = '720 hours'")
        eventually("a pull", lambda: run(local, shown), lambda: run(node, shown))
        for column in ("regclass", "int GENERATED ALWAYS AS IDENTITY"):
            expect(column, failure_of(run, local, f"ALTER TABLE exact ADD more {column}"), "0A000")
    finally:
        local.kill()


def related_rows(node, options):
    """Without other writers, both sides end with the rows that the replica had before it went online."""
    run(node, TABLES, *ON_THE_SERVER)
    local = four_shards(options.ndb, f"{node.data_dir}-related", 1)
    try:
        run(local, TABLES, f"CREATE SUBSCRIPTION s CONNECTION 'http://{node.http}' FOR TABLE list, task")
        eventually("the first pull", lambda: run(local, ROWS), lambda: run(node, ROWS))
        run(local, "ALTER SUBSCRIPTION s DISABLE")
        for sql in [*itertools.chain(*STORIES.values()), None]:
            if sql:
                run(local, sql)
                continue
            done = run(local, ROWS)
            run(local, "ALTER SUBSCRIPTION s ENABLE")
            eventually("the push", lambda: run(local, "SELECT pending FROM ndb_subscriptions"), lambda: [(0,)])
            expect("conflicts", run(local, "TABLE ndb_sync_conflicts"), [])
            expect("the rows of the server", run(node, ROWS), done)
            eventually("the rows of the replica", lambda: run(local, ROWS), lambda: done)
            run(local, "ALTER SUBSCRIPTION s DISABLE")
    finally:
        local.kill()


def copies(node, options):
    ndb = lambda *arguments: subprocess.run([options.ndb, *arguments], check=True, capture_output=True)
    run(
        node,
        """CREATE TABLE kept (id int PRIMARY KEY, "A, b" int) WITH (sync = true, sync_counters = '"A, b"', sync_retention = '25 hours')""",
    )
    replica = Replica(node, "keeper", "kept")
    replica.write("insert", 1, set={"A, b": 1}).push()
    replica.pull()
    run(node, f"BACKUP TO '{node.data_dir}-backup'")
    ndb("dump", f"{node.data_dir}.sql", "--url", node.url())
    ndb("restore", f"{node.data_dir}-backup", "--data-dir", f"{node.data_dir}-restored")
    run(node, "INSERT INTO kept VALUES (2, 0)")
    rows = replica.pulled()
    for name in ("loaded", "restored"):
        copy = four_shards(options.ndb, f"{node.data_dir}-{name}", 1)
        try:
            if name == "loaded":
                create_users(copy)
                ndb("load", f"{node.data_dir}.sql", "--url", copy.url())
            expect(name, run(copy, "TABLE ndb_synced_tables"), run(node, "TABLE ndb_synced_tables"))
            replica.node = node
            expect("the original", replica.pulled(), rows)
            replica.node = copy
            replica.write("update", 1, add={"A, b": 5}).push()
            expect(f"{name}: a replica that is ahead", replica.pulled(), [(1, 6)])
        finally:
            copy.kill()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True, type=os.path.abspath)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 30))
    parser.add_argument("--kills", type=int, default=12, help="of the server; a third as many of a cluster's leader")
    parser.add_argument("--changes", type=int, default=200, help="between two kills")
    parser.add_argument("--cluster", action="store_true", help="also run in a cluster")
    parser.add_argument("--only", help="the name of one check")
    options = parser.parse_args()
    checks = [under_kills, merge_rules, rights, schema_changes, subscribers, hard_cases, exact_values, related_rows]
    checks += [copies, *[in_a_cluster] * options.cluster]
    checks, folder, failed = (
        [check for check in checks if options.only in (None, check.__name__)],
        tempfile.mkdtemp(prefix="offline-"),
        0,
    )
    node = four_shards(options.ndb, f"{folder}/server")
    try:
        for check in checks:
            try:
                started = time.monotonic()
                check(node, options)
                print(f"{check.__name__}: {time.monotonic() - started:.1f} s", flush=True)
            except (AssertionError, Refused, psycopg.Error) as error:
                failed += 1
                print(f"{check.__name__}: {error}", flush=True)
    finally:
        node.kill()
    print(f"seed {options.seed}\noffline: {len(checks) - failed} passed {failed} failed")
    if failed:
        sys.exit(f"the data is in {folder}")
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
