"""One trial: its random choices, its folder, its processes, and what it may find."""

import contextlib
import glob
import random
import re
import subprocess
import tempfile
import time

from testbed.server import NotReady, Server

# An error must name a file, a table, a part of the log, or the cause.
NAMES = re.compile(
    r"""\b(wal|store|raft)[/:]|manifest|inventory|shard \d|(table|relation|index) "|LSN|entr(y|ies) \d"""
    r"|histor(y|ies)|clock|older copy|does not cover"
)
CRASH = re.compile(r"panicked|XX000|internal error")
FAKETIME = glob.glob("/usr/lib*/**/faketime/libfaketimeMT.so.1")


class Finding(Exception):
    """Rows are missing without an error, an error explains nothing, or work does not go on."""


class Refused(Exception):
    """The server has answered with an error instead of rows."""


def until(condition, seconds):
    """The first true value of `condition()`, or None."""
    deadline = time.monotonic() + seconds
    while not (value := condition()):
        if time.monotonic() > deadline:
            return None
        time.sleep(0.2)
    return value


def wrong_clock(offset_s):
    """The environment of a process whose wall clock is wrong."""
    switches = {"FAKETIME_DONT_FAKE_MONOTONIC": "1", "FAKETIME_FORCE_MONOTONIC_FIX": "0", "NO_FAKE_STAT": "1"}
    return {"LD_PRELOAD": FAKETIME[0], "FAKETIME": f"{offset_s:+d}", **switches}


class Trial(contextlib.ExitStack):
    """The trial `number` of a scenario. `steps` is its story, and `event` what the summary counts it as."""

    def __init__(self, ndb, scenario, seed, number):
        super().__init__()
        self.ndb, self.number, self.order = ndb, number, f"{scenario} {seed}"
        self.random = random.Random(f"{self.order} {number}")
        self.folder = self.enter_context(tempfile.TemporaryDirectory(prefix="second-events-"))
        self.steps, self.event, self.file, self.errors = [], "", None, 0

    def note(self, text):
        self.steps.append(text)

    def chance(self, share=0.5):
        return self.random.random() < share

    def in_turn(self, choices):
        """One of the choices, such that consecutive trials go through all of them."""
        choices = sorted(choices, key=lambda choice: random.Random(f"{self.order} {choice}").random())
        return choices[self.number % len(choices)]

    def server(self, name, *options, cores=None):
        """A server that is not started yet. It ends with the trial."""
        cores = cores or self.random.choice([1, 2, 4])
        server = Server(self.ndb, f"{self.folder}/{name}", cores, ["--memory", "512MB", *options], is_started=False)
        self.callback(server.close)
        return server

    def start(self, server):
        """Returns false if the start is refused with a good reason."""
        try:
            server.start()
        except NotReady:
            self.explains("the start", server.output())
            return False
        return True

    def run(self, *words):
        """Runs `ndb`. Returns whether it has succeeded, and its output."""
        done = subprocess.run([self.ndb, *map(str, words)], capture_output=True, text=True, timeout=600)
        return done.returncode == 0, done.stdout + done.stderr

    def explains(self, what, error):
        """Accepts an error if it names what is missing."""
        error = str(error).strip()
        self.errors += 1
        self.note(f"{what} fails: {error[-300:]}")
        if CRASH.search(error) or not (NAMES.search(error) or self.file and self.file.name in error):
            raise Finding(f"{what} fails without naming what is missing: {error[-600:]}")
