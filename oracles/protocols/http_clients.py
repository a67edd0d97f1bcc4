"""The HTTP interface, judged by the tools that its users have.

schemathesis tests the server against its OpenAPI document. The official MCP client uses the tools, also through `ndb mcp`.
pyarrow and Python's csv read results. A collector decodes the traces with OpenTelemetry's own definitions.
"""

import argparse
import asyncio
import base64
import csv
import datetime
import decimal
import http.client
import io
import json
import os
import subprocess
import sys
import tempfile
import threading
import traceback
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx2
import psycopg
import pyarrow.ipc
import pyarrow.parquet
from google.protobuf import json_format
from mcp import Client
from mcp.client.stdio import StdioServerParameters, stdio_client
from mcp.client.streamable_http import streamable_http_client
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from events.embeddings import ALLOW, Endpoint
from testbed.server import Server

ARROW = "application/vnd.apache.arrow.stream"
WAIT_S = 60
# Its command line, which has learned that SQL is text.
SCHEMATHESIS = """
import schemathesis, schemathesis.cli
schemathesis.serializer.alias("application/sql", "text/plain")
schemathesis.serializer.alias("application/x-protobuf", "application/octet-stream")
schemathesis.cli.schemathesis()
"""


def post(server, path, body, headers):
    connection = http.client.HTTPConnection(server.http, timeout=WAIT_S)
    connection.request("POST", path, body, headers)
    return connection.getresponse()


def ask(server, sql, **headers):
    return post(server, "/v1/query", sql.encode(), {"Content-Type": "application/sql", **headers})


def rows(server, sql, **headers):
    reply = json.load(ask(server, sql, **headers))
    assert "rows" in reply, (sql, reply)
    return reply["rows"]


def same(found, expected):
    assert found == expected, f"{found!r}, expected {expected!r}"


def formats(start, _):
    server = start()
    rows(server, "CREATE TYPE mood AS ENUM ('glad')")
    expected = {
        "1::int2": 1,
        "9007199254740993": 9007199254740993,
        "1.5::float4": 1.5,
        "1.50::numeric(9, 2)": decimal.Decimal("1.50"),
        "1.50::numeric": "1.50",
        "E'a,\"é\\n'": 'a,"é\n',
        "'x'::char(2)": "x ",
        "'\\x00ff'::bytea": b"\x00\xff",
        "'00000000-0000-0000-0000-000000000007'::uuid": uuid.UUID(int=7),
        "date '2026-01-02'": datetime.date(2026, 1, 2),
        "timestamptz '2026-01-02 03:04Z'": datetime.datetime(2026, 1, 2, 3, 4, tzinfo=datetime.UTC),
        "time '03:04'": "03:04:00",
        "'{\"a\":1}'::jsonb": '{"a": 1}',
        "'[1,2]'::vector(2)": [1, 2],
        "ARRAY[1, NULL]": [1, None],
        "ARRAY[0.10]": ["0.10"],
        "ARRAY['glad'::mood]": ["glad"],
        "ROW(1, 'a')": '{"f1":1,"f2":"a"}',
        "NULL::int[]": None,
        "NULL": None,
    }
    columns = ", ".join(f"{value} AS c{at}" for at, value in enumerate(expected))
    for rest, count in [("", 1), ("FROM generate_series(1, 5000)", 5000), ("WHERE false", 0)]:
        table = pyarrow.ipc.open_stream(ask(server, f"SELECT {columns} {rest}", Accept=ARROW).read()).read_all()
        table.validate(full=True)
        same((table.num_rows, table.num_columns), (count, len(expected)))
        for row in table.slice(max(count - 1, 0)).to_pylist():
            same(dict(zip(expected, row.values())), expected)
    text = ask(
        server, 'SELECT E\'a,"é\\n\' AS "x,y", n FROM generate_series(1, 5000) n ORDER BY n', Accept="text/csv"
    ).read()
    same(list(csv.reader(io.StringIO(text.decode()))), [["x,y", "n"]] + [['a,"é\n', str(n)] for n in range(1, 5001)])
    for kind in [ARROW, "text/csv"]:
        same(ask(server, "SELECT 1 / (2 - n) FROM generate_series(1, 3) n", Accept=kind).status, 400)
        try:
            ask(server, "SELECT 1 / (90000 - n), n FROM generate_series(1, 100000) n", Accept=kind).read()
        except (http.client.IncompleteRead, ConnectionError):
            continue
        raise AssertionError(f"a failed reply in {kind} looks complete")

    file = io.BytesIO()
    pyarrow.parquet.write_table(pyarrow.table({"id": [1, 2], "tags": [["a", "b,"], None]}), file)
    upload = json.load(
        post(server, "/v1/uploads?name=t.parquet", file.getvalue(), {"Content-Type": "application/octet-stream"})
    )
    same([column["type"] for column in upload["columns"]], ["bigint", "text[]"])
    body = json.dumps({"table": "t", "create": True, "columns": [{"source": 1}, {"source": 0}]})
    same(post(server, f"/v1/uploads/{upload['id']}/import", body, {"Content-Type": "application/json"}).status, 200)
    same(rows(server, "SELECT * FROM t ORDER BY id"), [[["a", "b,"], 1], [None, 2]])


