"""Checks Prometheus's remote write and remote read. Needs `prometheus` and `openssl`.

    python -m remote_storage --ndb ../target/debug/ndb [--cores 1 2 4] [--seed N] [--only NAME ...]

A server with 4 cores runs with low thresholds, so that small requests take several statements.
"""

import argparse
import os
import random
import sys
import time
import traceback

import psycopg

from testbed.server import Server

from .cases import CHECKS, cost
from .dashboard import dashboard
from .model import model
from .wire import Client


def runner(server):
    """Returns a function that runs SQL as the superuser, and returns its rows."""

    def sql(text):
        with psycopg.connect(server.url(), autocommit=True) as connection:
            cursor = connection.execute(text)
            return cursor.description is not None and cursor.fetchall()

    return sql


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True, type=os.path.abspath)
    parser.add_argument("--cores", nargs="+", type=int, default=[2])
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    parser.add_argument("--reads", type=int, default=300, help="the random reads for each number of cores")
    parser.add_argument("--scrapes", type=int, default=3, help="the samples of each series in the check `cost`")
    parser.add_argument("--only", nargs="+", metavar="NAME", help="run only these checks")
    options, outcomes = parser.parse_args(), []
    is_chosen = lambda check: not options.only or check.__name__ in options.only
    print(f"seed {options.seed}")

    def run(check, *arguments):
        if not is_chosen(check):
            return
        begun = time.monotonic()
        try:
            check(*arguments)
            outcomes.append(True)
        except Exception:
            traceback.print_exc()
            outcomes.append(False)
        print(f"{'ok' if outcomes[-1] else 'FAILED'} {check.__name__} ({time.monotonic() - begun:.1f} s)", flush=True)

    for cores in options.cores if any(map(is_chosen, [*CHECKS, model])) else []:
        print(f"cores: {cores}")
        environment = {"NODEDB_TEST_THRESHOLDS": "low"} if cores == 4 else {}
        with Server(options.ndb, cores=cores, environment=environment) as server:
            for check in CHECKS:
                run(check, server, runner(server), Client(server.http, f"schema={check.__name__}"))
            run(model, server, random.Random(f"{options.seed} {cores}"), options.reads)
    if is_chosen(cost):
        with Server(options.ndb, cores=2) as server:
            run(cost, server, runner(server), options.scrapes)
    run(dashboard, options.ndb)
    print(f"remote_storage: {outcomes.count(True)} passed {outcomes.count(False)} failed")
    return not all(outcomes)


sys.exit(main())
