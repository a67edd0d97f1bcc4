"""Each setting that reloads takes effect in a running server. The others wait for a restart."""

import base64
import itertools
import json
import urllib.error
import urllib.request
from pathlib import Path

import psycopg

from .figures import sqlstate
from .site import PASSWORD, wait

SLOW = "log_min_duration_statement"
MARKS = itertools.count()


def reload(node, **changes):
    node.configure(**changes)
    assert node.sql("SELECT pg_reload_conf()") == [(True,)]


def is_logged(node, connection):
    """Whether a quick statement of this connection reaches the log. An error after it shows that the log has caught up."""
    mark = f"mark_{next(MARKS)}_"
    connection.execute(f"SELECT 1 AS {mark}quick")
    sqlstate(connection, f"SELECT {mark}error")
    wait("the log", lambda: f"{mark}error" in node.output())
    return f"{mark}quick" in node.output()


def slow_log(node):
    with node.connect() as inheriting, node.connect() as own, node.connect("prometheus") as user:
        shown = lambda: inheriting.execute(f"SELECT current_setting('{SLOW}')", prepare=True).fetchone()[0]
        own.execute(f"SET {SLOW} = 0")
        assert is_logged(node, own) and not is_logged(node, inheriting)
        own.execute(f"SET {SLOW} = -1")
        # None of these leaves the session with a value of its own.
        for undone in (
            f"SET {SLOW} = 5; RESET ALL",
            f"BEGIN; SET {SLOW} = 5; ROLLBACK",
            f"BEGIN; SET LOCAL {SLOW} = 5; END",
        ):
            inheriting.execute(undone)
        assert shown() == "-1"
        node.configure(**{SLOW: 0})
        node.hang_up()
        wait("the new value", lambda: shown() == "0")
        assert sqlstate(user, f"SET {SLOW} = -1") == "42501"
        assert [is_logged(node, one) for one in (inheriting, user, own)] == [True, True, False]
    try:
        node.connect("prometheus", options=f"-c {SLOW}=-1")
        raise AssertionError("a user can turn the log off when connecting")
    except psycopg.OperationalError as error:
        assert "permission denied" in str(error)
    reload(node)
    node.sql(f"ALTER ROLE prometheus SET {SLOW} = 0")
    with node.connect("prometheus") as user, node.connect() as other:
        assert is_logged(node, user) and not is_logged(node, other)


def bad_files(node):
    state = "SELECT current_setting('log_level'), pg_conf_load_time()"
    before = node.sql(state)
    for mistake in ({"memory": "much"}, {"memry": "1GB"}, {"a b": ""}, {"log_file": "/no/such/folder"}):
        reload(node, log_level="debug", **mistake)
        assert node.sql(state) == before and node.metric("reload_failed") == 1, mistake
    wait("the log", lambda: node.output().count("the old configuration stays in use") == 4)
    reload(node)
    assert node.sql(state) > before and node.metric("reload_failed") == 0


def pending_restart(node):
    pending = "SELECT name, setting, unit, context, source FROM pg_settings WHERE pending_restart"
    # A flag sets the cores, and overrides the file.
    reload(node, memory="1GB", cores=2)
    assert node.sql(pending) == [("memory", str(2 << 30), "B", "postmaster", "configuration file")]
    assert node.sql("SHOW memory") == [("2GB",)] and node.metric("settings_pending_restart") == 1
    reload(node)
    assert node.sql(pending) == []


def log_file(node):
    file = Path(f"{node.data_dir}.json")
    reload(node, log_file=file, log_format="json", log_level="debug", log_parameters="on", **{SLOW: 0})
    file.rename(f"{file}.1")
    node.sql("SELECT pg_reload_conf()")
    with node.connect() as connection:
        connection.execute("SELECT %s", ["a parameter"])
    wait("the rotated log", lambda: "a parameter" in file.read_text())
    opened = [line for line in file.read_text().splitlines() if "connection opened" in line]
    assert json.loads(opened[-1])["level"] == "DEBUG"
    reload(node)


def lists(node):
    node.sql("CREATE TOPIC outbox")
    target = f"URL 'http://127.0.0.1:9/' SECRET 'whsec_{'A' * 32}'"
    origin = "https://app.example.com"
    request = urllib.request.Request(f"http://{node.http}/v1/session", headers={"Origin": origin})
    for changes in ({}, {"http_allow_origin": origin, "outbound_allow": "127.0.0.1"}, {}):
        reload(node, **changes)
        try:
            status = urllib.request.urlopen(request).status
        except urllib.error.HTTPError as error:
            status = error.code
        with node.connect() as connection:
            refusal = sqlstate(connection, f"CREATE WEBHOOK hook{next(MARKS)} ON TOPIC outbox {target}")
        assert (status, refusal) == ((200, None) if changes else (403, "42501")), (status, refusal)


def proxies(site):
    def ask(headers):
        body = json.dumps({"sql": "SELECT inet_client_addr()::text"}).encode()
        login = base64.b64encode(f"prometheus:{PASSWORD}".encode()).decode()
        headers = {"Authorization": f"Basic {login}", "Content-Type": "application/json", **headers}
        try:
            return urllib.request.urlopen(urllib.request.Request(f"http://{node.http}/v1/query", body, headers)).read()
        except urllib.error.HTTPError as error:
            return str(error.code).encode()

    # A server whose superuser has no password refuses all proxies.
    password = site.folder / "superuser"
    password.write_text(PASSWORD)
    with site.single(superuser_password_file=password) as node:
        for changes in ({"trusted_proxies": "127.0.0.1", "host_names": "db.example.com"}, {}):
            reload(node, **changes)
            named = ask({"Host": "db.example.com"})
            forwarded = ask({"X-Forwarded-For": "192.0.2.7", "X-Forwarded-Proto": "https"})
            assert (named != b"421") == (b"192.0.2.7" in forwarded) == bool(changes), (named, forwarded)


def archive(site):
    """A shorter interval ends the wait that has begun, and a new retention removes the first full backup."""
    folder = site.folder / "reloaded"
    with site.single(archive=folder, archive_every="30d") as node:
        node.sql(f"BACKUP TO '{folder}'")
        assert node.sql("SELECT current_setting('archive_every'), current_setting('archive_mode')") == [("30d", "on")]
        first = list(folder.glob("base-000001*"))
        assert first
        reload(node, archive_every="100ms", archive_keep="200ms")

        def has_expired():
            node.sql("UPDATE items SET n = n + 1")
            return not any(path.exists() for path in first)

        wait("the retention", has_expired)


CHECKS = [slow_log, bad_files, pending_restart, log_file, lists]
