"""What NodeDB adds to a followed table stays right, and a change that cannot be applied stops the subscription (L6)."""

import json

from buckets.trial import wait
from events.embeddings import Endpoint, vector_of, wrong_rows
from events.live_queries import server_sent

from .trial import catch_up, compare, mark
from .workload import Repeater

WORDS = ["apple", "bread", "cloud", "drum", "engine", "forest"]
ITEMS = "CREATE TABLE items (id int PRIMARY KEY, kind int, price int, title text, body text)"
WRITES = [
    "INSERT INTO items SELECT g, g % 5, {n}, {title} || ' ' || g, {large} FROM generate_series({a}, {a} + 3) g ON CONFLICT DO NOTHING",
    "UPDATE items SET title = {title} || ' ' || {n} WHERE id = {a}",
    "UPDATE items SET price = {n}, kind = {n} % 5 WHERE id BETWEEN {a} AND {a} + 9",
    "UPDATE items SET title = NULL WHERE id = {a}",
    "UPDATE items SET id = id + 1 WHERE id = {a}",
    "DELETE FROM items WHERE id = {a}",
]
TOTALS = "SELECT kind, count(*) AS items, sum(price) AS total FROM items GROUP BY kind"
LOCAL = [
    "ALTER TABLE items ADD meaning vector(3) EMBED (title) USING m",
    # An update of the large value's row must leave that value, and so its vector, as they are.
    "ALTER TABLE items ADD of_body vector(3) EMBED (body) USING m",
    "ALTER TABLE items ADD note text DEFAULT 'new'",
    "CREATE INDEX ON items USING hnsw (meaning vector_l2_ops)",
    "CREATE INDEX ON items USING fulltext (title)",
    f"CREATE MATERIALIZED VIEW totals WITH (incremental) AS {TOTALS}",
]


def write(connection, r):
    fields = {"a": r.randrange(100), "n": r.randrange(100), "title": repr(" ".join(r.sample(WORDS, 2)))}
    connection.execute(r.choice(WRITES).format(large=repr(r.randbytes(2000).hex()), **fields))


def check_searches(source, node, live):
    node.sql("WAIT FOR CONSUMERS")
    rows = source.sql("SELECT id, title, body, price FROM items ORDER BY id")
    assert node.sql("SELECT id, title, body, price FROM items ORDER BY id") == rows
    assert not node.sql("CHECK COLLECTION items")
    pairs = node.sql("SELECT title, meaning::text FROM items UNION ALL SELECT body, of_body::text FROM items")
    assert not wrong_rows(pairs, is_complete=True)
    for word in WORDS:
        found = node.sql(f"SELECT id FROM items WHERE text_match(items, '{word}') ORDER BY id")
        assert found == [(key,) for key, title, _, _ in rows if word in (title or "")], word
    for title in [title for _, title, _, _ in rows if title][:20]:
        nearest = f"SELECT title FROM items ORDER BY meaning <-> '{json.dumps(vector_of(title))}' LIMIT 1"
        assert node.sql("SET vector_recall = 1", nearest) == [(title,)]
    assert sorted(node.sql("TABLE totals")) == sorted(source.sql(TOTALS))
    expected = [[key, price] for key, title, _, price in rows if "apple" in (title or "")]
    wait("the live query", lambda: live.fault or live.error or live.settled == expected)
    assert not (live.fault or live.error), (live.fault, live.error)


def searches(trial):
    """Vector and text indexes, embeddings, an incremental view and a live query, against the source's rows."""
    source, node = trial.subscribed(ITEMS, "items")
    endpoint = Endpoint()
    trial.stack.callback(endpoint.shutdown)
    node.sql(endpoint.model("m"), *LOCAL)
    query = "LIVE SELECT id, price FROM items WHERE text_match(items, 'apple') ORDER BY id"
    live = server_sent(node, query, "nodedb")
    for at in range(trial.size(3, 20)):
        if at % 3 == 2:
            source.sql("TRUNCATE items")
        writers = Repeater(trial, source, write, 2)
        writers.advance(100)
        writers.stop()
        catch_up(source, node)
        check_searches(source, node, live)
    node.sql("UPDATE items SET note = 'local'")
    source.sql("UPDATE items SET price = price + 1, id = id + 1000")
    catch_up(source, node)
    assert node.sql("SELECT DISTINCT note FROM items") == [("local",)], "an update has changed a local column"
    check_searches(source, node, live)


def stops(trial):
    """Neither a part of the failing commit nor a later one is applied, until the cause is removed or SKIP passes it."""
    source, node = trial.subscribed("CREATE TABLE t (id int PRIMARY KEY, n int)", "t")
    resumed = lambda later: wait("the later commit", lambda: node.value(later))

    def stop_at(*statements):
        before = node.rows("t")
        source.sql(*statements)
        later = mark(source)
        wait("the stop", node.stop_reason)
        node.restart()
        wait("the stop after a restart", node.stop_reason)
        assert node.rows("t") == before and not node.value(later)
        assert wait(
            "the metric",
            lambda: 'ndb_subscription_state{database="nodedb",subscription="s"} 4' in node.get("/metrics", 20),
        )
        return later

    node.sql("INSERT INTO t VALUES (2, 0)")
    later = stop_at("INSERT INTO t VALUES (1, 1), (2, 1), (3, 1)")
    node.sql("DELETE FROM t")
    resumed(later)
    later = stop_at("ALTER TABLE t ADD more text", "INSERT INTO t VALUES (4, 1, 'a')")
    assert "ALTER TABLE" in wait("the hint", lambda: node.value("SELECT last_hint FROM ndb_subscription_status"))
    node.sql("ALTER TABLE t ADD more text")
    resumed(later)
    compare(["t"], source, node)

    node.sql("INSERT INTO t VALUES (6, 0)")
    later = stop_at("INSERT INTO t VALUES (5, 1), (6, 1)", "INSERT INTO t VALUES (7, 1)")
    lsn = wait("the LSN", lambda: node.value("SELECT failed_lsn::text FROM ndb_subscription_status"))
    node.sql(f"ALTER SUBSCRIPTION s SKIP (lsn = '{lsn}')")
    resumed(later)
    assert node.sql("SELECT id, n FROM t WHERE id > 4 ORDER BY id") == [(6, 0), (7, 1)]
    source.sql("DELETE FROM t WHERE id = 5")
    catch_up(source, node)
    assert node.value("SELECT missing_rows FROM ndb_subscription_status") == 1
