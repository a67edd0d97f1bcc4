#!/usr/bin/env python3
"""How long a fork of a large table takes on XFS and on ext4, and how long the commits of its source wait meanwhile.

    sudo python3 benches/fork_times.py --ndb target/release/ndb [--megabytes 2048] [--update-seconds 600] [--encrypted]

The table has a vector, a text and a spatial index. After a first fork it is updated at random, which fragments its files.
A time lasts from the statement to the answer of a query that uses all three indexes. One client updates the source all the
while. Each file system is in a loop device, so this needs root, mkfs.xfs, and four times the data in the temporary folder.
"""

import argparse
import os
import statistics
import time

# It puts the oracles on the path.
import harness  # noqa: F401

# isort: split
from forks import items, volumes
from forks.trial import ForkTrial, create
from testbed.suite import connect, wait

ROW_BYTES = 4096


def measure(source, rows, copy):
    """`copy()` returns the URL of a new copy. Returns the seconds to its first answer, and those of the longest commit."""
    with items.updating(source.url(), rows, 0.005) as seconds:
        wait("updates", lambda: len(seconds) > 20)
        first, began = len(seconds), time.monotonic()
        with connect(copy()) as connection:
            assert len(connection.execute(items.HYBRID).fetchall()) == 10
            took = time.monotonic() - began
    return took, max(seconds[first:], default=0)


def show(title, runs):
    times, commits = zip(*runs)
    print(f"| {title} | {statistics.median(times):.2f} | {max(times):.2f} | {1000 * max(commits):.0f} |", flush=True)


def run(options, kind):
    rows = (options.megabytes << 20) // ROW_BYTES
    with ForkTrial(options, kind, int(options.encrypted)) as trial:
        volume = volumes.mount(trial, 1024 + 4 * options.megabytes, kind)
        source = trial.start_source("--memory", options.memory, data_dir=f"{volume}/source")
        connection = trial.session()
        items.load(connection, rows, options.megabytes, trial.random)
        create(connection, "first")
        with items.updating(source.url(), rows, 0):
            time.sleep(options.update_seconds)
        connection.execute("DROP FORK first")
        show(f"a pause of 5 s instead, {kind}", [measure(source, rows, lambda: time.sleep(5) or source.url())])
        runs = []
        for _ in range(options.times):
            runs.append(measure(source, rows, lambda: create(connection, "timed").url))
            connection.execute("DROP FORK timed")
        show(f"`CREATE FORK`, {kind}", runs)

        def from_template():
            connection.execute("CREATE DATABASE copy TEMPLATE nodedb")
            return source.url("copy")

        if kind == "xfs":
            show(f"`TEMPLATE`, {kind}", [measure(source, rows, from_template)])


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True, type=os.path.abspath)
    parser.add_argument("--megabytes", type=int, default=2048)
    parser.add_argument("--update-seconds", type=float, default=600)
    parser.add_argument("--memory", default="1GB", help="of the source")
    parser.add_argument("--times", type=int, default=5, help="forks on each file system")
    parser.add_argument("--kinds", nargs="+", default=["xfs", "ext4"], help="of file systems")
    parser.add_argument("--encrypted", action="store_true")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    print(f"| {options.megabytes} MB | median seconds | most seconds | longest commit, ms |\n|---|---|---|---|")
    for kind in options.kinds:
        run(options, kind)


if __name__ == "__main__":
    main()
