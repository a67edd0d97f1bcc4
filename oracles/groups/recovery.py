"""A cluster that has lost all its groups, the earlier nodes of a replaced group, and a founder that is killed."""

import os

from testbed.server import free_port

from .harness import eventually, same

TABLE = "CREATE TABLE t (id int PRIMARY KEY)"
RECOVER = ["cluster", "recover", "--accept-data-loss", "--data-dir"]


def refusal(trial, *words):
    done = trial.ndb(*RECOVER, *words, status=None)
    assert done.returncode, done
    return done.stderr


def rebuild(trial, names, *options):
    """Makes a cluster of these data directories, one for each group. Returns its nodes."""
    trial.token = trial.ndb(*RECOVER, names[0], "--keep-groups").stdout.strip()
    trial.groups = {0: [trial.node(names[0], *options)]}
    first = trial.groups[0][0]
    trial.until(first, "d0", "SELECT 1", [(1,)])
    for group, name in list(enumerate(names))[1:]:
        trial.ndb(*RECOVER, name, *trial.joining(first))
        trial.groups[group] = [trial.node(name, *options)]
        trial.settle(group)
    return [node for [node] in trial.groups.values()]


def all_lost(trial):
    """A cluster is rebuilt from its archive alone, and then once more from one node of each group."""
    archive = f"{trial.folder}/archive"
    back_up = f"BACKUP TO '{archive}'"
    [first] = trial.cluster([1], "--archive", archive)
    trial.sql(first, "nodedb", "CREATE ROLE ada LOGIN PASSWORD 'Lovelace'", back_up)
    trial.ndb("restore", archive, "--data-dir", "early")
    for _ in range(2):
        trial.add_group(1, "--archive", archive)
    nodes = [node for [node] in trial.groups.values()]
    assert "before the cluster had several groups" in refusal(trial, "early", *trial.joining(nodes[1]), "--group", 0)
    assert "before the cluster had several groups" in refusal(trial, "early", "--keep-groups")
    trial.token = trial.ndb("cluster", "rotate-keys", "--data-dir", first.data_dir).stdout.strip()
    for group, node in enumerate(nodes):
        trial.sql(first, "nodedb", f"CREATE DATABASE d{group} OWNER ada raft_group = {group}")
        trial.sql(node, f"d{group}", TABLE, f"INSERT INTO t VALUES ({group})", "GRANT ALL ON t TO ada")
    trial.sql(first, "nodedb", back_up)
    trial.ndb("restore", archive, "--data-dir", "restored0")
    # Only the other groups' backups have a role, a database, and a new generation of group 2.
    trial.sql(first, "nodedb", "CREATE ROLE late", "CREATE DATABASE late raft_group = 1")
    trial.sql(nodes[1], "late", TABLE)
    trial.sql(nodes[1], "d1", "GRANT SELECT ON t TO late", back_up)
    nodes[2].kill()
    trial.ndb(*RECOVER, nodes[2].data_dir, *trial.joining(first))
    nodes[2].start()
    trial.settle(2)
    trial.sql(nodes[2], "d2", back_up)
    old_token = trial.token
    for group, node in enumerate(nodes):
        node.kill()
        if group:
            trial.ndb("restore", archive, "--group", group, "--data-dir", f"restored{group}")
    assert "data of group 1, not of group 0" in refusal(trial, "restored1", "--keep-groups")
    names, ada = ["restored0", "restored1", "restored2"], {"user": "ada", "password": "Lovelace"}
    nodes = rebuild(trial, names)
    assert trial.token != old_token
    for group in range(3):
        rows = trial.sql(nodes[group - 1], f"d{group}", "INSERT INTO t VALUES (7)", "TABLE t", **ada)
        same(sorted(rows), [(group,), (7,)])
    # A new role or database must not get the id, and so the privileges or the data, of one that group 0 has lost.
    trial.sql(nodes[2], "d2", "CREATE ROLE late", "CREATE DATABASE late raft_group = 1")
    same(trial.sql(nodes[1], "d1", "SELECT has_table_privilege('late', 't', 'SELECT')"), [(False,)])
    same(trial.sql(nodes[1], "late", "SELECT to_regclass('t')"), [(None,)])
    for node in nodes:
        node.kill()
    nodes = rebuild(trial, names)
    trial.token = trial.ndb("cluster", "rotate-keys", "--data-dir", nodes[0].data_dir).stdout.strip()
    trial.join(0, through=nodes[1])
    trial.settle(0)
    for group in range(3):
        same(trial.sql(trial.groups[0][1], f"d{group}", "SELECT count(*) FROM t", **ada), [(2,)])


