"""Stores what a release writes, with its answers, for the tests of all later versions. It runs once for each release.

It makes one archive, and needs tar, zstd and fallocate. The archive has:

    server/, server-backup/         a killed server, and its full and incremental backup
    encrypted/, encrypted-backup/   a smaller server with the key in `master.key`, from format 12 on
    cluster-1/ to cluster-3/        the nodes of a cluster, killed together
    lake/                           the files of their cold tables
    NAME.answers                    the questions for each of the three, with the release's answers, as JSON lines

Formats 1 and 4 do not open in place. For them it has what the upgrade guide says to export.
"""

import argparse
import json
import os
import secrets
import shutil
import subprocess
import tempfile
from pathlib import Path

from testbed.server import Server, pg_tool, ready_lines

from .subjects import Entry, ask, connect, entries, run

FIRST_IN_PLACE = 9
FIRST_ENCRYPTED = 12
OPTIONS = ["--resp-port", "0", "--outbound-allow", "127.0.0.1"]


class Release:
    """The binary of a release. Its servers run in the working directory."""

    def __init__(self, ndb: str, format_: int, is_encrypted: bool = False) -> None:
        self.ndb, self.format, self.is_encrypted = ndb, format_, is_encrypted
        self.databases = ["nodedb", "replayed"] if format_ >= FIRST_IN_PLACE and not is_encrypted else ["nodedb"]

    def entries(self, phase: str, database: str) -> list[Entry]:
        return entries(self.format, phase, database, self.is_encrypted)

    def command(self, *arguments: str) -> str:
        return subprocess.run([self.ndb, *arguments], check=True, stdout=subprocess.PIPE, text=True).stdout

    def write(self, server: Server, backup: str | None = None) -> dict[str, str]:
        """Makes all subjects twice: before a checkpoint, and in the database `replayed` after it."""
        saving = [{"database": "nodedb", "sql": f"BACKUP TO '{os.path.abspath(backup)}'"}] if backup else []
        statements = [*self.entries("create", "nodedb"), {"database": "nodedb", "sql": "CHECKPOINT"}, *saving]
        for database in self.databases[1:]:
            statements += [
                {"database": "nodedb", "sql": f"CREATE DATABASE {database}"},
                *self.entries("create", database),
            ]
        for database in self.databases:
            statements += self.entries("change", database)
        return run(server, statements + saving)

    def answers(self, server: Server, saved: dict[str, str]) -> list[Entry]:
        questions = [entry for database in self.databases for entry in self.entries("ask", database)]
        return ask(server, questions, saved)

    def killed(self, names: list[str], servers: list[Server], saved: dict[str, str]) -> list[Entry]:
        """Kills servers during a transaction, keeps their files, and returns the answers after their restart."""
        unfinished = connect(servers[0], "nodedb")
        unfinished.exec_(b"BEGIN; DELETE FROM places")
        for server in servers:
            server.kill()
        for name in [*names, "lake"]:
            if os.path.exists(name):
                left_out = shutil.ignore_patterns("reserve", "spare-*")
                shutil.copytree(name, f"kept/{name}", ignore=left_out, dirs_exist_ok=True)
        for server in servers:
            server.launch(server.serve_command())
        for server in servers:
            [server.fields] = server.wait_until(lambda: ready_lines(server.output()))
            server.pg = server.fields["pg"]
        return self.answers(servers[0], saved)

    def single(self, name: str, options: list[str]) -> list[Entry]:
        with Server(self.ndb, name, 2, [*OPTIONS, *options]) as server:
            saved = self.write(server, f"kept/{name}-backup")
            return self.killed([name], [server], saved)

    def cluster(self) -> list[Entry]:
        names = [f"cluster-{node}" for node in (1, 2, 3)]
        token, nodes = self.command("cluster", "init", "--data-dir", names[0]).strip(), []
        try:
            for number, name in enumerate(names, 1):
                # A node returns at its stored port. On an address of its own, no other test has taken that.
                options = [*OPTIONS, "--listen", f"127.0.{self.format}.{number}", "--cluster-port", "0"]
                joining = ["--join", nodes[0].fields["peer"], "--join-token", token] if nodes else []
                nodes.append(Server(self.ndb, name, 2, options + joining))
                nodes[-1].options = options
            voters = "SELECT count(*) FROM ndb_nodes WHERE role <> 'learner' AND problem IS NULL"
            run(nodes[0], [{"database": "nodedb", "sql": voters, "until": [["3"]]}])
            return self.killed(names, nodes, self.write(nodes[0]))
        finally:
            for node in nodes:
                node.kill()

    def in_place(self) -> dict[str, list[Entry]]:
        answers = {"server": self.single("server", [])}
        if self.format >= FIRST_ENCRYPTED:
            Path("master.key").touch(0o600)
            Path("master.key").write_text(secrets.token_hex(32))
            shutil.copy("master.key", "kept")
            answers["encrypted"] = Release(self.ndb, self.format, True).single(
                "encrypted", ["--key-file", "master.key"]
            )
        return answers | {"cluster": self.cluster()}

    def exported(self) -> dict[str, list[Entry]]:
        with Server(self.ndb, "server", 2, ["--outbound-allow", "127.0.0.1"] if self.format > 1 else []) as server:
            saved = run(server, self.entries("create", "nodedb") + self.entries("change", "nodedb"))
            if self.format > 1:
                roles = [pg_tool("pg_dumpall"), "-d", server.url(), "-l", "nodedb", "--roles-only"]
                dumped = subprocess.run(roles, check=True, stdout=subprocess.PIPE, text=True).stdout
                Path("kept/roles.sql").write_text(dumped.replace("CREATE ROLE nodedb;\n", ""))
                self.command("dump", "kept/dump.sql", "--url", server.url())
            else:
                self.export_tables(["--url", f"ndb://{server.native}"])
            return {"export": [entry for entry in self.answers(server, saved) if "needs" not in entry]}

    def export_tables(self, url: list[str]) -> None:
        """Format 1 has no dump, so its user brings the statements that made the tables."""
        made = [entry["sql"] for entry in self.entries("create", "nodedb") if entry["sql"].startswith("CREATE")]
        Path("kept/schema.sql").write_text("".join(f"{statement};\n" for statement in made))
        for line in self.command("sql", *url, "--format", "ndjson", "-c", "SHOW COLLECTIONS").splitlines():
            table = json.loads(line)["name"]
            rows = self.command("sql", *url, "--format", "ndjson", "-c", f"SELECT * FROM {table}")
            Path(f"kept/{table}.ndjson").write_text(rows)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True, type=os.path.abspath, help="the binary of the release")
    parser.add_argument("--format", required=True, type=int, help="the format of its data directories")
    parser.add_argument("--into", required=True, type=lambda path: Path(path).absolute(), help="a new file")
    arguments = parser.parse_args()
    if arguments.into.exists():
        raise SystemExit(f"{arguments.into} exists, and stored files are never made again")
    release = Release(arguments.ndb, arguments.format)
    with tempfile.TemporaryDirectory(prefix="ndb-") as folder:
        os.chdir(folder)
        os.mkdir("kept")
        answers = release.in_place() if release.format >= FIRST_IN_PLACE else release.exported()
        for name, answered in answers.items():
            lines = [json.dumps(entry, ensure_ascii=False) + "\n" for entry in answered]
            Path(f"kept/{name}.answers").write_text("".join(lines))
        subprocess.run("find kept -type f -size +64k -exec fallocate --dig-holes {} ;".split(), check=True)
        packing = ["--sparse", "--sort=name", "--owner=0", "--group=0", "--numeric-owner", "-I", "zstd -15 --long=27"]
        subprocess.run(["tar", *packing, "-cf", arguments.into, "-C", "kept", "."], check=True)


main()
