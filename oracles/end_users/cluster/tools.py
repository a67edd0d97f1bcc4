"""`ndb migrate`, `ndb schema` and templates, through a node that does not lead."""

import subprocess
import time
from pathlib import Path

from ..site import until
from .checks import Gateway, Visitor
from .nodes import DATABASE, sql


class Migrations:
    """Each file logs twice. In every second one a statement that cannot run in a transaction is between."""

    def __init__(self, cluster):
        self.cluster, self.files, self.runners = cluster, 0, []
        Path(cluster.folder, "migrations").mkdir()
        sql(cluster.leader, "CREATE TABLE log (at serial, file int)", "nodedb")

    def logged(self):
        return [file for [file] in sql(self.cluster.leader, "SELECT file FROM log ORDER BY at", "nodedb")]

    def begin(self, draw):
        """Adds files, starts a runner at the leader and one at another node, and returns while they work."""
        cluster, first = self.cluster, self.files
        self.files += 4
        middles = ["CREATE CHANGE STREAM s ON log", "CREATE TABLE t ()", "DROP CHANGE STREAM s", "DROP TABLE t"]
        for file, middle in enumerate(middles, first):
            log = f"INSERT INTO log (file) VALUES ({file})"
            text = f"{log}; {middle}; SELECT pg_sleep(0.03); {log};"
            Path(cluster.folder, f"migrations/{file}_step.sql").write_text(text)
        for node in (cluster.leader, draw.choice(cluster.others())):
            command = [cluster.binary, "migrate", "up", "--url", node.url()]
            quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
            self.runners.append(subprocess.Popen(command, cwd=cluster.folder, **quiet))
            cluster.callback(self.runners[-1].kill)
        has_ended = lambda: all(runner.poll() is not None for runner in self.runners)
        writes = 2 * first + draw.randint(1, 5)
        cluster.steadily(until, lambda: len(self.logged()) >= writes or has_ended())
        time.sleep(draw.uniform(0, 0.04))

    def finish(self, lost):
        """Runs the rest with a list of all nodes, of which the first is `lost`."""
        while self.runners:
            self.runners.pop().wait(120)
        print(f"  {2 * self.files - len(self.logged())} of 8 writes of the migrations were left")
        url = "ndb://" + ",".join(node.native for node in [lost, *self.cluster.others()])
        self.cluster.ndb("migrate", "up", "--url", url)
        self.cluster.same(self.logged(), sorted([*range(self.files)] * 2), "the log of the migrations")


def check_template(cluster, rules, has_plan):
    """A copy has the definitions of its template. With `has_plan`, `ndb schema apply` then adds a mask to it."""
    node, copy = cluster.others()[-1], f"copy{next(cluster.numbers)}"
    sql(node, f"CREATE DATABASE {copy} TEMPLATE {DATABASE}")
    sql(node, "ALTER AUTH PROVIDER login ENABLE", copy)
    answers = rules.reads("bob")
    if has_plan:
        url = ["--url", node.url(copy)]
        more = "ALTER TABLE public.notes ADD stars int DEFAULT 5; ALTER TABLE public.notes ALTER stars SET MASK (0);"
        Path(cluster.folder, "schema.sql").write_text(cluster.ndb("dump", "--schema-only", *url) + more)
        cluster.ndb("schema", "apply", *url)
        cluster.ndb("schema", "plan", "--check", *url)
        answers["SELECT stars FROM notes"] = [[0]]
    for own in cluster.nodes:
        with Visitor(own, rules.jwt("bob"), copy) as user, Gateway(own, "bob", copy) as gateway:
            for way, wanted in [(gateway.postgres, answers), (user.http, answers | rules.answers("bob"))]:
                cluster.same({text: way(text) for text in wanted}, wanted, "a copy by TEMPLATE")
