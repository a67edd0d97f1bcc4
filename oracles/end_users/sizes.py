"""Large and awkward values of one subject stop no background job, no reader of a stream and no dump."""

import subprocess

from events.embeddings import Endpoint
from testbed.server import Server

from .budgets import limit
from .site import EXCEEDED, Site, until


def create(site, name, rest):
    site.sql(f"CREATE TABLE {name} {rest}; GRANT ALL ON {name} TO $role; GRANT RESTRICTED ACCESS ON {name}")


def becomes(site, query, wanted):
    site.check(until(lambda: site.sql(query) == wanted), f"{query}: {site.sql(query)}")


def nested(depth):
    return "[" * depth + "]" * depth


def documents(site):
    create(
        site,
        "docs",
        """(id int, a jsonb, b json, many json[], padded char(255)[], numbers float8[], word bpchar, amount numeric,
            ids uuid[], times interval[], shape geometry, place geography, query tsquery)""",
    )
    site.sql("CREATE CHANGE STREAM changes ON docs")
    eve = site.user("eve")
    for column, value, wanted in [
        ("a", f"'{nested(385)}'", "54000"),
        ("a", f"'{nested(384)}'", []),
        ("a", "repeat('7', 2000)::jsonb", "54000"),
        ("ids", "array_fill(gen_random_uuid(), ARRAY[220000])", "54000"),
        ("times", "'{2562048 hours}'", "22008"),
        ("shape", "'POINT(1e308 1)'", "22003"),
        ("place", "'POLYGON((0 0,120 0,-120 0,0 0))'", "0A000"),
        ("place", "'LINESTRING(0 0,180 0)'", "22023"),
        ("amount", "repeat('7', 2000)::numeric", "54000"),
        ("many", "ARRAY[to_json(repeat(chr(92), 700000))]", "54000"),
        ("a", f"jsonb_agg('{nested(380)}'::jsonb) FROM generate_series(1, 600)", []),
        ("a", f"jsonb_agg('{nested(380)}'::jsonb) FROM generate_series(1, 1500)", "54000"),
        ("numbers", "array_fill(1e308::float8, ARRAY[20000])", "54000"),
        ("numbers", "array_fill(NULL::float8, ARRAY[300000])", "54000"),
        ("word", "repeat(chr(1), 600000)", "54000"),
        ("b", "to_json(array_fill(1e300::float8, ARRAY[300]))", []),
        ("many", "array_fill('1e65000'::json, ARRAY[5000])", []),
        ("b", "json_build_array('1e65000'::json, '1e65000'::json)", "0A000"),
        ("padded", "array_fill(''::char(255), ARRAY[200000])", "54000"),
    ]:
        site.same(eve.http(f"INSERT INTO docs (id, {column}) SELECT 1, {value}"), wanted, f"{value:.60}")
    site.sql(f"INSERT INTO docs (id, a) VALUES (1, '{nested(512)}')")
    site.sql("CREATE CHANGE STREAM everything ON docs WITH (snapshot = true)")
    for stream in ("changes", "everything"):
        small = f"FROM STREAM {stream} WHERE length(after::text) < 100000"
        site.same(site.sql(f"""SELECT after @> '{{"id": 1}}' {small}"""), [[True]] * 4, stream)
        site.same(site.sql(f"SELECT count(*) FROM ndb_stream_json('{stream}')"), [[5]], stream)
    chain, route = f"({'a & ' * 2100}a)", "LINESTRING(1 1,90 0,180 0,-90 0,1 1)"
    site.same(eve.http(f"INSERT INTO docs (query, place) VALUES ('{chain} & {chain}', '{route}')"), [], "long chains")
    covered = "SELECT count(*) FROM docs WHERE ST_Covers('POLYGON((0 0,3 0,3 3,0 3,0 0))'::geography, place)"
    site.same(site.sql(covered), [[0]], "a line around the world")
    for latitude, wanted in [(6, "0A000"), (12, [])]:
        cap = ",".join(f"{longitude} {latitude}" for longitude in (0, 90, 180, -90, 0))
        site.same(
            eve.http(f"INSERT INTO docs (place) VALUES ('POLYGON(({cap}))')"), wanted, f"an area above {latitude}°"
        )
    covering = "SELECT count(*) FROM docs WHERE ST_Covers(place, 'LINESTRING(0 60,1 61)'::geography)"
    site.same(site.sql(covering), [[1]], "a wide area")
    site.sql("CREATE TOPIC chat")
    site.sql("GRANT INSERT ON chat TO $role; GRANT RESTRICTED ACCESS ON chat")
    site.same(eve.http(f"PUBLISH TO chat SELECT 'k', to_jsonb(ARRAY['{nested(512)}'::jsonb])"), "54001", "a message")
    server = site.server
    site.sql("CREATE DATABASE loaded")
    for tool, database in [("dump", site.database), ("load", "loaded")]:
        command = [server.ndb, tool, f"{server.folder}/dump.sql", "--url", server.url(database)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120)
        site.check(done.returncode == 0, f"{tool}: {done.stderr}")


