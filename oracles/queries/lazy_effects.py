"""Queries with effects under consumers that stop early: which rows are locked, and which functions were called.

A case is a query with an effect, inside a shape, read by a consumer. Another session holds the rows 2 and 5 and their
advisory locks. PostgreSQL is told to prefer indexes and nested loops, so that its plan does not depend on the table's size.
"""

import itertools
import select

import psycopg
from psycopg import pq

SETUP = """
CREATE TABLE task (id int PRIMARY KEY, lane int, rank int);
INSERT INTO task SELECT g, g % 3, g FROM generate_series(1, {rows}) g;
CREATE INDEX ON task (lane, rank);
CREATE TABLE split (id int PRIMARY KEY) PARTITION BY RANGE (id);
CREATE TABLE split_low PARTITION OF split FOR VALUES FROM (0) TO (4);
CREATE TABLE split_high PARTITION OF split FOR VALUES FROM (4) TO (MAXVALUE);
INSERT INTO split SELECT generate_series(1, 80);
CREATE TABLE wish (id int PRIMARY KEY, done bool);
INSERT INTO wish VALUES (3), (4), (7), (9);
CREATE SEQUENCE calls;
CREATE FUNCTION noted(a int) RETURNS bool LANGUAGE plpgsql AS $$ BEGIN PERFORM nextval('calls'); RETURN a <> 2; END $$
"""
# Each has the column `id`, in ascending order.
EFFECTS = [
    "SELECT id FROM task ORDER BY id FOR UPDATE SKIP LOCKED",
    "SELECT id FROM task ORDER BY id LIMIT 12 FOR NO KEY UPDATE SKIP LOCKED",
    "SELECT id FROM task WHERE lane = 1 ORDER BY rank FOR UPDATE",
    "SELECT id FROM split ORDER BY id FOR SHARE",
    "SELECT id FROM task WHERE pg_try_advisory_xact_lock(87, id) ORDER BY id",
    # PostgreSQL tests cheaper conditions first. The addition puts the call behind those without effects, as in NodeDB.
    "SELECT id FROM task WHERE lane = 1 AND pg_try_advisory_lock(87, id + 0) ORDER BY rank",
    "SELECT id FROM task WHERE pg_try_advisory_lock(87, id) ORDER BY id FOR UPDATE SKIP LOCKED",
    "SELECT id FROM task WHERE noted(id) ORDER BY id",
    "SELECT id, nextval('calls') FROM task ORDER BY id",
    "SELECT id, noted(id) FROM task ORDER BY id FOR UPDATE SKIP LOCKED",
]
SHAPES = [
    "{0}",
    "SELECT id FROM ({0}) s",
    "SELECT id FROM ({0}) s OFFSET 2",
    "SELECT id FROM ({0}) s WHERE id > 3",
    "SELECT id FROM ({0}) s WHERE id <= 90 ORDER BY id",
    "SELECT id FROM seen",
    "WITH c AS ({0}) SELECT id FROM c",
    "WITH c AS ({0}) SELECT id FROM c WHERE id % 2 = 1",
    "WITH c AS ({0}) (SELECT id FROM c LIMIT 1) UNION ALL (SELECT id FROM c LIMIT 3)",
    "SELECT 0 AS id UNION ALL SELECT id FROM ({0}) s",
    "SELECT id FROM (SELECT id FROM ({0}) s LIMIT (SELECT count(*) FROM wish)) t",
    "SELECT id FROM ({0}) s LEFT JOIN wish USING (id)",
    "SELECT s.id FROM ({0}) s, LATERAL (SELECT FROM wish WHERE wish.id >= s.id OFFSET 0) w",
    "SELECT s.id FROM (VALUES (1), (2)) v (n), LATERAL (SELECT id FROM ({0}) t WHERE id > n LIMIT 2) s",
    "SELECT id FROM (VALUES (1), (2)) v (id) WHERE EXISTS (SELECT FROM ({0}) s OFFSET 0)",
    "SELECT id FROM wish WHERE id IN (SELECT id FROM ({0}) s LIMIT 4) ORDER BY -id",
    "SELECT CASE WHEN n = 2 THEN n END + (SELECT id FROM ({0}) s LIMIT 1) AS id FROM (VALUES (1), (2)) v (n)",
]
# Queries whose subqueries refer to the outer row, and those of job queues. Only the consumer varies.
WHOLE = [
    "SELECT t.id FROM wish w, LATERAL (SELECT id FROM task WHERE id > w.id ORDER BY id FOR UPDATE SKIP LOCKED) t ORDER BY w.id",
    "SELECT id FROM wish w WHERE EXISTS (SELECT FROM task WHERE id > w.id ORDER BY id FOR UPDATE SKIP LOCKED) ORDER BY id",
    "SELECT (SELECT id FROM task WHERE id = w.id FOR UPDATE) AS id FROM wish w ORDER BY w.id",
    "SELECT (SELECT id FROM task WHERE id = 1 FOR UPDATE) AS id FROM wish WHERE id < 0",
    "SELECT (SELECT nextval('calls')::int) AS id FROM wish WHERE id < 0",
    "SELECT t.id FROM task t JOIN wish w USING (id) ORDER BY t.id FOR UPDATE OF t",
    """WITH RECURSIVE jobs AS (
      SELECT (j).*, pg_try_advisory_lock(87, (j).id) AS locked FROM (SELECT j FROM task j ORDER BY id LIMIT 1) t
      UNION ALL (SELECT (j).*, pg_try_advisory_lock(87, (j).id) FROM (
        SELECT (SELECT j FROM task j WHERE j.id > jobs.id ORDER BY id LIMIT 1) AS j FROM jobs WHERE jobs.id IS NOT NULL LIMIT 1) t))
    SELECT id FROM jobs WHERE locked""",
    """SELECT id FROM task WHERE id IN (WITH rows AS MATERIALIZED (SELECT id FROM task ORDER BY id LIMIT 50)
      SELECT id FROM rows WHERE pg_try_advisory_lock(87, id) LIMIT 3) ORDER BY -id""",
]


