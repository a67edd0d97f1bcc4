"""The servers of `oracles/testbed/server.py`, and what else the benchmarks share."""

import contextlib
import glob
import json
import os
import sys
import time

# At the end of the path, because some benchmarks have the name of an oracle.
sys.path.append(os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "oracles"))
from testbed.server import LocalCluster, Postgres, Redis, Server, cpu_seconds, pg_tool

__all__ = [
    "LocalCluster",
    "Postgres",
    "Redis",
    "Server",
    "cpu_seconds",
    "pg_tool",
    "process_cpu_seconds",
    "record",
    "tree_cpu_seconds",
]

FIGURES_VARIABLE = "NODEDB_BENCH_FIGURES"


def process_cpu_seconds(pid):
    """The CPU time of a process with its ended threads, to the nanosecond."""
    # The id that clock_getcpuclockid(3) returns on Linux.
    return time.clock_gettime(~pid << 3 | 2)


def process_tree(root):
    """For a process and each of its descendants, the clock ticks of the children that it has waited for."""
    stats, tree, waiting = {}, {}, [root]
    for path in glob.glob("/proc/[0-9]*/stat"):
        with contextlib.suppress(OSError, IndexError), open(path, "rb") as file:
            fields = file.read().rsplit(b")", 1)[1].split()
            stats[int(path.split("/")[2])] = int(fields[1]), int(fields[13]) + int(fields[14])
    while waiting:
        if (pid := waiting.pop()) in stats:
            tree[pid] = stats[pid][1]
            waiting += [child for child, (parent, _) in stats.items() if parent == pid]
    return tree


def tree_cpu_seconds(root):
    """The CPU time of a process and its descendants. Only the sum of those that have ended is rounded to ticks."""
    while True:
        tree = process_tree(root)
        # A process that ends meanwhile would be counted twice or not at all.
        with contextlib.suppress(OSError):
            living = sum(map(process_cpu_seconds, tree))
            if tree.items() <= process_tree(root).items():
                return living + sum(tree.values()) / os.sysconf("SC_CLK_TCK")


def record(**figures):
    """Passes figures to `cargo xtask speed --readme`, if that has started this benchmark."""
    if path := os.environ.get(FIGURES_VARIABLE):
        with open(path, "a") as file:
            print(json.dumps(figures), file=file)
