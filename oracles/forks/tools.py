"""`ndb fork`, the rehearsals and `ndb mcp --fork`. None of them changes the source, or leaves a fork behind."""

import itertools
import json
import os
import re
import signal
import subprocess

from testbed.suite import connect, value, wait

from .trial import column, create

ROWS = """CREATE TABLE notes (id int PRIMARY KEY, title text, stars int, colour text);
INSERT INTO notes SELECT g, CASE WHEN g > 3 THEN 'title ' || g END, g % 100, 'green' FROM generate_series(1, 1000) g"""
TIME = r"\d+\.\d{3} s"


def start(trial):
    """Starts a source with rows. Returns a connection, and a function that fails unless the source is as it was."""
    source = trial.start_source()
    connection = trial.session()
    connection.execute(ROWS)
    trial.environment["NODEDB_URL"] = f"ndb://{source.native}"
    dump = lambda: sorted(trial.ndb("dump").stdout.splitlines())
    before = dump()

    def check_unchanged():
        assert dump() == before, "the source has changed"
        trial.check_nothing_remains()

    return connection, check_unchanged


def command(trial):
    connection, check_unchanged = start(trial)
    done = trial.ndb("fork", "create", "PR-42", "--valid-for", "1 hour")
    [url] = done.stdout.splitlines()
    says = "shared" if column(connection, "is_cloned")["PR-42"] else "copied"
    assert url == column(connection, "url")["PR-42"] and says in done.stderr, done
    trial.ndb("sql", "--url", url, "-c", "DELETE FROM notes")
    assert "already exists" in trial.ndb("fork", "create", "PR-42", status=3).stderr
    assert trial.ndb("fork", "reset", "PR-42").stdout == done.stdout
    assert value(trial.connect(url), "SELECT count(*) FROM notes") == 1000
    trial.ndb("fork", "renew", "PR-42", "--valid-for", "3 days")
    assert column(connection, "expires_at > now() + interval '2 days'") == {"PR-42": True}
    [listed] = json.loads(trial.ndb("fork", "list", "--format", "json").stdout)
    assert (listed["name"], listed["url"], listed["state"]) == ("PR-42", url, "running"), listed
    trial.ndb("fork", "drop", "PR-42")
    trial.ndb("fork", "drop", "PR-42", status=3)
    trial.ndb("fork", "drop", "PR-42", "--if-exists")
    check_unchanged()
    trial.environment["NODEDB_URL"] = trial.serve("without").url()
    assert "fork-ports" in trial.ndb("fork", "create", "any", status=3).stderr
    trial.write("migrations/1.sql", "CREATE TABLE t ()")
    assert "fork-ports" in trial.ndb("migrate", "up", "--rehearse", status=1).stderr
    assert "pending" in trial.ndb("migrate", "status").stdout, "without a fork, the rehearsal has used the source"


def schema_rehearsal(trial):
    _, check_unchanged = start(trial)

    def rehearse(text, *options, status):
        trial.write("schema.sql", text)
        done = trial.ndb("schema", "apply", "--rehearse", *options, status=status)
        check_unchanged()
        return done

    table = "CREATE TABLE notes (id int PRIMARY KEY, title text, stars {}, colour text{});"
    done = rehearse(table.format("bigint", "") + "CREATE INDEX ON notes (stars);", status=0)
    assert re.search(rf"^-- scans; phase: validate; took {TIME}\nCREATE INDEX", done.stdout, re.M), done.stdout
    assert re.search(rf"^-- rehearsed in {TIME}; writers would wait for up to {TIME}\n\Z", done.stdout, re.M), (
        done.stdout
    )
    # A plan cannot count these rows, because the function does not exist yet.
    function = "CREATE FUNCTION is_few(n int) RETURNS boolean IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN n < 90; END';"
    checked = function + table.format("int", ", CHECK (is_few(stars))")
    trial.write("schema.sql", checked)
    assert "may reject rows" in trial.ndb("schema", "plan").stdout
    done = rehearse(checked, "--json", status=3)
    first, *_, last = json.loads(done.stdout)
    assert first["seconds"] > 0 and (last["rejected_rows"], last["seconds"]) == (100, None), done.stdout
    assert "23514" in done.stderr, done.stderr
    smaller = "CREATE TABLE notes (id int PRIMARY KEY, title text, stars int);"
    done = rehearse(smaller, status=1)
    assert "took" in done.stdout and "--allow-loss=public.notes.colour" in done.stderr, done
    rehearse(smaller, "--allow-loss", status=0)
    assert rehearse(table.format("int", ""), status=0).stdout == "-- no changes\n"


