"""Runs the trials against one SeaweedFS. `--short` is the form for CI; the long form loses 20 machines."""

import argparse
import contextlib
import os
import random
import sys
import time
import traceback

from . import archive, bases, continuity, crafted, files, special_tables
from .store import Store
from .trial import Trial

# Each trial, and how often it runs in the short and in the long form.
TRIALS = [
    (archive.lost_machine, 0, 15),
    (archive.lost_cluster, 1, 5),
    (archive.faulty_store, 1, 6),
    (archive.killed_at_requests, 0, 2),
    (archive.retention, 1, 2),
    (archive.former_node, 0, 1),
    (archive.outage, 0, 1),
    (archive.commit_rate, 0, 1),
    (archive.two_writers, 0, 1),
    (archive.commands, 1, 1),
    (bases.slow_base, 1, 2),
    (bases.failed_list, 1, 1),
    (bases.damaged_archives, 1, 1),
    (bases.damaged_index, 0, 1),
    (bases.full_disk, 0, 1),
    (continuity.new_cluster, 1, 1),
    (continuity.earlier_clock, 1, 1),
    (continuity.stepping_clock, 1, 1),
    (continuity.rolled_back_volume, 1, 1),
    (continuity.emptied_folder, 1, 1),
    (continuity.dropped_key, 1, 1),
    (continuity.outdated_copy, 1, 1),
    (special_tables.moving_partitions, 1, 2),
    (files.pruning, 1, 2),
    (files.statements, 1, 1),
    (files.other_writers, 1, 1),
    (files.large_file, 0, 1),
    (crafted.parquet_sizes, 1, 1),
    (crafted.large_list, 1, 1),
]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ndb", required=True, type=os.path.abspath)
    parser.add_argument("--weed", default="weed", help="the program of SeaweedFS")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    parser.add_argument("--short", action="store_true")
    parser.add_argument("--every", type=float, default=2, help="the archive's interval when a machine is lost, seconds")
    parser.add_argument("--only", nargs="+", choices=[trial.__name__ for trial, _, _ in TRIALS])
    parser.add_argument("--times", type=int, help="runs each trial so often")
    options, results = parser.parse_args(), []
    print(f"seed {options.seed}", flush=True)
    with Store(options.weed) as store:
        for run, short, long in TRIALS:
            is_chosen = not options.only or run.__name__ in options.only
            for number in range((options.times or (short if options.short else long)) * is_chosen):
                started = time.monotonic()
                with contextlib.ExitStack() as stack:
                    trial = Trial(options, store, stack, run.__name__, number)
                    try:
                        note = run(trial) or "ok"
                        trial.check_logs()
                        results.append(True)
                    except (Exception, SystemExit):
                        note = f"FAILED\n{traceback.format_exc()}" + "".join(s.tail(1500) for s in trial.servers[:3])
                        results.append(False)
                print(f"{trial.name}, {time.monotonic() - started:.0f} s: {note}", flush=True)
    print(f"buckets: {results.count(True)} passed {results.count(False)} failed")
    return not all(results)


sys.exit(main())
