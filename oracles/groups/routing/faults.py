"""Old copies of the directory, paused nodes, and groups that are away."""

import concurrent.futures
import contextlib
import re
import signal
import time

from deployment.site import PASSWORD, PATIENCE_S, ready, same, until

from .connections import SLEEP, outcome
from .web import SHOP
from .world import PAGE, Web, connect, refusal, value

# What stands for the parameters in the paths of `openapi.json`. The ids name group 1.
PARAMETERS = {"id": "0001" + "0" * 28, "link": "1.none", "namespace": "shop"}
# The routes that do not need the group of their database.
OF_NODE = {"/healthz", "/readyz", "/metrics", "/openapi.json"}
OF_ALL_GROUPS = "/iceberg/v1/namespaces"
OTHER_SESSIONS = "SELECT count(*) FROM pg_stat_activity WHERE datname = 'moving' AND pid <> pg_backend_pid()"


@contextlib.contextmanager
def paused(*nodes):
    for node in nodes:
        node.pause()
    try:
        yield
    finally:
        for node in nodes:
            node.process.send_signal(signal.SIGCONT)


def moved_name(world):
    """A name is dropped, and created in another group, while the nodes that will route to it are paused."""

    def create(group):
        value(world.first.pg, "DROP DATABASE IF EXISTS moving", "nodedb")
        value(world.first.pg, f"CREATE DATABASE moving WITH raft_group = {group}", "nodedb")
        value(world.first.pg, f"CREATE TABLE mark AS SELECT {group} AS n", "moving")

    create(1)
    same(value(world.replica.pg, "SELECT n FROM mark", "moving"), 1)
    for group, asleep in ((0, [world.replica]), (1, world.entries)):
        # A paused node would not pass on that its client has left, and `DROP DATABASE` would find that session.
        until("the clients to leave", lambda: value(world.first.pg, OTHER_SESSIONS, "moving") == 0)
        with concurrent.futures.ThreadPoolExecutor() as pool, paused(*asleep):
            create(group)
            # These wait in the sockets, and are routed before the nodes have caught up.
            found = [pool.submit(value, node.pg, "SELECT n FROM mark", "moving") for node in asleep]
            found += [
                pool.submit(lambda n: Web(n).query("SELECT n FROM mark", "moving").value, node) for node in asleep
            ]
        ready(*world.entries)
        for one in found:
            # Group 2 may lose its leader meanwhile. That closes connections, but gives no wrong answer.
            if one.exception() is None:
                assert one.result() in (group, 503), one.result()
        for node in world.entries:
            until("the new database", lambda: value(node.pg, "SELECT n FROM mark", "moving") == group)


def paused_nodes(world):
    idle = connect(world.other.pg)
    with connect(world.replica.pg) as holder:
        holder.execute("BEGIN; INSERT INTO items VALUES (100, 'lost')")
        with paused(world.replica):
            # It waits for the lock of the paused node's client.
            same(world.sql("SET lock_timeout = '60s'; INSERT INTO items VALUES (100, 'kept')"), None)
        assert outcome(holder, "COMMIT") or holder.closed
    same(world.sql("SELECT name FROM items WHERE id = 100"), "kept")
    if world.site.is_long:
        time.sleep(90)
    # Silence is no failure.
    same(idle.execute("SELECT 1").fetchone(), (1,))
    with concurrent.futures.ThreadPoolExecutor() as pool:
        running = pool.submit(outcome, idle, SLEEP + "paused")
        world.until_running("paused", 1)
        with paused(world.owner):
            running.result(PATIENCE_S)
            assert idle.closed
    until("group 1", lambda: value(world.replica.pg, "SELECT true"))
    ready(*world.entries)


def routes(world):
    paths = Web(world.owner).ask("GET", "/openapi.json").json["paths"]
    return [(method.upper(), path) for path, methods in paths.items() for method in methods]


def ask_route(node, route):
    method, path = route
    path = re.sub(r"\{(\w+)\}", lambda name: PARAMETERS.get(name[1], "none"), path)
    return Web(node).ask(method, path, None, SHOP)


def every_route_without_group_0(world):
    """Each route gives the same answer through group 2 as without a relay."""
    world.first.kill()
    for route in routes(world):
        if route[1] != OF_ALL_GROUPS:
            direct = ask_route(world.owner, route)
            assert direct.status != 503, (route, direct)
            for node in world.entries:
                same((route, ask_route(node, route).status), (route, direct.status))
    print(f"{len(routes(world))} routes were compared")
    web = Web(world.replica, {"Origin": PAGE})
    same(web.ask("OPTIONS", "/v1/query", None, {"Access-Control-Request-Method": "POST"}).status, 204)
    same([Web(world.replica).ask("GET", path).status for path in ("/", "/ping", "/iceberg/v1/config")], [200, 204, 200])
    same(value(world.replica.pg, "SELECT current_database()"), "shop")
    with concurrent.futures.ThreadPoolExecutor() as pool:
        listed = pool.submit(Web(world.other).ask, "GET", OF_ALL_GROUPS)
        for message in pool.map(lambda name: refusal(world.replica.pg, name), ["nodedb", "none"]):
            assert "group 0 does not answer" in message, message
        same(listed.result().status, 503)


def every_route_without_its_group(world):
    """No other group answers in its place."""
    every = routes(world)
    world.owner.kill()
    with concurrent.futures.ThreadPoolExecutor(len(every) + 2) as pool:
        url = f"ndb://nodedb:{PASSWORD}@{world.replica.native}/shop"
        shell = pool.submit(world.site.refused, "group 1 does not answer", "sql", "--url", url, "-c", "SELECT 1")
        page = pool.submit(Web(world.other, {"Origin": PAGE}).query, "SELECT 1")
        for route, reply in zip(every, pool.map(lambda route: ask_route(world.replica, route), every), strict=True):
            if route[1] in OF_NODE:
                same((route, reply.status), (route, 200))
            else:
                assert reply.status == 503 and b"does not answer" in reply.body, (route, reply)
        shell.result()
        same((page.result().json["code"], page.result().headers["Access-Control-Allow-Origin"]), ("57P03", PAGE))
    same(Web(world.replica).query("SELECT current_database()", "blog").value, "blog")
