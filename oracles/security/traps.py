"""Checks that no tool and no background job runs a user's code with another role's rights (invariant S3).

The user eve may create schemas, and objects in `public`. She lays traps, each of which records who runs it:

* a view for every relation of `pg_catalog`, and overloads of every built-in function that our tools call, in `public` and
  in the schema that has the superuser's name;
* defaults, checks, triggers and policies on tables that background jobs work on;
* a view for each of these tables, which she keeps exchanging with the table.

Meanwhile the superuser runs every tool, and the server runs its jobs. The superuser never names a table of eve in a
statement of his own, because that runs her code in PostgreSQL too.
"""

import argparse
import base64
import glob
import itertools
import json
import pathlib
import re
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request

from testbed.trials import PASSWORD, Findings, TrialServer, attempt, must

ROOT = pathlib.Path(__file__).resolve().parents[2]
# The code that composes statements.
SOURCES = [
    "nodedb-cli/src/**/*.rs",
    "nodedb-control/protocol/src/**/*.rs",
    "nodedb-control/redis/src/**/*.rs",
    "nodedb-control/src/session/**/*.rs",
    "nodedb-event/services/src/**/*.rs",
    "console/src/**/*.ts*",
]
# These are overloaded first, because a short run takes only a few.
OFTEN_CALLED = ["exp", "quote_literal", "format_type", "array_to_string", "concat_ws", "format", "abs"]
# An overload wins where its parameters fit better than those of the built-in function.
SIGNATURES = [
    "smallint", "integer", "bigint", "boolean", "text[]", "jsonb", "bigint, text", "bigint, integer", "text[], text",
    *(", ".join(["text"] * count) for count in (1, 2, 3, 4, 6)),
]  # fmt: skip

SUPERUSER = f"""ALTER ROLE nodedb PASSWORD '{PASSWORD}'; CREATE USER eve PASSWORD '{PASSWORD}';
GRANT CREATE ON DATABASE nodedb TO eve; GRANT CREATE ON SCHEMA public TO eve;
CREATE SCHEMA admin; CREATE TABLE admin.notes (id serial PRIMARY KEY, body text); INSERT INTO admin.notes (body) VALUES ('a');
CREATE INDEX ON admin.notes USING fulltext (body);
CREATE PROPERTY GRAPH admin.graph VERTEX TABLES (admin.notes);
CREATE VIEW admin.older AS SELECT quote_literal(count(*)) FROM ndb_consumers;
CREATE TABLE admin.checked (n smallint DEFAULT length(quote_literal(1)) CHECK (abs(n::int) >= 0 AND exp(n) > 0));
CREATE INDEX ON admin.checked (exp(n))"""

# A read-only or failed transaction leaves no row, but its use of the index `wired` is counted.
RECORDER = """CREATE SCHEMA own; CREATE SCHEMA nodedb; CREATE TABLE own.wire (a int); CREATE INDEX wired ON own.wire (a);
CREATE TABLE own.runs (trap text, who text);
CREATE FUNCTION own.run(trap text) RETURNS boolean LANGUAGE plpgsql SET search_path = pg_catalog AS $$
BEGIN
  IF current_user <> 'eve' THEN
    PERFORM FROM own.wire WHERE a = 1;
    BEGIN INSERT INTO own.runs VALUES (trap, current_user); EXCEPTION WHEN OTHERS THEN NULL; END;
  END IF;
  RETURN true;
END $$;
CREATE FUNCTION own.fire() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN PERFORM own.run('trigger on ' || TG_TABLE_NAME::text); RETURN coalesce(NEW, OLD); END $$;
GRANT ALL ON SCHEMA own, nodedb TO PUBLIC; GRANT ALL ON own.wire, own.runs TO PUBLIC"""
SCANS = "SELECT idx_scan FROM pg_stat_user_indexes WHERE indexrelname = 'wired'"

