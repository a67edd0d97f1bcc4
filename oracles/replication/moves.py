"""`ndb import --follow` and `--finish`: real applications, sources that are not set up, and the tutorial."""

import concurrent.futures
import os
import pathlib
import re
import shlex
import subprocess

from buckets.trial import wait

from .trial import MARKS, catch_up, compare

ROOT = pathlib.Path(__file__).resolve().parents[2]
# For each application of `applications/`: the Python code that prepares it, that of its step number `n`, and the
# expression for the numbers of the steps that it finds done.
APPLICATIONS = {
    "mlflow": (
        "import mlflow; client = mlflow.MlflowClient(url)",
        """
    run = client.create_run("0").info.run_id
    client.log_param(run, "n", n)
    client.log_metric(run, "loss", 1 / (n + 1))
    client.set_terminated(run)
    client.create_experiment(f"after {n}")""",
        """[int(run.data.params["n"]) for run in client.search_runs(["0"], "metrics.loss > 0", max_results=50000)]""",
    ),
    "procrastinate": (
        """
import procrastinate
app = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=url, min_size=1))
task = app.task(name="step")(lambda n: None)
with app.open():
    if not app.check_connection():
        app.schema_manager.apply_schema()
def opened(call, **arguments):
    with app.open():
        return call(**arguments)""",
        """
    opened(task.defer, n=n)
    app.run_worker(wait=False, install_signal_handlers=False, listen_notify=False)""",
        """[job.task_kwargs["n"] for job in opened(app.job_manager.list_jobs, status="succeeded")]""",
    ),
}
PROGRAM = """
import pathlib, select, sys
url = sys.argv[1]
{0}
done = lambda: sorted({2})
n = len(done())
while not select.select([sys.stdin], [], [], 0.02)[0]:{1}
    n += 1
    pathlib.Path("steps").write_text(str(n))
assert done() == list(range(n)), done()
"""


class Application:
    """A process that writes until it is stopped, and then checks through its own interface that it has lost nothing."""

    def __init__(self, trial, name, url):
        cache = os.environ.get("APPS_CACHE", pathlib.Path.home() / ".cache/nodedb-applications")
        install = ["bash", ROOT / f"oracles/applications/{name}.sh", *"host port user database".split()]
        subprocess.run(install, env=os.environ | {"APPS_CACHE": str(cache), "APPS_INSTALL_ONLY": "1"}, check=True)
        self.counter, self.log = pathlib.Path(trial.folder, "steps"), pathlib.Path(trial.folder, "application.log")
        url = url.replace("postgres://", "postgresql://")
        command = [f"{cache}/{name}/bin/python", "-c", PROGRAM.format(*APPLICATIONS[name]), url]
        with self.log.open("a") as log:
            self.process = trial.spawn(command, stdin=subprocess.PIPE, stdout=log, stderr=log)

    def steps(self):
        assert not self.process.poll(), self.log.read_text()[-3000:]
        return int(self.counter.exists() and self.counter.read_text() or 0)

    def advance(self, steps):
        wanted = wait("the application", self.steps) + steps
        wait("the application", lambda: self.steps() >= wanted)

    def stop(self):
        self.process.stdin.close()
        self.process.wait(300)
        return self.steps()


def importer(trial, source_url, node, **arguments):
    return lambda option, **own: trial.ndb("import", source_url, "--url", node.url(), option, **arguments, **own)


def assert_nothing_left(source, node):
    assert not source.sql("SELECT slot_name FROM pg_replication_slots UNION ALL SELECT pubname FROM pg_publication")
    assert not node.sql("SELECT 1 FROM pg_subscription")


def applications(trial):
    """The number of the trial chooses the application. It is moved while it writes, and goes on against NodeDB."""
    name, source, node = list(APPLICATIONS)[trial.number % len(APPLICATIONS)], trial.postgres(), trial.node()
    run, steps = importer(trial, source.url(), node), trial.size(5, 100)
    application = Application(trial, name, source.url())
    application.advance(steps)
    run("--follow")
    application.advance(steps)
    moved = application.stop()
    run("--finish")
    assert_nothing_left(source, node)
    compare([table for (table,) in source.sql("SELECT relid::regclass::text FROM pg_stat_user_tables")], source, node)
    source.stop()
    application = Application(trial, name, node.url())
    application.advance(steps)
    return f"{name}: {moved} steps on PostgreSQL, and {application.stop() - moved} on NodeDB"


PASSWORD = "it's a \\ secret"
UNPREPARED = f"""
CREATE ROLE keeper; CREATE ROLE copy LOGIN PASSWORD $${PASSWORD}$$;
CREATE SCHEMA shop; CREATE TABLE shop.items (id int PRIMARY KEY); CREATE TABLE shop.log (line text);
ALTER TABLE shop.items OWNER TO keeper, ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
ALTER TABLE shop.log OWNER TO keeper;
INSERT INTO shop.items VALUES (1); INSERT INTO shop.log VALUES ('a')
"""
NAMED = [
    "wal_level",
    "max_replication_slots",
    "max_wal_senders",
    "REPLICATION",
    "CREATE ON",
    "USAGE ON",
    "GRANT keeper",
]
NAMED += ["BYPASSRLS", "shop.log REPLICA IDENTITY"]


