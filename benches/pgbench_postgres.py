#!/usr/bin/env python3
"""pgbench's built-in scripts, unmodified: NodeDB and PostgreSQL in turn.

Both servers run on this machine with fsync on. `pgbench -i` fills them, and 16 clients run prepared
statements over TCP. The servers share the processors with pgbench, so transactions for each second of
a server's processor time stand beside throughput.

    python3 benches/pgbench_postgres.py --ndb target/release/ndb [--pairs 5] [--seconds 8] [--only tpcb-like]

Needs initdb, postgres and pgbench of PostgreSQL 15; run as root it starts PostgreSQL as the user
`postgres`, which it must not run as root itself.
"""

import argparse
import re
import statistics
import subprocess
import time

from harness import pg_tool, record
from peer_postgres import MeasuredServer, address, cpu_seconds, measured_postgres

CLIENTS = 16
SCRIPTS = ["tpcb-like", "simple-update", "select-only"]
# Seconds in which a server finishes the work that the load has left.
AFTER_LOAD = 3


def pgbench(server, *arguments):
    command = [pg_tool("pgbench"), *address(server), *arguments, server.database]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout


def run(server, script, seconds):
    """Transactions per second, by the clock and by the server's processor time."""
    before = cpu_seconds(server.pid)
    out = pgbench(server, "-n", "-M", "prepared", "-b", script, "-c", str(CLIENTS), "-j", "2", "-T", str(seconds))
    cpu = cpu_seconds(server.pid) - before
    done = int(re.search(r"actually processed: (\d+)", out).group(1))
    return float(re.search(r"tps = ([\d.]+)", out).group(1)), done / cpu


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=8)
    parser.add_argument("--scale", type=int, default=10)
    parser.add_argument("--only", choices=SCRIPTS)
    parser.add_argument("--serve-args", default="", help="more arguments for ndb serve")
    args = parser.parse_args()
    servers = [MeasuredServer(args.ndb, args.serve_args.split()), measured_postgres()]
    try:
        for server in servers:
            pgbench(server, "-i", "-s", str(args.scale))
        time.sleep(AFTER_LOAD)
        print("| script | NodeDB per second | PostgreSQL | ratio | NodeDB per CPU second | PostgreSQL | ratio |")
        print("|---|---|---|---|---|---|---|")
        for script in [args.only] if args.only else SCRIPTS:
            pairs = [[run(server, script, args.seconds) for server in servers] for _ in range(args.pairs)]
            cells = []
            for place, key in enumerate(["rate", "per_cpu_second"]):
                own, other = ([figures[place] for figures in runs] for runs in zip(*pairs))
                ratio = statistics.median(a / b for a, b in zip(own, other))
                record(**{key: [statistics.median(own), statistics.median(other), ratio]})
                cells += [f"{statistics.median(own):,.0f}", f"{statistics.median(other):,.0f}", f"{ratio:.2f} ×"]
            print(f"| {script} | {' | '.join(cells)} |", flush=True)
    finally:
        for server in servers:
            server.close()


if __name__ == "__main__":
    main()
