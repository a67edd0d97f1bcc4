"""Measures servers in their steady state. This module needs only the standard library.

The clients keep their connections. The servers take turns in short slices, with the same parameters, so both meet the same
load of the machine. A warm-up comes first. A server's CPU time also covers the slices of the others, because its
checkpoints and vacuums go on meanwhile.
"""

import collections
import itertools
import random
import statistics
import time

from harness import tree_cpu_seconds

SLICE_S = 0.1
# A server is idle below this share of a processor. One that never gets there is measured after the limit.
IDLE_SHARE, IDLE_WAIT_S_MAX = 0.05, 120

# `run(seed, count)` does so many operations on the server with the process `pid`. The seed decides their parameters.
Side = collections.namedtuple("Side", "pid run")
# The means for one operation. `elapsed_s` is the inverse of the rate of all clients.
Cost = collections.namedtuple("Cost", "cpu_s elapsed_s")


def wait_until_idle(pids, seconds):
    """Returns when the processes have hardly worked for so long."""
    deadline = time.monotonic() + IDLE_WAIT_S_MAX
    while time.monotonic() < deadline:
        before = sum(map(tree_cpu_seconds, pids))
        time.sleep(seconds)
        if sum(map(tree_cpu_seconds, pids)) - before < IDLE_SHARE * seconds:
            return


class Slices:
    """Gives all sides the same operations, and so many that the slowest side needs about `slice_s` for them."""

    def __init__(self, sides, clients, slice_s):
        self.sides, self.clients, self.slice_s, self.count = sides, clients, slice_s, clients
        # A kept data directory has the rows that earlier seeds have inserted.
        self.seeds = itertools.count(random.getrandbits(48))

    def run(self, seconds, operations_min):
        """Runs slices until the slowest side has worked so long. Returns the operations, and the seconds of each side."""
        operations, totals = 0, [0] * len(self.sides)
        while max(totals) < seconds or operations < operations_min:
            seed, slowest = next(self.seeds), 0
            for at in range(len(self.sides))[:: 1 if seed % 2 else -1]:
                started = time.perf_counter()
                self.sides[at].run(seed, self.count)
                took = time.perf_counter() - started
                totals[at], slowest = totals[at] + took, max(slowest, took)
            operations += self.count
            self.count = max(self.clients, int(self.count * min(4, self.slice_s / slowest)))
        return operations, totals


def measure(sides, seconds, clients=1, warm_up_min=1, slice_s=SLICE_S):
    """Returns the `Cost` of each side. Before that, each client runs about `warm_up_min` operations or more."""
    wait_until_idle([side.pid for side in sides], SLICE_S)
    slices = Slices(sides, clients, slice_s)
    slices.run(seconds / 4, warm_up_min * clients)
    before = [tree_cpu_seconds(side.pid) for side in sides]
    operations, elapsed = slices.run(seconds, 2 * clients)
    # The time of a process is rounded down to ticks when it ends, which can outweigh a very short measurement.
    cpu = [max(1e-6, tree_cpu_seconds(side.pid) - start) for side, start in zip(sides, before)]
    return [Cost(cpu_s / operations, elapsed_s / operations) for cpu_s, elapsed_s in zip(cpu, elapsed)]


def summary(ratios):
    """The geometric mean and the worst of the ratios, which are given by name."""
    worst = max(ratios, key=ratios.get)
    return f"geometric mean {statistics.geometric_mean(ratios.values()):.2f}, worst {ratios[worst]:.1f} ({worst})"