def old_majority(trial):
    """One node of three replaces its group, and the two others come back. They stop serving for good."""
    nodes = trial.cluster([3, 3])
    for group, node in enumerate(nodes):
        trial.sql(nodes[0], "nodedb", f"CREATE DATABASE d{group} raft_group = {group}")
        trial.sql(node, f"d{group}", TABLE, "INSERT INTO t VALUES (1)")
    for group, survivor in enumerate(nodes):
        old, other, database = trial.groups[group][1:], nodes[1 - group], f"d{group}"
        trial.until(survivor, database, "SELECT max(lag_entries) FROM ndb_nodes", [(0,)])
        for node in trial.groups[group]:
            node.kill()
        trial.ndb(*RECOVER, survivor.data_dir, *trial.joining(other))
        trial.groups[group] = [survivor]
        survivor.start()
        trial.until(other, database, "TABLE t", [(1,)])
        trial.settle(1)
        trial.sql(survivor, database, f"CREATE ROLE after{group}")

        def check_stopped(old=old, database=database):
            for node in old:
                for reads in ("off", "stale"):
                    options = f"-c follower_reads={reads}"
                    eventually("a refusal", lambda n=node, o=options: trial.refusal(n, database, options=o))

        for node in old:
            node.start()
        eventually("the old group to stop", lambda old=old: any("serves nothing" in own.output() for own in old))
        check_stopped()
        # The cluster goes on, and sends no client to them.
        trial.sql(other, database, "INSERT INTO t VALUES (2)")
        same(trial.sql(survivor, database, "SELECT count(*) FROM t"), [(2,)])
        # They remember it, also without the others.
        running = [node for own in trial.groups.values() for node in own]
        for node in [*running, *old]:
            node.kill()
        for node in old:
            node.start()
        eventually("a leader", lambda old=old: any("this node leads" in own.output() for own in old))
        check_stopped()
        for node in old:
            node.kill()
        for node in running:
            node.start()
        trial.settle(1)


def interrupted_founder(trial):
    """The first node of a group is killed while it creates its data, and founds the group at its next start."""
    [first] = trial.cluster([1])
    trial.ndb("cluster", "group", "add", "--data-dir", first.data_dir)
    node = trial.server("founder", "--cluster-port", free_port(), *trial.joining(first), "--group", "1")
    node.launch(node.serve_command())
    node.wait_until(lambda: os.path.exists(f"{node.data_dir}/wal"))
    node.kill()
    was_interrupted = not os.path.exists(f"{node.data_dir}/raft/identity")
    node.start()
    trial.groups[1] = [node]
    trial.settle(1)
    trial.sql(first, "nodedb", "CREATE DATABASE d raft_group = 1")
    trial.sql(node, "d", TABLE)
    return "ok" if was_interrupted else "the kill came too late"


def unknown_groups(trial):
    """The backup of group 0 knows no node of another group. It takes the directory from the group that `--join` names."""
    archive = f"{trial.folder}/archive"
    [first] = trial.cluster([1])
    trial.ndb("cluster", "group", "add", "--data-dir", first.data_dir)
    trial.sql(first, "nodedb", TABLE, f"BACKUP TO '{archive}'")
    other = trial.join(1)
    trial.settle(1)
    trial.sql(first, "nodedb", "CREATE ROLE late LOGIN")
    first.kill()
    trial.ndb("restore", archive, "--data-dir", "restored")
    trial.ndb(*RECOVER, "restored", *trial.joining(other))
    trial.groups[0] = [trial.node("restored")]
    trial.until(trial.groups[0][0], "nodedb", "SELECT to_regclass('t')::text", [("t",)], user="late")
    trial.settle(1)


def newer_group_zero(trial):
    """Group 0 has changes that the other group has missed. It keeps them, as a survivor and from its backup."""
    first, other = trial.cluster([1, 1])
    for name in (first.data_dir, "restored"):
        trial.sql(first, "nodedb", "CREATE ROLE fired LOGIN")
        other.kill()
        trial.sql(first, "nodedb", "CREATE DATABASE shop raft_group = 0", "ALTER ROLE fired NOLOGIN")
        trial.sql(first, "shop", TABLE, "INSERT INTO t VALUES (1)")
        if name == "restored":
            trial.sql(first, "shop", f"BACKUP TO '{trial.folder}/backup'")
            trial.ndb("restore", "backup", "--data-dir", name)
        first.kill()
        other.start()
        trial.ndb(*RECOVER, name, *trial.joining(other))
        first = trial.groups[0][0] = trial.node(name)
        trial.settle(1)
        same(trial.sql(first, "shop", "TABLE t"), [(1,)])
        same(trial.sql(first, "shop", "SELECT rolcanlogin FROM pg_roles WHERE rolname = 'fired'"), [(False,)])
        trial.sql(first, "nodedb", "DROP DATABASE shop", "DROP ROLE fired")


def leaving(trial):
    """A node of any group leaves its cluster only with `--leave`. Before that, a large directory reaches a new group."""
    assert "power of two" in trial.ndb("cluster", "init", "--shards", 2, "--data-dir", "two", status=None).stderr
    [first] = trial.cluster([1])
    # The copy has about three parts.
    for number in range(6):
        trial.sql(first, "nodedb", f"CREATE ROLE r{number}", f"COMMENT ON ROLE r{number} IS '{chr(34) * 120_000}'")
    trial.add_group()
    trial.sql(first, "nodedb", "CREATE DATABASE d raft_group = 1")
    [other] = trial.groups[1]
    comments = "SELECT sum(length(shobj_description(oid, 'pg_authid')))::int FROM pg_roles WHERE rolname ~ '^r[0-9]'"
    same(trial.sql(other, "d", comments), [(720_000,)])
    for node in (first, other):
        node.kill()
        assert "--leave" in refusal(trial, node.data_dir)
    trial.ndb(*RECOVER, other.data_dir, "--leave")
    trial.until(trial.node(other.data_dir), "d", "SELECT count(*) FROM ndb_groups", [(1,)])
