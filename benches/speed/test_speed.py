"""Tests the parts of the guard that decide, without a server: `python -m unittest speed.test_speed` in `benches/`."""

import pathlib
import unittest

from . import bounds, callgrind, figures, readme

STORED = {
    "commit": "abc",
    "compiler": "1.95.0",
    "architecture": "x86_64",
    "operations": 100,
    "answers": "0",
    "instructions": 1_000_000,
    "allocations": 2000,
    "system calls": 1000,
    "syncs": 0,
}
PROFILE = """events: Ir sysCount sysTime
summary: 900 12

fn=(1) run
0 500
cfn=(2) _rjem_malloc
calls=7 0
0 70
cfn=(3) fdatasync@@GLIBC_2.2.5
calls=2 0
0 30 2
cfn=(4) clock_gettime
calls=4 0
0 40 4

fn=(5) _rjem_rallocx
0 10

fn=(6) run'2
cfn=(2)
calls=3 0
0 30
cfn=(5)
calls=1 0
0 10
cfn=(7) _rjem_sdallocx
calls=9 0
0 90

totals: 900 12
"""


def judged(changes):
    return figures.judge(STORED, {**STORED, **changes})


class Bounds(unittest.TestCase):
    def judged(self, old, new, **options):
        stored, measured = ({"allocations": count, "requests": 2} for count in (old, new))
        return bounds.judge(stored, measured, bounds.bounds_of("join of two", True), **options)

    def test_the_bounds(self):
        self.assertEqual(bounds.bounds_of("by key", True), {"allocations": 50})
        self.assertEqual(bounds.bounds_of("join of four", True), {"allocations": 125})
        self.assertEqual(bounds.bounds_of("take a job", False), {"requests": 3})
        self.assertLessEqual({*bounds.FURTHER, *bounds.REQUESTS}, set(figures.read(bounds.STORED)))

    def test_a_bound_that_was_met_survives_an_update(self):
        for is_update in False, True:
            self.assertEqual(self.judged(75, 76, is_update=is_update).failures, ["76 allocations; the bound is 75"])

    def test_a_count_above_its_bound_must_not_grow(self):
        self.assertEqual(self.judged(200, 205), ([], []))
        self.assertTrue(self.judged(200, 250).failures)
        self.assertTrue(self.judged(200, 200, is_strict=True).failures)

    def test_a_loss_needs_an_update_and_a_gain_asks_for_one(self):
        self.assertTrue(self.judged(40, 60).failures)
        self.assertEqual(self.judged(40, 60, is_update=True), ([], []))
        self.assertEqual(list(map(len, self.judged(60, 40))), [0, 1])

    def test_another_request_and_a_new_statement_fail(self):
        counts = {"allocations": 9, "requests": 8}
        self.assertTrue(bounds.judge(counts, {**counts, "requests": 9}, {}).failures)
        self.assertTrue(bounds.judge(None, counts, {}).failures)


class Comparison(unittest.TestCase):
    def test_noise_passes_silently(self):
        self.assertEqual(judged({"instructions": 1_050_000, "allocations": 1900, "syncs": 1}), ([], []))

    def test_a_loss_of_a_quarter_fails_for_each_stored_figure(self):
        for name, stored in figures.read(figures.STORED).items():
            for measure, limit in figures.LIMITS.items():
                if stored[measure] / 4 > limit.slack:
                    with self.subTest(name=name, measure=measure):
                        [failure] = figures.judge(stored, {**stored, measure: stored[measure] * 1.25}).failures
                        self.assertIn(f"{measure} +25.0 %", failure)

    def test_a_read_that_begins_to_sync_fails(self):
        self.assertEqual(len(judged({"syncs": 100}).failures), 1)

    def test_a_gain_passes_and_asks_for_new_figures(self):
        failures, [note] = judged({"instructions": 700_000})
        self.assertEqual(failures, [])
        self.assertIn("--update", note)

    def test_a_gain_does_not_excuse_a_loss(self):
        self.assertTrue(judged({"instructions": 700_000, "allocations": 2500}).failures)

    def test_other_answers_are_no_gain(self):
        for change in {"answers": "1"}, {"operations": 50}:
            [failure], notes = judged({"instructions": 1000, **change})
            self.assertIn("answers differ", failure)
            self.assertEqual(notes, [])

    def test_figures_that_do_not_apply_fail(self):
        self.assertTrue(figures.judge(None, STORED).failures)
        self.assertTrue(judged({"architecture": "aarch64"}).failures)

    def test_another_compiler_is_named_only_beside_a_failure(self):
        self.assertEqual(judged({"compiler": "1.96.0"}), ([], []))
        self.assertIn("1.96.0", judged({"compiler": "1.96.0", "instructions": 2_000_000}).notes[0])


class Profile(unittest.TestCase):
    def test_measures(self):
        expected = {"instructions": 900, "allocations": 11, "system calls": 8, "syncs": 2}
        self.assertEqual(callgrind.measures(PROFILE), expected)


class Readme(unittest.TestCase):
    TEXT = (pathlib.Path(__file__).resolve().parents[2] / "README.md").read_text()

    def test_each_row_has_a_benchmark(self):
        table = self.TEXT.split(readme.BEGIN)[1].split(readme.END)[0].strip().splitlines()
        titles = [title for benchmark in readme.BENCHMARKS.values() for title in benchmark.rows]
        self.assertEqual([line.split("|")[1].strip() for line in table[2:]], titles)

    def test_a_run_changes_only_its_own_rows(self):
        text = readme.with_rows(self.TEXT, readme.BENCHMARKS["tpch"].rows, {"cpu_s": [2, 1]}, "abc")
        changed = [new for old, new in zip(self.TEXT.split("\n"), text.split("\n"), strict=True) if old != new]
        self.assertEqual(changed, ["| TPC-H at scale 0.5, CPU time | **2.00** | DuckDB | 2.00 and 1.00 s | abc |"])

    def test_a_higher_rate_gives_a_lower_ratio(self):
        text = readme.with_rows(self.TEXT, readme.BENCHMARKS["pgbench_postgres"].rows, {"rate": [400, 100]}, "abc")
        self.assertIn("| pgbench tpcb-like | **0.25** | PostgreSQL 15 | 400 and 100 a second | abc |", text)
        text = readme.with_rows(self.TEXT, readme.BENCHMARKS["peer_redis"].rows, {"get": 2, "set": 0.5}, "abc")
        self.assertIn("| `GET` and `SET` | **0.50, 2.00** | Redis 7 | | abc |", text)