def expired_rows(site):
    """The old rows of each table are too large for one statement."""
    create(site, "points", "(time timestamptz NOT NULL, body text) WITH (engine = 'timeseries', time_column = 'time')")
    create(site, "versions", "(id int PRIMARY KEY, n int, body text) WITH SYSTEM VERSIONING")
    create(site, "cache", "(id int PRIMARY KEY, body text) WITH (engine = 'kv', ttl = '1 second')")
    site.sql("CREATE CHANGE STREAM expiries ON cache")
    rows = "repeat('x', 400000) FROM generate_series(1, 10) g"
    site.sql(f"INSERT INTO versions SELECT g, 0, {rows}; INSERT INTO cache SELECT g, {rows}")
    for _ in range(20):
        site.sql(f"INSERT INTO points SELECT '2020-01-01', {rows}")
        site.sql("UPDATE versions SET n = n + 1")
    becomes(site, "SELECT count(*) FROM STREAM expiries WHERE op = 'delete'", [[10]])
    site.sql("ALTER TABLE points SET (retention = '1 minute')")
    becomes(site, "SELECT count(*) FROM points", [[0]])
    site.sql("ALTER TABLE versions SET (history_retention = '1 second')")
    becomes(site, "SELECT count(*) FROM versions FOR SYSTEM_TIME ALL", [[10]])


def stalled_readers(site):
    site.sql("CREATE CHANGE STREAM escaped ON notes")
    site.sql("GRANT RESTRICTED ACCESS ON CHANGE STREAM escaped")
    eve, _ = limit(site, "memory = '32MB'")
    site.same(eve.http("INSERT INTO notes (id, body) VALUES (1, repeat(chr(1), 2000000))"), "54000", "escapes")
    site.sql(f"INSERT INTO notes VALUES (2, '{eve.http('SELECT auth.uid()')[0][0]}', repeat(chr(1), 2000000))")
    readers = [eve.copy() for _ in range(3)]
    starts = [own.begin_request("GET", "/v1/streams/escaped/events").read(3) for own in readers]
    site.same(starts, [b"id:", b"id:", b"eve"], "unread events count as memory, so the last reader gets an error event")
    for own in readers:
        own.close()


def failing_filters(site):
    """Values can cause errors outside of the class 22."""
    create(site, "posts", "(id int PRIMARY KEY, place geography, body text, words text)")
    filters = {
        "near": "ST_DWithin(place, 'POINT(1 1)'::geography, 1000)",
        "kind": "body::json ->> 'kind' = 'x'",
        "hit": "to_tsvector('english', body) @@ to_tsquery('english', words)",
    }
    for name, condition in filters.items():
        site.sql(f"CREATE CHANGE STREAM {name} ON posts WHERE {condition}")
    rows = r"""(1, 'POLYGON((0 -10,120 -10,-120 -10,0 80,0 -10))', '"\u0000"', 'a b ('),
        (2, 'POINT(1 1)', '{"kind": "x"}', 'kind')"""
    site.sql(f"INSERT INTO posts VALUES {rows}")
    for name, condition in filters.items():
        site.sql(f"CREATE CHANGE STREAM all_{name} ON posts WHERE {condition} WITH (snapshot = true)")
        for stream in name, f"all_{name}":
            site.same(site.sql(f"SELECT key ->> 'id' FROM STREAM {stream}"), [["2"]], stream)


def large_events(site):
    """The tree of the document exceeds the memory of a statement, and the text has the most escapes that are allowed."""
    create(site, "orders", "(id int PRIMARY KEY, doc jsonb, body text)")
    eve = site.user("eve")
    text = "repeat(chr(1), 500000) || repeat('x', 3000000)"
    site.same(eve.http(f"INSERT INTO orders (id, body) VALUES (1, {text})"), [], "a text")
    site.sql("CREATE CHANGE STREAM every ON orders")
    site.sql("CREATE CONSUMER GROUP mailer ON STREAM every")
    site.sql("""CREATE CHANGE STREAM paid ON orders (id) WHERE doc @> '{"paid": true}'""")
    site.sql("CREATE CHANGE STREAM found ON orders (id) WHERE id = 4 AND doc @? '$.a'")
    largest = """('{"a": [' || repeat('[0],', 124000) || '0]}')::jsonb"""
    site.same(eve.http(f"INSERT INTO orders VALUES (4, {largest})"), [], "a document at the limit")
    site.same(eve.http("UPDATE orders SET doc = '{}' WHERE id = 1"), [], "an update")
    site.sql("""INSERT INTO orders VALUES (2, ('{"paid": true, "a": [' || repeat('[0],', 600000) || '0]}')::jsonb),
        (3, '{"paid": true}')""")
    for stream, ids in [("paid", "23"), ("found", "4")]:
        site.same(sorted(site.sql(f"SELECT key ->> 'id' FROM STREAM {stream}")), [[own] for own in ids], stream)
    for key in "41":
        site.same(site.sql("SELECT key ->> 'id' FROM STREAM every GROUP mailer LIMIT 1"), [[key]], "a group")


