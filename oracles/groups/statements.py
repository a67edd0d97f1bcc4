"""Every statement on roles, tokens and databases, from another group than group 0. A single server is the model."""

import re
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from testbed.suite import connect

from .harness import attempt, eventually, same

REFERENCE = Path(__file__).resolve().parents[2] / "docs/reference/statements.md"
WORDS = r"(CREATE|ALTER|DROP) (ROLE|USER|GROUP|TOKEN|DATABASE)|\w+ OWNED|GRANT|REVOKE|COMMENT ON"

# Each case has its own roles {r} and {o}, and the database {d} of {o}. It runs in the database `home`.
SETUP = [
    "CREATE ROLE {o} LOGIN CREATEROLE CREATEDB",
    "CREATE ROLE {r} LOGIN IN ROLE {o}",
    "CREATE DATABASE {d} OWNER {o}{place}",
    "CREATE TOKEN old FOR {r} VALID FOR '1 day'",
]
CHANGES = [
    "CREATE ROLE {r}_new PASSWORD 'secret' VALID UNTIL '2040-01-01 12:00' CONNECTION LIMIT 3 ADMIN {r}",
    "CREATE USER {r}_new IN ROLE {r}",
    "CREATE GROUP {r}_new",
    "ALTER ROLE {r} NOLOGIN BYPASSRLS",
    "ALTER ROLE {r} RENAME TO {r}_new",
    "ALTER USER {r} SET statement_timeout = '5s'",
    "ALTER ROLE {r} IN DATABASE {d} SET application_name FROM CURRENT",
    "ALTER ROLE ALL IN DATABASE {d} SET lock_timeout = 7",
    "ALTER ROLE {r} BUDGET (sessions = 10)",
    "ALTER ROLE {r} TOTAL BUDGET (concurrent_statements = 20)",
    "ALTER GROUP {o} DROP USER {r}",
    "DROP ROLE {r}",
    "DROP USER IF EXISTS {r}, {r}_none",
    "DROP GROUP {r}",
    "GRANT pg_monitor TO {r} WITH ADMIN OPTION",
    "REVOKE {o} FROM {r}",
    "COMMENT ON ROLE {r} IS 'a role'",
    "CREATE TOKEN new FOR {r} VALID FOR '1 hour'",
    "CREATE TOKEN new FOR {r} VALID FOR '1 hour' RESTRICTED",
    "DROP TOKEN old FOR {r}",
    "CREATE DATABASE {d}_new TEMPLATE {d} CONNECTION LIMIT 4",
    "ALTER DATABASE {d} RENAME TO {d}_new",
    "ALTER DATABASE {d} OWNER TO {r}",
    "ALTER DATABASE {d} SET timezone = 'Asia/Tokyo'",
    "ALTER DATABASE {d} ALLOW_CONNECTIONS false IS_TEMPLATE true",
    "ALTER DATABASE {d} BUDGET (size = '1GB')",
    "COMMENT ON DATABASE {d} IS 'a database'",
    "GRANT CREATE ON DATABASE {d} TO {r}",
    "REVOKE CONNECT ON DATABASE {d} FROM PUBLIC",
    "DROP DATABASE {d}",
    "DROP DATABASE IF EXISTS {d} WITH (FORCE)",
    "REASSIGN OWNED BY {o} TO {r}",
    "GRANT TEMP ON DATABASE {d} TO {r}; DROP OWNED BY {r}",
    "SET ROLE {o}; CREATE ROLE {r}_new",
    "SET SESSION AUTHORIZATION {r}; ALTER ROLE CURRENT_USER SET lock_timeout = 9",
    "SET SESSION AUTHORIZATION {r}; CREATE TOKEN new VALID FOR '1 hour'",
]
REFUSALS = [
    "CREATE ROLE {r}",
    "DROP ROLE {o}",
    "DROP TOKEN none FOR {r}",
    "CREATE DATABASE {d}",
    "DROP DATABASE home",
    "ALTER DATABASE home RENAME TO other",
    "ALTER DATABASE home ALLOW_CONNECTIONS false",
    "CREATE TABLE {r} (id int); GRANT SELECT ON {r} TO {r}; DROP ROLE {r}",
    "ALTER DEFAULT PRIVILEGES FOR ROLE {o} GRANT SELECT ON TABLES TO {r}; DROP ROLE {r}",
    "SET ROLE {r}; CREATE ROLE {r}_new",
    "SET ROLE {r}; CREATE TOKEN new VALID FOR '1 hour'",
    "SET ROLE {o}; ALTER ROLE {r} SUPERUSER",
    "SET default_transaction_read_only = on; DROP ROLE {r}",
]
STATE = [
    """SELECT rolname, rolsuper, rolcanlogin, rolbypassrls, rolconnlimit, rolvaliduntil, rolpassword IS NULL,
        shobj_description(oid, 'pg_authid') FROM pg_authid ORDER BY 1""",
    "SELECT roleid::regrole::text, member::regrole::text, admin_option FROM pg_auth_members ORDER BY 1, 2",
    """SELECT datname, datdba::regrole::text, datallowconn, datistemplate, datconnlimit, datacl::text,
        shobj_description(oid, 'pg_database') FROM pg_database ORDER BY 1""",
    """SELECT datname, rolname, setconfig::text FROM pg_db_role_setting LEFT JOIN pg_database d ON d.oid = setdatabase
        LEFT JOIN pg_roles r ON r.oid = setrole ORDER BY 1, 2""",
]


