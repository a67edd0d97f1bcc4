"""What `pairs.py`, `edges.py` and `traps.py` share: a server with its connections, and a list of findings."""

import argparse
import os
import random
import re
import subprocess
import time

import psycopg

from .server import NotReady, Server

PASSWORD = "trials"


class Stopped(Exception):
    """The server has stopped, or does not start."""


class TrialServer(Server):
    """A server on a new data directory. All roles have the same password. A kill closes the connections."""

    def __init__(self, ndb, cores=2, settings=("--memory", "1GB")):
        self._connections = []
        super().__init__(os.path.abspath(ndb), cores=cores, options=settings)

    def start(self, cores=None):
        try:
            super().start(cores)
        except NotReady as reason:
            raise Stopped(str(reason)[-1500:]) from None

    def url(self, database="nodedb", role="nodedb"):
        return super().url(database, role, PASSWORD)

    def connect(self, database="nodedb", role="nodedb"):
        connection = psycopg.connect(self.url(database, role), autocommit=True, prepare_threshold=None)
        self._connections.append(connection)
        return connection

    def command(self, *arguments, text=None):
        """Runs `ndb`, with `text` as its input."""
        return subprocess.run(
            [self.ndb, *arguments], input=text or "", capture_output=True, text=True, timeout=900, cwd=self.folder
        )

    def kill(self):
        super().kill()
        while self._connections:
            self._connections.pop().close()

    def panics(self):
        """The lines of the server's log that report a panic."""
        return [line[:300] for line in self.tail(1 << 20).splitlines() if "panicked" in line]


class Outcome:
    """The rows of a statement, or its SQLSTATE and message."""

    def __init__(self, rows=None, code=None, message=""):
        self.rows, self.code, self.message = rows, code, message

    @property
    def is_internal(self):
        return self.code is not None and self.code.startswith("XX")

    def __str__(self):
        return f"{self.code} {self.message[:200]}" if self.code else "success"


def attempt(connection, sql, data=None):
    """Runs statements, or a COPY of `data`. A lost connection has the code 08006."""
    try:
        if data is not None:
            with connection.cursor().copy(sql) as copy:
                copy.write(data)
            return Outcome()
        cursor = connection.execute(sql)
        while cursor.nextset():
            pass
        return Outcome(cursor.fetchall() if cursor.description else None)
    except psycopg.Error as error:
        return Outcome(code=error.sqlstate or "08006", message=str(error).split("\n")[0])


def must(connection, sql):
    """The rows of statements that cannot fail on a working server."""
    outcome = attempt(connection, sql)
    if outcome.code:
        raise Stopped(f"{sql[:300]}: {outcome}")
    return outcome.rows


class Findings:
    """Counts the cases, and prints each finding at once."""

    def __init__(self, program):
        self.program, self.cases, self.failed = program, 0, set()

    def add(self, case, what):
        self.failed.add(case)
        print(f"FINDING {case}: {what}", flush=True)

    def finish(self):
        """Prints the line that `.ci/run` counts, and returns the exit status."""
        print(f"{self.program}: {max(0, self.cases - len(self.failed))} passed {len(self.failed)} failed")
        return 1 if self.failed else 0


def batch_options(description, case_name):
    """Parses the options of a program that runs its cases in batches."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--ndb", required=True, help="the binary")
    parser.add_argument("--seed", type=int, default=1, help="orders the cases")
    parser.add_argument("--only", default="", help=f"a regular expression for the names of cases: '{case_name}'")
    parser.add_argument("--skip", type=int, default=0, help="leave out so many cases at the beginning")
    parser.add_argument("--cases", type=int, help="stop after so many cases")
    parser.add_argument("--seconds", type=float, default=float("inf"), help="begin no batch after this time")
    parser.add_argument("--batch", type=int, default=40, help="cases between two restarts")
    return parser.parse_args()


def run_batches(program, cases, check_batch, options):
    """Runs the chosen cases, each of which has a `name`, and returns the exit status.

    `check_batch(ndb, cases)` returns (case, text) for each finding. If it raises Stopped, the batch is halved until the
    case is found.
    """
    findings, end = Findings(program), time.monotonic() + options.seconds

    def check(batch):
        try:
            for case, what in check_batch(options.ndb, batch):
                findings.add(case.name, what)
        except Stopped as reason:
            before = len(findings.failed)
            if len(batch) > 1:
                check(batch[: len(batch) // 2])
                check(batch[len(batch) // 2 :])
            if len(findings.failed) == before:
                findings.add(" | ".join(case.name for case in batch), reason)

    cases = [case for case in cases if re.search(options.only, case.name)]
    random.Random(options.seed).shuffle(cases)
    total, cases = len(cases), cases[options.skip :][: options.cases]
    while findings.cases < len(cases) and time.monotonic() < end:
        batch = cases[findings.cases :][: options.batch]
        check(batch)
        findings.cases += len(batch)
    print(f"{findings.cases} of {total} cases have run")
    return findings.finish()