def agents(start, arguments):
    server, model = start(*ALLOW), Endpoint()
    for sql in [
        f"CREATE MODEL m WITH (url = 'http://127.0.0.1:{model.server_port}/', dimensions = 3)",
        "CREATE TABLE notes (id int PRIMARY KEY, owner text, body text, meaning vector(3) EMBED (body) USING m)",
        "CREATE INDEX ON notes USING fulltext (body)",
        "INSERT INTO notes VALUES (1, 'agent', 'mine'), (2, 'other', 'hidden'), (10, 'agent', 'a'), (11, 'agent', 'b')",
        "WAIT FOR CONSUMERS",
        "ALTER TABLE notes ENABLE ROW LEVEL SECURITY",
        "CREATE POLICY own ON notes USING (owner = current_user)",
        "CREATE USER agent",
        "GRANT ALL ON notes TO agent",
        "GRANT USAGE ON MODEL m TO agent",
    ]:
        rows(server, sql)
    [[token]] = rows(server, "CREATE TOKEN mcp FOR agent VALID FOR '1 hour'")
    rows(server, "ALTER ROLE nodedb PASSWORD 'secret'")

    async def use(transport, mode):
        async with Client(transport, mode=mode) as client:

            async def call(tool, **values):
                return (await client.call_tool(tool, values)).structured_content

            names = [tool.name for tool in (await client.list_tools()).tools]
            same([table["name"] for table in (await call("list_tables"))["tables"]], ["notes"])
            described = await call("describe_table", table="notes")
            same(described["columns"][3]["embedding"], {"source": "body", "model": "m"})
            same((await call("query", sql="SELECT body FROM notes WHERE id < $1", params=[9]))["rows"], [["mine"]])
            found = (await call("search", table="notes", text="Is it mine, or hidden?", columns=["id"]))["rows"]
            same((found[0], sorted(found)), ([1], [[1], [10], [11]]))
            assert (await client.call_tool("query", {"sql": "DELETE FROM notes"})).is_error
            if "execute" in names:
                same((await call("execute", sql="UPDATE notes SET owner = owner"))["command"], "UPDATE 3")
            return names

    async def over_http(address, mode):
        async with httpx2.AsyncClient(headers={"Authorization": f"Bearer {token}"}, trust_env=False) as own:
            return await use(streamable_http_client(f"http://{server.http}{address}", http_client=own), mode)

    def over_stdio(mode, *options):
        words = ["mcp", "--url", f"ndb://{server.native}", *options]
        command = StdioServerParameters(command=arguments.ndb, args=words, env={"NODEDB_TOKEN": token})
        return use(stdio_client(command), mode)

    reading = ["list_tables", "describe_table", "search", "query"]
    for mode in ["legacy", "auto"]:
        same(asyncio.run(over_http("/mcp", mode)), reading)
        same(asyncio.run(over_stdio(mode)), reading)
    same(asyncio.run(over_http("/mcp?writes=allow", "auto")), reading + ["execute"])
    same(asyncio.run(over_stdio("auto", "--allow-writes")), reading + ["execute"])


