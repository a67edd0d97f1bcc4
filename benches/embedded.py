#!/usr/bin/env python3
"""Reads by key from Python: an embedded node and the module sqlite3 in turn. The figures are medians of the rounds.

cargo build --release -p nodedb-ffi --features library
NODEDB_LIBRARY=target/release/libnodedb.so python3 benches/embedded.py [--rows 10000] [--reads 5000] [--rounds 5]
"""

import argparse
import random
import sqlite3
import statistics
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "bindings/python"))
import nodedb


def microseconds(read, keys):
    """The elapsed time of a read, and the processor time of all threads."""
    start, cpu = time.perf_counter(), time.process_time()
    for key in keys:
        read(key)
    return [seconds / len(keys) * 1e6 for seconds in (time.perf_counter() - start, time.process_time() - cpu)]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    for name, default in [("rows", 10000), ("reads", 5000), ("rounds", 5)]:
        parser.add_argument(f"--{name}", type=int, default=default)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, nodedb.connect(f"{folder}/data", autocommit=True) as own:
        peer = sqlite3.connect(f"{folder}/peer.db", isolation_level=None)
        peer.execute("PRAGMA journal_mode = WAL")
        for db in [own, peer]:
            db.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, body TEXT)")
            db.execute(
                f"WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {options.rows}) "
                "INSERT INTO t SELECT i, 'row number ' || i FROM n"
            )
        readers = {
            "SQLite": lambda key: peer.execute("SELECT body FROM t WHERE id = ?", (key,)).fetchone()[0],
            "NodeDB": lambda key: own.execute("SELECT body FROM t WHERE id = %s", (key,)).fetchone()[0],
        }
        times = {name: [] for name in readers}
        for _ in range(options.rounds):
            keys = [random.randint(1, options.rows) for _ in range(options.reads)]
            for name, read in readers.items():
                times[name].append(microseconds(read, keys))
        peer.close()
    for name, rounds in times.items():
        elapsed, cpu = map(statistics.median, zip(*rounds))
        print(f"{name}: {elapsed:.1f} µs for a read, {cpu:.1f} µs of processor time")


if __name__ == "__main__":
    main()
