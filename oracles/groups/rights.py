"""A user with few rights tries to outlast a revocation, or to harm others, by way of another group."""

import re
import signal
import socket
import struct
import subprocess
from concurrent.futures import ThreadPoolExecutor

from forks.trial import free_ports

from .harness import attempt, eventually, same


def start(trial, *options):
    """Returns a node of each of two groups. The user `eve` owns the database `shop` in group 1."""
    first, second = trial.cluster([1, 1], *options)
    trial.sql(first, "nodedb", "CREATE USER eve CREATEROLE", "CREATE DATABASE shop OWNER eve raft_group = 1")
    return first, second


def begin_login(trial, node, user, database):
    """Sends a start-up message of pgwire, and returns the socket after the server's first answer."""
    own = trial.enter_context(socket.create_connection(node.address("pg"), 30, ("127.0.0.9", 0)))
    body = struct.pack("!I", 3 << 16) + f"user\0{user}\0database\0{database}\0\0".encode()
    own.sendall(struct.pack("!I", len(body) + 4) + body)
    own.recv(1000)
    return own


def held_locks(trial):
    """No open transaction of another group holds back a change of the directory. It is ended instead."""
    first, second = start(trial)
    trial.sql(second, "shop", "CREATE ROLE puppet", "GRANT puppet TO eve", user="eve")
    admin = trial.connect(first.url())
    for held, change in [
        ("ALTER DATABASE shop CONNECTION LIMIT -1", "COMMENT ON DATABASE shop IS 'changed'"),
        ("ALTER DEFAULT PRIVILEGES FOR ROLE puppet GRANT SELECT ON TABLES TO eve", "ALTER ROLE puppet CREATEDB"),
    ]:
        holder = trial.connect(second.url("shop"), user="eve")
        holder.execute(f"BEGIN; {held}")
        same(attempt(admin, "ALTER ROLE nodedb SET lock_timeout = '1h'"), ("ALTER ROLE", []))
        holder.execute("SELECT 1")
        admin.execute(change)
        trial.until(second, "shop", "SELECT count(*) FROM pg_stat_activity WHERE usename = 'eve'", [(0,)])
    trial.until(second, "shop", "SELECT rolcreatedb FROM pg_roles WHERE rolname = 'puppet'", [(True,)])


def large_role(trial):
    """The largest default privileges in group 1 and the largest settings in group 0 fit one role together."""
    first, second = start(trial)
    roles = [f"r{number}" for number in range(40)]
    trial.sql(first, "nodedb", ";".join(f"CREATE ROLE {role}" for role in roles))
    eve, made = trial.connect(second.url("shop"), user="eve"), 0
    eve.execute(";".join(f"CREATE SCHEMA s{number}" for number in range(200)))
    for step in (16, 2):
        while True:
            schemas = ",".join(f"s{number}" for number in range(made, made + step))
            grant = f"ALTER DEFAULT PRIVILEGES IN SCHEMA {schemas} GRANT ALL ON TABLES TO {','.join(roles)}"
            if attempt(eve, grant)[0] == "54000":
                break
            made += step
    size = 0
    for bit in range(18, 11, -1):
        size += (attempt(eve, f"ALTER ROLE eve SET a.b = '{'x' * (size + (1 << bit))}'")[0] == "ALTER ROLE") << bit
    trial.sql(first, "nodedb", "ALTER ROLE eve NOLOGIN")
    eventually("the revocation", lambda: trial.refusal(second, "shop", user="eve"))
    return f"{made * len(roles)} grants and {size} bytes"


def after_nologin(trial):
    """Group 0 refuses the statement of a role that it has locked out, before the role's group knows of that."""
    first, second = start(trial)
    eve, may = trial.connect(second.url("shop"), user="eve"), "SELECT rolcanlogin FROM pg_roles WHERE rolname = 'eve'"
    second.pause()
    with ThreadPoolExecutor() as pool:
        pool.submit(trial.sql, first, "nodedb", "ALTER ROLE eve NOLOGIN")
        trial.until(first, "nodedb", may, [(False,)])
        eve.pgconn.send_query(b"ALTER ROLE eve LOGIN")
        second.process.send_signal(signal.SIGCONT)
    eventually("the end of the session", lambda: trial.refusal(second, "shop", user="eve"))
    same(trial.sql(first, "nodedb", may), [(False,)])


def before_login(trial):
    """Clients that name a database of another group learn no role's name, and lock nobody out."""
    first, _ = start(trial)
    trial.sql(first, "nodedb", "ALTER ROLE nodedb PASSWORD 'secret'")

    def salt(database):
        own, text = begin_login(trial, first, "nobody", database), b"n,,n=,r=abcdefghijklmnop"
        body = b"SCRAM-SHA-256\0" + struct.pack("!I", len(text)) + text
        own.sendall(b"p" + struct.pack("!I", len(body) + 4) + body)
        return re.search(rb",s=([^,]*)", own.recv(1000))[1]

    same(salt("shop"), salt("nodedb"))
    command = first.serve_command()
    first.serve_command = lambda: ["prlimit", "--nofile=256", *command]
    first.restart()
    trial.until(first, "shop", "SELECT 1", [(1,)], password="secret")
    for _ in range(140):
        begin_login(trial, first, "eve", "shop")
    same(trial.sql(first, "nodedb", "SELECT 1", password="secret"), [(1,)])


def tools(trial):
    """What needs both the directory and a database works in group 1 as it does on a single server."""
    [first] = trial.cluster([1])
    trial.add_group(1, "--fork-ports", free_ports(1))
    [second] = trial.groups[1]
    trial.sql(first, "nodedb", "CREATE USER app", *(f"CREATE DATABASE {name} raft_group = 1" for name in "abc"))
    trial.write("schema.sql", "CREATE TABLE t (id int PRIMARY KEY); GRANT SELECT ON t TO app;")
    trial.ndb("schema", "apply", "--url", first.url("a"))
    provider = f"CREATE AUTH PROVIDER login ISSUER 'https://issuer' AUDIENCE 'a' SECRET '{'s' * 64}' ROLES (app)"
    trial.sql(second, "a", provider, "ALTER ROLE app BUDGET (sessions = 3)")
    trial.ndb("dump", "dump.sql", "--url", first.url("a"))
    trial.sql(second, "a", "ALTER ROLE app BUDGET (sessions = DEFAULT)")
    trial.ndb("load", "dump.sql", "--url", first.url("b"))
    budget = "SELECT value FROM ndb_budgets WHERE role_name = 'app' AND NOT is_default"
    same(trial.sql(first, "nodedb", budget), [("3",)])
    dropped = subprocess.run(["psql", second.url("a"), "-c", "DROP ROLE app"], capture_output=True, text=True).stderr
    assert "privileges for table t" in dropped and "in database b" in dropped, dropped
    for name in "bc":
        slot = "SELECT pg_create_logical_replication_slot('one', 'pgoutput')"
        trial.sql(second, name, slot)
        trial.sql(first, "nodedb", f"DROP DATABASE {name}")
    [(fork, *_)] = trial.sql(second, "a", "CREATE FORK trial")
    session = trial.connect(second.url("a"))
    trial.callback(attempt, session, "DROP FORK trial")
    log_in = lambda: subprocess.run(["psql", fork, "-U", "app", "-c", "SELECT"], capture_output=True).returncode
    same(log_in(), 0)
    trial.sql(first, "nodedb", "ALTER ROLE app NOLOGIN")
    eventually("the revocation in the fork", log_in)