def hidden_documents(site):
    """The tree of a hidden document exceeds the memory of a statement, and a policy reads its fields."""
    create(site, "posts", "(id int PRIMARY KEY, meta jsonb)")
    site.sql("""ALTER TABLE posts ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON posts USING (false);
        INSERT INTO posts VALUES (1, '{"a": ["ada"], "b": "ada"}'),
            (2, ('{"a": [' || repeat('[0],', 600000) || '0]}')::jsonb)""")
    ada = site.user("ada")
    for policy in [
        "meta ->> 'b' = auth.uid()",
        "meta -> 'a' ? auth.uid()",
        "meta -> 'a' ?| ARRAY[auth.uid()]",
        "meta #>> '{a,0}' = auth.uid()",
        "meta -> 'a' @> to_jsonb(auth.uid())",
        "meta @> jsonb_build_object('a', ARRAY[auth.uid()])",
        "jsonb_typeof(meta) = 'object' AND jsonb_array_length(meta -> 'a') = 1",
    ]:
        site.sql(f"ALTER POLICY own ON posts USING ({policy})")
        site.same(ada.http("SELECT id FROM posts"), [[1]], policy)


def failing_subscriber(source, replica):
    """A row for which a generated column of the replica fails is left out."""
    create(source, "places", "(id int PRIMARY KEY, words text) WITH (sync = true)")
    replica.sql("""CREATE TABLE places (id int PRIMARY KEY, words text,
        query tsquery GENERATED ALWAYS AS (to_tsquery('english', words)) STORED)""")
    replica.sql(f"CREATE SUBSCRIPTION home CONNECTION 'http://{source.server.http}/small' FOR TABLE places")
    source.user("eve").http("INSERT INTO places SELECT generate_series(-1030, 1), 'a b (' UNION ALL SELECT 2, 'tea'")
    becomes(replica, "SELECT id FROM places", [[2]])
    replica.sql("DROP SUBSCRIPTION home")


def failing_model(site):
    site.sql(Endpoint(lambda texts: (500, {}, "") if "long" in texts else None).model("m"))
    create(site, "texts", "(body text PRIMARY KEY, v vector(3) EMBED (body) USING m)")
    site.user("eve").http("INSERT INTO texts VALUES ('long')")
    site.user("ada").http("INSERT INTO texts VALUES ('tea')")
    becomes(site, "SELECT body FROM texts WHERE v IS NULL", [["long"]])
    becomes(site, "SELECT dead_letters FROM ndb_consumers WHERE name = 'texts.v'", [[1]])


def expanding_values(site):
    """A value that grows in a batch or in a reply counts with that size."""
    create(site, "trees", "(id int PRIMARY KEY, doc jsonb) WITH (sync = true)")
    site.sql(f"INSERT INTO trees SELECT g, '[{','.join([nested(20)] * 15)}]' FROM generate_series(1, 800) g")
    site.set_budget("memory = '24MB', requests_per_second = 'unlimited'", "")
    eve, nulls = site.user("tree"), "array_fill(NULL::vector(16000), ARRAY[5000])"
    site.same(eve.http(f"SELECT count(x) FROM unnest({nulls}) x"), EXCEEDED, "NULL vectors as rows")
    reply = eve.begin_request(
        "POST", "/v1/query", {"sql": f"SELECT {nulls}"}, Accept="application/vnd.apache.arrow.stream"
    )
    site.check(b"54000" in reply.read(), "NULL vectors in Arrow")
    reply = eve.request("POST", "/v1/sync/pull", {"replica": "r", "tables": [{"table": "trees"}]})
    site.same(reply.get("code"), "53200", "a pull of deep documents")
    site.same(eve.http("SELECT array_fill(numrange(1e998, 2e998), ARRAY[30000])"), "54000", "long bounds")
    site.sql("INSERT INTO notes SELECT g, 'tree', repeat('x', 20000) FROM generate_series(1, 200) g")
    site.same(len(eve.live("SELECT id, body FROM notes ORDER BY id % 7, id")), 200, "a batch that is sent in parts")
    site.sql("TRUNCATE notes; ALTER ROLE $role BUDGET DEFAULT")
    eve.close()


def run(site, options):
    expanding_values(site)
    failing_filters(site)
    failing_model(site)
    stalled_readers(site)
    with Server(options.ndb, cores=options.cores, options=["--memory", "256MB"]) as server:
        small = Site(server, "small")
        documents(small)
        large_events(small)
        hidden_documents(small)
        failing_subscriber(small, site)
        expired_rows(small)
    site.results += small.results
