"""What the fuzzers of a running server share: their options, their budget of CPU time, and their verdict."""

import argparse
import collections
import random
import sys
import time

import psycopg
from psycopg import pq

from testbed.server import Server

MEMORY_MB = 1024
# A statement may build a tree, or decode a page, that is many times larger than its input. It must not get much more.
RESIDENT_MAX_KB = MEMORY_MB * 1024 * 5 // 4


class Finding(Exception):
    pass


class Target:
    """A server that starts again after a finding. `setup` is run once."""

    def __init__(self, server, setup):
        self.server, self.codes = server, collections.Counter()
        self._spent_s, self._connection = -time.process_time(), None
        self.connect()
        if setup:
            self._connection.execute(setup)

    def connect(self):
        self._connection = psycopg.connect(self.server.url(), autocommit=True, options="-c statement_timeout=5s")

    def restart(self):
        self.server.restart()
        self.connect()

    def spent_s(self):
        """The CPU time of this program and of all its servers so far."""
        return self._spent_s + time.process_time()

    def _server_s(self):
        with open(f"/proc/{self.server.pid}/stat") as stat:
            return sum(map(int, stat.read().rsplit(")", 1)[1].split()[11:13])) / 100

    def ask(self, text):
        """Returns the SQLSTATE of a text, and the position of its error. Raises Finding if it has harmed the server."""
        before_s, raw = self._server_s(), self._connection.pgconn
        result = raw.exec_(text.encode())
        code = (result.error_field(pq.DiagnosticField.SQLSTATE) or b"00000").decode()
        if raw.status != pq.ConnStatus.OK:
            raise Finding(f"the connection has ended: {self.server.tail(400)}")
        if raw.transaction_status != pq.TransactionStatus.IDLE:
            raw.exec_(b"ROLLBACK")
        self._spent_s += self._server_s() - before_s
        self.codes[code] += 1
        if code == "XX000":
            raise Finding(f"internal error: {result.error_message[:300]!r}")
        if self.server.status("VmHWM") > RESIDENT_MAX_KB:
            raise Finding(f"{self.server.status('VmHWM') // 1024} MB were resident")
        return code, int(result.error_field(pq.DiagnosticField.STATEMENT_POSITION) or 0)


def main(name, description, setup, case):
    """Calls `case(target, random, note)` until the time is used up. `note` takes what reproduces the next statement."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--cpu-minutes", type=float, default=1, help="of this program and the server together")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--case", type=int, help="runs only the case with this number")
    options = parser.parse_args()
    passed = failed = 0
    with Server(options.ndb, cores=1, options=["--memory", f"{MEMORY_MB}MB", "--log-level", "error"]) as server:
        target = Target(server, setup)
        while target.spent_s() < options.cpu_minutes * 60 and failed < 20:
            number, notes = passed + failed if options.case is None else options.case, [""]
            try:
                case(target, random.Random(f"{options.seed} {number}"), notes.append)
                passed += 1
            except Finding as finding:
                print(f"--seed {options.seed} --case {number}: {notes[-1]}\n  {finding}", flush=True)
                failed += 1
                target.restart()
            if options.case is not None:
                break
    if target.codes.total() >= 100 and not target.codes["00000"]:
        print("nothing was accepted, so the cases fail before they reach what they are made for")
        failed += 1
    print(", ".join(f"{count} times {code}" for code, count in target.codes.most_common(8)))
    print(f"{name}: {passed} passed {failed} failed")
    sys.exit(bool(failed))
