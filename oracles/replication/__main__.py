"""Runs the trials of logical replication. `--short` is the form for CI."""

import argparse
import contextlib
import os
import random
import sys
import time
import traceback

from . import cases, chain, debezium, decoders, followed, moves, rights, slots
from .trial import Trial

# Each trial, and how often it runs in the short and in the long form. A trial gets a `Trial`, and may return a note.
# One that needs Java or a model runs in neither form, but only when `--only` names it.
TRIALS = [
    (chain.chain, 2, 4),
    (chain.kills, 1, 2),
    (chain.failovers, 1, 2),
    (chain.planted_confirmation, 1, 2),
    (cases.cases, 1, 2),
    (cases.altered_before_copy, 1, 2),
    (followed.searches, 1, 2),
    (followed.stops, 1, 2),
    (moves.unprepared_source, 1, 2),
    (moves.careful_finish, 1, 2),
    (moves.applications, 2, 2),
    (moves.tutorial, 0, 0),
    (decoders.decoders, 1, 2),
    (debezium.debezium, 0, 0),
    (slots.stalled_slot, 1, 0),
    (slots.lost_slot, 1, 1),
    (slots.idle_subscription, 1, 2),
    (slots.restored_copy, 1, 2),
    (rights.slot_rights, 1, 1),
    (rights.revoked_reader, 1, 1),
    (rights.subscription_rights, 1, 2),
    (rights.other_tables, 1, 1),
]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ndb", required=True, type=os.path.abspath)
    parser.add_argument("--newer", type=os.path.abspath, help="the folder with the programs of PostgreSQL 18")
    parser.add_argument("--debezium", type=os.path.abspath, help="the folder with the jars of Debezium")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    parser.add_argument("--short", action="store_true")
    parser.add_argument("--only", nargs="+", choices=[trial.__name__ for trial, _, _ in TRIALS])
    parser.add_argument("--numbers", type=int, nargs="+", help="runs each trial with these numbers")
    parser.add_argument("--stand-in", action="store_true", help="puts PostgreSQL in NodeDB's place, to check a trial")
    options, results = parser.parse_args(), []
    print(f"seed {options.seed}", flush=True)
    for run, short, long in TRIALS:
        times = short if options.short else long
        if options.only:
            times = max(times, 1) * (run.__name__ in options.only)
        for number in times and options.numbers or range(times):
            started = time.monotonic()
            with contextlib.ExitStack() as stack:
                trial = Trial(options, stack, run.__name__, number)
                try:
                    note = run(trial) or "ok"
                    trial.check_logs()
                    results.append(True)
                except (Exception, SystemExit):
                    logs = "".join(f"---- {server.log}\n{server.tail(1500)}" for server in trial.servers)
                    note = f"FAILED\n{traceback.format_exc()}{logs}"
                    results.append(False)
            print(f"{trial.name}, {time.monotonic() - started:.0f} s: {note}", flush=True)
    print(f"replication: {results.count(True)} passed {results.count(False)} failed")
    return not all(results)


sys.exit(main())
