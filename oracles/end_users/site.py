"""A database with an auth provider and a table of notes, and a client for each way in.

A way in takes a statement, and returns its rows as lists, or its SQLSTATE.
"""

import http.client
import json
import re
import socket
import struct
import subprocess
import time
from functools import cached_property

import jwt
import psycopg
import pyarrow
import websockets.sync.client

ISSUER, AUDIENCE, SECRET = "https://login.example", "notes", "s" * 64
ORIGIN = "https://app.example"
DENIED, EXCEEDED, EXPIRED, REFUSED = "42501", "53N01", "28000", "28P01"
NATIVE_VERSION = 9

SCHEMA = f"""
CREATE ROLE $role; ALTER ROLE $role BUDGET (requests_per_second = 'unlimited');
CREATE AUTH PROVIDER login ISSUER '{ISSUER}' AUDIENCE '{AUDIENCE}' SECRET '{SECRET}' ROLES ($role);
CREATE TABLE notes (id int PRIMARY KEY, owner text NOT NULL DEFAULT auth.uid(), body text) WITH (sync = true);
CREATE INDEX notes_owner ON notes (owner);
ALTER TABLE notes ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON notes USING (owner = auth.uid());
GRANT ALL ON notes TO $role;
CREATE FUNCTION nap(s float8) RETURNS int SECURITY DEFINER LANGUAGE sql AS 'SELECT 1 FROM pg_sleep(s)';
GRANT RESTRICTED ACCESS ON FUNCTION nap
"""


def claims(subject, **more):
    """The claims of a valid token. One that is given as None is left out."""
    every = {"iss": ISSUER, "aud": AUDIENCE, "sub": subject, "exp": int(time.time()) + 3600, **more}
    return {name: value for name, value in every.items() if value is not None}


def until(is_done, seconds=60):
    end = time.monotonic() + seconds
    while not (value := is_done()) and time.monotonic() < end:
        time.sleep(0.02)
    return value


class Site:
    def __init__(self, server, database):
        self.server, self.database, self.role, self.results = server, database, f"{database}_user", []
        with psycopg.connect(server.url(), autocommit=True) as first:
            first.execute(f"CREATE DATABASE {database}")
        self.connect()
        self.sql(SCHEMA)

    def connect(self):
        self.owner = psycopg.connect(self.server.url(self.database), autocommit=True, prepare_threshold=None)

    def sql(self, text):
        """Runs statements as the superuser. `$role` stands for the role of the end users."""
        cursor = self.owner.execute(text.replace("$role", self.role))
        return [list(row) for row in cursor] if cursor.description else []

    def set_budget(self, limits, kind):
        self.sql("ALTER ROLE $role BUDGET DEFAULT; ALTER ROLE $role TOTAL BUDGET DEFAULT")
        self.sql(f"ALTER ROLE $role {kind} BUDGET ({limits})")

    def user(self, subject, **more):
        return User(self, jwt.encode(claims(subject, **more), SECRET))

    def check(self, holds, what):
        self.results.append(bool(holds))
        if not holds:
            print(f"FAILED in {self.database}: {what}"[:700])

    def same(self, got, wanted, what):
        self.check(got == wanted, f"{what}: got {got!r}, wanted {wanted!r}")


def crc_step(value):
    for _ in range(8):
        value = value >> 1 ^ 0x82F63B78 * (value & 1)
    return value


CRC_TABLE = [crc_step(byte) for byte in range(256)]


def counted(text):
    return struct.pack("<I", len(text.encode())) + text.encode()


class Native:
    """A client of the native protocol. `refusal` is the SQLSTATE of a failed login."""

    def __init__(self, site, token):
        self.socket = socket.create_connection(site.server.address("native"), 120)
        self.input = self.socket.makefile("rb")
        self.send(1, b"NDB1" + struct.pack("<H", NATIVE_VERSION) + counted("oracle") + counted(site.database))
        self.receive()
        self.send(4, counted("token") + counted(token) + counted(""))
        kind, payload = self.receive()
        self.refusal = payload[4:9].decode() if kind == 18 else None

    def close(self):
        self.input.close()
        self.socket.close()

    @staticmethod
    def frame(kind, payload):
        rest, crc = struct.pack("<II", kind == 2, kind) + payload, 0xFFFFFFFF
        for byte in rest:
            crc = CRC_TABLE[(crc ^ byte) & 255] ^ crc >> 8
        return struct.pack("<II", len(payload), crc ^ 0xFFFFFFFF) + rest

    def send(self, kind, payload):
        self.socket.sendall(self.frame(kind, payload))

    def receive(self):
        length, _, _, kind = struct.unpack("<IIII", self.input.read(16))
        return kind, self.input.read(length)

    def ask(self, request):
        if self.refusal:
            return self.refusal
        self.send(2, request)
        rows = b""
        while (frame := self.receive())[0] not in (17, 18):
            rows += frame[1] if frame[0] == 16 else b""
        if frame[0] == 18:
            return frame[1][4:9].decode()
        return [list(row.values()) for row in pyarrow.ipc.open_stream(rows).read_all().to_pylist()] if rows else []


