"""Runs the trials of cold partitions and Iceberg tables. `--short` is the form for CI."""

import argparse
import contextlib
import os
import random
import sys
import time
import traceback

from . import catalog, damage, engines, groups, growth, moves, refreshes, restores, sql_files, types, waits
from .trial import Lake, LazyStore

# Each trial, and how often it runs in the short and in the long form. A trial gets a `Lake`, and may return a note.
# One that needs Trino or Spark runs in neither form, but only when `--only` names it.
TRIALS = [
    (types.types, 1, 1),
    (types.trino_types, 0, 0),
    (types.large_values, 0, 1),
    (sql_files.sql_files, 1, 1),
    (moves.beside_writers, 1, 1),
    (moves.beside_snapshots, 1, 1),
    (moves.beside_drop, 1, 1),
    (moves.hidden_bounds, 1, 1),
    (damage.damage, 1, 1),
    (waits.latency, 0, 1),
    (waits.starvation, 1, 1),
    (catalog.rights, 1, 1),
    (catalog.evolution, 1, 1),
    (catalog.table_kinds, 1, 1),
    (catalog.races, 1, 1),
    (engines.libraries, 1, 1),
    (engines.trino, 0, 0),
    (engines.spark, 0, 0),
    (groups.report, 0, 1),
    (groups.trino_report, 0, 0),
    (refreshes.refreshes, 1, 1),
    (refreshes.leader_kills, 0, 1),
    (refreshes.planted_faults, 0, 3),
    (growth.growth, 0, 1),
    (growth.aggregate, 1, 0),
    (growth.year, 1, 1),
    (growth.outage, 0, 1),
    (restores.keep, 1, 1),
    (restores.planted_deletion, 0, 0),
    (restores.wrong_clock, 0, 1),
    (restores.listing, 1, 1),
    (restores.snapshots, 1, 1),
    (restores.cursors, 1, 1),
    (restores.unfinished, 1, 2),
    (restores.restores, 1, 2),
    (restores.copies, 1, 2),
    (restores.failover, 0, 2),
]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ndb", required=True, type=os.path.abspath)
    parser.add_argument("--weed", default="weed", help="the program of SeaweedFS")
    parser.add_argument("--data", default=os.environ.get("NODEDB_TEST_DATA"), help="the folder of test data")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    parser.add_argument("--short", action="store_true")
    parser.add_argument("--only", nargs="+", choices=[trial.__name__ for trial, _, _ in TRIALS])
    parser.add_argument("--times", type=int, help="runs each trial so often")
    parser.add_argument("--scale", type=float, default=0.1, help="of TPC-H for Trino and Spark")
    parser.add_argument(
        "--gigabytes", type=float, default=2, help="local bytes that the trials growth and aggregate load at least"
    )
    options, results = parser.parse_args(), []
    print(f"seed {options.seed}", flush=True)
    with contextlib.ExitStack() as outer:
        store = LazyStore(options.weed, outer)
        for run, short, long in TRIALS:
            times = short if options.short else long
            if options.only:
                times = max(times, 1) * (run.__name__ in options.only)
            for number in range(times and (options.times or times)):
                started = time.monotonic()
                with contextlib.ExitStack() as stack:
                    lake = Lake(options, store, stack, run.__name__, number)
                    try:
                        note = run(lake) or "ok"
                        lake.check_logs()
                        results.append(True)
                    except (Exception, SystemExit):
                        note = f"FAILED\n{traceback.format_exc()}" + "".join(s.tail(1500) for s in lake.servers[:3])
                        results.append(False)
                print(f"{lake.name}, {time.monotonic() - started:.0f} s: {note}", flush=True)
    print(f"lake: {results.count(True)} passed {results.count(False)} failed")
    return not all(results)


sys.exit(main())
