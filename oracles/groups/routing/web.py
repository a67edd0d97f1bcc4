"""HTTP through a node of another group."""

import json
import random
import time

import jwt
from websockets.sync.client import connect as websocket

from deployment.site import PASSWORD, PATIENCE_S, same

from .connections import SLEEP
from .world import PAGE, SECRET, Reply, Web, basic, connect

SHOP = {"Database": "shop"}


def end_user(subject):
    claims = {"iss": "https://login.example.com", "aud": "shop", "sub": subject, "exp": int(time.time()) + 3600}
    return {"Authorization": "Bearer " + jwt.encode(claims, SECRET)}


def two_databases(world):
    for node in [world.first, *world.entries]:
        web = Web(node)
        for name in random.choices(["shop", "blog", "nodedb", None], k=40):
            same(web.query("SELECT current_database()", name).value, name or "nodedb")
        same(web.query("SELEC").json["code"], "42601")
        same(len(web.query(f"SELECT generate_series(1, {world.rows})").json["rows"]), world.rows)
        same(web.ask("HEAD", "/v1/streams", None, SHOP).status, 200)
        chunks = iter([b"SELECT ", b"current_database()"])
        same(web.ask("POST", "/v1/query", chunks, SHOP | {"Content-Type": "application/sql"}).value, "shop")
        same(web.ask("POST", "/write", b"heat value=1", SHOP).status, 204)
    same(world.sql("SELECT count(*) FROM heat"), 3)
    once = "INSERT INTO items VALUES (1, 'once') RETURNING id"
    for node in world.entries:
        same(Web(node).query(once, headers={"Idempotency-Key": "once"}).value, 1)


def transactions(world):
    """Only the first request names the database, and each goes to another node."""
    for key, end in ((2, "commit"), (3, "rollback")):
        begun = Web(world.replica).ask("POST", "/v1/transactions", None, SHOP)
        token = {"Transaction": begun.json["transaction"]}
        same(Web(world.first).query(f"INSERT INTO items VALUES ({key}) RETURNING id", None, token).value, key)
        same(Web(world.other).ask("POST", f"/v1/transactions/{end}", None, token).status, 200)
        same(Web(world.other).query("SELECT 1", None, token).status, 404)
    same(world.sql("SELECT array_agg(id) FROM items WHERE id IN (2, 3)"), [2])
    same(Web(world.other).query("SELECT 1", None, {"Transaction": "f" * 32}).status, 404)


def cancels(world):
    for named in (SHOP, {}):
        web = Web(world.replica)
        web.send("POST", "/v1/query", SLEEP + "named", SHOP | {"Query-Id": "slow"})
        world.until_running("named", 1)
        same(Web(world.other).ask("DELETE", "/v1/queries/slow", None, named).status, 204)
        assert b"57014" in Reply(web.connection.getresponse()).body
        same(Web(world.other).ask("DELETE", "/v1/queries/slow", None, named).status, 404)
    for node in world.entries:
        web = Web(node)
        web.send("POST", "/v1/query", SLEEP + "left", SHOP)
        world.until_running("left", 1)
        web.connection.close()
        world.until_running("left", 0)


def events(node, *request):
    web = Web(node)
    web.send(*request)
    response = web.connection.getresponse()
    same(response.status, 200)
    return (json.loads(line[5:]) for line in response if line.startswith(b"data:"))


def live_queries(world):
    token = world.sql("CREATE TOKEN page VALID FOR '1 hour'")
    for key, node in enumerate(world.entries, 10):
        text = f"LIVE SELECT id FROM items WHERE id = {key}"
        live = events(node, "POST", "/v1/live", text, SHOP)
        changes = events(node, "GET", "/v1/streams/changes/events", None, SHOP)
        with websocket(f"ws://{node.http}/v1/live?database=shop&access_token={token}", proxy=None) as messages:
            messages.send(json.dumps({"subscribe": "q", "sql": text}))
            both = lambda member: [next(live)[member], json.loads(messages.recv(PATIENCE_S))[member]]
            same(both("rows"), [[], []])
            world.sql(f"INSERT INTO items VALUES ({key}, 'live {key}')")
            same(both("row"), [[key], [key]])
        assert any(f"live {key}" in json.dumps(change) for change in changes)


