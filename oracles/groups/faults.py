"""Groups that are down, lost, restored or upgraded."""

import contextlib
import itertools
import random
import threading
import time

import jwt
import psycopg

from testbed.suite import connect

from .harness import attempt, eventually, same

SECRET = "s" * 64
TABLE = "CREATE TABLE t (id int PRIMARY KEY)"


def without_group_zero(trial):
    """With group 0 dead, group 1 restarts, elects, logs users in, commits, migrates and runs its jobs (G3)."""
    first, _ = trial.cluster([1, 3])
    nodes = trial.groups[1]
    trial.sql(first, "nodedb", "CREATE ROLE ada LOGIN PASSWORD 'Lovelace'", "CREATE ROLE app")
    trial.sql(first, "nodedb", "CREATE DATABASE shop OWNER ada raft_group = 1")
    provider = f"CREATE AUTH PROVIDER login ISSUER 'https://issuer' AUDIENCE 'shop' SECRET '{SECRET}' ROLES (app)"
    trial.sql(nodes[0], "shop", provider)
    for node in [first, *nodes]:
        node.kill()
    for node in nodes[1:]:
        node.start()
    ada = {"user": "ada", "password": "Lovelace"}
    trial.until(nodes[1], "shop", "SELECT current_user", [("ada",)], **ada)
    assert "password" in trial.refusal(nodes[1], "shop", user="ada", password="wrong")
    claims = {"iss": "https://issuer", "aud": "shop", "sub": "bo", "role": "app", "exp": int(time.time()) + 3600}
    login = {"user": "token", "password": jwt.encode(claims, SECRET, "HS256")}
    same(trial.sql(nodes[2], "shop", "SELECT current_user", **login), [("app",)])
    trial.write("migrations/1_table.sql", f"{TABLE}; ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO app;")
    trial.ndb("migrate", "up", "--url", nodes[1].url("shop", "ada", "Lovelace"), "--dir", "migrations")
    trial.sql(nodes[2], "shop", "CREATE TABLE u (id int)", "INSERT INTO t VALUES (1)", **ada)
    same(trial.sql(nodes[1], "shop", "SELECT has_table_privilege('app', 'u', 'SELECT')"), [(True,)])
    trial.sql(nodes[1], "shop", "CREATE SCHEDULE tick EVERY '1 second' AS INSERT INTO u VALUES (1)")
    trial.until(nodes[1], "shop", "SELECT count(*) > 0 FROM u", [(True,)])
    same(attempt(trial.connect(nodes[1].url("shop")), "CREATE ROLE late")[0], "57P03")
    first.start()
    eventually("group 0", lambda: trial.sql(nodes[1], "shop", "CREATE ROLE late") == [])
    # A copy of the directory leaves the default privileges alone.
    trial.sql(first, "nodedb", "ALTER ROLE ada CREATEDB")
    trial.sql(nodes[2], "shop", "CREATE TABLE v (id int)", **ada)
    same(trial.sql(nodes[1], "shop", "SELECT has_table_privilege('app', 'v', 'SELECT')"), [(True,)])


def kills(trial):
    """Databases and roles are created, renamed and dropped while leaders are killed. Each statement is all or nothing."""
    nodes = trial.cluster([1, 1])
    is_over, acknowledged, complete = threading.Event(), {}, []

    def work(worker):
        for number in itertools.count():
            name = f"d{worker}_{number}"
            plan = [
                (0, "nodedb", f"CREATE ROLE {name}"),
                (0, "nodedb", f"CREATE DATABASE {name} OWNER {name} raft_group = 1"),
                (1, name, f"CREATE TABLE t AS SELECT '{name}' AS name"),
                (0, "nodedb", f"ALTER DATABASE {name} RENAME TO {name}_x"),
                (0, "nodedb", f"DROP DATABASE {name}_x"),
                (0, "nodedb", f"DROP ROLE {name}"),
            ]
            wanted = random.Random(name).randint(3, 6)
            with contextlib.suppress(psycopg.Error):
                for done, (group, database, statement) in enumerate(plan[:wanted]):
                    acknowledged[name] = (done, done + 1)
                    trial.sql(nodes[group], database, statement)
                    acknowledged[name] = (done + 1, done + 1)
                complete.append(name)
            if is_over.wait(0.1):
                return

    workers = [threading.Thread(target=work, args=[worker]) for worker in range(3)]
    for worker in workers:
        worker.start()
    try:
        for group in [0, 1] * (1 if trial.options.short else 5):
            target = len(complete) + trial.random.randint(2, 5)
            eventually("progress", lambda target=target: len(complete) >= target)
            nodes[group].restart()
            trial.settle(1)
    finally:
        is_over.set()
        for worker in workers:
            worker.join()
    trial.sql(nodes[0], "nodedb", "CREATE DATABASE last WITH raft_group = 1")
    listed = "SELECT datname FROM pg_database UNION ALL SELECT 'role ' || rolname FROM pg_roles ORDER BY 1"
    names = {name for (name,) in trial.sql(nodes[0], "nodedb", listed)}
    same({name for (name,) in trial.sql(nodes[1], "last", listed)}, names)
    for name, possible in acknowledged.items():
        role, renamed = f"role {name}", f"{name}_x"
        after = [set(), {role}, {role, name}, {role, name}, {role, renamed}, {role}, set()]
        found = names & {role, name, renamed}
        assert found in [after[done] for done in possible], (name, possible, found)
        for database in found - {role}:
            query = "SELECT name FROM t" if possible[0] >= 3 else f"SELECT '{name}'"
            same(trial.sql(nodes[1], database, query), [(name,)])
    return f"{len(complete)} complete, {sum(0 < least < most for least, most in acknowledged.values())} interrupted"


