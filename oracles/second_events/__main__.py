"""The command line. Run it in the parent directory: python -m second_events --ndb BINARY [SCENARIO…]"""

import argparse
import collections
import itertools
import os
import sys
import time
from concurrent.futures import ProcessPoolExecutor

import second_events
from testbed.server import NotReady

from . import clocks, replicated, single
from .trial import FAKETIME, Finding, Refused, Trial

# Each scenario with its share of the trials.
SCENARIOS = {
    "kill": (single.after_a_kill, 14),
    "backup": (single.before_a_backup, 10),
    "restore": (single.before_a_restore, 7),
    "cold": (single.to_a_cold_file, 3),
    "copy": (single.older_directory, 2),
    "clock": (single.after_a_wrong_clock, 2),
    "clock-ahead": (clocks.nothing_ages, 1),
    "clock-step": (clocks.step_before_the_end, 1),
    "cluster-kill": (replicated.after_a_kill, 7),
    "snapshot": (replicated.before_a_snapshot, 3),
    "cluster-copy": (replicated.older_directory, 1),
    "majority": (replicated.lost_majority, 1),
    "cluster-clock": (replicated.leader_with_a_wrong_clock, 1),
    "link": (replicated.bad_link, 2),
}


def run(ndb, scenario, seed, number):
    """Returns what a trial has tried, how it has ended, and the report of its finding."""
    with Trial(ndb, scenario, seed, number) as trial:
        try:
            SCENARIOS[scenario][0](trial)
        except (Finding, Refused, NotReady) as finding:
            replay = f"replay: {scenario} --seed {seed} --first {number} --trials 1"
            return trial.event, "findings", "\n    ".join([f"FINDING {trial.event}: {finding}", *trial.steps, replay])
        return trial.event, "errors" if trial.errors else "whole", None


def schedule(scenarios, first):
    """Yields each scenario with its next number, as often as its share says. The first round has each one."""
    numbers = {name: itertools.count(first) for name in scenarios}
    turns = sorted((turn / SCENARIOS[name][1], name) for name in scenarios for turn in range(SCENARIOS[name][1]))
    for _, name in itertools.cycle(turns):
        yield name, next(numbers[name])


def main():
    parser = argparse.ArgumentParser(prog="python -m second_events", description=second_events.__doc__)
    parser.add_argument("scenarios", nargs="*", default=list(SCENARIOS), metavar="SCENARIO", help=", ".join(SCENARIOS))
    parser.add_argument("--ndb", required=True, type=os.path.abspath, help="the binary")
    parser.add_argument("--seed", type=int, default=int(time.time()), help="default: a new one")
    parser.add_argument("--first", type=int, default=0, help="the number of each scenario's first trial")
    parser.add_argument("--trials", type=int, default=500)
    parser.add_argument("--jobs", type=int, default=3, help="trials at a time; those of a cluster mostly wait")
    parser.add_argument("--events", action="store_true", help="count the results of each event and kind of file")
    options = parser.parse_args()
    if not FAKETIME and any("clock" in name for name in options.scenarios):
        parser.error("the wrong clocks need libfaketime")
    counts = collections.defaultdict(collections.Counter)
    trials = list(itertools.islice(schedule(options.scenarios, options.first), options.trials))
    with ProcessPoolExecutor(options.jobs) as pool:
        running = [(name, pool.submit(run, options.ndb, name, options.seed, number)) for name, number in trials]
        for name, future in running:
            event, result, report = future.result()
            counts[f"{name}: {event}" if options.events else name][result] += 1
            if report:
                print(report, flush=True)
    for name, results in sorted(counts.items()):
        print(f"{name}: {', '.join(f'{count} {result}' for result, count in sorted(results.items()))}")
    failed = sum(results["findings"] for results in counts.values())
    print(f"second_events: {len(trials) - failed} passed {failed} failed")
    return failed > 0


if __name__ == "__main__":
    sys.exit(main())
