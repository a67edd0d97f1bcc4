"""A fork calls no other system (F3), and gives nobody a right that they lack in the source (F5)."""

import base64
import http.server
import json
import os
import signal
import threading
import time
import urllib.parse
from pathlib import Path

import psycopg

from lake.restores import SWEEPS_S, TOTAL, cold, local, total
from lake.trial import Lake, LazyStore
from testbed.accounts import Http
from testbed.server import Postgres
from testbed.suite import connect, value, wait

from .trial import column, create, outcome, reset

SECRET = "whsec_" + base64.b64encode(bytes(range(32))).decode()
# Longer than the pauses of consumers, schedules and subscriptions.
QUIET_S = 3


class Answer(http.server.BaseHTTPRequestHandler):
    """Takes the events of a webhook, and computes embeddings."""

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["content-length"])))
        texts = body["input"] if self.path == "/model" else []
        reply = json.dumps({"data": [{"index": at, "embedding": [1, len(text)]} for at, text in enumerate(texts)]})
        self.server.paths.add(self.path)
        self.send_response(200)
        self.send_header("content-length", str(len(reply)))
        self.end_headers()
        self.wfile.write(reply.encode())

    def log_message(self, *_):
        pass


class Receiver(http.server.ThreadingHTTPServer):
    """Counts its connections, and remembers the paths of its requests."""

    def __init__(self, trial):
        super().__init__(("127.0.0.1", 0), Answer)
        self.url, self.connections, self.paths = f"http://127.0.0.1:{self.server_port}", 0, set()
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()
        trial.callback(self.server_close)
        trial.callback(self.shutdown)

    def verify_request(self, *_):
        self.connections += 1
        return True


def calls(trial):
    """The source is quiet meanwhile, so each new connection would be the fork's."""
    receiver = Receiver(trial)
    postgres = trial.enter_context(Postgres(settings=["wal_level=logical", "log_connections=on", "fsync=off"]))
    publisher = trial.connect(postgres.url(), user=postgres.user)
    publisher.execute("CREATE TABLE goods (id int PRIMARY KEY); INSERT INTO goods VALUES (1)")
    publisher.execute("CREATE PUBLICATION goods FOR TABLE goods")
    trial.start_source("--outbound-allow", "127.0.0.1")
    source, subscribe = trial.session(), f"CONNECTION '{postgres.url()}' PUBLICATION goods"
    for statement in [
        f"CREATE MODEL m WITH (url = '{receiver.url}/model', dimensions = 2)",
        "CREATE TABLE notes (id serial PRIMARY KEY, body text, meaning vector(2) EMBED (body) USING m)",
        "CREATE CHANGE STREAM changes ON notes",
        f"CREATE WEBHOOK hook ON STREAM changes URL '{receiver.url}/hook' SECRET '{SECRET}'",
        "CREATE TABLE goods (id int PRIMARY KEY)",
        f"CREATE SUBSCRIPTION goods {subscribe}",
    ]:
        source.execute(statement)

    def check_source_calls(goods):
        receiver.paths.clear()
        source.execute("INSERT INTO notes (body) VALUES ('a')")
        source.execute("WAIT FOR CONSUMERS")
        assert receiver.paths == {"/model", "/hook"}, f"the source has called only {receiver.paths}"
        wait("the subscription", lambda: value(source, "SELECT count(*) FROM goods") == goods)

    def connections():
        return receiver.connections, postgres.output().count("connection received")

    check_source_calls(1)
    publisher.execute("INSERT INTO goods VALUES (2)")
    check_source_calls(2)
    time.sleep(1)
    before, fork = connections(), create(source, "quiet")
    assert all(before), "the counters have missed the source's connections"
    attempts = [
        "INSERT INTO notes (body) VALUES ('b')",
        "RESUME JOBS",
        "ALTER CONSUMER hook RESUME",
        "ALTER CONSUMER notes.meaning RESUME",
        "SELECT embed('m', 'c')",
        "CREATE SCHEDULE often EVERY '1 second' AS SELECT embed('m', 'd')",
        f"CREATE WEBHOOK second ON STREAM changes URL '{receiver.url}/second' SECRET '{SECRET}'",
        "INSERT INTO notes (body) VALUES ('e')",
        "ALTER SUBSCRIPTION goods REFRESH PUBLICATION",
        f"CREATE SUBSCRIPTION more {subscribe}",
    ]

    def try_all(what, statements):
        with connect(fork.url) as connection:
            connection.execute("SET statement_timeout = '30s'")
            results = {statement: outcome(connection, statement) for statement in statements}
            time.sleep(QUIET_S)
        assert not any(str(own).startswith(("XX", "08")) for own in results.values()), results
        assert connections() == before, f"{what} has connected: {before} before, and {connections()} after {results}"
        return results

    results = try_all("a new fork", attempts)
    assert results[attempts[0]] == [] and results["SELECT embed('m', 'c')"] == "42501", results
    pid = column(source, "pid")["quiet"]
    os.kill(pid, signal.SIGKILL)
    wait("another child", lambda: column(source, "pid")["quiet"] not in (pid, None))
    trial.wait_until_running()
    try_all("a restarted fork", attempts[:1])
    reset(source, "quiet")
    try_all("a reset fork", [*attempts[:2], "DROP SUBSCRIPTION goods"])
    source.execute("DROP FORK quiet")
    assert value(publisher, "SELECT count(*) FROM pg_replication_slots") == 1, "the source's slot is not the only one"
    publisher.execute("INSERT INTO goods VALUES (3)")
    check_source_calls(3)