class Collector(BaseHTTPRequestHandler):
    """Takes OTLP at /v1/traces, and the requests of a webhook at any other path."""

    def do_POST(self):
        body, own = self.rfile.read(int(self.headers["content-length"])), self.server
        with own.changed:
            if self.path == "/v1/traces":
                own.requests.append((self.headers["x-key"], body))
                own.spans += [
                    span
                    for part in json.loads(body)["resourceSpans"]
                    for scope in part["scopeSpans"]
                    for span in scope["spans"]
                ]
            else:
                own.hooks.append(self.headers["traceparent"])
            own.changed.notify_all()
        self.send_response(200)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


def check_encoding(body):
    """OTLP's JSON is that of protobuf, except that ids are hexadecimal."""
    ids = {"traceId": 16, "spanId": 8, "parentSpanId": 8}

    def with_base64(members):
        for name in ids.keys() & members.keys():
            same(len(bytes.fromhex(members[name])), ids[name])
            members[name] = base64.b64encode(bytes.fromhex(members[name])).decode()
        return members

    json_format.ParseDict(json.loads(body, object_hook=with_base64), ExportTraceServiceRequest())


def traces(start, arguments):
    collector = ThreadingHTTPServer(("127.0.0.1", 0), Collector)
    collector.changed, collector.requests, collector.spans, collector.hooks = threading.Condition(), [], [], []
    threading.Thread(target=collector.serve_forever, daemon=True).start()
    address, headers = f"http://127.0.0.1:{collector.server_port}", os.path.join(arguments.folder, "headers")
    with open(headers, "w") as file:
        file.write("X-Key: open sesame\n")
    options = ["--otlp-endpoint", address, "--otlp-headers-file", headers, "--outbound-allow", "127.0.0.1"]
    server = start(*options, "--trace-ratio", "0")
    for sql in [
        "CREATE TABLE orders (id int PRIMARY KEY, note text)",
        "CREATE TABLE seen (id int PRIMARY KEY)",
        "CREATE FUNCTION see() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO seen VALUES (NEW.id); RETURN NULL; END $$",
        "CREATE TRIGGER seeing AFTER INSERT ON orders FOR EACH ROW ASYNC EXECUTE FUNCTION see()",
        "CREATE CHANGE STREAM sights ON seen",
        f"CREATE WEBHOOK telling ON STREAM sights URL '{address}/hook' SECRET 'whsec_{base64.b64encode(bytes(32)).decode()}'",
    ]:
        rows(server, sql)
    parent = lambda number, flags="01": f"00-{number:032x}-{0xABC:016x}-{flags}"

    def paths(number):
        """Each span of a trace as the names from the client's span down to it."""
        spans = {span["spanId"]: span for span in collector.spans if int(span["traceId"], 16) == number}
        path = lambda at: (
            ""
            if at == f"{0xABC:016x}"
            else path(spans[at].get("parentSpanId")) + "/" + spans[at]["name"]
            if at in spans
            else "?"
        )
        return sorted(map(path, spans))

    def wait_for(number, path):
        with collector.changed:
            assert collector.changed.wait_for(lambda: path in paths(number), WAIT_S), f"no {path} in {paths(number)}"

    request = "/POST /v1/query"
    rows(server, "INSERT INTO orders VALUES (1, 'private')", traceparent=parent(1))
    wait_for(1, f"{request}/INSERT/core write")
    wait_for(1, f"{request}/INSERT/trigger orders.seeing/webhook telling")
    assert any(path.startswith(f"{request}/INSERT/trigger orders.seeing/core ") for path in paths(1)), paths(1)
    same(collector.hooks[0][:35], parent(1)[:35])
    # Two-phase commit.
    rows(server, "INSERT INTO orders SELECT n, 'private' FROM generate_series(10, 30) n", traceparent=parent(2))
    wait_for(2, f"{request}/INSERT/trigger orders.seeing")
    with psycopg.connect(server.url()) as connection:
        connection.execute(f"INSERT INTO orders VALUES (2, 'private') /*traceparent='{parent(3)}'*/")
    wait_for(3, "/COMMIT/trigger orders.seeing")
    rows(server, "SELECT count(*) FROM orders WHERE note <> 'private'", traceparent=parent(4))
    ask(server, "INSERT INTO orders VALUES (1, 'private')", traceparent=parent(5)).read()
    rows(server, "SELECT 1", traceparent=parent(6, "00"))
    server.stop()

    same(paths(4), [request, f"{request}/SELECT"] + [f"{request}/SELECT/core set query"] * 2)
    of = lambda number, name: next(
        span for span in collector.spans if int(span["traceId"], 16) == number and span["name"] == name
    )
    attributes = lambda span: {pair["key"]: next(iter(pair["value"].values())) for pair in span["attributes"]}
    same(attributes(of(4, "SELECT"))["db.query.text"], "SELECT count(*) FROM orders WHERE note <> $1")
    same((of(5, "INSERT")["status"], attributes(of(5, "INSERT"))["error.type"]), ({"code": 2}, "23505"))
    same({int(span["traceId"], 16) for span in collector.spans}, {1, 2, 3, 4, 5})
    for key, body in collector.requests:
        check_encoding(body)
        same(key, "open sesame")
        assert b"private" not in body

    # By default every statement begins a trace, and the node's own work begins none.
    collector.spans.clear()
    server = start(*options)
    rows(server, "SELECT 1")
    server.stop()
    same(
        sorted((span["name"], "parentSpanId" in span) for span in collector.spans),
        [("POST /v1/query", False), ("SELECT", True)],
    )
    collector.shutdown()
    collector.server_close()
    server = start(*options)
    same(rows(server, "SELECT 1"), [[1]])
    server.stop()