def restores(trial):
    """Each group is lost, and restored from the shared archive into the cluster. Its old nodes then serve nothing."""
    archive = f"{trial.folder}/archive"
    nodes = trial.cluster([1, 1], "--archive", archive)
    for group, node in enumerate(nodes):
        trial.sql(
            nodes[0], "nodedb", *(f"CREATE DATABASE {name}{group} raft_group = {group}" for name in ["d", "gone"])
        )
        trial.sql(node, f"d{group}", TABLE, f"INSERT INTO t VALUES ({group})", f"BACKUP TO '{archive}'")
    for group in (0, 1):
        trial.ndb("restore", archive, "--group", group, "--data-dir", f"restored{group}")
    trial.ndb("restore", archive, "--group", 1, "--data-dir", "alone")
    alone = trial.serve("alone")
    own = "SELECT name FROM ndb_databases WHERE name ~ '^(d|gone)[0-9]' ORDER BY 1"
    same(trial.sql(alone, "nodedb", "CREATE DATABASE d2", own), [("d1",), ("d2",), ("gone1",)])
    same(trial.sql(alone, "d1", "CREATE ROLE new", "TABLE t"), [(1,)])
    alone.kill()
    # The restored directories know nothing of this.
    trial.sql(nodes[0], "nodedb", "CREATE ROLE late LOGIN", "DROP DATABASE gone0", "DROP DATABASE gone1")
    trial.sql(nodes[0], "nodedb", "CREATE DATABASE d5 raft_group = 0", "CREATE DATABASE d6 raft_group = 1")
    recover = ["cluster", "recover", "--accept-data-loss", "--data-dir"]
    refused = trial.ndb(*recover, "restored1", *trial.joining(nodes[0]), "--group", 1, status=None)
    assert "has a leader" in refused.stderr, refused
    for group in (1, 0):
        old = nodes[group]
        old.kill()
        trial.ndb(*recover, f"restored{group}", *trial.joining(nodes[1 - group]), "--group", group)
        nodes[group] = trial.groups[group][0] = trial.node(f"restored{group}")
        trial.until(nodes[group], f"d{group}", "TABLE t", [(group,)])
        trial.settle(1)
        same(trial.sql(nodes[group], f"d{group}", own, user="late"), [("d0",), ("d1",), ("d5",), ("d6",)][: 3 + group])
        assert "does not exist" in trial.refusal(nodes[group], f"gone{group}")
        # Its data is lost with the group, and it can be dropped.
        assert "not available" in trial.refusal(nodes[group], f"d{5 + group}")
        trial.sql(nodes[1], "d1", f"DROP DATABASE d{5 + group}", f"CREATE ROLE after{group}")
        old.start()
        eventually("the old group to stop", lambda old=old: "serves nothing" in old.output(0))
        assert trial.refusal(old, f"d{group}")
        eventually("a failed readiness check", lambda old=old: "has been replaced" in old.get("/readyz"))
        old.kill()
    trial.sql(nodes[1], "d1", "CREATE DATABASE gone1 WITH raft_group = 1")
    same(trial.sql(nodes[1], "gone1", "SELECT count(*) FROM pg_roles WHERE rolname ~ '^(late|after)'"), [(3,)])


def lost_majority(trial):
    """The survivor of a group is put back, and a new node joins it."""
    first, survivor = trial.cluster([1, 2])
    trial.sql(first, "nodedb", "CREATE DATABASE d WITH raft_group = 1")
    trial.sql(survivor, "d", TABLE, "INSERT INTO t VALUES (1)")
    for node in trial.groups[1]:
        node.kill()
    trial.ndb("cluster", "recover", "--accept-data-loss", "--data-dir", survivor.data_dir, *trial.joining(first))
    survivor.start()
    trial.until(survivor, "d", "TABLE t", [(1,)])
    trial.groups[1][1] = trial.node("new", *trial.joining(first), "--group", "1")
    trial.settle(1)
    same(trial.sql(trial.groups[1][1], "d", "INSERT INTO t VALUES (2)", "CHECK CLUSTER"), [])


def upgrade(trial):
    """A cluster of the previous version, with keys that were replaced, refuses groups until all its nodes are upgraded."""
    trial.environment["NODEDB_TEST_CLUSTER_VERSION"] = "8"
    [first] = trial.cluster([1])
    trial.sql(first, "nodedb", "CREATE ROLE ada LOGIN", "CREATE DATABASE old")
    trial.token = trial.ndb("cluster", "rotate-keys", "--data-dir", first.data_dir).stdout.strip()
    trial.environment.clear()
    refused = trial.ndb("cluster", "group", "add", "--data-dir", first.data_dir, status=None)
    assert "cluster version 9" in refused.stderr, refused
    first.environment = {}
    first.restart()
    trial.until(first, "old", "SELECT active_version >= 9 FROM ndb_nodes", [(True,)])
    trial.add_group(2)
    trial.sql(first, "old", "CREATE DATABASE new")
    with connect(trial.groups[1][1].url("new"), user="ada") as connection:
        placed = connection.execute(
            "SELECT name, raft_group FROM ndb_databases WHERE name IN ('new', 'old') ORDER BY 1"
        )
        same(placed.fetchall(), [("new", 1), ("old", 0)])
