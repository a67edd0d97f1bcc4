"""Faults on a cluster of real processes, while clients work. Run it from `oracles/`.

    python -m cluster --ndb PATH [--faults 200] [--nodes 3] [--seed N]
    python -m cluster --ndb PATH --short
    python -m cluster --ndb PATH --planted
    python -m cluster --ndb PATH MEASURE ...

Nothing that was acknowledged may be lost, no anomaly may appear that the isolation level forbids, the replicas must be
equal, and no node may panic or exit unasked. Partitions and disk faults need root, and wrong clocks need libfaketime.
Faults that cannot be made are left out and named. A seed repeats the faults and the statements, but not their timing.

The last line says "cluster: N passed N failed". After a failure the exit status is 1, and a folder is kept with the
nodes' logs, their data, and `faults.log`.
"""

import argparse
import logging
import os
import random
import shutil
import signal
import sys
import tempfile
import traceback

from . import rounds
from .faults import FAULTS
from .measures import MEASURES
from .nodes import Cluster, Stuck

# The defects that a debug build has when NODEDB_TEST_FAULT names them, each with the fault that brings it out.
PLANTED = {
    "answer_before_quorum": "isolate_leader",
    "no_lease_check": "isolate_leader",
    "ignore_numbers": "late_write",
    "release_decisions_early": "stalled_core",
}


def one_of(table):
    def parse(text):
        if text not in table:
            raise argparse.ArgumentTypeError(f"{text} is not one of: {', '.join(table)}")
        return text

    return parse


def parse_options():
    epilog = f"faults: {', '.join(FAULTS)}\n\nmeasures:\n" + "\n".join(
        f"  {n:10} {m.__doc__}" for n, m in MEASURES.items()
    )
    parser = argparse.ArgumentParser(
        "cluster", description=__doc__, epilog=epilog, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "measures", nargs="*", type=one_of(MEASURES), metavar="MEASURE", help="run these instead of faults"
    )
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 30))
    parser.add_argument("--nodes", type=int, default=3, choices=[3, 5])
    parser.add_argument("--faults", type=int, default=200)
    parser.add_argument("--round", type=int, default=20, help="faults between two checks")
    parser.add_argument("--short", action="store_true", help="five faults, for CI")
    parser.add_argument(
        "--planted", nargs="*", type=one_of(PLANTED), help="show that the checks notice these defects, or all"
    )
    parser.add_argument("--only", nargs="+", type=one_of(FAULTS), default=[], metavar="FAULT")
    parser.add_argument("--skip", nargs="+", type=one_of(FAULTS), default=[], metavar="FAULT")
    parser.add_argument(
        "--pace", type=float, default=1, help="multiplies the clients' rates; try 2 to 5 with a release build"
    )
    parser.add_argument("--plain", action="store_true", help="use no namespaces and no mounts")
    parser.add_argument("--verbose", action="store_true", help="print each fault")
    parser.add_argument("--keep", action="store_true", help="keep the logs of a run without a failure too")
    group = parser.add_argument_group("measures")
    group.add_argument("--trials", type=int, default=20)
    group.add_argument("--seconds", type=float, help="of saturation (600) or of idleness (30)")
    group.add_argument("--rows", type=int, default=1_000_000, help="of the COPY")
    group.add_argument("--megabytes", type=int, default=1000, help="of data before a node joins")
    group.add_argument("--memory", type=int, default=2048, help="of each node, in MB")
    return parser.parse_args()


def on_new_cluster(options, work, settings, is_plain):
    """Runs a generator that yields for each check that has passed. Returns the numbers of passed and failed ones."""
    folder, passed = tempfile.mkdtemp(prefix="ndb-cluster-"), 0
    cluster = Cluster(options.ndb, folder, options.nodes, settings, is_plain)
    cluster.is_verbose = options.verbose
    try:
        for _ in work(cluster, options):
            passed += 1
        cluster.watch()
    except Stuck as error:
        cluster.problem(str(error))
    except (Exception, KeyboardInterrupt):
        cluster.problem(traceback.format_exc())
    finally:
        # Clients that still run get errors from here on.
        problems = cluster.problems[:]
        cluster.close()
        for problem in problems[:12]:
            print(f"\n{problem[:3000]}")
        if problems or options.keep:
            print(f"\nseed {options.seed}: the logs are in {folder}")
        else:
            shutil.rmtree(folder)
    return passed, len(problems)


def notices(options, defect):
    """Counts as passed if the checks find a problem."""
    print(f"planted: {defect}", flush=True)
    os.environ["NODEDB_TEST_FAULT"] = defect
    options.only, options.round = [PLANTED[defect]], 4
    _, problems = on_new_cluster(options, rounds.run, lambda: ["--cores", "4", "--memory", "1GB"], False)
    return (1, 0) if problems else (0, 1)


def main():
    options = parse_options()
    # It reports each rollback that a fault interrupts.
    logging.getLogger("psycopg").setLevel(logging.ERROR)
    # A frozen disk must be thawed, also when the program is told to end.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    if options.measures:
        settings = lambda: ["--memory", f"{options.memory}MB"]
        results = [on_new_cluster(options, MEASURES[name], settings, True) for name in options.measures]
    elif options.planted is not None:
        results = [notices(options, defect) for defect in options.planted or PLANTED]
    else:
        print(f"seed {options.seed}", flush=True)
        rng = random.Random(options.seed)
        results = [on_new_cluster(options, rounds.run, lambda: rounds.settings(rng), options.plain)]
    passed, failed = map(sum, zip(*results))
    print(f"cluster: {passed} passed {failed} failed")
    sys.exit(failed > 0)


if __name__ == "__main__":
    main()
