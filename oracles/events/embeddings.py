"""Embeddings on write against an endpoint that fails a third of its requests, while writers race and the server is killed.

No snapshot may ever have the vector of another text, and in the end every row must have that of its last text. The same
holds in a cluster whose leader is killed. Further checks: the requests, wrong answers, dead letters, locks, `embed()`,
expressions, `rerank()`, dumps, backups and secrets.
"""

import argparse
import hashlib
import json
import os
import random
import subprocess
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg

from testbed.server import Server

from .consumers import connect

KEY = "sk-a-key-that-no-log-may-have"
ALLOW = ["--outbound-allow", "127.0.0.1"]


def vector_of(text):
    digest = hashlib.md5(text.encode()).digest()
    return [int.from_bytes(digest[at : at + 2], "big") for at in (0, 2, 4)]


def score_of(query, text):
    return vector_of(f"{query} {text}")[0] / 65536


def wrong_rows(rows, is_complete):
    """Those of the rows (text, vector as text) whose vector is of another text, or missing although `is_complete`."""
    expected = lambda text: vector_of(text) if text else None
    return [(text, v) for text, v in rows if (v or is_complete) and (v and json.loads(v)) != expected(text)]


class Handler(BaseHTTPRequestHandler):
    protocol_version, wbufsize = "HTTP/1.1", -1

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        self.server.requests.append((time.monotonic(), self.headers["authorization"], request))
        texts = request.get("input") or request.get("documents") or request["texts"]
        if "input" in request:
            data = [{"index": at, "embedding": vector_of(text)} for at, text in enumerate(texts)]
            right = json.dumps({"data": data[::-1]})
        else:
            key = "score" if "texts" in request else "relevance_score"
            data = [{"index": at, key: score_of(request["query"], text)} for at, text in enumerate(texts)]
            right = json.dumps(data[::-1] if "texts" in request else {"results": data[::-1]})
        status, headers, body = self.server.decide(texts) or (200, {}, right)
        if status is None:
            self.close_connection = True
            return
        self.send_response(status)
        for name, value in {"content-length": len(body), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_):
        pass


class Endpoint(ThreadingHTTPServer):
    """`decide(texts)` returns None for the right answer, or the status (None: no answer), more headers and the body."""

    def __init__(self, decide=lambda texts: None):
        super().__init__(("127.0.0.1", 0), Handler)
        self.decide, self.requests = decide, []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, *_):
        """Connections are cut on purpose."""

    def model(self, name, more=""):
        return f"CREATE MODEL {name} WITH (url = 'http://127.0.0.1:{self.server_port}/', dimensions = 3, api_key = '{KEY}' {more})"


def run(server, *statements):
    """Returns the rows of the last statement."""
    with connect(server) as connection:
        connection.execute("SET statement_timeout = '5min'")
        for statement in statements:
            cursor = connection.execute(statement)
        return cursor.fetchall() if cursor.description else None


def failure_of(server, *statements):
    try:
        run(server, *statements)
    except psycopg.Error as error:
        return error.sqlstate


def expect(what, found, expected):
    return [] if found == expected else [f"{what}: {found!r:.300}, expected {expected!r:.300}"]


WRITES = [
    "INSERT INTO docs (id, body) VALUES ({key}, '{text}') ON CONFLICT (id) DO UPDATE SET body = excluded.body",
    "INSERT INTO docs (id, body) SELECT g, '{text}' || g FROM generate_series({key}, {key} + 9) g ON CONFLICT DO NOTHING",
    "UPDATE docs SET body = '{text}' WHERE id = {key}",
    "UPDATE docs SET body = '{text}', v = v WHERE id = {key}",
    "UPDATE docs SET body = random()::text WHERE id BETWEEN {key} AND {key} + 5",
    "UPDATE docs SET body = NULL WHERE id = {key}",
    "UPDATE docs SET title = '{text}' WHERE id = {key}",
    "UPDATE docs SET id = id + 1 WHERE id = {key}",
    "DELETE FROM docs WHERE id = {key}",
    "MERGE INTO docs USING (SELECT {key} AS k) s ON id = k WHEN MATCHED THEN UPDATE SET body = '{text}' "
    "WHEN NOT MATCHED THEN INSERT (id, body) VALUES (k, '{text}')",
    "BEGIN; UPDATE docs SET body = 'never' WHERE id = {key}; ROLLBACK",
]
# Without row events, or with another table behind the name.
CHANGES = ["ALTER TABLE docs ADD c{key} float DEFAULT random()", "ALTER TABLE docs ADD d{key} int"]
PAIRS = "SELECT body, v::text FROM docs UNION ALL SELECT whole, w::text FROM docs"


