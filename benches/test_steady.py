"""Tests the measurement of the steady state, without a server: `python -m unittest test_steady` in `benches/`."""

import os
import subprocess
import sys
import unittest
from unittest import mock

import harness
import steady
import wire


class Machine:
    """Simulated clocks. An operation takes 1 ms on the side 0 and 4 ms on the side 1, and the first slice a second more."""

    def __init__(self):
        self.now, self.cpu, self.slices = 0, [0, 0], []

    def side(self, pid):
        def run(seed, count):
            seconds = count * [0.001, 0.004][pid] + (self.cpu[pid] == 0)
            self.now += seconds
            self.cpu[pid] += seconds
            # The side 0 has as much background work, in the slices of the other.
            self.cpu[0] += count * 0.001 * pid
            self.slices.append((pid, seed, count))

        return steady.Side(pid, run)

    def measure(self):
        clock = mock.Mock(perf_counter=lambda: self.now, monotonic=lambda: self.now)
        with mock.patch.multiple(steady, time=clock, tree_cpu_seconds=self.cpu.__getitem__):
            return steady.measure([self.side(0), self.side(1)], 2, clients=2, warm_up_min=3)


class Measurement(unittest.TestCase):
    def test_costs_leave_out_the_warm_up_and_include_background_work(self):
        costs = [[round(seconds * 1000, 6) for seconds in cost] for cost in Machine().measure()]
        self.assertEqual(costs, [[2, 1], [4, 4]])

    def test_the_sides_get_the_same_slices_in_a_changing_order(self):
        machine = Machine()
        machine.measure()
        ours, theirs = ([own[1:] for own in machine.slices if own[0] == pid] for pid in (0, 1))
        self.assertEqual(ours, theirs)
        self.assertEqual(len({seed for seed, _ in ours}), len(ours))
        self.assertAlmostEqual(ours[-1][1], 25, delta=1)
        self.assertNotEqual(machine.slices[0][0], machine.slices[2][0])

    def test_a_child_counts_while_it_lives_and_after_its_end(self):
        child = "import time\nwhile time.process_time() < 0.2: pass\nprint(flush=True)\ninput()"
        others = lambda: harness.tree_cpu_seconds(os.getpid()) - harness.process_cpu_seconds(os.getpid())
        before = others()
        with subprocess.Popen([sys.executable, "-c", child], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            process.stdout.readline()
            living = others() - before
            process.communicate(b"\n")
        for seconds in living, others() - before:
            self.assertAlmostEqual(seconds, 0.25, delta=0.1)


class Variables(unittest.TestCase):
    def test_casts_and_times_are_no_variables(self):
        sql = wire.with_literals("SELECT :a::text, 1-:b, :c, '10:30'", {"a": "it's", "b": -2, "c": None})
        self.assertEqual(sql, "SELECT 'it''s'::text, 1-(-2), NULL, '10:30'")