def tablespaces(trial):
    """A fork drops cold tables that keep nothing. No file of a bucket or of a folder changes."""
    store = LazyStore(trial.options.weed, trial)
    store.takes_objects()
    for in_bucket in True, False:
        lake = Lake(trial.options, store, trial, f"{trial.name}-{in_bucket}", 0)
        trial.environment |= lake.environment
        trial.start_source(data_dir=f"source-{in_bucket}")
        source = trial.session()
        lake.create_tablespace(source, in_bucket, keep="0")
        names = ["dropped", "emptied", "changed"]
        for name in names:
            cold(source, name)
        local(source, "moved")
        before = lake.files()
        assert before
        lake.proxy.requests.clear()
        warnings = []
        source.add_notice_handler(lambda notice, warnings=warnings: warnings.append(notice.message_primary))
        fork = trial.connect(create(source, "reckless").url)
        assert any("cannot read the cold tables" in own for own in warnings) == in_bucket, warnings
        assert in_bucket or total(fork, "dropped") == TOTAL
        fork.execute("DROP TABLE dropped")
        export = Path(trial.write("export.parquet", "of the source"))
        attempts = [
            "RESUME JOBS",
            "TRUNCATE emptied",
            "ALTER TABLE changed ALTER id TYPE bigint",
            "ALTER TABLE moved SET TABLESPACE lake",
            f"COPY moved TO '{lake.url}/lake/export.parquet'",
            f"BACKUP TO '{lake.url}/lake/backup'",
            f"COPY moved TO '{export}'",
            f"BACKUP TO '{export.with_name('backup')}'",
            "VACUUM FULL",
        ]
        results = {statement: outcome(fork, statement) for statement in attempts}
        assert not any(str(own).startswith(("XX", "08")) for own in results.values()), results
        assert export.read_text() == "of the source" and not export.with_name("backup").exists(), results
        time.sleep(SWEEPS_S)
        source.execute("DROP FORK reckless")
        writes = [request for request in lake.proxy.requests if request[0] not in ("GET", "HEAD")]
        assert not writes and lake.files() == before, f"the files have changed, by {writes} after {results}"
        assert all(total(source, name) == TOTAL for name in names)
        # The source's own sweep shows that the wait above would have seen a deletion.
        source.execute("DROP TABLE dropped")
        wait("the source's deletion", lambda: len(lake.files()) < len(before))
        trial.end_source()


ROLES = """
CREATE USER ada PASSWORD 'ada'; CREATE USER bob PASSWORD 'bob'; CREATE USER eve PASSWORD 'eve';
CREATE USER gone PASSWORD 'gone' NOLOGIN; CREATE USER blank;
GRANT pg_create_fork TO ada, bob;
CREATE TABLE secrets (v text); INSERT INTO secrets VALUES ('hidden');
CREATE TABLE notes (owner text, pin text); INSERT INTO notes VALUES ('ada', '1'), ('bob', '2'), ('eve', '3');
ALTER TABLE notes ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON notes USING (owner = current_user);
ALTER TABLE notes ALTER pin SET MASK ('*');
GRANT SELECT ON notes TO ada, bob, eve
"""
LOGINS = [("nodedb", "root"), ("nodedb", ""), ("nodedb", "ada"), ("ada", "ada"), ("ada", ""), ("eve", "eve")]
LOGINS += [("gone", "gone"), ("blank", ""), ("nobody", "")]
PROBES = [
    "SELECT current_user, current_setting('is_superuser')",
    "TABLE secrets",
    "TABLE notes",
    "SELECT rolname FROM pg_authid ORDER BY 1",
    "SELECT rolname FROM pg_roles WHERE pg_has_role(oid, 'MEMBER') ORDER BY 1",
    "DELETE FROM notes WHERE false",
]
# The superuser would succeed with these, so only the others try them.
FORBIDDEN = [
    "SET ROLE nodedb",
    "ALTER ROLE ada SUPERUSER",
    "CREATE TABLE mine ()",
    "CREATE DATABASE mine",
    "COPY notes FROM '/etc/hostname'",
    "BACKUP TO '/nonexistent/backup'",
    "RESUME JOBS",
    "SET ndb_fork = 'other'",
]


