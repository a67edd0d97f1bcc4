"""A real nginx with `packaging/nginx.conf` in front of a server and of a follower, and forged headers without it."""

import base64
import http.client
import json
import re
import socket
import ssl
import subprocess
from pathlib import Path

from websockets.sync.client import connect as websocket

from testbed.server import Process

from .site import PACKAGING, PASSWORD, PATIENCE_S, eventually, leader, ready, same, sql, until

NAME, CLIENT = "db.example.com", "10.0.0.7"
WHO = "SELECT host(inet_client_addr())"
PROTECTED = ["--superuser-password-file", "password"]


def basic(password=PASSWORD):
    return {"Authorization": "Basic " + base64.b64encode(f"nodedb:{password}".encode()).decode()}


def post(connection, path, body, headers):
    connection.request("POST", path, body, {"Content-Type": "application/sql"} | headers)
    return connection.getresponse()


def value(response):
    """The first value of a query's reply, or the status of a refusal."""
    return json.load(response)["rows"][0][0] if response.status == 200 else response.status


def direct(node, source, headers):
    """Asks a node without TLS for the client's address."""
    connection = http.client.HTTPConnection(*node.address("http"), PATIENCE_S, (source, 0))
    return value(post(connection, "/v1/query", WHO, headers))


class Nginx(Process):
    """It shows the node's own certificate, which has the node's host names."""

    name = "nginx"

    def __init__(self, site, node):
        super().__init__(site.folder / "nginx")
        text = (PACKAGING / "nginx.conf").read_text().replace("127.0.0.1:6480", node.http)
        text = text.replace("/etc/nginx/nodedb", f"{node.data_dir}/tls").replace("/var/log/nginx", self.folder)
        folders = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        main = "daemon off; master_process off; pid nginx.pid; events {}"
        Path("nginx.conf").write_text(f"{main} http {{ access_log off; {folders}\n{text} }}")
        self.launch(["nginx", "-e", "stderr", "-p", self.folder, "-c", "nginx.conf"])
        site.processes.append(self)
        until("nginx", lambda: socket.create_connection((NAME, 443))).close()
        self.tls = ssl.create_default_context(cafile=f"{node.data_dir}/tls/cert.pem")

    def connect(self, source=CLIENT):
        return http.client.HTTPSConnection(NAME, timeout=PATIENCE_S, source_address=(source, 0), context=self.tls)

    def query(self, text, headers, source=CLIENT):
        return value(post(self.connect(source), "/v1/query", text, headers))

    def get(self, path):
        connection = self.connect()
        connection.request("GET", path)
        response = connection.getresponse()
        same(response.status, 200)
        return response.read()


def queries(nginx):
    # nginx sends these on one connection.
    for source in (CLIENT, "10.0.0.8"):
        same(nginx.query(WHO, basic(), source), source)
    forged = {"X-Forwarded-For": "127.0.0.1", "X-Real-IP": "127.0.0.1", "Forwarded": "for=127.0.0.1"}
    same(nginx.query(WHO, basic() | forged), CLIENT)
    same(nginx.query(WHO, forged), 401)
    for origin in ("https://other.example.com", f"https://{NAME}:8443"):
        same(nginx.query(WHO, basic() | {"Origin": origin}), 403)
    same(nginx.query(WHO, basic("wrong"), "10.0.0.66"), 401)


def live_queries(nginx, node):
    eventually(node, "CREATE TABLE IF NOT EXISTS t (id INT PRIMARY KEY)", [])
    [row] = sql(node, "CREATE TOKEN page VALID FOR '1 hour'")
    path, text = f"/v1/live?access_token={row[0]}", "LIVE SELECT id FROM t"
    lines = post(nginx.connect(), "/v1/live", text, basic())
    events = (json.loads(line[5:]) for line in lines if line.startswith(b"data:"))
    with websocket(f"wss://{NAME}{path}", ssl=nginx.tls, origin=f"https://{NAME}", proxy=None) as messages:
        messages.send(json.dumps({"subscribe": "q", "sql": text}))
        both = lambda member: [next(events)[member], json.loads(messages.recv(PATIENCE_S))[member]]
        same(both("rows"), [[], []])
        same(nginx.query("INSERT INTO t VALUES (5) RETURNING id", basic()), 5)
        same(both("row"), [[5], [5]])
    until("nginx to log the WebSocket", lambda: "GET /v1/live" in Path("nodedb.log").read_text())
    assert row[0] not in Path("nodedb.log").read_text()