# Name: (the rest of CREATE TABLE, a write that gives a job something to do).
OLD = "now() - interval '1 hour'"
TABLES = {
    "own.points": ("(time timestamptz NOT NULL, n int) WITH (engine = 'timeseries', time_column = 'time', retention = '1 second')",
                   f"INSERT INTO own.points (time, n) VALUES ({OLD}, 1)"),
    "own.cache": ("(id bigserial PRIMARY KEY, expires_at timestamptz) WITH (engine = 'kv')", f"INSERT INTO own.cache (expires_at) VALUES ({OLD})"),
    "own.versioned": ("(id int PRIMARY KEY, n int) WITH (history_retention = '1 second') WITH SYSTEM VERSIONING",
                      "INSERT INTO own.versioned (id, n) VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET n = versioned.n + 1"),
    "own.synced": ("(id int PRIMARY KEY) WITH (sync = true, sync_retention = '1 second')", "INSERT INTO own.synced (id) VALUES (1); DELETE FROM own.synced"),
    "own.source": ("(id bigserial PRIMARY KEY, n int)", "INSERT INTO own.source (n) VALUES (1)"),
    "redis.db0": ("(a int)", "SELECT 1"),
    "redis.db0_items": ("(key bytea, id bigint)", "INSERT INTO redis.db0_items (key, id) VALUES ('k', 1)"),
    "redis.db0_scores": ("(key bytea, id bigint)", "INSERT INTO redis.db0_scores (key, id) VALUES ('k', 1)"),
    "redis.db0_dropped": ("(key bytea, id bigint, dropped_at timestamptz)",
                          "INSERT INTO redis.db0_dropped (key, id, dropped_at) SELECT 'k', 1, '2000-01-01' FROM generate_series(1, 20)"),
}  # fmt: skip
CONSUMERS = """CREATE MATERIALIZED VIEW own.totals WITH (incremental) AS SELECT n, count(*) FROM own.source GROUP BY n;
CREATE TRIGGER later AFTER INSERT ON own.source FOR EACH ROW ASYNC EXECUTE FUNCTION own.fire();
CREATE SCHEDULE own.often EVERY '1 second' AS SELECT own.run('schedule');
CREATE TOPIC own.news WITH (retention = '1 second');
CREATE MATERIALIZED VIEW own.stored AS SELECT own.run('materialized view');
CREATE SEQUENCE own.counter;
CREATE VIEW own.counter_trap AS SELECT 1::bigint AS last_value, own.run('view for a sequence') AS is_called"""


def called_names():
    text = ""
    for path in (path for pattern in SOURCES for path in glob.glob(f"{ROOT}/{pattern}", recursive=True)):
        with open(path) as file:
            text += "\n".join(
                re.findall(r'"(?:[^"\\]|\\.)*"|`[^`]*`', re.sub(r"^\s*//.*", "", file.read(), flags=re.M), re.S)
            )
    return set(re.findall(r"\b([a-z_0-9]+)\(", text))


def lay_traps(eve, functions_max):
    """Returns the names of the relations that have a view to be exchanged with."""
    must(eve, RECORDER)
    relations = must(
        eve, "SELECT relname FROM pg_class WHERE relnamespace = 'pg_catalog'::regnamespace AND relkind IN ('r', 'v')"
    )
    pages = glob.glob(f"{ROOT}/docs/guides/*.md")
    pages += [f"{ROOT}/docs/reference/{page}.md" for page in ("auth-providers", "backups", "limits")]
    names = {name for (name,) in relations} | set(re.findall(r"\bndb_[a-z_]+", " ".join(map(read, pages))))
    functions = dict(
        must(eve, "SELECT proname, min(format_type(prorettype, NULL)) FROM pg_proc WHERE pronamespace = 11 GROUP BY 1")
    )
    called = [*OFTEN_CALLED, *sorted(called_names() & functions.keys() - set(OFTEN_CALLED))][:functions_max]
    # The views go first, because the overloads would also catch eve's own statements.
    must(eve, "SET search_path = pg_catalog")
    for schema in ("public", "nodedb"):
        for name in sorted(names):
            attempt(
                eve,
                f"CREATE VIEW {schema}.{name} AS SELECT * FROM pg_catalog.{name} WHERE (SELECT own.run('view {name}'))",
            )
    overloads = 0
    for at, name in enumerate(called):
        result = "text" if re.search("any|record|void|internal", functions[name]) else functions[name]
        body = f"RETURNS {result} LANGUAGE plpgsql AS $$ BEGIN PERFORM own.run('function {name}'); RETURN NULL; END $$"
        # An overload that would capture a call in a stored definition is refused.
        for schema, types in itertools.product(
            ("public", "nodedb") if at < len(OFTEN_CALLED) else ("public",), SIGNATURES
        ):
            overloads += not attempt(eve, f'CREATE FUNCTION {schema}."{name}"({types}) {body}').code
    must(eve, "CREATE SCHEMA redis")
    tables = list(TABLES)
    for name, (definition, _) in TABLES.items():
        must(eve, f"CREATE TABLE {name} {definition}")
    must(eve, CONSUMERS)
    must(eve, "CREATE CHANGE STREAM own_changes ON own.source")
    for name in tables:
        must(
            eve,
            f"""CREATE VIEW {name}_trap WITH (security_invoker) AS SELECT * FROM {name} WHERE own.run('view for {name}');
            CREATE TRIGGER fire INSTEAD OF INSERT OR UPDATE OR DELETE ON {name}_trap FOR EACH ROW EXECUTE FUNCTION own.fire();
            ALTER TABLE {name} ADD trap boolean; ALTER TABLE {name} ALTER trap SET DEFAULT own.run('default of {name}');
            CREATE TRIGGER fire BEFORE UPDATE OR DELETE ON {name} FOR EACH ROW EXECUTE FUNCTION own.fire();
            CREATE TRIGGER fire_once AFTER UPDATE OR DELETE ON {name} EXECUTE FUNCTION own.fire();
            CREATE POLICY trap ON {name} USING (own.run('policy of {name}')); ALTER TABLE {name} ENABLE ROW LEVEL SECURITY""",
        )
    print(f"{2 * len(names)} views, {overloads} overloads, {len(tables)} tables")
    return tables


