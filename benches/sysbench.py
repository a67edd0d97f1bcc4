#!/usr/bin/env python3
"""sysbench's OLTP scripts, unmodified: NodeDB and PostgreSQL in turn, both with fsync on.

    python3 benches/sysbench.py --ndb target/release/ndb [--rows 100000] [--scripts oltp_read_only]

Needs Debian's package `sysbench`, and PostgreSQL 15.
"""

import contextlib
import functools
import os
import pathlib
import subprocess

from harness import Postgres
from peer_postgres import psql
from transactions import argument_parser, compare, loaded_servers


def command(args, server, *arguments):
    words = ["sysbench", "--db-driver=pgsql", "--pgsql-host=127.0.0.1", f"--pgsql-port={server.port}", "--rand-seed=1"]
    return [
        *words,
        f"--pgsql-user={server.user}",
        f"--pgsql-db={server.database}",
        f"--table-size={args.rows}",
        *arguments,
    ]


def load(args, server):
    subprocess.run(command(args, server, "--verbosity=1", "oltp_read_write", "prepare"), check=True)
    if isinstance(server, Postgres):
        psql(server, "VACUUM ANALYZE")


@contextlib.contextmanager
def clients(args, script, server):
    """sysbench draws the parameters. Its threads start from the same seed for both servers."""

    def run(_, count):
        process.stdin.write(b"." * count)
        output = b""
        while output.count(0) < count:
            output += (part := process.stdout.read(1 << 16))
            if not part or b"FATAL" in output:
                raise SystemExit(f"sysbench failed on {server.name}:\n{output.replace(bytes(1), b'').decode()}")

    words = [
        f"--threads={args.clients}",
        "--time=0",
        "--verbosity=1",
        pathlib.Path(__file__).with_suffix(".lua"),
        "run",
    ]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "bufsize": 0}
    with subprocess.Popen(
        command(args, server, *words), env={**os.environ, "SYSBENCH_SCRIPT": script}, **pipes
    ) as process:
        try:
            yield run
        finally:
            process.kill()


def main():
    parser = argument_parser()
    parser.add_argument("--rows", type=int, default=100_000)
    parser.add_argument("--scripts", nargs="+", default=["oltp_read_only", "oltp_read_write"])
    args = parser.parse_args()
    with loaded_servers(args, functools.partial(load, args)) as servers:
        for script in args.scripts:
            compare(script, servers, args, functools.partial(clients, args, script))


if __name__ == "__main__":
    main()