def migration_rehearsal(trial):
    connection, check_unchanged = start(trial)
    first = (
        "CREATE USER app PASSWORD 'never shown';\nCREATE CHANGE STREAM changes ON notes;\nALTER TABLE notes ADD n int;"
    )
    trial.write("migrations/1_first.sql", first)
    done = trial.ndb("migrate", "up", "--rehearse")
    lines = [
        "1: T  CREATE USER app PASSWORD",
        "2: T  CREATE CHANGE STREAM changes ON notes",
        "3: T  ALTER TABLE notes ADD n int",
    ]
    expected = "".join(f"1_first.sql:{line}\n" for line in lines) + "rehearsed 1_first.sql in T\n"
    assert re.sub(TIME, "T", done.stdout) == expected, done.stdout
    assert value(connection, "SELECT count(*) FROM pg_roles WHERE rolname = 'app'") == 0
    # Each count depends on the earlier statement of its transaction.
    for text, rejected in [
        ("UPDATE notes SET title = NULL WHERE id > 996;\nALTER TABLE notes ALTER title SET NOT NULL", 7),
        ("UPDATE notes SET n = id % 980;\ncreate unique index on notes (n)", 20),
    ]:
        trial.write("migrations/2_second.sql", text)
        said = trial.ndb("migrate", "up", "--rehearse", status=3).stderr
        assert "2_second.sql:2:" in said and f"rejects at least {rejected} rows" in said, said
    check_unchanged()
    trial.write("migrations/2_second.sql", "SELECT pg_sleep(600)")
    for number in signal.SIGINT, signal.SIGTERM:
        process = launch(trial, "migrate", "up", "--rehearse")
        assert any(line.startswith("rehearsed") for line in process.stdout)
        process.send_signal(number)
        assert process.wait(120) == 130
        check_unchanged()
    process = launch(trial, "migrate", "up", "--rehearse")
    assert any(line.startswith("rehearsed") for line in process.stdout)
    process.kill()
    assert list(column(connection, "expires_at < now() + interval '16 minutes'").values()) == [True]


def launch(trial, *words):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    environment = os.environ | trial.environment
    process = trial.enter_context(
        subprocess.Popen([trial.options.ndb, *words], cwd=trial.folder, env=environment, **pipes)
    )
    trial.callback(process.kill)
    return process


class Agent:
    """A session of `ndb mcp --fork`."""

    def __init__(self, trial):
        self.process, self.ids = launch(trial, "mcp", "--fork"), itertools.count()
        self.instructions = self.ask("initialize", protocolVersion="2025-11-25")["result"]["instructions"]

    def ask(self, method, **params):
        message = {"jsonrpc": "2.0", "id": next(self.ids), "method": method, "params": params}
        print(json.dumps(message), file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())

    def call(self, tool, sql):
        """The content of the result, or None after any error."""
        return self.ask("tools/call", name=tool, arguments={"sql": sql}).get("result", {}).get("structuredContent")

    def count(self):
        return self.call("query", "SELECT count(*)::int FROM notes")["rows"][0][0]


def agent(trial):
    connection, _ = start(trial)
    connection.execute("CREATE USER agent; GRANT SELECT, DELETE ON notes TO agent; GRANT pg_create_fork TO agent")
    trial.environment["NODEDB_TOKEN"] = value(connection, "CREATE TOKEN mcp FOR agent VALID FOR '1 day'")
    first, second = Agent(trial), Agent(trial)
    assert "private copy" in first.instructions and "list_tables" in first.instructions
    assert first.call("execute", "DELETE FROM notes WHERE id > 10")["command"] == "DELETE 990"
    assert (first.count(), second.count()) == (10, 1000)
    assert first.call("execute", "UPDATE notes SET stars = 0") is None, "the agent has gained a privilege"
    first.process.stdin.close()
    assert first.process.wait(120) == 0
    [(name, url)] = trial.wait_until_running().items()
    # Another fork takes the port of the agent's fork. The agent must not write to it.
    connection.execute(f"DROP FORK {name}")
    others = [create(connection, f"other_{number}") for number in range(4)]
    assert url in [fork.url for fork in others]
    for _ in range(3):
        assert second.call("execute", "DELETE FROM notes") is None, "the agent writes to another server"
    for address in trial.source.url(), *(fork.url for fork in others):
        with connect(address) as own:
            assert value(own, "SELECT count(*) FROM notes") == 1000
    for fork in others:
        connection.execute(f"DROP FORK {fork.name}")
    third = Agent(trial)
    third.process.terminate()
    third.process.wait(120)
    wait("the drop", lambda: not column(connection, "state"))
    trial.check_nothing_remains()