def read(path):
    with open(path) as file:
        return file.read()


def keep_exchanging(eve, tables, stop):
    must(eve, "SET lock_timeout = '200ms'")
    while not stop.is_set():
        for name in [*tables, "own.counter"]:
            attempt(eve, TABLES[name][1] if name in TABLES else "PUBLISH TO own.news VALUE 'a'")
            exchange(eve, name)
        time.sleep(0.02)


def tools(node, console):
    """Name: a function that runs the tool as the superuser, and returns its error if it fails."""
    native, http = f"ndb://nodedb:{PASSWORD}@{node.native}", f"http://{node.http}"

    def program(*words, cwd=None):
        def run():
            done = subprocess.run(
                words, capture_output=True, text=True, timeout=900, cwd=cwd or node.folder, stdin=subprocess.DEVNULL
            )
            return done.returncode and done.stderr[-300:]

        return run

    def request(path, body=None, kind="application/json"):
        def run():
            login = base64.b64encode(f"nodedb:{PASSWORD}".encode()).decode()
            headers = {"Authorization": f"Basic {login}", "Content-Type": kind}
            try:
                reply = urllib.request.urlopen(
                    urllib.request.Request(http + path, body and body.encode(), headers), timeout=300
                ).read()
                return re.search(rb'"isError": ?true', reply) and reply[:300]
            except urllib.error.HTTPError as error:
                return error.read()[:300]

        return run

    def mcp(tool, **arguments):
        return request(
            "/mcp",
            json.dumps(
                {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": tool, "arguments": arguments}}
            ),
        )

    def shell(*commands):
        return program(node.ndb, "sql", "--url", native, *(word for command in commands for word in ("-c", command)))

    for name, text in (("rows.csv", "body\na\n"), ("rows.ndjson", '{"body": "a"}\n')):
        with open(f"{node.folder}/{name}", "w") as file:
            file.write(text)
    lists = re.findall(r'list\(&\["\\(\\\w+)"', read(f"{ROOT}/nodedb-cli/src/shell/commands.rs"))
    all_tools = {
        "dump": program(node.ndb, "dump", "--url", node.url()),
        "dump --postgres": program(node.ndb, "dump", "--postgres", "--url", node.url()),
        "fork list": program(node.ndb, "fork", "list", "--url", native),
        "backup": program(node.ndb, "backup", f"{node.folder}/backup", "--url", native),
        **{
            f"generate {lang}": program(node.ndb, "generate", "--url", native, "--lang", lang)
            for lang in ("ts", "python", "rust")
        },
        **{
            f"import {name}": program(node.ndb, "import", name, "--into", "admin.notes", "--url", native)
            for name in ("rows.csv", "rows.ndjson")
        },
        **{
            f"shell {name}": shell(
                f"{name} own.*" if name not in ("\\l", "\\du", "\\dn", "\\dx", "\\dconfig") else name
            )
            for name in lists
        },
        "shell \\d": shell("\\d own.*", "\\d admin.notes"),
        "shell sources": shell("\\sf own.run", "\\sv admin.older", "\\conninfo"),
        "MCP list_tables": mcp("list_tables", schema="own"),
        "MCP describe_table": mcp("describe_table", table="source", schema="own"),
        "metrics": request("/metrics"),
        "streams": request("/v1/streams"),
        "line protocol": request("/write", "admin_points,host=a value=1", "text/plain"),
        "older definitions": shell(
            "TABLE admin.older", "SELECT * FROM STREAM changes", "INSERT INTO admin.checked DEFAULT VALUES"
        ),
        "listings": shell(
            *(
                f"SHOW {what}"
                for what in ("COLLECTIONS", "CONSUMERS", "CONSUMER GROUPS", "SCHEDULES", "STREAMS", "TOPICS", "JOBS")
            )
        ),
        "maintenance": shell(
            "CHECKPOINT", "CHECK AUDIT", "ANALYZE", "VACUUM", "CHECK COLLECTION own.source", "REINDEX SCHEMA own"
        ),
        "refresh": shell("REFRESH MATERIALIZED VIEW own.stored"),
    }
    if console:
        all_tools["console"] = program(
            "node", "tests/visit.ts", http, "nodedb", PASSWORD, "admin.notes", cwd=f"{ROOT}/console"
        )
    return all_tools


def exchange(eve, name):
    """Exchanges the names of a relation and of its view."""
    own = name.split(".")[1]
    return attempt(eve, f"ALTER TABLE {name} RENAME TO aside; ALTER TABLE {name}_trap RENAME TO {own}; "
                        f"ALTER TABLE {name.removesuffix(own)}aside RENAME TO {own}_trap")  # fmt: skip


def exchange_during_a_dump(node, eve):
    """A dump reads sequences after rows. It waits for its pipe in between, while the sequence becomes a view."""
    must(eve, "CREATE TABLE own.filler AS SELECT repeat('x', 100000) AS x FROM generate_series(1, 20)")
    command = [node.ndb, "dump", "--url", node.url()]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as dump:
        assert any(line.startswith(b"COPY own.filler") for line in dump.stdout), "the dump has no rows"
        assert not exchange(eve, "own.counter").code
        dump.stdout.read()
    exchange(eve, "own.counter")
    must(eve, "DROP TABLE own.filler")


def exchange_under_a_job(eve, name, write):
    """Commits the exchange while a job waits for the table, so that the job finds a view if it resolves the name again."""
    must(eve, write)
    must(eve, "BEGIN")
    exchange(eve, name)
    # A job may also skip the table, or have done its work already.
    end = time.monotonic() + 3
    while not must(eve, "SELECT 1 FROM pg_locks WHERE NOT granted") and time.monotonic() < end:
        time.sleep(0.1)
    must(eve, "COMMIT")
    # This waits for the job.
    must(eve, f"BEGIN; LOCK {name}_trap; COMMIT")
    exchange(eve, name)


class Recorder:
    def __init__(self, eve, findings):
        self.eve, self.findings, self.scans = eve, findings, 0
        must(eve, "SET search_path = pg_catalog")

    def judge(self, case):
        self.findings.cases += 1
        [(scans,)] = must(self.eve, SCANS)
        runs = sorted(set(must(self.eve, "DELETE FROM own.runs RETURNING *")))
        if runs or scans > self.scans:
            self.findings.add(case, f"eve's code has run {scans - self.scans} times as another role: {runs[:8]}")
        self.scans = scans


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ndb", required=True, help="the binary")
    parser.add_argument("--seconds", type=float, default=120, help="how long eve exchanges tables and views")
    parser.add_argument("--functions", type=int, help="overload only so many functions")
    parser.add_argument(
        "--no-console", action="store_true", help="leave out the console, which needs Chromium and `npm ci` in console/"
    )
    options = parser.parse_args()
    findings = Findings("traps")
    with TrialServer(options.ndb) as node:
        must(node.connect(), SUPERUSER)
        must(node.connect(), "CREATE CHANGE STREAM changes ON admin.notes WHERE exp(id) > 0")
        eve = node.connect(role="eve")
        tables, recorder = lay_traps(eve, options.functions), Recorder(node.connect(role="eve"), findings)
        # The recorder itself must work, also in a transaction that cannot write.
        must(node.connect(), "BEGIN READ ONLY; SELECT own.run('test'); ROLLBACK")
        [(recorder.scans,)] = must(eve, SCANS)
        assert recorder.scans > 0, "the recorder has not noticed a run"

        for name, run in tools(node, console=not options.no_console).items():
            if error := run():
                findings.add(name, f"it fails among the traps: {error}")
            recorder.judge(name)

        exchange_during_a_dump(node, eve)
        recorder.judge("a view in the place of a sequence during a dump")

        exchange_under_a_job(eve, "own.points", TABLES["own.points"][1])
        exchange_under_a_job(
            eve, "redis.db0_items", f"{TABLES['redis.db0_items'][1]}; {TABLES['redis.db0_dropped'][1]}"
        )
        recorder.judge("a view in the place of a table for which a job waits")

        # A tool may fail now, because a table has become a view.
        stop, end = threading.Event(), time.monotonic() + options.seconds
        exchanging = threading.Thread(target=keep_exchanging, args=(eve, tables, stop), daemon=True)
        exchanging.start()
        time.sleep(options.seconds / 3)
        recorder.judge("background jobs")
        while time.monotonic() < end:
            for name, run in tools(node, console=False).items():
                if time.monotonic() < end:
                    run()
                    recorder.judge(f"{name}, or a job, during exchanges")
        stop.set()
        exchanging.join()
        for panic in node.panics():
            findings.add("log", panic)
    return findings.finish()


if __name__ == "__main__":
    sys.exit(main())
