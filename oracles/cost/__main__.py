"""The command line. Run it in the parent directory: python -m cost --ndb BINARY"""

import argparse
import contextlib
import dataclasses
import itertools
import math
import os
import random
import re
import sys
import time
from collections import Counter
from pathlib import Path

import cost
from testbed.server import Postgres, Server

from .draw import KINDS, statements
from .schema import Schema
from .sides import Failed, Ours, Reference

SHARDS = 4
# A statement above the first bound is flagged. Above the second it is a cliff.
FACTOR, ROWS_PER_SHARD = 4, 50
CLIFF_FACTOR, CLIFF_ROWS_PER_SHARD = 20, 1000
# The kind of a statement that is a cliff only under the row policies.
POLICY = "row policy"
KNOWN = Path(__file__).parents[2] / "docs/reference/cost.md"
POSTGRES_SETTINGS = ["fsync=off", "jit=off", "autovacuum=off", "max_parallel_workers_per_gather=0"]


def parse_arguments():
    parser = argparse.ArgumentParser(
        prog="python -m cost", description=cost.__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--ndb", required=True, type=os.path.abspath, help="the binary")
    parser.add_argument("--seed", type=int, default=int(time.time()), help="default: a new one")
    parser.add_argument("--statement-seed", type=int, help="draw other statements over the schemas of --seed")
    parser.add_argument("--rows", type=int, default=100_000, help="in each table")
    parser.add_argument("--schemas", type=int, default=3)
    parser.add_argument("--statements", type=int, default=5000, help="over all schemas")
    parser.add_argument("--seconds", type=float, default=math.inf, help="a limit for all statements, without loading")
    parser.add_argument("--timeout", type=int, default=120, help="flag a statement that takes more seconds")
    parser.add_argument("--kind", action="append", choices=KINDS, metavar="KIND", help="only this kind; repeatable")
    parser.add_argument("--data", type=Path, help="keep the data directories in this folder, and use them again")
    parser.add_argument("--set", action="append", default=[], metavar="NAME=VALUE", help="a setting of NodeDB")
    parser.add_argument("--share-max", type=float, default=100, help="the percentage of statements that may be flagged")
    parser.add_argument("--any-kind", action="store_true", help="only print the cliffs of kinds that are not listed")
    parser.add_argument("--verbose", action="store_true", help="also print the schemas and all counts")
    return parser.parse_args()


@contextlib.contextmanager
def loaded(options, number, schema):
    """Starts both servers with the rows of a schema."""
    folder = options.data and options.data / f"{options.seed}-{number}-{options.rows}"
    if folder:
        folder.mkdir(parents=True, exist_ok=True)
    with (
        Server(options.ndb, folder and folder / "nodedb", 2, ["--shards", str(SHARDS)]) as server,
        Postgres(folder and folder / "postgres", POSTGRES_SETTINGS, ["--locale=C", "-EUTF8", "--no-sync"]) as postgres,
    ):
        ours, reference = Ours(server), Reference(postgres)
        reference.load(schema)
        ours.load(schema)
        for setting in [f"statement_timeout={options.timeout}s", *options.set]:
            ours.run("SELECT set_config($1, $2, false)", setting.split("=", 1))
        yield ours, reference


class Run:
    def __init__(self, options):
        self.options, self.known = options, set(re.findall(r"^\| `(.+?)` \|", KNOWN.read_text(), re.M))
        self.compared, self.flagged, self.cliffs = Counter(), Counter(), Counter()
        # For each flagged kind, the rows of both servers in the statement that is furthest above its bound.
        self.worst = {}
        self.wrong = self.left_out = 0

    def schema(self, number):
        options = self.options
        schema = Schema(options.seed, number, options.rows)
        print(f"seed {options.seed}, schema {number}, {options.rows} rows in each table")
        if options.verbose:
            print(*schema.before, *schema.after, "", sep=";\n")
        rng = random.Random(f"statements {options.statement_seed or options.seed} {number}")
        goal = options.statements * (number + 1) // options.schemas
        with loaded(options, number, schema) as (ours, reference):
            end = time.monotonic() + options.seconds / options.schemas
            # A kind may be left out every time.
            for statement in itertools.islice(statements(rng, schema, options.kind or KINDS), 10 * goal):
                if self.compared.total() >= goal or time.monotonic() > end:
                    break
                self.compare(statement, ours, reference)

    def compare(self, statement, ours, reference):
        try:
            theirs = reference.examined(statement)
        except Failed as failure:
            # A policy may refuse a new row. Any other error is a fault of the template.
            if failure.sqlstate != "42501":
                raise SystemExit(f"PostgreSQL refuses {statement}\n{failure}") from None
            theirs = math.inf
        if theirs > self.options.rows / FACTOR:
            self.left_out += 1
            return
        kind, allowed = statement.kind, FACTOR * theirs + ROWS_PER_SHARD * SHARDS
        examined = self.examined(statement, ours, reference)
        cliff = CLIFF_FACTOR * theirs + CLIFF_ROWS_PER_SHARD * SHARDS
        if examined > cliff and statement.tenant:
            unrestricted = dataclasses.replace(statement, tenant=None)
            kind = POLICY if self.examined(unrestricted, ours, reference) <= cliff else kind
        self.compared[kind] += 1
        self.cliffs[kind] += examined > cliff
        if examined > allowed:
            self.flagged[kind] += 1
            self.worst[kind] = max(self.worst.get(kind, ()), (examined / allowed, examined, theirs))
        if examined > allowed or self.options.verbose:
            print(f"{'FLAGGED' if examined > allowed else 'ok'} {kind}: {examined} rows against {theirs}: {statement}")

    def examined(self, statement, ours, reference):
        """Compares the answers, and returns the rows that NodeDB has examined."""
        try:
            answer, examined = ours.measure(statement)
        except Failed as failure:
            if failure.sqlstate == "57014":
                return math.inf
            answer, examined = f"{failure.sqlstate} {failure}", 0
        if answer != (expected := reference.answer(statement)):
            self.wrong += 1
            print(f"WRONG {statement.kind}: {statement}\n  NodeDB: {answer!s:.400}\n  PostgreSQL: {expected!s:.400}")
        return examined

    def report(self):
        """Prints the flagged kinds, and returns the number of failures."""
        for kind, count in self.flagged.most_common():
            _, examined, theirs = self.worst[kind]
            listed = "" if kind in self.known else " (not listed)"
            cliffs = f"; {self.cliffs[kind]} cliffs{listed}" if self.cliffs[kind] else ""
            print(f"{count:5} of {self.compared[kind]:<5} {kind}, at worst {examined} rows against {theirs}{cliffs}")
        if unseen := sorted(self.known - set(+self.cliffs)):
            print(f"listed, but without a cliff in this run: {', '.join(unseen)}")
        total, flagged = self.compared.total(), self.flagged.total()
        share = 100 * flagged / max(1, total)
        print(f"{flagged} of {total} flagged ({share:.1f} %), {self.wrong} wrong, {self.left_out} left out")
        unlisted = sum(count for kind, count in self.cliffs.items() if kind not in self.known)
        failed = self.wrong + (flagged if share > self.options.share_max else 0 if self.options.any_kind else unlisted)
        print(f"cost: {total - failed} passed {failed} failed")
        return failed


def main():
    sys.stdout.reconfigure(line_buffering=True)
    run = Run(parse_arguments())
    for number in range(run.options.schemas):
        run.schema(number)
    sys.exit(1 if run.report() else 0)


if __name__ == "__main__":
    main()