def rest(world):
    """Only the group of `shop` has the auth provider."""
    for key, node in enumerate(world.entries):
        web = Web(node, end_user(f"user{key}") | SHOP | {"Origin": PAGE})
        same(web.ask("POST", "/rest/v1/notes", {"id": key, "owner": f"user{key}"}).status, 201)
        reply = web.ask("GET", "/rest/v1/notes?select=id")
        same((reply.json, reply.headers["Access-Control-Allow-Origin"]), ([{"id": key}], PAGE))
        same(web.ask("GET", "/rest/v1/notes", None, {"Database": "blog"}).status, 401)


def uploads_and_links(world):
    file = b"id,name\n" + b"".join(b"%d,name %d\n" % (n, n) for n in range(world.rows))
    upload = Web(world.replica).ask("POST", "/v1/uploads?name=a.csv", file, SHOP | {"Content-Type": "text/csv"})
    web, path, table = Web(world.other), upload.headers["Location"], {"table": "uploaded", "create": True}
    same(web.ask("GET", path).json["row_count"], world.rows)
    same(web.ask("POST", f"{path}/import", table, {"Database": "blog"}).json["code"], "0A000")
    same(web.ask("POST", f"{path}/import", table, SHOP).json["rows"], world.rows)
    same(web.ask("DELETE", path).status, 404)

    token = {"Authorization": "Bearer " + world.sql("CREATE TOKEN links VALID FOR '1 hour'")}
    world.sql("INSERT INTO notes VALUES (50)")
    web, path, content = (
        Web(world.replica, token | SHOP),
        "/v1/values/public/notes/body?id=50",
        random.randbytes(3 << 20),
    )
    assert web.ask("PUT", path, content, {"Content-Type": "application/octet-stream"}).status < 300
    assert web.ask("GET", path).body == content
    [link] = web.ask("POST", "/v1/links", {"values": [path]}).json["links"]
    for node in [world.first, *world.entries]:
        assert Web(node, {}).ask("GET", link).body == content
    for forged in ("/2.", "/9.", "/"):
        same(Web(world.other, {}).ask("GET", link.replace("/1.", forged)).status, 403)


def login_sessions(world):
    web, cookies, tokens = Web(world.replica, {}), {}, {}
    for group, name in enumerate(["nodedb", "shop", "blog"]):
        login = web.ask("POST", "/v1/session", {"user": "ada", "password": PASSWORD}, {"Database": name})
        same(login.json["raft_group"], group)
        cookies.update([login.headers["Set-Cookie"].split(";")[0].split("=")])
        tokens[name] = {"X-CSRF-Token": login.json["csrf_token"]}
    same(len(cookies), 3)
    web.headers = {"Cookie": "; ".join(map("=".join, cookies.items()))}
    for name, token in tokens.items():
        same(web.query("SELECT current_user || current_database()", name, token).value, f"ada{name}")
    # A refusal may close the connection, because the body of its request is not read.
    again = lambda: Web(world.replica, web.headers)
    same(again().query("SELECT 1", "blog", tokens["shop"]).status, 401)
    same(web.ask("DELETE", "/v1/session", None, SHOP | tokens["shop"]).status, 204)
    same([again().query("SELECT 1", name, token).status for name, token in tokens.items()], [200, 401, 200])


def iceberg(world):
    for name in ("shop", "blog"):
        with connect(world.first.pg, name) as connection:
            connection.execute(f"CREATE TABLESPACE lake_{name} LOCATION 'file://{world.site.folder}/{name}'")
            connection.execute(f"CREATE TABLE of_{name} (id INT PRIMARY KEY) WITH (iceberg = on)")
            connection.execute("REFRESH ICEBERG")
    for node in [world.first, *world.entries]:
        web, root = Web(node), "/iceberg/v1/namespaces"
        same(web.ask("GET", root).json, {"namespaces": [["blog"], ["shop"]]})
        for name in ("shop", "blog"):
            same(web.ask("GET", f"{root}?parent={name}").json, {"namespaces": []})
            same(web.ask("GET", f"{root}/{name}/tables").json["identifiers"][0]["name"], f"of_{name}")
            assert f"/{name}/" in web.ask("GET", f"{root}/{name}/tables/of_{name}").json["metadata-location"]
        same(Web(node, basic("ada", "wrong")).ask("GET", root).status, 401)