class User:
    """The holder of a token. `heard` has the last message that it has got."""

    def __init__(self, site, token):
        self.site, self.token, self.heard = site, token, ""
        self.web = http.client.HTTPConnection(*site.server.address("http"), timeout=120)
        self.ways = [self.http, self.mcp, self.postgres, self.native]

    def copy(self):
        return User(self.site, self.token)

    def close(self):
        for name in vars(self).keys() & {"web", "connection", "channel", "socket"}:
            getattr(self, name).close()

    def begin_request(self, method, path, body=None, **headers):
        own = {"Database": self.site.database, "Content-Type": "application/json"}
        own |= {"Authorization": f"Bearer {self.token}"} if self.token else {}
        own |= {name.replace("_", "-"): value for name, value in headers.items()}
        self.web.request(method, path, None if body is None else json.dumps(body).encode(), own)
        self.response = self.web.getresponse()
        return self.response

    def request(self, *arguments, **headers):
        self.heard = self.begin_request(*arguments, **headers).read().decode()
        if self.response.status >= 400:
            # The server need not read the body of a request that it refuses.
            self.web.close()
        return json.loads(self.heard) if self.heard.startswith("{") else {}

    def http(self, sql, **headers):
        reply = self.request("POST", "/v1/query", {"sql": sql}, **headers)
        return reply.get("error", reply).get("code") or reply.get("rows", [])

    def rest(self, method, path, body=None, prefer="", **headers):
        """A request to the REST interface. It takes no statement, so it is not among `ways`."""
        reply = self.request(method, f"/rest/v1/{path}", body, Prefer=f"return=representation, {prefer}", **headers)
        return reply.get("code") or [list(row.values()) for row in json.loads(self.heard)]

    def tool(self, name, **arguments):
        call = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": name, "arguments": arguments}}
        reply = self.request("POST", "/mcp?writes=allow", call)
        return json.loads(reply["result"]["content"][0]["text"]) if "result" in reply else reply

    def mcp(self, sql):
        reply = self.tool("execute", sql=sql, max_rows=10_000)
        return reply.get("code") or reply["rows"]

    def connect(self, **more):
        url = self.site.server.url(self.site.database, "token", self.token)
        return psycopg.connect(url, autocommit=True, prepare_threshold=None, sslmode="disable", **more)

    @cached_property
    def connection(self):
        return self.connect()

    def postgres(self, sql):
        try:
            cursor = self.connection.execute(sql)
            return [list(row) for row in cursor] if cursor.description else []
        except psycopg.Error as error:
            self.heard = str(error)
            return error.sqlstate or (REFUSED if "authentication failed" in self.heard else self.heard)

    @cached_property
    def channel(self):
        return Native(self.site, self.token)

    def native(self, sql):
        return self.channel.ask(b"\0" + counted(sql) + bytes(4))

    def sdk(self, sql):
        """The Rust SDK, through `ndb sql`. It is not among `ways`, because each statement starts a process."""
        server = self.site.server
        url = f"ndb://token:{self.token}@{server.native}/{self.site.database}"
        command = [server.ndb, "sql", "--url", url, "--format", "ndjson", "-c", sql]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120)
        self.heard = done.stdout + done.stderr
        if done.returncode:
            code = re.search(r"\(([0-9A-Z]{5})\)", done.stderr)
            return code[1] if code else self.heard
        return [list(json.loads(line).values()) for line in done.stdout.splitlines() if line.startswith("{")]

    @cached_property
    def socket(self):
        address = f"ws://{self.site.server.http}/v1/live?database={self.site.database}&access_token={self.token}"
        return websockets.sync.client.connect(address, proxy=None, max_queue=None, max_size=None)

    def live(self, sql, name=1):
        """The first rows of a live query, which stays. `heard` also has the events that came before them."""
        self.socket.send(json.dumps({"subscribe": name, "sql": sql}))
        self.heard = ""
        while True:
            text = self.socket.recv(120)
            self.heard += text
            message = json.loads(text)
            if message["event"] in ("rows", "error"):
                return message["error"]["code"] if "error" in message else [row["row"] for row in message["rows"]]

    def pull(self, replica, table="notes", **more):
        reply = self.request("POST", "/v1/sync/pull", {"replica": replica, "tables": [{"table": table, **more}]})
        return reply.get("code") or sorted(list(row["values"].values()) for row in reply["tables"][0]["rows"])

    def push(self, replica, number, op, key, table="notes", time_us=None, **values):
        """The SQLSTATE with which a change is refused, or None."""
        change = {"number": number, "table": table, "op": op, "key": {"id": key}, "set": values}
        change["time_us"] = time_us or time.time_ns() // 1000
        reply = self.request(
            "POST", "/v1/sync/push", {"replica": replica, "confirmed": number - 1, "changes": [change]}
        )
        return reply.get("code") or next((own["code"] for own in reply["refused"] if own["number"] == number), None)