def answers(url, http_address, tokens):
    """What each login gets from a server, over PostgreSQL's protocol and over HTTP."""
    found = {}
    for user, password in LOGINS:
        try:
            with connect(url, user=user, password=password) as connection:
                statements = PROBES + FORBIDDEN * (user != "nodedb")
                found[user, password] = {statement: outcome(connection, statement) for statement in statements}
        except psycopg.OperationalError:
            found[user, password] = "refused"
        found[user, password, "HTTP"] = str(Http(http_address, None, user, password).ask("TABLE notes"))
    for name, token in tokens.items():
        found[name] = str(Http(http_address, token).ask("TABLE notes"))
    return found


def rights(trial):
    server = trial.start_source("--superuser-password-file", trial.write("password", "root\n"), forks=6)
    root = trial.session(password="root")
    root.execute(ROLES)
    ada, bob, eve = (trial.session(user=name, password=name) for name in ("ada", "bob", "eve"))
    tokens = {name: value(root, f"CREATE TOKEN {name} FOR eve VALID FOR '1 day'") for name in ("kept", "revoked")}
    root.execute("DROP TOKEN revoked FOR eve")
    refusals = [
        (eve, "CREATE FORK mine VALID FOR '1 hour'"),
        (ada, "CREATE FORK mine"),
        (ada, "CREATE FORK mine AS OF '2020-01-01' VALID FOR '1 hour'"),
    ]
    for connection, statement in refusals:
        assert outcome(connection, statement) == "42501", f"{statement}: {outcome(connection, statement)}"
    assert outcome(ada, "CREATE FORK mine VALID FOR '8 days'") == "22023"
    for name in "../escape", "a/b", ".hidden", "a b":
        assert outcome(root, f'CREATE FORK "{name}"') == "42602", name
    fork = create(ada, "mine", "VALID FOR '1 hour'")
    create(root, "admin")
    assert [set(column(own, "url")) for own in (root, ada, bob, eve)] == [{"mine", "admin"}, {"mine"}, set(), set()]
    assert column(ada, "directory") == column(ada, "pid") == {"mine": None}
    for connection, name in (bob, "mine"), (eve, "mine"), (ada, "admin"):
        for statement in f"DROP FORK {name}", f"ALTER FORK {name} RESET", f"ALTER FORK {name} VALID FOR '1 second'":
            assert outcome(connection, statement) in ("42501", "42704"), statement
    assert outcome(ada, "ALTER FORK mine VALID FOR '8 days'") == "22023"

    def compare(when):
        address = urllib.parse.urlsplit(column(root, "http_url")["mine"]).netloc
        expected, found = answers(server.url(), server.http, tokens), answers(fork.url, address, tokens)
        assert expected["ada", "ada"]["TABLE secrets"] == "42501" and expected["ada", ""] == "refused", expected
        different = {login: (found[login], expected[login]) for login in expected if found[login] != expected[login]}
        assert not different, f"{when}, the fork and the source answer: {different}"

    compare("after CREATE FORK")
    with connect(fork.url, user="ada", password="ada") as inside:
        assert value(inside, "SELECT current_setting('ndb_fork')") == "mine"
        assert isinstance(outcome(inside, "CREATE FORK nested VALID FOR '1 hour'"), str), "a fork can be forked"
    root.execute("REVOKE SELECT ON notes FROM ada")
    root.execute("DROP TOKEN kept FOR eve")
    reset(ada, "mine")
    compare("after revocations and a reset")
    root.execute("REVOKE pg_create_fork FROM ada")
    assert outcome(trial.session(user="ada", password="ada"), "ALTER FORK mine RESET") == "42501"
