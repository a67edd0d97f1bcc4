"""Runs the random-query oracles with the small executor forced on, and again with it forced off.

The server has four cores, so reads by a unique column go through the index's entries. The oracles cover
transactions, SERIALIZABLE, row policies, `shard_by`, and tables with and without indexes.

    python -m queries.forced_paths --ndb ../target/release/ndb --seed 7
"""

import argparse
import subprocess
import sys

from testbed.server import Postgres, Server

IN_BOTH_MODES = [
    "queries.pgdiff --queries 1500 --nesting 3",
    "queries.pgdiff --queries 1500 --nesting 3 --index",
    "queries.pgdiff --queries 500 --writes",
    "queries.lookups --queries 600",
    "queries.lookups --queries 600 --sharded",
    "queries.excluded_rows --index",
    "security.policies --queries 400 --cores 4",
    "graphs.graph_patterns --patterns 600",
    "graphs.graph_patterns --patterns 600 --sharded",
]
# These compare the paths with one another by themselves.
ONCE = [
    "queries.keys --share 0.3",
    "queries.shared_plans",
    "queries.access_paths",
    "queries.access_paths --low-thresholds",
    "queries.sharding",
    "graphs.small_patterns",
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
        with_own_server = ["queries.access_paths", "queries.sharding", "graphs.graph_patterns", "graphs.small_patterns"]
        targets = {"security.policies": binary} | dict.fromkeys(with_own_server, binary + reference)
        for run in runs:
            print(f"== {run}", flush=True)
            program, *arguments = run.split()
            arguments += ["--seed", options.seed, *targets.get(program, ["--dut", server.url(), *reference])]
            failed += subprocess.call([sys.executable, "-m", program, *arguments]) != 0
        # Small tables then reach hash joins, shared requests and shares of pages. Only a debug build lowers thresholds.
        with Server(options.ndb, cores=4, environment={"NODEDB_TEST_THRESHOLDS": "low"}) as low:
            runs.append("queries.lookups --queries 600")
            print(f"== {runs[-1]}, with low thresholds", flush=True)
            arguments = [*runs[-1].split(), "--seed", options.seed, "--dut", low.url(), *reference]
            failed += subprocess.call([sys.executable, "-m", *arguments]) != 0
    print(f"forced paths: {len(runs) - failed} passed {failed} failed")
    return failed > 0


if __name__ == "__main__":
    sys.exit(main())