def unprepared_source(trial):
    """One error names all that the source lacks. Its statements, run as they are, prepare it. No failure leaves a trace."""
    source, node = trial.postgres(), trial.node(allow=[])
    lacking = ["wal_level = replica", "max_replication_slots = 0", "max_wal_senders = 1"]
    source.sql(UNPREPARED, *(f"ALTER SYSTEM SET {setting}" for setting in lacking))
    source.settings = [own for own in source.settings if not own.startswith(tuple(NAMED[:3]))]
    rules = pathlib.Path(source.data_dir, "pg_hba.conf")
    rules.write_text(f"host all copy all scram-sha-256\n{rules.read_text()}")
    source.stop()
    source.start()
    url = source.url().replace("//postgres@", "//copy@")
    run = importer(trial, url, node, environment={"PGPASSWORD": PASSWORD})
    said = run("--follow", status=1)
    assert all(words in said for words in NAMED), said
    source.sql(*re.findall(r" run (.*?)(?:, and restart the source)?$", said, re.M))
    source.stop()
    source.start()
    said = run("--follow", status=1)
    assert "outbound" in said and "secret" not in said, said
    assert_nothing_left(source, node)
    assert not node.sql("SELECT 1 FROM pg_tables WHERE schemaname = 'shop'")
    node.options += ["--outbound-allow", "127.0.0.1"]
    node.restart()
    run("--follow")
    compare(["shop.items", "shop.log"], source, node)
    run("--finish")
    assert_nothing_left(source, node)
    assert "a \\ secret" not in node.output(0)


AWKWARD = f"""
{MARKS};
CREATE TABLE "Orders" (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, n int, twice int GENERATED ALWAYS AS (n * 2) STORED);
CREATE TABLE audit (id serial PRIMARY KEY, "order" int REFERENCES "Orders", at timestamptz DEFAULT now());
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS
    $$ BEGIN INSERT INTO public.audit ("order") VALUES (NEW.id); RETURN NULL; END $$;
CREATE TRIGGER note AFTER INSERT ON "Orders" FOR EACH ROW EXECUTE FUNCTION note();
ALTER TABLE "Orders" ENABLE ALWAYS TRIGGER note;
INSERT INTO "Orders" (n) VALUES (-1), (1);
ALTER TABLE "Orders" ADD CONSTRAINT positive CHECK (n > 0) NOT VALID;
CREATE MATERIALIZED VIEW counted AS SELECT count(*) FROM "Orders";
CREATE UNLOGGED TABLE cache (n int); INSERT INTO cache VALUES (1);
CREATE TABLE days (day int PRIMARY KEY) PARTITION BY RANGE (day);
CREATE TABLE days_1 PARTITION OF days FOR VALUES FROM (1) TO (2); INSERT INTO days VALUES (1)
"""
NEW_PARTITION = "CREATE TABLE days_2 PARTITION OF days FOR VALUES FROM (2) TO (3)"
NEW_TABLE = "CREATE TABLE newer (n int)"
ORDER = 'INSERT INTO "Orders" (n) VALUES (1) RETURNING id'


def careful_finish(trial):
    """`--finish` ends nothing while a row could be lost, and brings what a subscription cannot."""
    source, node = trial.postgres(), trial.node()
    source.sql(AWKWARD)
    run = importer(trial, source.url(), node)
    assert "does not follow" in run("--finish", status=1)
    assert "public.cache stays empty" in run("--follow")
    assert "4 tables are copied" in run("--follow")
    assert node.value("TABLE counted") == 2
    with source.connect() as writer, writer.transaction():
        writer.execute(ORDER)
        assert "still being written" in run("--finish", status=1)
    with concurrent.futures.ThreadPoolExecutor() as pool, source.connect() as holder, holder.transaction():
        # The comparison waits for the last table, and a row that it has seen changes meanwhile.
        holder.execute("LOCK TABLE days_1")
        refused = pool.submit(run, "--finish", status=1)
        source.wait_for_blocked()
        source.sql(ORDER)
    assert "still being written" in refused.result()
    catch_up(source, node)
    node.sql("DELETE FROM days")
    assert "public.days_1 differ" in run("--finish", status=1)
    node.sql("INSERT INTO days VALUES (1)", 'ALTER TABLE "Orders" ADD local text')
    source.sql(NEW_PARTITION, "INSERT INTO days VALUES (2)")
    assert "days_2" in wait("the stop", node.stop_reason)
    node.sql(NEW_PARTITION)
    wait("the subscription", lambda: not node.stop_reason())
    source.sql(NEW_TABLE, "INSERT INTO newer VALUES (1)")
    assert "public.newer, which the server lacks" in run("--finish", status=1)
    node.sql(NEW_TABLE)
    run("--finish")
    assert_nothing_left(source, node)
    compare(["audit", "cache", "days", "newer"], source, node)
    assert (node.value("TABLE counted"), node.value(ORDER), node.value("SELECT max(id) FROM audit")) == (4, 5, 5)
    assert node.value("SELECT count(*) FROM pg_constraint WHERE conname = 'positive'") == 1


def tutorial(trial):
    """The commands of the tutorial print what it shows. It needs the model of the Hugging Face Hub."""
    page, source = (ROOT / "docs/guides/search-postgres.md").read_text(), trial.postgres()
    blocks = re.findall(r"^```sh\n(.*?)^```\n(?:```text\n(.*?)^```)?", page, re.M | re.S)
    [serve] = [shlex.split(command) for command, _ in blocks if command.startswith("ndb serve")]
    node = trial.node(allow=serve[2:])
    environment = {"PATH": f"{os.path.dirname(trial.options.ndb)}:{os.environ['PATH']}", "NODEDB_URL": node.url()}
    for command, shown in blocks:
        if not command.startswith("ndb serve"):
            command = ["sh", "-ec", command.replace("localhost:5432", f"localhost:{source.port}")]
            run = lambda: subprocess.run(
                command, env=os.environ | environment, capture_output=True, text=True, check=True
            )
            # A query may come before the last write has arrived.
            wait(f"the output of {command}", lambda: run().stdout == shown or not shown)