def statements(*texts):
    def consume(connection, query):
        answers = []
        for text in texts:
            cursor = connection.execute(text.format(query))
            answers.append(cursor.fetchall() if cursor.description else cursor.statusmessage)
        return answers

    return consume


def portal(connection, query):
    """Executes the query with a limit on its rows, which psycopg cannot do."""
    socket, done = connection.pgconn.socket, b""
    message = lambda kind, body: kind + (len(body) + 4).to_bytes(4, "big") + body
    with open(socket, "r+b", buffering=0, closefd=False) as stream:
        execute = message(b"E", b"\0" + (2).to_bytes(4, "big"))
        start = message(b"P", b"\0" + query.encode() + b"\0\0\0") + message(b"B", bytes(8))
        stream.write(start + execute + execute + message(b"S", b""))
        while not done.endswith((b"Z\0\0\0\5T", b"Z\0\0\0\5E")):
            select.select([socket], [], [], 60)
            done += stream.read(65536) or b""
    rows, at = [], 0
    while at < len(done):
        end = at + 1 + int.from_bytes(done[at + 1 : at + 5], "big")
        rows.append(done[at:end] if done[at : at + 1] == b"D" else done[at : at + 1])
        at = end
    return rows


def function(language, body):
    return statements(f"CREATE FUNCTION take() RETURNS int LANGUAGE {language} AS $${body}$$", "SELECT take()")


