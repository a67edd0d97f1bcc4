"""Three Raft groups, and clients that reach the database `shop` through the wrong one."""

import base64
import contextlib
import http.client
import json
import socket
import ssl
import subprocess
import threading

import psycopg

from deployment.site import PASSWORD, PATIENCE_S, ready, until

REMOTE, PROXY, PAGE = "10.0.0.9", "10.0.0.7", "https://app.example.com"
WHO = "SELECT current_database() || ' ' || current_user || ' ' || host(inet_client_addr())"
SECRET = "at least 32 bytes, and really random"
CERTIFICATE = "openssl req -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2"
SHOP = f"""
    CREATE TABLE notes (id INT PRIMARY KEY, owner TEXT, body BYTEA);
    CREATE TABLE items (id INT PRIMARY KEY, name TEXT);
    CREATE CHANGE STREAM changes ON items;
    ALTER TABLE notes ENABLE ROW LEVEL SECURITY;
    CREATE POLICY own ON notes USING (owner = auth.uid());
    GRANT SELECT, INSERT ON notes TO app_user;
    CREATE AUTH PROVIDER login ISSUER 'https://login.example.com' AUDIENCE 'shop' SECRET '{SECRET}' ROLES (app_user)
"""


def basic(user="nodedb", password=PASSWORD):
    return {"Authorization": "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()}


def unverified_tls():
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


class Reply:
    """An HTTP response that has been read to its end."""

    def __init__(self, response):
        self.status, self.headers, self.body = response.status, response.headers, response.read()

    @property
    def json(self):
        return json.loads(self.body)

    @property
    def value(self):
        """The first value of a query's reply, or the status of a refusal."""
        return self.json["rows"][0][0] if self.status == 200 else self.status

    def __repr__(self):
        return f"{self.status} {self.body[:300]}"


class Web:
    """One HTTP connection. `headers` go with each request. It fails instead of connecting again."""

    def __init__(self, node, headers=None, source="127.0.0.1", tls=None):
        settings = {"timeout": PATIENCE_S, "source_address": (source, 0)} | ({"context": tls} if tls else {})
        kind = http.client.HTTPSConnection if tls else http.client.HTTPConnection
        self.connection = kind(*node.address("http"), **settings)
        self.connection.connect()
        self.connection.auto_open = False
        self.headers = basic() if headers is None else headers

    def send(self, method, path, body=None, headers=None):
        kind = {}
        if isinstance(body, dict):
            body, kind = json.dumps(body), {"Content-Type": "application/json"}
        elif isinstance(body, str):
            kind = {"Content-Type": "application/sql"}
        self.connection.request(method, path, body, kind | self.headers | (headers or {}))

    def ask(self, *request):
        self.send(*request)
        return Reply(self.connection.getresponse())

    def query(self, text, database="shop", headers=None):
        return self.ask("POST", "/v1/query", text, ({"Database": database} if database else {}) | (headers or {}))


def from_remote(node):
    """Returns a local address that leads to the node's port for pgwire, with the source address REMOTE."""
    listener = socket.create_server(("127.0.0.1", 0))

    def copy(source, target):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)

    def accept():
        while True:
            near, far = listener.accept()[0], socket.create_connection(node.address("pg"), None, (REMOTE, 0))
            for ends in ((near, far), (far, near)):
                threading.Thread(target=copy, args=ends, daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    return f"127.0.0.1:{listener.getsockname()[1]}"


def connect(address, database="shop", user="nodedb", password=PASSWORD, **settings):
    url = f"postgres://{user}:{password}@{address}/{database}"
    return psycopg.connect(url, autocommit=True, gssencmode="disable", connect_timeout=PATIENCE_S, **settings)


def value(address, text, *login, **settings):
    """The first value of a statement in a new session."""
    with connect(address, *login, **settings) as connection:
        cursor = connection.execute(text)
        return cursor.fetchone()[0] if cursor.description else None


def refusal(address, *login, **settings):
    """The message with which a connection fails."""
    try:
        connect(address, *login, **settings).close()
    except psycopg.OperationalError as error:
        return str(error)
    raise AssertionError("the client was let in")


class World:
    """`first` is group 0, `owner` is group 1 with `shop`, and `other` is group 2 with `blog`.

    `replica` follows `other`, so its HTTP clients take two hops. Only these two `entries` know the authority of the
    clients' certificates, and trust the proxy.
    """

    def __init__(self, site):
        self.site, self.rows = site, 300_000 if site.is_long else 20_000
        for options in (
            "-x509 -subj /CN=clients -keyout ca.key -out ca.pem",
            "-CA ca.pem -CAkey ca.key -subj /CN=ada -addext basicConstraints=critical,CA:FALSE -keyout ada.key -out ada.pem",
        ):
            subprocess.run(f"{CERTIFICATE} {options}".split(), check=True, capture_output=True)
        common = ["--rest-schemas", "public", "--http-allow-origin", PAGE]
        entry = [*common, "--tls-client-ca", "ca.pem", "--trusted-proxies", PROXY]
        [self.first] = site.cluster(1, *common)
        for _ in range(2):
            site.ndb("cluster", "group", "add", "--data-dir", self.first.data_dir)
        joining = site.joining(self.first)
        self.owner = site.serve("owner", *common, *joining, "--group", "1")
        self.other = site.serve("other", *entry, *joining, "--group", "2")
        self.replica = site.serve("replica", *entry, *joining, "--group", "2", "--no-vote")
        self.entries = [self.other, self.replica]
        ready(self.owner, *self.entries)
        with connect(self.first.pg, "nodedb") as admin:
            admin.execute(f"CREATE ROLE app_user; CREATE USER ada SUPERUSER PASSWORD '{PASSWORD}'")
            admin.execute("CREATE DATABASE shop WITH raft_group = 1")
            admin.execute("CREATE DATABASE blog WITH raft_group = 2")
        until("the database", lambda: value(self.replica.pg, "SELECT true"))
        for statement in SHOP.split(";"):
            self.sql(statement)

    def sql(self, text):
        """The first value of a statement that runs in `shop` without a relay."""
        return value(self.owner.pg, text)

    def until_running(self, mark, count):
        """Waits until so many statements with this comment run in `shop`."""
        running = f"SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND query LIKE '%-- {mark}'"
        until(f"{count} statements of {mark}", lambda: self.sql(running) == count)
