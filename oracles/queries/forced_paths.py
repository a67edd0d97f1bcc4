#!/usr/bin/env python3
"""Runs the random-query oracles with the small executor forced on, and again with it forced off.

The server has four cores, so reads by a unique column go through the index's entries. The oracles cover
transactions, SERIALIZABLE, row policies, `shard_by`, and tables with and without indexes.

    python3 oracles/forced_paths.py --ndb target/release/ndb --seed 7
"""

import argparse
import pathlib
import subprocess
import sys

from server import Postgres, Server

IN_BOTH_MODES = [
    "pgdiff.py --queries 1500 --nesting 3",
    "pgdiff.py --queries 1500 --nesting 3 --index",
    "pgdiff.py --queries 500 --writes",
    "lookups.py --queries 600",
    "lookups.py --queries 600 --sharded",
    "excluded_rows.py --index",
    "policies.py --queries 400 --cores 4",
    "graph_patterns.py --patterns 600",
    "graph_patterns.py --patterns 600 --sharded",
]
# These compare the paths with one another by themselves.
ONCE = [
    "keys.py --share 0.3",
    "shared_plans.py",
    "access_paths.py",
    "access_paths.py --low-thresholds",
    "sharding.py",
    "small_patterns.py",
]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--seed", default="1")
    options = parser.parse_args()
    runs = [f"{run} --small-executor {mode}" for run in IN_BOTH_MODES for mode in ("on", "off")] + ONCE
    failed = 0
    with Server(options.ndb, cores=4) as server, Postgres(initdb_options=["--locale=C.UTF-8"]) as postgres:
        binary, reference = ["--ndb", options.ndb], ["--ref", postgres.url()]
        with_own_server = ["access_paths.py", "sharding.py", "graph_patterns.py", "small_patterns.py"]
        targets = {"policies.py": binary} | dict.fromkeys(with_own_server, binary + reference)
        for run in runs:
            print(f"== {run}", flush=True)
            program, *arguments = run.split()
            arguments += ["--seed", options.seed, *targets.get(program, ["--dut", server.url(), *reference])]
            failed += subprocess.call([sys.executable, pathlib.Path(__file__).with_name(program), *arguments]) != 0
    print(f"forced paths: {len(runs) - failed} passed {failed} failed")
    return failed > 0


if __name__ == "__main__":
    sys.exit(main())
