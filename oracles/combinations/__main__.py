"""The command line. Run it in the parent directory: python -m combinations --ndb BINARY --ref ADDRESS"""

import argparse
import contextlib
import os
import shlex
import signal
import sys
import tempfile
import time
from collections import Counter

import combinations

from . import cold, end_users
from .checks import Check
from .connection import Difference
from .node import ConnectedCluster, ConnectedServer, ConnectedSplit
from .reference import reference_database
from .rounds import Round, cores_of


def parse_arguments():
    parser = argparse.ArgumentParser(
        prog="python -m combinations",
        description=combinations.__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--ndb", required=True, type=os.path.abspath, help="the binary")
    parser.add_argument(
        "--ref", required=True, help="a superuser's connection string for PostgreSQL 15, locale C.UTF-8"
    )
    parser.add_argument("--seed", type=int, default=int(time.time()), help="default: a new one")
    parser.add_argument("--first", type=int, default=0, help="the number of the first round")
    parser.add_argument("--rounds", type=int, default=100)
    parser.add_argument("--seconds", type=float, default=float("inf"), help="start no round after this time")
    parser.add_argument("--statements", type=int, default=40, help="random statements in a round")
    parser.add_argument("--failures", type=int, default=5, help="stop after this many failed rounds")
    parser.add_argument(
        "--cluster", action="store_true", help="ask through a follower of three nodes, and kill their leader"
    )
    parser.add_argument("--split", action="store_true", help="move the database to a new Raft group in each round")
    parser.add_argument(
        "--low-thresholds", action="store_true", help="make a debug build take its paths for large data with a few rows"
    )
    parser.add_argument(
        "--end-users",
        type=int,
        metavar="STEPS",
        help="end each round with these steps of end users, and no other check",
    )
    parser.add_argument("--verbose", action="store_true", help="also count each kind of statement and each refusal")
    return parser.parse_args()


def report(arguments, number, round_, difference):
    replay = [
        sys.executable,
        "-m",
        "combinations",
        "--ndb",
        arguments.ndb,
        "--ref",
        arguments.ref,
        "--seed",
        arguments.seed,
        "--statements",
        arguments.statements,
        "--first",
        number,
        "--rounds",
        1,
        *["--cluster"][: arguments.cluster],
        *["--split"][: arguments.split],
        *["--low-thresholds"][: arguments.low_thresholds],
        *(["--end-users", arguments.end_users] if arguments.end_users else []),
    ]
    print(f"\nround {number} of seed {arguments.seed}:\n    " + "\n    ".join(round_.history))
    print(f"difference in round {number}: {difference}")
    print(f"replay: cd {shlex.quote(os.getcwd())} && {shlex.join(map(str, replay))}", flush=True)


def main():
    arguments, started = parse_arguments(), time.monotonic()
    if arguments.low_thresholds:
        os.environ["NODEDB_TEST_THRESHOLDS"] = "low"
    # The servers and the reference database go with this process.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    done, failed, refusals, moves = Counter(), Counter(), Counter(), Counter()
    passed = failures = firings = 0
    with (
        tempfile.TemporaryDirectory(prefix="combinations-") as folder,
        reference_database(arguments.ref) as reference,
        contextlib.ExitStack() as servers,
    ):
        node = None
        for number in range(arguments.first, arguments.first + arguments.rounds):
            if not node:
                kind = ConnectedSplit if arguments.split else ConnectedCluster if arguments.cluster else ConnectedServer
                node = servers.enter_context(kind(arguments.ndb, f"{folder}/node-{number}", cores_of(number)))
                node.plant_secrets()
                cold.create_tablespace(node)
            round_ = Round(node, reference, arguments.seed, number)
            try:
                if arguments.end_users:
                    round_.end_user_steps = arguments.end_users
                    round_.run(arguments.statements, [Check(cold.move_all_back), Check(end_users.check)])
                else:
                    round_.run(arguments.statements)
                if arguments.cluster:
                    node.check_replicas()
                passed += 1
            except Difference as difference:
                failures += 1
                report(arguments, number, round_, difference)
                # The next round must not inherit the damage.
                reference.end("ROLLBACK")
                node = None
            if not node or arguments.split:
                servers.close()
                node = None
            done, failed, refusals = done + round_.done, failed + round_.failed, refusals + round_.refusals
            firings, moves = firings + round_.firings, moves + round_.moves
            if failures == arguments.failures or time.monotonic() - started > arguments.seconds:
                break
    if arguments.verbose:
        for kind in sorted(done + failed):
            print(f"{done[kind]:6} done {failed[kind]:6} failed  {kind}")
        for message, count in refusals.most_common():
            print(f"{count:6} refused  {message}")
        for outcome, count in sorted(moves.items()):
            print(f"{count:6} moves {outcome}")
    print(
        f"seed {arguments.seed}: {done.total()} statements done, {failed.total()} failed or refused, "
        f"{firings} logged firings, in {time.monotonic() - started:.0f} s"
    )
    print(f"combinations: {passed} passed {failures} failed")
    return failures > 0


sys.exit(main())
