#!/usr/bin/env python3
"""sysbench's OLTP scripts, unmodified: NodeDB and PostgreSQL in turn, both with fsync on.

    python3 benches/sysbench.py --ndb target/release/ndb [--rows 100000] [--scripts oltp_read_only]

Needs Debian's package `sysbench`, and PostgreSQL 15.
"""

import functools
import re
import subprocess

from harness import Postgres
from in_turn import argument_parser, compare, loaded_servers
from peer_postgres import psql


def sysbench(args, server, *arguments):
    command = ["sysbench", "--db-driver=pgsql", "--pgsql-host=127.0.0.1", f"--pgsql-port={server.port}"]
    command += [f"--pgsql-user={server.user}", f"--pgsql-db={server.database}", f"--table-size={args.rows}"]
    done = subprocess.run([*command, *arguments], capture_output=True, text=True)
    if done.returncode:
        raise SystemExit(f"sysbench failed on {server.name}:\n{done.stdout}{done.stderr}")
    return done.stdout


def load(args, server):
    sysbench(args, server, "oltp_read_write", "prepare")
    if isinstance(server, Postgres):
        psql(server, "VACUUM ANALYZE")


def run(args, script, server):
    out = sysbench(args, server, f"--threads={args.clients}", f"--time={args.seconds}", script, "run")
    done, rate = re.search(r"transactions: +(\d+) +\(([\d.]+) per sec", out).groups()
    return int(done), float(rate)


def main():
    parser = argument_parser()
    parser.add_argument("--rows", type=int, default=100_000)
    parser.add_argument("--scripts", nargs="+", default=["oltp_read_only", "oltp_read_write"])
    args = parser.parse_args()
    with loaded_servers(args, functools.partial(load, args)) as servers:
        for script in args.scripts:
            compare(script, servers, args.pairs, functools.partial(run, args, script))


if __name__ == "__main__":
    main()