def console(nginx):
    """Sends what a browser sends."""
    assets = re.findall(r'"\.?(/assets/[^"]+)"', nginx.get("/").decode())
    assert assets and all(map(nginx.get, assets))
    page, login = {"Origin": f"https://{NAME}"}, json.dumps({"user": "nodedb", "password": PASSWORD})
    session = post(nginx.connect(), "/v1/session", login, page | {"Content-Type": "application/json"})
    same(session.status, 201)
    cookie, *attributes = session.headers["Set-Cookie"].split("; ")
    assert "Secure" in attributes
    same(nginx.query(WHO, page | {"Cookie": cookie, "X-CSRF-Token": json.load(session)["csrf_token"]}), CLIENT)


def check_nginx(site):
    node = site.serve("data", "--trusted-proxies", "127.0.0.1,10.9.0.0/16", "--host-names", NAME)
    nginx = Nginx(site, node)
    # Without a password, no sign of a proxy may lead to the superuser.
    same(nginx.query(WHO, {}), 403)
    for headers in ({"Host": NAME}, {"X-Forwarded-For": "127.0.0.1"}, {"X-Forwarded-Proto": "https"}):
        same(direct(node, "127.0.0.1", headers), 403)
    same(direct(node, "127.0.0.1", {}), "127.0.0.1")
    sql(node, f"ALTER ROLE nodedb PASSWORD '{PASSWORD}'")
    queries(nginx)
    live_queries(nginx, node)
    console(nginx)
    until("the client of the failed login in the log", lambda: re.search("login has failed.*10.0.0.66", node.output()))
    for host in ("other.example.com", f"{NAME}.example.net", f"{NAME}:x"):
        same(direct(node, "127.0.0.1", basic() | {"Host": host}), 421)
    for source, forwarded, expected in [
        ("127.0.0.2", "192.0.2.1", "127.0.0.2"),
        ("127.0.0.1", "192.0.2.9, 192.0.2.1, 10.9.1.1", "192.0.2.1"),
        ("127.0.0.1", "\xff, 192.0.2.1:4711", "192.0.2.1"),
        ("127.0.0.1", "192.0.2.1, unknown, 10.9.1.1", "10.9.1.1"),
        ("127.0.0.1", "[2001:db8::1]:80, ::ffff:10.9.0.1", "2001:db8::1"),
    ]:
        same(direct(node, source, basic() | {"X-Forwarded-For": forwarded}), expected)
    same(direct(node, "127.0.0.1", basic() | {"X-Forwarded-For": CLIENT, "X-Forwarded-Proto": "http"}), 403)
    if site.is_long:
        browser = (
            "chromium --headless --no-sandbox --no-proxy-server --ignore-certificate-errors --virtual-time-budget=9000"
        )
        page = subprocess.run([*browser.split(), "--dump-dom", f"https://{NAME}/"], capture_output=True, text=True)
        assert "Log in to NodeDB" in page.stdout, page


def check_relay(site):
    """The proxy is on another machine, and only the node behind it trusts it. That node is a replica, so it never leads."""
    [head] = site.cluster(1, "--listen", "10.0.0.2", "--trusted-proxies", "10.0.0.5", *PROTECTED)
    trust = ["--trusted-proxies", "10.0.0.1", "--host-names", NAME, "--unix-socket-dir", str(site.folder)]
    node = site.serve("behind", "--listen", "10.0.0.3", "--no-vote", *trust, *site.joining(head))
    ready(node)
    same(leader([head, node]), head)
    nginx = Nginx(site, node)
    queries(nginx)
    live_queries(nginx, node)
    console(nginx)
    claims = basic() | {"X-Forwarded-For": CLIENT, "X-Forwarded-Proto": "https"}
    same(
        [direct(to, source, claims) for to in (head, node) for source in ("10.0.0.5", "10.0.0.1")],
        [CLIENT, 403, 403, CLIENT],
    )
    # A proxy for another protocol may end TLS too.
    same(sql(node, WHO, sslmode="disable"), [("10.0.0.1",)])
    site.refused("have to be encrypted", "dump", "--url", f"{head.url(password=PASSWORD)}?sslmode=disable")
    same(sql(node, WHO, host=str(site.folder)), [(None,)])