def under_kills(node, options):
    rng, problems, counts = random.Random(options.seed), [], {"writes": 0, "snapshots": 0, "failures": 0}
    wrong = [(500, {}, ""), (429, {}, ""), (None, {}, ""), (200, {}, "{"), (200, {}, '{"data": []}')]

    def decide(_):
        time.sleep(rng.random() * 0.02)
        if rng.random() < 1 / 3:
            counts["failures"] += 1
            return rng.choice(wrong)

    def write(connection, own):
        text = f"text {own.randrange(own.choice([3, 1 << 30]))}"
        connection.execute(own.choice(WRITES).format(key=own.randrange(40), text=text))
        counts["writes"] += 1

    def observe(connection, _):
        problems.extend(expect("outdated vectors", wrong_rows(connection.execute(PAIRS), False), []))
        counts["snapshots"] += 1

    def repeat(step, connection, own):
        while not connection.closed and not stop.is_set():
            try:
                step(connection, own)
            except psycopg.Error as error:
                if error.sqlstate and error.sqlstate.startswith("XX"):
                    problems.append(repr(error))
                if connection.info.transaction_status == psycopg.pq.TransactionStatus.INERROR:
                    connection.rollback()
        connection.close()

    endpoint = Endpoint(decide)
    run(
        node,
        endpoint.model("failing", ", batch_size = 16"),
        "CREATE TABLE docs (id int PRIMARY KEY, title text, body text, whole text GENERATED ALWAYS AS (coalesce(title, '') || body) STORED)",
        f"INSERT INTO docs (id, body) SELECT g, 'old ' || g FROM generate_series(1, {options.rows}) g",
        "ALTER TABLE docs ADD v vector(3) EMBED (body) USING failing, ADD w vector(3) EMBED (whole) USING failing",
    )
    for number in range(options.kills + 1):
        stop = threading.Event()
        threads = [
            threading.Thread(target=repeat, args=(step, connect(node), random.Random(rng.random())))
            for step in (write, write, observe)
        ]
        for thread in threads:
            thread.start()
        time.sleep(0.5 + rng.random())
        if number % 3 == 1:
            failure_of(node, rng.choice(CHANGES).format(key=number))
        if number < options.kills:
            node.kill()
        stop.set()
        for thread in threads:
            thread.join()
        if number < options.kills:
            node.start(rng.choice([1, 2, 4]))
    rows = run(node, "WAIT FOR CONSUMERS", PAIRS)
    print(f"{options.kills} kills, {len(endpoint.requests)} requests, {len(rows)} vectors, {counts}")
    problems += expect("dead letters", run(node, "SELECT max(dead_letters) FROM ndb_consumers"), [(0,)])
    endpoint.decide = lambda _: None
    return problems[:5] + expect("in the end", wrong_rows(rows, True), [])


