"""Counts the allocations and the requests to cores of each prepared everyday statement, and compares them with counts.json.

Run it in benches/, with a debug build: python -m speed.counts --ndb ../target/debug/ndb
"""

import argparse
import os
import pathlib
import re
import sys
import tempfile
import time

import everyday
import wire

from . import bounds, figures
from .servers import SLOWDOWN, SeededServer, compile_preload

# Each category has enough products for its second page.
SHOP = {"customers": 1000, "products": 10_000}
# The rounds follow one that warms the caches. Background work only adds to a round, so the lowest counts are taken.
ROUNDS, EXECUTIONS = 3, 20
PAUSE_S = 0.03


class CountingServer(SeededServer):
    """NodeDB with slow clocks, so that timers and time budgets see no worse speed than in a release build."""

    def __init__(self, ndb, folder, library):
        self.file = folder / "allocations"
        self.file.write_bytes(bytes(8))
        environment = {"NODEDB_SPEED_SLOWDOWN": str(SLOWDOWN), "NODEDB_SPEED_ALLOCATIONS": str(self.file)}
        super().__init__(ndb, folder, library, environment)

    def allocations(self):
        """The count after the work that follows an answer."""
        time.sleep(PAUSE_S)
        while self.has_running_thread():
            time.sleep(PAUSE_S)
        return int.from_bytes(self.file.read_bytes(), sys.byteorder)

    def requests(self):
        counts = re.findall(r"^ndb_core_requests_total\S+ (\d+)", self.get("/metrics", 300), re.M)
        if not counts:
            raise SystemExit("the server has sent no metrics")
        return sum(map(int, counts))


def count(server, clients, script):
    """The counts of one execution, as the mean of a round."""
    run, rounds = clients.runner(script.statements, script.draw, is_prepared=True), []
    # Reads repeat their parameters. Writes need new keys.
    run(0, EXECUTIONS)
    requests = server.requests()
    for number in range(1, ROUNDS + 1):
        before = server.allocations(), requests
        run(0 if script.is_read else number, EXECUTIONS)
        # The metrics allocate, so they are read outside of the two counts of allocations.
        allocations, requests = server.allocations(), server.requests()
        rounds.append([allocations - before[0], requests - before[1]])
    allocations, requests = (min(column) / EXECUTIONS for column in zip(*rounds))
    return {"allocations": round(allocations), "requests": round(requests, 1)}


def count_all(ndb, folder):
    """Yields each statement with its counts. They always run together, because plans depend on the earlier writes."""
    library = compile_preload(folder, "allocations.c")
    with SeededServer(ndb, folder, library) as server:
        everyday.load(server.url(), **SHOP)
        server.stop()
    with CountingServer(ndb, folder, library) as server, wire.Clients(server.url(), 1) as clients:
        before = server.allocations()
        # A start forgets the planner's statistics.
        clients.connections[0].query("ANALYZE")
        if server.allocations() - before < 100:
            raise SystemExit(f"{ndb} has an allocator of its own; use a debug build without the feature jemalloc")
        for script in everyday.scripts(**SHOP):
            yield script, count(server, clients, script)


def main():
    parser = argparse.ArgumentParser("python -m speed.counts", description=__doc__)
    parser.add_argument("--ndb", required=True, type=os.path.abspath)
    parser.add_argument("--update", action="store_true", help="store the counts, unless one fails its bound")
    parser.add_argument("--strict", action="store_true", help="also fail on the bounds that the stored counts exceed")
    options = parser.parse_args()
    stored, counts, verdicts, above = figures.read(bounds.STORED), {}, {}, 0
    print(f"{'':22}" + "".join(f"{measure:>13}{'stored':>8}{'bound':>7}" for measure in bounds.LIMITS))
    with tempfile.TemporaryDirectory(prefix="ndb-counts-") as folder:
        for script, measured in count_all(options.ndb, pathlib.Path(folder)):
            name, most = script.name, bounds.bounds_of(script.name, script.is_read)
            old, counts[name] = stored.get(name), measured
            verdicts[name] = bounds.judge(old, measured, most, is_strict=options.strict, is_update=options.update)
            above += any(measured[measure] > bound for measure, bound in most.items())
            cells = (f"{measured[key]:13}{old[key] if old else '':>8}{most.get(key, ''):>7}" for key in bounds.LIMITS)
            print(f"{name:22}{''.join(cells)}", flush=True)
    for name, verdict in verdicts.items():
        for title, texts in ("FAILED", verdict.failures), ("note", verdict.notes):
            for text in texts:
                print(f"{title}: {name}: {text}")
    failed = sum(bool(verdict.failures) for verdict in verdicts.values())
    if options.update and not failed:
        figures.write(bounds.STORED, counts)
    print(f"{above} statements are above their bounds\ncounts: {len(verdicts) - failed} passed {failed} failed")
    return failed > 0


if __name__ == "__main__":
    sys.exit(main())