CONSUMERS = {
    "limit": statements("SELECT * FROM ({0}) q LIMIT 1"),
    "offset": statements("SELECT * FROM ({0}) q LIMIT 2 OFFSET 1"),
    "nothing": statements("SELECT * FROM ({0}) q LIMIT 0", "DECLARE c CURSOR FOR {0}"),
    "exists": statements("SELECT EXISTS (SELECT FROM ({0}) q OFFSET 0)"),
    "cursor": statements("DECLARE c NO SCROLL CURSOR FOR {0}", "FETCH 1 FROM c", "MOVE 1 FROM c", "FETCH 2 FROM c"),
    "savepoint": statements(
        "DECLARE c NO SCROLL CURSOR FOR {0}", "SAVEPOINT s", "FETCH 1 FROM c", "ROLLBACK TO s", "FETCH 1 FROM c"
    ),
    "portal": portal,
    "update": statements("UPDATE wish SET done = true WHERE id IN (SELECT id FROM ({0}) q LIMIT 2)"),
    "delete": statements("DELETE FROM wish USING (SELECT id FROM ({0}) q LIMIT 2) d WHERE wish.id = d.id"),
    "sql": function("sql", "SELECT id FROM ({0}) q"),
    "into": function("plpgsql", "DECLARE r record; BEGIN SELECT * INTO r FROM ({0}) q LIMIT 5; RETURN r.id; END"),
    "loop": function("plpgsql", "DECLARE r record; BEGIN FOR r IN {0} LOOP EXIT; END LOOP; RETURN r.id; END"),
}


def cases(draw, count):
    """Returns `count` cases, or all if that is `None`. Each is a view's query, a query and the name of a consumer."""
    queries = [(effect, shape.format(effect)) for effect in EFFECTS for shape in SHAPES]
    queries += [("SELECT 1 AS id", query) for query in WHOLE]
    every = [(*query, consumer) for query, consumer in itertools.product(queries, CONSUMERS)]
    # An item of a select list that nothing reads does not run its locking subquery, even if that calls a function too.
    every = [case for case in every if not (case[2] == "exists" and "CASE" in case[1] and " FOR " in case[0])]
    return every if count is None else draw.sample(every, count)


def effects(worker, other):
    """Returns the rows and the advisory locks that `worker` holds among the first ones, and its calls."""
    held = []
    for table in "task", "split":
        free = other.execute(f"SELECT id FROM {table} WHERE id <= 80 FOR UPDATE SKIP LOCKED").fetchall()
        held.append(sorted(set(range(1, 81)) - {id for (id,) in free}))
    locks = "SELECT objid::int FROM pg_locks WHERE locktype = 'advisory' AND classid = 87 AND pid = %s ORDER BY 1"
    held.append([key for (key,) in other.execute(locks, [worker.info.backend_pid])])
    return held, other.execute("SELECT nextval('calls'), setval('calls', 1, false)").fetchone()[0] - 1


def outcomes(address, schema, chosen, rows):
    """Yields each of the `chosen` cases with what a server answers and does. The tables are made in `schema`."""
    connect = lambda: psycopg.connect(address, autocommit=True, prepare_threshold=None, sslmode="disable")
    with connect() as worker, connect() as holder, connect() as other:
        for connection in worker, holder, other:
            connection.execute(f"SET search_path = {schema}; SET lock_timeout = '60s'")
        for plan in "seqscan", "bitmapscan", "hashjoin", "mergejoin", "sort":
            worker.execute(f"SET enable_{plan} = off")
        worker.execute("SET jit = off")
        worker.execute(SETUP.format(rows=rows))
        holder.execute(
            "BEGIN; SELECT pg_advisory_lock(87, id) FROM (SELECT id FROM task WHERE id IN (2, 5) FOR UPDATE) s"
        )
        for view, query, consumer in chosen:
            worker.execute("BEGIN")
            try:
                if "seen" in query:
                    worker.execute(f"CREATE VIEW seen AS {view}".replace("'calls'", f"'{schema}.calls'"))
                answer = CONSUMERS[consumer](worker, query)
            except psycopg.Error as error:
                answer = error.sqlstate
            is_open = worker.info.transaction_status == pq.TransactionStatus.INTRANS
            done = effects(worker, other)
            worker.execute("ROLLBACK; SELECT pg_advisory_unlock_all()")
            yield f"{consumer}: {query}" + f" -- {view}" * ("seen" in query), answer, is_open and done
