"""`ndb generate`: its code compiles and runs, misuse does not compile, and a schema that no longer fits is refused."""

import json
import os
import re
import subprocess
import sys
import unittest
import urllib.error
import urllib.request

import nodedb
from support import HERE, NDB, folder, serve

NODE = HERE.parent / "node"


def setUpModule():
    global URL, HTTP
    _, URL, HTTP = serve()
    run(NDB, "sql", "--url", URL, "-f", HERE / "generated/schema.sql")


def attempt(*command, cwd=None):
    return subprocess.run(command, cwd=cwd, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def run(*command, cwd=None):
    done = attempt(*command, cwd=cwd)
    assert done.returncode == 0, done.stdout
    return done.stdout


class Languages(unittest.TestCase):
    def check(self, language, source, compiler, error_line):
        """Errors are in exactly the marked lines. Leaves the program without them, compiled, in a new folder."""
        place, name = folder(), source.removesuffix(".in")
        (place / "node_modules/@nodedb").mkdir(parents=True)
        (place / "node_modules/@nodedb/node").symlink_to(NODE)
        run(NDB, "generate", "--url", URL, "--lang", language, "-o", place / name.replace("program", "schema"))
        lines = (HERE / "generated" / source).read_text().splitlines()
        marked = {at for at, line in enumerate(lines, 1) if line.endswith(" misuse")}
        (place / name).write_text("\n".join(lines))
        output = attempt(*compiler, name, cwd=place).stdout
        self.assertEqual({int(line) for line in re.findall(error_line, output, re.MULTILINE)}, marked, output)
        nothing = "    pass" if language == "python" else ""
        (place / name).write_text("\n".join(nothing if at in marked else line for at, line in enumerate(lines, 1)))
        run(*compiler, name, cwd=place)
        return place

    def test_typescript(self):
        options = ["--strict", "--module", "nodenext", "--target", "esnext", "--types", "node", "--typeRoots"]
        tsc = [NODE / "node_modules/.bin/tsc", *options, NODE / "node_modules/@types"]
        run("node", "program.js", URL, HTTP, cwd=self.check("ts", "program.ts", tsc, r"^program.ts\((\d+),"))

    def test_python(self):
        os.environ["MYPYPATH"] = str(HERE.parent / "python")
        mypy = [sys.executable, "-m", "mypy", "--strict", "--config-file", HERE / "mypy.ini"]
        run(
            sys.executable, "program.py", URL, cwd=self.check("python", "program.py", mypy, r"^program.py:(\d+): error")
        )

    def test_rust(self):
        with open(os.environ["NODEDB_TEST_ARTIFACTS"]) as messages:
            built = [message for message in map(json.loads, messages) if message["reason"] == "compiler-artifact"]
        crates = {one["target"]["name"]: one["filenames"][0] for one in built}
        # Cargo builds each crate in a folder of its own.
        folders = {os.path.dirname(file) for one in built for file in one["filenames"]}
        rustc = ["rustc", "--edition=2024", "--error-format=short", "-Cstrip=debuginfo"]
        rustc += [f"-Ldependency={folder}" for folder in sorted(folders)]
        rustc += [f"--extern={name}={crates[name]}" for name in ["nodedb_client", "tokio"]]
        run("./program", URL, cwd=self.check("rust", "program.rs.in", rustc, r"^program.rs:(\d+):\d+: error"))


class Changes(unittest.TestCase):
    """Each change is made after the code was generated, to a table of its own."""

    def setUp(self):
        self.owner = self.enterContext(nodedb.connect(URL, autocommit=True))
        self.owner.execute("DROP SCHEMA IF EXISTS changed CASCADE").execute("CREATE SCHEMA changed")
        self.addCleanup(self.owner.execute, "DROP SCHEMA changed CASCADE")
        self.create()
        code = {}
        exec(run(NDB, "generate", "--url", URL, "--lang", "python", "--table", "changed.t"), code)
        self.schema, self.database = code["SCHEMA"], code["Database"]

    def create(self):
        self.owner.execute("DROP TABLE IF EXISTS changed.t")
        self.owner.execute("CREATE TABLE changed.t (id INT PRIMARY KEY, a TEXT, b INT NOT NULL DEFAULT 1)")

    def post(self, path, sql):
        body = json.dumps({"sql": sql, "schema": json.loads(self.schema)}).encode()
        try:
            with urllib.request.urlopen(
                urllib.request.Request(HTTP + path, body, {"Content-Type": "application/json"})
            ):
                return None
        except urllib.error.HTTPError as refusal:
            with refusal:
                problem = json.load(refusal)
            return problem["status"], problem["code"], problem.get("column")

    def test_what_concerns_the_client_is_refused(self):
        for change, column in [
            ("DROP a", "a"),
            ("RENAME a TO z", "a"),
            ("ALTER a TYPE VARCHAR(5)", "a"),
            ("ALTER a SET NOT NULL", "a"),
            ("ALTER b DROP NOT NULL", "b"),
            ("ALTER b DROP DEFAULT", "b"),
            ("ADD c INT NOT NULL", "c"),
            ("DROP CONSTRAINT t_pkey", "id"),
            ("SET SCHEMA shop", None),
        ]:
            with self.subTest(change), nodedb.connect(URL) as before, nodedb.connect(URL) as after:
                self.create()
                db = self.database(before)
                before.execute("SELECT 1")
                self.owner.execute(f"ALTER TABLE changed.t {change}")
                for refused in [lambda: self.database(after), db.changed_t.find, lambda: before.live("LIVE SELECT 1")]:
                    with self.assertRaises(nodedb.SchemaMismatch) as raised:
                        refused()
                    self.assertEqual((raised.exception.table, raised.exception.column), ("t", column))
                    self.assertIn(f'"{column or "t"}"', str(raised.exception))
                before.execute("ROLLBACK")
                self.assertEqual(self.post("/v1/query", "SELECT 1"), (412, "55N02", column))
                self.assertEqual(self.post("/v1/live", "LIVE SELECT 1"), (412, "55N02", column))
        self.owner.execute("DROP TABLE shop.t")

    def test_the_rest_is_accepted(self):
        db = self.database(self.enterContext(nodedb.connect(URL, autocommit=True)))
        for change in ["ADD c INT", "ADD d INT NOT NULL DEFAULT 4", "ALTER b SET DEFAULT 2", "DROP a, ADD a TEXT"]:
            self.owner.execute(f"ALTER TABLE changed.t {change}")
            self.assertEqual(db.changed_t.count(), 0)
        self.assertEqual(db.changed_t.insert({"id": 1}), {"id": 1, "a": None, "b": 2})
        self.assertIsNone(self.post("/v1/query", "SELECT 1"))
