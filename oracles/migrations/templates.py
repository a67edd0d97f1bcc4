"""`CREATE DATABASE … TEMPLATE` of a database that has events and a model, while it is written."""

import http.server
import json
import threading
from concurrent.futures import ThreadPoolExecutor

from .database import Database, expect, expect_same_schema
from .plans import SECRET

SOURCE = """
CREATE MODEL m WITH (url = '{url}', dimensions = 1)
CREATE TABLE a (id serial PRIMARY KEY, t text, v vector(1) EMBED (t) USING m)
CREATE TABLE b (n int); CREATE TABLE c (n int, m int); CREATE TABLE fired (t text)
CREATE FUNCTION fire() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO public.fired VALUES (NEW.t); RETURN NULL; END'
CREATE TRIGGER fire AFTER INSERT ON a FOR EACH ROW ASYNC EXECUTE FUNCTION fire()
CREATE MATERIALIZED VIEW counted WITH (incremental) AS SELECT t, count(*) AS n FROM a GROUP BY t
CREATE CHANGE STREAM flow ON b WHERE n > 0, c (n)
GRANT SELECT ON CHANGE STREAM flow TO PUBLIC
CREATE CONSUMER GROUP of_flow ON STREAM flow
CREATE TOPIC news; CREATE CONSUMER GROUP readers ON TOPIC news
CREATE WEBHOOK hook ON TOPIC news URL '{url}' SECRET '{secret}'
CREATE SCHEDULE nightly CRON '0 0 1 1 *' AS DELETE FROM fired WHERE false
PUBLISH TO news VALUE '0'
SELECT * FROM TOPIC news GROUP readers
"""
WRITE = "INSERT INTO a (t) VALUES ('{}'); INSERT INTO b VALUES (1); INSERT INTO c VALUES (1); PUBLISH TO news VALUE '1'"


class Endpoint(http.server.BaseHTTPRequestHandler):
    """A model, and a receiver of webhooks."""

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        texts = request["input"] if "input" in request else []
        body = json.dumps({"data": [{"embedding": [len(text)]} for text in texts]}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def copy_while_written(source):
    with ThreadPoolExecutor() as pool:
        source.must(WRITE.format("source"))
        copy = pool.submit(Database, source.node, source.name)
        while not copy.done():
            source.must(WRITE.format("source"))
            source.must("ALTER TABLE fired ADD more int; ALTER TABLE fired DROP more")
        return copy.result()


def check_copy(copy, writes):
    """Writes once more. `writes` counts that too."""
    copy.must(WRITE.format("copy"))
    copy.must("WAIT FOR CONSUMER a.v; WAIT FOR CONSUMER a.fire; WAIT FOR CONSUMER counted")
    rows = copy.value("SELECT count(*) FROM a")
    for query, wanted in [
        ("SELECT count(*) FROM b", rows),
        ("SELECT count(v) FROM a", rows),
        ("SELECT sum(n) FROM counted", rows),
        ('SELECT max("offset") FROM news', rows),
        ("SELECT count(*) FROM TOPIC news GROUP readers LIMIT 10000", rows if writes == 1 else 1),
        ("SELECT count(*) FROM fired WHERE t = 'copy'", writes),
        ("SELECT count(*) FROM STREAM flow", 2 * writes),
        ("SELECT count(*) FROM STREAM flow GROUP of_flow", 2),
        ("SELECT array_agg(kind ORDER BY kind) FROM ndb_consumers WHERE state = 'paused'", "{schedule,webhook}"),
    ]:
        expect(copy.value(query), str(wanted), query)


def check(node, _):
    endpoint = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Endpoint)
    threading.Thread(target=endpoint.serve_forever, daemon=True).start()
    with Database(node) as source:
        source.run_lines(SOURCE.format(url=f"http://127.0.0.1:{endpoint.server_port}/", secret=SECRET))
        copy = copy_while_written(source)
        expect_same_schema(copy.dump(), source.dump())
        check_copy(copy, 1)
        source.must("WAIT FOR CONSUMERS")
        expect(
            source.value("SELECT count(*) FROM fired"), source.value("SELECT count(*) FROM a"), "firings in the source"
        )
    with copy:
        node.restart(node.server.cores)
        copy.connection = copy.connect()
        check_copy(copy, 2)
        copy.must("ALTER CONSUMER hook RESUME")
        copy.must("WAIT FOR CONSUMER hook")
