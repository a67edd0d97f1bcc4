#!/usr/bin/env python3
"""The server's CPU time for the scripts of `oracles/applications/`, beside PostgreSQL 15.

    python3 benches/whole_applications.py --ndb target/release/ndb [--statements] NAME...

Each script runs once against a new server of each kind, with default settings. The time covers the migrations, the use of
the application, and the server's background work meanwhile. A ratio above 1 means that NodeDB needs more CPU.
"""

import argparse
import os
import pathlib
import subprocess
import tempfile

from harness import Postgres, Server, tree_cpu_seconds

SCRIPTS = pathlib.Path(__file__).resolve().parent.parent / "oracles/applications"
SLOWEST = """
    SELECT round(total_exec_time) AS ms, calls, left(regexp_replace(query, '\\s+', ' ', 'g'), 150) AS statement
    FROM measured.pg_stat_statements ORDER BY total_exec_time DESC LIMIT 8"""


def psql(server, statement):
    subprocess.run(["psql", "-Xq", server.url(), "-c", statement], check=True)


def cpu_seconds_of(name, server, address, user, environment):
    """Runs a script in the database that has the name of `user`. Exits with its output if it fails."""
    command = ["bash", SCRIPTS / f"{name}.sh", *map(str, address), user, user]
    cache = {"APPS_CACHE": str(pathlib.Path.home() / ".cache/nodedb-applications")}
    before = tree_cpu_seconds(server.pid)
    # A pipe would stay open as long as any client that the script has left running.
    with tempfile.TemporaryFile() as output:
        if subprocess.run(command, env=cache | os.environ | environment, stdout=output, stderr=output).returncode:
            output.seek(0)
            raise SystemExit(f"{name} has failed on {server.name}:\n{output.read()[-4000:].decode(errors='replace')}")
    return tree_cpu_seconds(server.pid) - before


def on_nodedb(name, ndb, prints_statements):
    with Server(ndb) as server:
        if prints_statements:
            psql(server, "CREATE SCHEMA measured; CREATE EXTENSION pg_stat_statements SCHEMA measured")
        seconds = cpu_seconds_of(
            name, server, server.address("pg"), "nodedb", {"NDB": ndb, "APPS_NATIVE": server.native}
        )
        if prints_statements:
            psql(server, SLOWEST)
        return seconds


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "names", nargs="+", metavar="NAME", help="a script that speaks PostgreSQL's protocol, such as kea"
    )
    parser.add_argument("--ndb", default="target/release/ndb", type=os.path.abspath)
    parser.add_argument(
        "--statements", action="store_true", help="print NodeDB's slowest statements instead of a ratio"
    )
    options = parser.parse_args()
    for name in options.names:
        ours = on_nodedb(name, options.ndb, options.statements)
        if options.statements:
            print(f"{name}: {ours:.2f} s", flush=True)
            continue
        with Postgres(initdb_options=["-E", "UTF8"]) as peer:
            theirs = cpu_seconds_of(name, peer, ("127.0.0.1", peer.port), peer.user, {})
        print(f"{name:<16} NodeDB {ours:6.2f} s   PostgreSQL {theirs:6.2f} s   ratio {ours / theirs:.2f}", flush=True)


if __name__ == "__main__":
    main()