def check_complete():
    """Each statement of the reference that concerns the directory must have a case."""
    names = [
        name for name in re.findall(r"^\| `([A-Z ]+)` \|", REFERENCE.read_text(), re.M) if re.fullmatch(WORDS, name)
    ]
    assert len(names) >= 19, names
    tried = [step.strip() for case in CHANGES for step in case.split(";")]
    same([name for name in names if not any(step.startswith(name) for step in tried)], [])


def steps(text, number, place=""):
    return [step.format(r=f"r{number}", o=f"o{number}", d=f"d{number}", place=place) for step in text.split(";")]


def prepare(node, cases, place):
    """Creates what the cases need, and returns for each its session and its last statement."""
    with connect(node.url("home")) as connection:
        for number in range(len(cases)):
            for statement in steps(";".join(SETUP), number, place):
                connection.execute(statement)
    prepared = []
    for number, case in enumerate(cases):
        connection = connect(node.url("home"), application_name="oracle", options="-c timezone=Europe/Oslo")
        *first, last = steps(case, number)
        for statement in first:
            connection.execute(statement)
        prepared.append((connection, last))
    return prepared


def state(node, database):
    with connect(node.url(database)) as connection:
        tokens = [(name, role, limits) for name, role, _, _, limits in connection.execute("SHOW TOKENS")]
        return [tokens, *(connection.execute(query).fetchall() for query in STATE)]


def start(trial, cases, sizes):
    """Returns a single server, the first node of each group, and the prepared cases of the server and of group 1."""
    check_complete()
    model, nodes = trial.serve("model"), trial.cluster(sizes)
    for database, group in [("home", 1), ("spare", len(sizes) - 1)]:
        trial.sql(model, "nodedb", f"CREATE DATABASE {database}")
        trial.sql(nodes[0], "nodedb", f"CREATE DATABASE {database} WITH raft_group = {group}")
    return model, nodes, prepare(model, cases, ""), prepare(nodes[1], cases, " raft_group = 1")


def all_at_once(prepared):
    with ThreadPoolExecutor(len(prepared)) as pool:
        return list(pool.map(lambda case: attempt(*case), prepared))


def forwarded(trial):
    """Each statement ends as on a single server, and all groups have its effect when it returns."""
    cases = CHANGES + REFUSALS
    model, nodes, of_model, of_group = start(trial, cases, [1, 1])
    for case, expected, found in zip(cases, of_model, of_group, strict=True):
        outcome = attempt(*expected)
        same((case, outcome[0][0].isdigit()), (case, case in REFUSALS))
        same((case, attempt(*found)), (case, outcome))
        if not trial.options.short:
            same(state(nodes[1], "home"), state(model, "home"))
    for node, database in zip(nodes, ["nodedb", "home"], strict=True):
        same(state(node, database), state(model, "home"))
    return f"{len(cases)} statements"


def in_transactions(trial):
    """In a transaction block of another group, no statement changes the directory."""
    _, nodes, _, prepared = start(trial, CHANGES, [1, 1])
    before = state(nodes[0], "nodedb")
    for connection, statement in prepared:
        connection.execute("BEGIN")
        is_alone = statement.startswith(("CREATE DATABASE", "DROP DATABASE"))
        same((statement, attempt(connection, statement)[0]), (statement, "25001" if is_alone else "0A000"))
        connection.execute("COMMIT")
    same(attempt(trial.connect(nodes[1].url("home")), "DO $$ BEGIN CREATE ROLE r0; END $$")[0], "42710")
    same(attempt(trial.connect(nodes[1].url("home")), "DO $$ BEGIN CREATE ROLE new; END $$")[0], "0A000")
    same([state(nodes[0], "nodedb"), state(nodes[1], "home")], [before, before])


def cut_off(trial):
    """Without group 0 each statement fails. Without a third group it warns, or fails if it needs that group."""
    model, nodes, of_model, prepared = start(trial, CHANGES, [1, 1, 1])
    before = state(nodes[1], "home")
    nodes[0].kill()
    same({outcome for outcome, _ in all_at_once(prepared)}, {"57P03"})
    same(state(nodes[1], "home"), before)
    nodes[0].start()
    trial.settle(1)
    trial.settle(2)

    nodes[2].pause()
    session = trial.connect(nodes[1].url("home"))
    needing = ["DROP DATABASE spare", "ALTER DATABASE spare RENAME TO x", "CREATE DATABASE y WITH raft_group = 2"]
    outcomes = all_at_once(prepared + [(trial.connect(nodes[1].url("home")), statement) for statement in needing])
    same([outcome for outcome, _ in outcomes[len(prepared) :]], ["57P03"] * len(needing))
    for (connection, statement), (outcome, notices) in zip(of_model, outcomes, strict=False):
        if re.match("DROP (ROLE|USER|GROUP)", statement):
            same((statement, outcome), (statement, "57P03"))
        else:
            same((statement, outcome, "01000" in notices), (statement, attempt(connection, statement)[0], True))
    same(attempt(session, "ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO r0"), ("ALTER DEFAULT PRIVILEGES", []))
    nodes[2].process.send_signal(signal.SIGCONT)
    expected = state(model, "home")
    for node, database in zip(nodes, ["nodedb", "home", "spare"], strict=True):
        eventually("the same directory", lambda node=node, database=database: state(node, database) == expected)
    return f"{len(CHANGES)} statements"
