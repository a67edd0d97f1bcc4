"""Runs the steps in .ci/steps.toml. A step that fails does not stop the others.

  .ci/run                 the merge gate: the steps that always run, those that failed last time, those whose paths
                          have changed, and then those that ran longest ago, as long as they fit into 20 minutes
  .ci/run all             everything at the full level, but for the steps that have passed on exactly this tree
  .ci/run STEP...         only these
  .ci/run soak [STEP...]  the long forms, one after another; `cargo xtask soak` calls this

It needs a Rust toolchain and git. It installs the rest of what the chosen steps need, Debian's packages only as root.
Build output goes to NODEDB_CI_TARGET (default ~/.cache/nodedb-ci-target). Its folder ci/ has the log of each step, and
the record of the last runs. The last line is "N passed, N failed, N skipped".
"""

import argparse
import contextlib
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import choice
import table
from checkout import Checkout
from execution import Execution
from lanes import Lanes
from places import Places
from record import Record
from shell import Interrupted, Shell
from summary import print_plan, print_summary

FILE_TIMES = Path(__file__).resolve().parents[1] / "file_times.py"


def new_parser():
    parser = argparse.ArgumentParser(
        ".ci/run", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("words", nargs="*", metavar="all | soak | STEP")
    parser.add_argument(
        "--fresh", action="store_true", help="with all: also run the steps that have passed on this tree"
    )
    instead = parser.add_mutually_exclusive_group().add_argument
    instead("--plan", action="store_true", help="only print what would run, and why")
    instead("--install", action="store_true", help="only install what the steps need")
    instead("--write-seconds", action="store_true", help="only copy the measured times into the table")
    return parser


def choose(options, steps, record, checkout):
    match options.words:
        case []:
            return choice.gate(steps, record, checkout)
        case ["all"]:
            return choice.everything(steps, record, checkout, options.fresh)
        case ["soak", *names]:
            return choice.soak(steps, names)
        case names:
            return choice.named(steps, names)


def stop_at_signals(shell):
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        # nohup has turned SIGHUP off.
        if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, lambda *_: shell.interrupt.set())


@contextlib.contextmanager
def file_times(places):
    """Keeps a new clone from compiling unchanged crates again."""
    subprocess.run([sys.executable, FILE_TIMES, "restore", places.target], cwd=places.root)
    yield
    subprocess.run([sys.executable, FILE_TIMES, "record", places.target], cwd=places.root)


def main(root, arguments):
    """Returns the exit status."""
    started, parser = time.monotonic(), new_parser()
    options = parser.parse_intermixed_args(arguments)
    places = Places(root, os.environ)
    text = places.table.read_text()
    steps, record, checkout = table.read(text), Record(places.record), Checkout(root)
    if options.write_seconds:
        places.table.write_text(table.with_seconds(text, {name: record.seconds(step) for name, step in steps.items()}))
        return 0
    try:
        plan = choose(options, steps, record, checkout)
    except LookupError as error:
        parser.error(str(error))
    is_soak = options.words[:1] == ["soak"]
    lanes = Lanes(steps, plan, record.seconds, 1 if is_soak else 2)
    if options.plan:
        print_plan(plan, lanes)
        return 0

    places.export(os.environ)
    shell = Shell(root, places.variables)
    stop_at_signals(shell)
    shows_output = options.words not in ([], ["all"])
    execution = Execution(places, shell, record, checkout, is_soak=is_soak, shows_output=shows_output)
    with contextlib.suppress(Interrupted):
        # A step that runs in turn installs what it needs when it starts.
        needs = [need for name in plan.required for need in steps[name].needs]
        missing = execution.installer.provide(needs, sys.stdout)
        if options.install:
            print(f"cannot install {', '.join(missing)}" if missing else "everything is installed")
            return int(bool(missing))
        if not options.words:
            unaffected = [step for step in steps.values() if step.when == "changed" and step.name not in plan.required]
            record.watch(unaffected, checkout)
        if options.fresh:
            record.forget_tree()
        with file_times(places):
            execution.run(lanes, plan.required | plan.in_turn, started)
    return int(bool(print_summary(plan, lanes, execution, time.monotonic() - started)))
