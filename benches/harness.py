"""The servers of `oracles/testbed/server.py`, and what else the benchmarks share."""

import json
import os
import sys
import time

# At the end of the path, because some benchmarks have the name of an oracle.
sys.path.append(os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "oracles"))
from testbed.server import LocalCluster, Postgres, Redis, Server, cpu_seconds, pg_tool

__all__ = ["LocalCluster", "Postgres", "Redis", "Server", "cpu_seconds", "pg_tool", "process_cpu_seconds", "record"]

FIGURES_VARIABLE = "NODEDB_BENCH_FIGURES"


def process_cpu_seconds(pid):
    """The CPU time of a process with its ended threads, to the nanosecond."""
    # The id that clock_getcpuclockid(3) returns on Linux.
    return time.clock_gettime(~pid << 3 | 2)


def record(**figures):
    """Passes figures to `cargo xtask speed --readme`, if that has started this benchmark."""
    if path := os.environ.get(FIGURES_VARIABLE):
        with open(path, "a") as file:
            print(json.dumps(figures), file=file)