def openapi(start, arguments):
    server = start()
    [[token]] = rows(server, "CREATE TOKEN fuzz VALID FOR '1 hour'")
    # The document's example asks for a link to this value, and the link is followed.
    rows(server, "CREATE TABLE photos AS SELECT 7 AS id, 'GIF89a'::bytea AS content")
    rows(server, "ALTER ROLE nodedb PASSWORD 'secret'")
    settings = os.path.join(os.path.dirname(os.path.abspath(__file__)), "schemathesis.toml")
    command = [
        sys.executable,
        "-c",
        SCHEMATHESIS,
        "--config-file",
        settings,
        "--no-color",
        "run",
        f"http://{server.http}/openapi.json",
    ]
    command += ["--header", f"Authorization: Bearer {token}", "--max-examples", str(arguments.examples)]
    done = subprocess.run(command, cwd=arguments.folder, capture_output=True, text=True)
    print(done.stdout if done.returncode else done.stdout[done.stdout.rfind("Test cases:") :], done.stderr)
    same(done.returncode, 0)


CHECKS = {check.__name__: check for check in [formats, agents, traces, openapi]}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--examples", type=int, default=10, help="that schemathesis generates for each operation")
    parser.add_argument("--only", choices=CHECKS, nargs="+", default=list(CHECKS))
    arguments = parser.parse_args()
    failed, servers = 0, []
    with tempfile.TemporaryDirectory() as arguments.folder:

        def start(*options):
            servers.append(Server(arguments.ndb, os.path.join(arguments.folder, str(len(servers))), 2, options))
            return servers[-1]

        for name in arguments.only:
            try:
                CHECKS[name](start, arguments)
                assert "panicked" not in servers[-1].tail(1 << 24)
            except Exception:
                failed += 1
                print(f"{name} has failed:", traceback.format_exc(), servers[-1].tail(1000) if servers else "")
            finally:
                for server in servers:
                    server.kill()
    print(f"http: {len(arguments.only) - failed} passed {failed} failed")
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
