"""Runs the steps of a plan in their lanes, and records each result as soon as it is known."""

import concurrent.futures
import contextlib
import math
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from installer import Installer
from results import Result, add_skips, count
from shell import Interrupted

sys.path.append(str(Path(__file__).resolve().parents[2] / "oracles"))
from testbed.server import Postgres, Server


class Execution:
    """With `is_soak` steps run in their long form. With `shows_output` the logs of steps that pass are printed too."""

    def __init__(self, places, shell, record, checkout, *, is_soak=False, shows_output=False):
        self.places, self.shell, self.record, self.checkout = places, shell, record, checkout
        self.is_soak, self.shows_output = is_soak, shows_output
        self.installer = Installer(shell)
        self.results = {}

    def is_long(self, step):
        return self.is_soak and bool(step.long)

    def budget(self, step):
        return None if self.is_long(step) else step.budget

    def log_path(self, step):
        return self.places.logs / f"{step.name}{'.long' if self.is_long(step) else ''}.log"

    def output(self, step):
        return self.log_path(step).read_text(errors="replace")

    def run(self, lanes, reasons, started):
        """Runs until no lane can start a step, or until an interruption. `started` is the start of the whole run."""
        self.places.logs.mkdir(parents=True, exist_ok=True)
        running = {}
        with concurrent.futures.ThreadPoolExecutor() as threads:
            try:
                while True:
                    for step in [] if self.shell.interrupt.is_set() else lanes.start(time.monotonic() - started):
                        print(f"== {step.name} starts ({reasons[step.name]})", flush=True)
                        running[threads.submit(self.run_step, step, lanes.is_built(step))] = step
                    if not running:
                        return
                    # A signal can reach another thread. Its handler runs only when this thread wakes up.
                    for future in concurrent.futures.wait(running, 0.5, concurrent.futures.FIRST_COMPLETED).done:
                        step = running.pop(future)
                        with contextlib.suppress(Interrupted):
                            self.finish(step, future.result(), lanes)
            except BaseException:
                self.shell.interrupt.set()
                raise

    def finish(self, step, result, lanes):
        # A step that a failed build has held up stays as due as it was.
        if lanes.is_built(step) and not self.is_long(step):
            parts = [part for part in lanes.steps.values() if part.part_of == step.name]
            self.record.add(step, parts, result, self.checkout)
        self.results[step.name] = result
        lanes.finish(step, not result.failed)
        print(f"== {step.name} has {'FAILED' if result.failed else 'passed'} in {result.seconds:.0f} s")
        if result.failed or self.shows_output:
            print(self.output(step).rstrip())
        sys.stdout.flush()

    def run_step(self, step, is_built):
        self.log_path(step).write_text("")
        with open(self.log_path(step), "a") as log:
            if not is_built:
                return Result(failed=1, problems=["its build has failed"])
            if missing := self.installer.provide(step.needs, log):
                return Result(failed=1, problems=[f"cannot install {', '.join(missing)}"])
            started = time.monotonic()
            with tempfile.TemporaryDirectory(prefix="ndb-ci-", ignore_cleanup_errors=True) as scratch:
                # Some steps run programs as another user.
                os.chmod(scratch, 0o755)
                skips = Path(scratch, "skips")
                skips.touch()
                problems = self.run_commands(step, log, scratch, started + (self.budget(step) or math.inf))
                log.flush()
                result = count(self.output(step), problems)
                allowed = (self.places.root / ".ci/skips").read_text()
                add_skips(result, skips.read_text(), allowed, self.places.test_data)
        result.seconds = time.monotonic() - started
        return result

    def run_commands(self, step, log, scratch, deadline):
        """Returns a line for each command that has failed."""
        problems, environment = [], {"NODEDB_TEST_SKIPS": f"{scratch}/skips"}
        with contextlib.ExitStack() as servers:
            try:
                variables = {"scratch": scratch, **self.start_servers(step, servers, log)}
            except (SystemExit, OSError, subprocess.CalledProcessError) as error:
                if self.shell.interrupt.is_set():
                    raise Interrupted from None
                print(error, file=log)
                return ["a server did not start"]
            for command in step.long if self.is_long(step) else step.run:
                text = " ".join(command.split())
                print(f"$ {text}", file=log)
                status = self.shell.run(command, log, step.needs, variables, environment, deadline)
                if status is None:
                    return [*problems, f"killed at its budget of {step.budget} s: {text:.200}"]
                if status:
                    problems.append(f"exit status {status}: {text:.200}")
        return problems

    def start_servers(self, step, stack, log):
        """Starts the servers that a step needs, and returns their addresses."""
        addresses, needs = {}, [need.name for need in step.needs]
        if "ref" in needs:
            postgres = stack.enter_context(Postgres(initdb_options=["--locale=C.UTF-8", "--encoding=UTF8"]))
            addresses["ref"] = f"host=127.0.0.1 port={postgres.port} user=postgres dbname=postgres"
        if "dut" in needs:
            server = stack.enter_context(Server(self.places.variables["ndb"]))
            addresses["dut"] = f"host=127.0.0.1 port={server.address('pg')[1]} user=ci dbname=nodedb"
            # Its clients see only a closed connection.
            stack.callback(lambda: server.has_exited() and print(f"the server has exited:\n{server.tail()}", file=log))
        return addresses
