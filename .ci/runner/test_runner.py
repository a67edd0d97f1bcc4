"""Tests of the runner, with made-up tables in a clone of their own."""

import contextlib
import io
import os
import signal
import subprocess
import tempfile
import time
import unittest
from pathlib import Path
from unittest import mock

import choice
import command_line
import table
from checkout import Checkout
from lanes import Lanes, play
from record import Record
from results import Result, add_skips, binary_times, count

HERE = Path(__file__).resolve().parent


def row(name, run="true", seconds=1, **fields):
    """A step as TOML. The lists and strings of Python are valid there."""
    lines = [f"{key} = {value!r}" for key, value in fields.items()]
    return "\n".join([f"[step.{name}]", f"run = ['''{run} ''']", f"seconds = {seconds}", *lines, ""])


GATE = (
    row("lint", when="always")
    + row("wal", paths=["wal/"])
    + row("redis", paths=["redis/"])
    + row("console", paths=["console/"])
    + row("flood", when="soak")
)


class InClone(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.root = self.folder / "clone"
        self.write({".ci/skips": "listed  It may be.\n", "wal/a": "", "redis/a": "", "console/a": ""})
        self.enterContext(mock.patch.dict(os.environ, GIT_CONFIG_GLOBAL=os.devnull))
        self.git("init", "--initial-branch=main")
        self.commit({})
        self.commit({"other": ""})
        self.record = Record(self.folder / "target/ci/record.json")

    def git(self, *words):
        command = ["git", "-c", "user.name=a", "-c", "user.email=a@example.org", *words]
        subprocess.run(command, cwd=self.root, check=True, capture_output=True)

    def write(self, files):
        for name, text in files.items():
            (self.root / name).parent.mkdir(parents=True, exist_ok=True)
            (self.root / name).write_text(text)

    def commit(self, files):
        self.write(files)
        self.git("add", ".")
        self.git("commit", "--message=a")


class Choice(InClone):
    steps = table.read(GATE)

    def gate(self):
        return choice.gate(self.steps, Record(self.record.path), Checkout(self.root))

    def ran(self, *names, failed=0):
        checkout = Checkout(self.root)
        for name in names:
            self.record.add(self.steps[name], [], Result(failed=failed, seconds=7), checkout)

    def test_without_a_record_git_decides_and_the_hash_chooses_a_third(self):
        plan = self.gate()
        self.assertEqual((list(plan.required), len(plan.in_turn), len(plan.left_out)), (["lint"], 1, 3))
        self.git("branch", "upstream")
        self.commit({"wal/a": "changed"})
        self.commit({"redis/a": "changed"})
        self.write({"console/new": ""})
        self.assertEqual(list(self.gate().required), ["lint", "redis", "console"])
        self.git("branch", "--set-upstream-to=upstream")
        self.assertEqual(self.gate().required["wal"], "wal/a changed")

    def test_with_a_record_content_failures_and_age_decide(self):
        self.ran("console", "wal", "redis")
        self.assertEqual(list(self.gate().in_turn), ["console", "wal", "redis"])
        self.write({"wal/a": "changed"})
        self.ran("redis", "flood", failed=1)
        self.assertEqual(list(self.gate().required), ["lint", "wal", "redis"])
        self.write({"wal/a": ""})
        self.assertEqual(list(self.gate().required), ["lint", "redis"])
        self.assertEqual([self.record.seconds(self.steps[name]) for name in ("redis", "flood")], [7, 1])


class Order(unittest.TestCase):
    def starts(self, text, required, in_turn=""):
        steps = table.read(text)
        plan = choice.completed(choice.Plan(*(dict.fromkeys(own.split(), "a") for own in (required, in_turn))), steps)
        return {step.name: start for step, start, _ in play(Lanes(steps, plan, lambda step: step.seconds))}

    def test_steps_wait_for_their_build_and_the_first_lane_helps_the_second(self):
        text = row("build", seconds=10, when="needed", lane="first") + row("binary", when="needed", part_of="build")
        text += "".join(row(name, seconds=5, needs=["binary"]) for name in "abcd") + row("lint")
        text += "".join(row(name, seconds=3, needs=["build"], lane="first") for name in "xy")
        expected = {"build": 0, "lint": 0, "x": 10, "a": 10, "y": 13, "b": 15, "c": 16, "d": 20}
        self.assertEqual(self.starts(text, "a b c d lint x y"), expected)
        self.assertEqual(self.starts(text, "a"), {"binary": 0, "a": 1})

    def test_only_steps_in_turn_must_fit(self):
        text = row("slow", seconds=1500) + row("a", seconds=700) + row("b", seconds=700) + row("c", seconds=400)
        self.assertEqual(self.starts(text, "slow", "a b c"), {"slow": 0, "a": 0, "c": 700})
        late = text.replace("1500", '1500\nlane = "first"')
        self.assertEqual(self.starts(late, "slow", "a b c"), {"slow": 0})

    def test_the_real_table_loads_and_takes_measured_times(self):
        text = (HERE.parent / "steps.toml").read_text()
        steps, changed = table.read(text), table.read(table.with_seconds(text, {"test": 123456}))
        self.assertEqual([name for name in steps if steps[name] != changed[name]], ["test"])
        for step in steps.values():
            self.assertTrue(step.when != "changed" or step.paths, step.name)
            self.assertTrue(step.when == "soak" or step.budget, step.name)


class Counting(unittest.TestCase):
    def counts(self, output, *problems):
        result = count(output, problems)
        return result.passed, result.failed

    def test_tests_of_each_kind(self):
        cargo = "     Running tests/it/main.rs (debug/deps/it-0f)\ntest a ... ok\n"
        cargo += "test result: ok. 5 passed; 0 failed; 2 ignored; 0 measured; finished in 1.50s\n"
        self.assertEqual(self.counts(cargo), (5, 2))
        self.assertEqual(list(binary_times(cargo)), [(1.5, "it")])
        self.assertEqual(self.counts("a: 3 passed 0 failed\nb c: 4 passed 2 failed\n"), (7, 2))
        self.assertEqual(self.counts("Ran 5 tests in 1s\n\nFAILED (failures=1, errors=2)\n", "exit"), (2, 3))
        self.assertEqual(self.counts("a: 3 passed 0 failed\n", "crash"), (3, 1))
        self.assertEqual([self.counts(""), self.counts("", "exit")], [(1, 0), (0, 1)])

    def test_a_skip_needs_a_line_or_missing_data(self):
        data = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for failed in (1, 2):
            result = Result()
            add_skips(result, "listed\ta\nlisted\ta\nbare\tb\nsuites/c\tc\n", "# a\nbare\nlisted  Why.\n", data)
            self.assertEqual((result.failed, len(result.skips)), (failed, 3))
            (data / "data/atlas").mkdir(parents=True, exist_ok=True)


class Runs(InClone):
    def setUp(self):
        super().setUp()
        self.enterContext(mock.patch.object(command_line, "file_times", contextlib.nullcontext))
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            self.addCleanup(signal.signal, number, signal.getsignal(number))

    def run_table(self, text, *words):
        """The exit status, the last line, and the words that the commands have appended to $TRACE."""
        self.write({".ci/steps.toml": text})
        trace, output = self.folder / "trace", io.StringIO()
        trace.write_text("")
        variables = {"NODEDB_CI_TARGET": str(self.folder / "target"), "TRACE": str(trace), "RUNNER": str(os.getpid())}
        with mock.patch.dict(os.environ, variables), contextlib.redirect_stdout(output):
            status = command_line.main(self.root, words)
        self.output = output.getvalue()
        return status, self.output.splitlines()[-1], sorted(trace.read_text().split())

    def assert_ended(self, pid):
        with contextlib.suppress(FileNotFoundError):
            self.assertIn(") Z ", Path(f"/proc/{pid}/stat").read_text())

    def test_a_step_that_has_never_run_notices_a_change_before_the_last_commit(self):
        text = row("lint", when="always") + row("wal", "echo wal >>$TRACE", seconds=9999, paths=["wal/"])
        self.assertEqual(self.run_table(text)[2], [])
        self.commit({"wal/a": "changed"})
        self.commit({"other": "changed"})
        self.assertEqual(self.run_table(text)[2], ["wal"])

    def test_all_resumes_on_the_same_tree(self):
        text = row("a", "echo a >>$TRACE; skip listed why") + row("part", part_of="a")
        text += row("b", "echo b >>$TRACE; echo words; [ -e $TRACE.fixed ]")
        self.assertEqual(self.run_table(text, "all"), (1, "1 passed, 1 failed, 1 skipped", ["a", "b"]))
        self.assertIn("\nwords\n", (self.folder / "target/ci/logs/b.log").read_text())
        self.assertTrue(self.record.read()["part"].has_passed)
        (self.folder / "trace.fixed").touch()
        self.assertEqual(self.run_table(text, "all"), (0, "2 passed, 0 failed, 1 skipped", ["b"]))
        self.assertIn("not run again", self.output)
        self.assertEqual(self.run_table(text, "all", "--fresh")[2], ["a", "b"])
        self.write({"wal/a": "changed"})
        self.assertEqual(self.run_table(text, "all", "--plan")[2], [])
        self.assertEqual(self.run_table(text, "all")[2], ["a", "b"])

    def test_a_failed_build_holds_up_only_its_steps(self):
        text = row("build", "false", when="needed") + row("a", "echo a >>$TRACE", needs=["build"]) + row("b")
        self.assertEqual(self.run_table(text, "a", "b"), (1, "1 passed, 2 failed, 0 skipped", []))
        self.assertEqual(sorted(self.record.read()), ["b", "build"])

    def test_soak_runs_the_long_forms_and_records_none(self):
        text = row("a", long=["echo long >>$TRACE"]) + row("b", "false") + row("c", "echo c >>$TRACE", when="soak")
        self.assertEqual(self.run_table(text, "soak"), (0, "2 passed, 0 failed, 0 skipped", ["c", "long"]))
        self.assertNotIn("a", self.record.read())

    def test_a_step_that_hangs_is_killed_with_its_children(self):
        # The clock jumps past the budget as soon as the child runs.
        clock = mock.Mock(wraps=time)
        clock.monotonic = lambda: time.monotonic() + 1000 * (self.folder / "trace").stat().st_size
        with mock.patch("shell.time", clock):
            status, _, [pid] = self.run_table(row("a", "setsid sleep 600 & echo $! >>$TRACE; wait", budget=60), "a")
        self.assertEqual(status, 1)
        self.assertIn("killed at its budget", self.output)
        self.assert_ended(pid)

    def test_an_interruption_ends_the_children_and_keeps_the_passes(self):
        text = row("a", lane="first") + row("b", "sleep 600 & echo $! >>$TRACE; kill $RUNNER; wait", lane="first")
        status, last, [pid] = self.run_table(text + row("c", lane="first"), "all")
        self.assertEqual((status, last, list(self.record.read())), (1, "1 passed, 1 failed, 0 skipped", ["a"]))
        self.assert_ended(pid)