def in_a_cluster(node, options):
    from combinations.node import ConnectedCluster

    with ConnectedCluster(options.ndb, f"{node.folder}/cluster", 1) as cluster:
        problems = under_kills(cluster, argparse.Namespace(**{**vars(options), "kills": (options.kills + 2) // 3}))
        with psycopg.connect(cluster.url(), options="-c follower_reads=on") as follower:
            problems += expect(
                "on a follower", wrong_rows(follower.execute("SELECT 'x', embed('failing', 'x')::text"), True), []
            )
        return problems + expect("CHECK CLUSTER", run(cluster, "CHECK CLUSTER"), [])


def requests_and_dead_letters(node, _):
    answers = [
        (503, {"retry-after": "1"}, ""),
        (401, {}, ""),
        (200, {}, '{"data": [{"embedding": [1]}]}'),
        (200, {}, " " * (1 << 20)),
    ]
    refused = {"text 7"}
    endpoint = Endpoint(lambda texts: answers.pop(0) if answers else (400, {}, "") if refused & set(texts) else None)
    rows = run(
        node,
        endpoint.model("picky", ", model = 'small', batch_size = 10, send_dimensions = true"),
        "CREATE TABLE notes (a text, b int, body varchar(20), v vector(3) EMBED (body) USING picky, PRIMARY KEY (a, b))",
        "INSERT INTO notes SELECT 'a', g, 'text ' || g FROM generate_series(1, 20) g",
        "WAIT FOR CONSUMER notes.v",
        "SELECT body, v::text FROM notes",
    )
    (first, key, request), (second, *_) = endpoint.requests[:2]
    problems = (
        expect(
            "the request",
            (key, {**request, "input": len(request["input"])}),
            (f"Bearer {KEY}", {"input": 10, "model": "small", "dimensions": 3}),
        )
        + expect("Retry-After is obeyed", second - first >= 1, True)
        + expect("without a vector", wrong_rows(rows, True), [("text 7", None)])
        + expect(
            "dead letters",
            [row[-1] for row in run(node, "SHOW DEAD LETTERS FOR notes.v")],
            [{"key": {"a": "a", "b": 7}}],
        )
    )
    endpoint.requests.clear()
    run(node, "UPDATE notes SET body = body WHERE b = 7", "WAIT FOR CONSUMER notes.v")
    for _ in range(2):
        run(node, "UPDATE notes SET v = NULL WHERE b = 1", "WAIT FOR CONSUMER notes.v")
    problems += expect(
        "only what has become pending is sent",
        [request["input"] for *_, request in endpoint.requests],
        [["text 1"]] * 2,
    )
    refused.clear()
    rows = run(node, "ALTER CONSUMER notes.v RETRY DEAD LETTERS", "SELECT body, v::text FROM notes")
    return problems + expect("after a retry", wrong_rows(rows, True), [])


def text_changes_during_call(node, _):
    """The call holds no lock, its lag is visible, and its vector is discarded. Triggers and policies do not concern it."""
    is_called, may_answer = threading.Event(), threading.Event()
    endpoint = Endpoint(lambda _: is_called.set() or not may_answer.wait() or None)
    run(
        node,
        endpoint.model("slow"),
        "CREATE ROLE ada; GRANT USAGE ON MODEL slow TO ada",
        "CREATE TABLE races (id int PRIMARY KEY, body text, n int DEFAULT 0, v vector(3) EMBED (body) USING slow)",
        "CREATE FUNCTION counted() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.n := OLD.n + 1; RETURN NEW; END $$",
        "CREATE TRIGGER counted BEFORE UPDATE ON races FOR EACH ROW EXECUTE FUNCTION counted()",
        "ALTER TABLE races OWNER TO ada, ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY",
        "CREATE CHANGE STREAM raced ON races",
        "INSERT INTO races VALUES (1, 'first')",
    )
    is_called.wait(60)
    state = run(
        node, "UPDATE races SET body = 'second'", "SELECT state, lag > 0 FROM ndb_consumers WHERE name = 'races.v'"
    )
    may_answer.set()
    versions = run(node, "WAIT FOR CONSUMER races.v", "SELECT after ->> 'body', after ->> 'v' FROM STREAM raced")
    return (
        expect("during the call", state, [("running", True)])
        + expect("versions", (len(versions), wrong_rows(versions, False), wrong_rows(versions[-1:], True)), (3, [], []))
        + expect("trigger calls", run(node, "SELECT n FROM races"), [(1,)])
    )


def expired_rows(node, _):
    """A row that takes the key and the text of an expired one gets a vector."""
    run(
        node,
        Endpoint().model("quick"),
        "CREATE TABLE cached (body text PRIMARY KEY, v vector(3) EMBED (body) USING quick) WITH (engine = 'kv', ttl = '1 day')",
        "INSERT INTO cached (body, expires_at) VALUES ('a', now() - interval '1 day')",
        "WAIT FOR CONSUMER cached.v",
    )
    rows = run(
        node, "INSERT INTO cached (body) VALUES ('a')", "WAIT FOR CONSUMER cached.v", "SELECT body, v::text FROM cached"
    )
    return expect("after an expired row", (len(rows), wrong_rows(rows, True)), (1, []))


def queries(node, options):
    endpoint = Endpoint()
    run(
        node,
        endpoint.model("plain", ", batch_size = 500"),
        "CREATE TABLE many (id int PRIMARY KEY, body text)",
        f"INSERT INTO many SELECT g, 'text ' || g FROM generate_series(1, {options.scan}) g",
    )
    started = time.monotonic()
    rows = run(
        node,
        "ALTER TABLE many ADD v vector(3) EMBED (body) USING plain",
        "WAIT FOR CONSUMER many.v",
        "SELECT body, v::text FROM many",
    )
    print(f"{len(rows)} rows filled in {time.monotonic() - started:.1f} s, with {len(endpoint.requests)} requests")
    problems = expect("old rows", wrong_rows(rows, True), [])
    run(node, "CREATE INDEX nearest ON many USING hnsw (v vector_l2_ops)")
    endpoint.requests.clear()
    nearest = "SELECT id, v <-> embed('plain', {0}) FROM many ORDER BY v <-> embed('plain', {0}) LIMIT 1"
    with connect(node) as connection:
        problems += expect(
            "the nearest", connection.execute(nearest.format("%(t)s"), {"t": "text 5"}).fetchall(), [(5, 0)]
        )
    problems += expect("requests of a query", len(endpoint.requests), 1)
    plan = str(run(node, "EXPLAIN ANALYZE " + nearest.format("'text 6'")))
    problems += expect(f"the index is used in {plan}", "nearest" in plan, True)
    fused = (
        "SELECT id FROM many ORDER BY rrf(v <-> embed('plain', 'text 8'), v <=> embed('plain', 'text 8')) DESC LIMIT 1"
    )
    problems += expect("rrf", run(node, fused), [(8,)])
    problems += expect(
        "for each row", run(node, "SELECT count(*) FROM many WHERE id < 5 AND v = embed('plain', body)"), [(4,)]
    )
    endpoint.requests.clear()
    best = "SELECT id FROM (VALUES ('text 3'), ('text 4')) q (x), LATERAL (SELECT id FROM many WHERE id < 50 ORDER BY v <-> embed('plain', x) LIMIT 1) z"
    problems += expect(
        "for each outer row", (run(node, best + " ORDER BY id"), len(endpoint.requests)), ([(3,), (4,)], 2)
    )
    answers = [(500, {}, ""), (None, {}, "")]
    endpoint.decide = lambda _: answers.pop() if answers else None
    problems += expect("after failures", wrong_rows(run(node, "SELECT 'x', embed('plain', 'x')::text"), True), [])
    endpoint.decide = lambda _: (500, {}, "")
    problems += expect("a dead endpoint", failure_of(node, "SELECT embed('plain', 'x')"), "39000")
    endpoint.decide = lambda _: time.sleep(5)
    problems += expect(
        "a timeout", failure_of(node, "SET statement_timeout = 200", "SELECT embed('plain', 'x')"), "57014"
    )
    run(node, "DROP TABLE many")
    return problems


def expressions(node, options):
    """Its table stays, so that the copies have it."""
    run(
        node,
        Endpoint().model("joined"),
        "CREATE SCHEMA aside",
        "CREATE FUNCTION aside.loud(x text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN RETURN upper(x); END $$",
        "CREATE TABLE parts (id int PRIMARY KEY, a text, b text, v vector(3) EMBED (a || ' ' || b) USING joined)",
        "INSERT INTO parts SELECT g, 'a' || g, nullif('b' || g, 'b3') FROM generate_series(1, 50) g",
        "SET search_path = aside, public",
        "ALTER TABLE parts ADD w vector(3) EMBED (loud(b) || '''') USING joined",
    )
    pairs = "SELECT a || ' ' || {0}, v::text FROM parts UNION ALL SELECT upper({0}) || '''', w::text FROM parts"
    problems = expect("expressions", wrong_rows(run(node, "WAIT FOR CONSUMERS", pairs.format("b")), True), [])
    run(node, 'ALTER TABLE parts RENAME b TO "C"', """UPDATE parts SET "C" = 'new' || id WHERE id < 9""")
    node.restart()
    return problems + expect("renamed", wrong_rows(run(node, "WAIT FOR CONSUMERS", pairs.format('"C"')), True), [])


def reranking(node, options):
    endpoint, problems = Endpoint(), []
    texts = {g: None if g % 10 == 0 else f"text {g}" for g in range(1, 51)}
    run(
        node,
        "CREATE TABLE hits (id int PRIMARY KEY, body text)",
        "INSERT INTO hits SELECT g, CASE WHEN g % 10 > 0 THEN 'text ' || g END FROM generate_series(1, 50) g",
    )
    for name in ("cohere", "tei"):
        url = f"http://127.0.0.1:{endpoint.server_port}/"
        run(node, f"CREATE MODEL {name} WITH (task = 'rerank', provider = '{name}', url = '{url}', api_key = '{KEY}')")
        found = run(node, f"SELECT id, rerank('{name}', 'q' || id % 2, body) FROM hits ORDER BY id")
        problems += expect(name, found, [(g, text and score_of(f"q{g % 2}", text)) for g, text in texts.items()])
        endpoint.requests.clear()
        best = (
            f"SELECT rerank('{name}', 'q', body) AS score FROM (SELECT body FROM hits ORDER BY id LIMIT 50) candidates "
            "ORDER BY score DESC NULLS LAST LIMIT 1"
        )
        problems += expect(
            "the best", run(node, best), [(max(score_of("q", text) for text in texts.values() if text),)]
        )
        problems += expect("requests for 45 texts", len(endpoint.requests), 2)
    run(
        node,
        "CREATE ROLE frugal LOGIN",
        "ALTER ROLE frugal BUDGET (model_calls_per_minute = '40')",
        "GRANT USAGE ON MODEL tei TO frugal",
        "GRANT SELECT ON hits TO frugal",
    )
    with psycopg.connect(node.url(role="frugal")) as connection:
        try:
            problems += expect("beyond the budget", connection.execute(best).fetchall(), "an error")
        except psycopg.Error as error:
            problems += expect("beyond the budget", error.sqlstate, "53N01")
    run(node, "DROP OWNED BY frugal", "DROP ROLE frugal")
    for answer, code in (
        ((200, {}, "[]"), "39000"),
        ((200, {}, '[{"index": 1, "score": 1}]'), "39000"),
        ((413, {}, ""), "22023"),
    ):
        endpoint.decide = lambda _, answer=answer: answer
        problems += expect(f"the answer {answer}", failure_of(node, "SELECT rerank('tei', 'q', 'x')"), code)
    endpoint.decide = lambda _: time.sleep(5)
    problems += expect("a timeout", failure_of(node, "SET statement_timeout = 200", best), "57014")
    run(node, "DROP TABLE hits", "DROP MODEL tei")
    return problems


def budget_of_an_owner(node, options):
    endpoint, problems = Endpoint(), []
    url = f"http://127.0.0.1:{endpoint.server_port}/"
    run(
        node,
        f"CREATE MODEL paid WITH (url = '{url}', api_key = '{KEY}', dimensions = {len(vector_of('a'))})",
        "CREATE ROLE thrifty LOGIN",
        "ALTER ROLE thrifty BUDGET (model_calls_per_minute = '10')",
        "GRANT USAGE ON MODEL paid TO thrifty",
        "CREATE SCHEMA thrifty AUTHORIZATION thrifty",
    )
    same = "CREATE OR REPLACE FUNCTION same(x text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN {} RETURN x; END'"
    many = "IF current_setting(''application_name'') = ''consumer'' THEN "
    many += "FOR i IN 1..30 LOOP PERFORM embed(''paid'', ''n'' || i); END LOOP; END IF;"
    add = "ALTER TABLE own ALTER v ADD EMBED (same(a)) USING paid"
    steps = [
        (same.format(many), None),
        (f"CREATE TABLE own (id int PRIMARY KEY, a text, v vector({len(vector_of('a'))}))", None),
        ("INSERT INTO own SELECT g, 'a' FROM generate_series(1, 20) g", None),
        (add, "53N01"),
        (f"UPDATE own SET v = '{list(vector_of('a'))}' WHERE id > 1", None),
        (add, None),
        (same.format(""), "53N01"),
    ]
    with psycopg.connect(node.url(role="thrifty"), autocommit=True) as connection:
        for statement, expected in steps:
            try:
                code = connection.execute(statement) and None
            except psycopg.Error as error:
                code = error.sqlstate
            problems += expect(statement, code, expected)
    error = "SELECT last_error FROM ndb_consumers JOIN ndb_embeddings ON id = consumer_id WHERE table_name = 'own'"
    deadline = time.monotonic() + 20
    while not (found := run(node, error)[0][0] or "") and time.monotonic() < deadline:
        time.sleep(0.1)
    problems += expect("calls in the expression are limited", "model_calls_per_minute" in found, True)
    run(node, "DROP OWNED BY thrifty CASCADE", "DROP ROLE thrifty", "DROP MODEL paid")
    return problems


def memory_of_requests(node, options):
    """Requests to an endpoint that hangs count against the memory limit."""
    has_ended = threading.Event()
    endpoint, small = (
        Endpoint(lambda _: not has_ended.wait() or None),
        Server(options.ndb, f"{node.folder}/small", 1, ALLOW + ["--memory", "256MB"]),
    )
    try:
        columns = ", ".join(f"ADD v{at} vector(3) EMBED (body) USING hole" for at in range(40))
        run(
            small,
            endpoint.model("hole", ", timeout_ms = 600000"),
            "CREATE TABLE wide (id int PRIMARY KEY, body text)",
            "INSERT INTO wide SELECT g, repeat('x', 1000000) || g FROM generate_series(1, 4) g",
            f"ALTER TABLE wide {columns}",
        )
        deadline, is_refused = time.monotonic() + 60, False
        while not is_refused and len(endpoint.requests) < 40 and time.monotonic() < deadline:
            time.sleep(0.1)
            try:
                is_refused = run(small, "SELECT count(*) > 0 FROM ndb_consumers WHERE last_error LIKE '%memory%'") == [
                    (True,)
                ]
            except psycopg.errors.OutOfMemory:
                is_refused = True
        return expect("some requests wait for memory", is_refused, True)
    finally:
        has_ended.set()
        small.kill()


def copies_and_secrets(node, options):
    file = f"{node.folder}/dump.sql"
    ndb = lambda *arguments: subprocess.run([options.ndb, *arguments], check=True, capture_output=True)
    run(
        node,
        "ALTER CONSUMER notes.v PAUSE",
        "UPDATE notes SET body = 'pending' WHERE b = 1",
        "UPDATE notes SET v = '[1,2,3]' WHERE b = 2",
        "CREATE EXTENSION pg_stat_statements",
        "CREATE MATERIALIZED VIEW asked AS SELECT embed('picky', 'x') AS v",
        f"BACKUP TO '{node.folder}/backup'",
    )
    ndb("dump", file, "--url", node.url())
    ndb("restore", f"{node.folder}/backup", "--data-dir", f"{node.folder}/restored")
    problems = []
    for name in ("loaded", "restored"):
        copy = Server(options.ndb, f"{node.folder}/{name}", 1, ALLOW)
        try:
            if name == "loaded":
                run(copy, "CREATE ROLE ada")
                ndb("load", file, "--url", copy.url())
            run(copy, "RESUME JOBS")
            for query in (
                "SHOW MODELS WITH SECRETS",
                "SELECT table_name, column_name, source_column, model FROM ndb_embeddings ORDER BY 1, 2",
                "SELECT name FROM ndb_consumers WHERE state = 'paused'",
            ):
                problems += expect(f"{name}: {query}", run(copy, query), run(node, query))
            rows = run(copy, "ALTER CONSUMER notes.v RESUME", "WAIT FOR CONSUMERS", "SELECT body, v::text FROM notes")
            problems += expect(f"{name}: vectors", wrong_rows(rows, True), [("text 2", "[1,2,3]")])
        finally:
            copy.kill()
    for wrong in (
        "CREATE MODEL m WITH (api_key = '{}')",
        "CREATE MODEL m WITH (api_key '{}')",
        "CREATE MODEL m WITH (api_key = '{}",
        "ALTER MODEL picky SET (batch_size = '{}')",
        "CREATE OR REPLACE MODEL m WITH (api_key = '{}')",
    ):
        problems += expect(f"refused: {wrong}", bool(failure_of(node, wrong.format(KEY))), True)
    statistics = "SELECT query FROM pg_stat_statements"
    shown = str([run(node, query) for query in ("TABLE ndb_audit", "SHOW MODELS", "TABLE ndb_consumers", statistics)])
    node.stop()
    return problems + expect("the key is shown", KEY in shown + node.tail(1 << 24), False)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True, type=os.path.abspath)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 30))
    parser.add_argument("--kills", type=int, default=30, help="of the server; a third as many of a cluster's leader")
    parser.add_argument("--rows", type=int, default=500, help="that exist before the embedding, in the test with kills")
    parser.add_argument(
        "--scan", type=int, default=20000, help="the same without failures; a step of the scan has 8,192"
    )
    parser.add_argument("--cluster", action="store_true", help="also run in a cluster")
    options = parser.parse_args()
    checks = [
        under_kills,
        requests_and_dead_letters,
        text_changes_during_call,
        expired_rows,
        queries,
        expressions,
        reranking,
        budget_of_an_owner,
        memory_of_requests,
        copies_and_secrets,
    ]
    checks += [in_a_cluster] * options.cluster
    settings = ["--shards", "4", "--outbound-allow", "127.0.0.1"]
    node, results = Server(options.ndb, cores=2, options=settings), []
    try:
        for check in checks:
            results.append(check(node, options))
            print(*results[-1], sep="\n", end="\n" * bool(results[-1]), flush=True)
    finally:
        node.kill()
    print(f"seed {options.seed}\nembeddings: {results.count([])} passed {len(results) - results.count([])} failed")
    if any(results):
        sys.exit(f"the data is in {node.folder}")
    node.close()


if __name__ == "__main__":
    main()
