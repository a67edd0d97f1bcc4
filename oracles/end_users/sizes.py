"""Large and awkward values of one subject stop no background job, no reader of a stream and no dump."""

import subprocess

from embeddings import Endpoint
from server import Server

from .budgets import limit
from .site import Site, until


def create(site, name, rest):
    site.sql(f"CREATE TABLE {name} {rest}; GRANT ALL ON {name} TO $role; GRANT RESTRICTED ACCESS ON {name}")


def becomes(site, query, wanted):
    site.check(until(lambda: site.sql(query) == wanted), f"{query}: {site.sql(query)}")


def nested(depth):
    return "[" * depth + "]" * depth


def documents(site):
    create(site, "docs", "(id int, a jsonb, b json, many json[], padded char(255)[])")
    site.sql("CREATE CHANGE STREAM changes ON docs")
    eve = site.user("eve")
    for column, value, wanted in [
        ("a", f"'{nested(512)}'", []),
        ("a", f"jsonb_agg('{nested(400)}'::jsonb) FROM generate_series(1, 1500)", []),
        ("b", "to_json(array_fill(1e300::float8, ARRAY[300]))", []),
        ("many", "array_fill('1e65000'::json, ARRAY[5000])", []),
        ("b", "json_build_array('1e65000'::json, '1e65000'::json)", "0A000"),
        ("padded", "array_fill(''::char(255), ARRAY[300000])", "54000"),
    ]:
        site.same(eve.http(f"INSERT INTO docs (id, {column}) SELECT 1, {value}"), wanted, f"{value:.60}")
    site.sql("CREATE CHANGE STREAM everything ON docs WITH (snapshot = true)")
    for stream in ("changes", "everything"):
        small = f"FROM STREAM {stream} WHERE length(after::text) < 100000"
        site.same(site.sql(f"""SELECT after @> '{{"id": 1}}' {small}"""), [[True]] * 3, stream)
        site.same(site.sql(f"SELECT count(*) FROM ndb_stream_json('{stream}')"), [[4]], stream)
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
    site.same(eve.http("INSERT INTO notes (id, body) VALUES (1, repeat(chr(1), 2000000))"), [], "an event of 12 MB")
    readers = [eve.copy() for _ in range(3)]
    starts = [own.begin_request("GET", "/v1/streams/escaped/events").read(3) for own in readers]
    site.same(starts, [b"id:", b"id:", b"eve"], "unread events count as memory, so the last reader gets an error event")
    for own in readers:
        own.close()


def failing_model(site):
    site.sql(Endpoint(lambda texts: (500, {}, "") if "long" in texts else None).model("m"))
    create(site, "texts", "(body text PRIMARY KEY, v vector(3) EMBED (body) USING m)")
    site.user("eve").http("INSERT INTO texts VALUES ('long')")
    site.user("ada").http("INSERT INTO texts VALUES ('tea')")
    becomes(site, "SELECT body FROM texts WHERE v IS NULL", [["long"]])
    becomes(site, "SELECT dead_letters FROM ndb_consumers WHERE name = 'texts.v'", [[1]])


def run(site, options):
    failing_model(site)
    stalled_readers(site)
    with Server(options.ndb, cores=options.cores, options=["--memory", "256MB"]) as server:
        small = Site(server, "small")
        documents(small)
        expired_rows(small)
    site.results += small.results
