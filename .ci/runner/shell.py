"""Runs the commands of the table, and leaves no process behind.

Each command gets a session of its own. When it ends, runs out of time or is interrupted, all processes of that session are
ended, and so are those of the sessions that they have started.
"""

import contextlib
import math
import os
import shlex
import signal
import subprocess
import threading
import time
from pathlib import Path

FUNCTIONS = Path(__file__).resolve().parents[1] / "functions.sh"
# The time that a process gets between SIGTERM and SIGKILL.
GRACE_S = 10


class Interrupted(Exception):
    """The run was told to stop."""


class Shell:
    """`variables` are those of the shell. They are not exported, so the programs under test do not see them."""

    def __init__(self, root, variables):
        self.root, self.variables = root, variables
        self.interrupt = threading.Event()

    def run(self, command, log, needs=(), variables=None, environment=None, deadline=math.inf):
        """Returns the exit status, or None at the deadline. All output goes to the file `log`."""
        assignments = [
            f"{name}={shlex.quote(str(value))}" for name, value in (self.variables | (variables or {})).items()
        ]
        # A variable that is in the environment already would stay exported.
        head = [f"unset {' '.join(self.variables | (variables or {}))}", *assignments]
        script = [*head, f"source {shlex.quote(str(FUNCTIONS))}", *(need.setup for need in needs), command]
        log.flush()
        process = subprocess.Popen(
            ["bash", "-u", "-o", "pipefail", "-c", "\n".join(script)],
            cwd=self.root,
            env=os.environ | (environment or {}),
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
        try:
            status = None
            while status is None and time.monotonic() < deadline and not self.interrupt.is_set():
                with contextlib.suppress(subprocess.TimeoutExpired):
                    status = process.wait(0.1)
        finally:
            end_session(process.pid)
            process.wait()
        if self.interrupt.is_set():
            raise Interrupted
        return status


def end_session(session):
    sessions = {session}
    for number in (signal.SIGTERM, signal.SIGKILL):
        deadline, signalled = time.monotonic() + GRACE_S, set()
        while pids := members(sessions):
            # What starts after SIGTERM is cleaning up, so it may go on until SIGKILL.
            for pid in pids - signalled if number == signal.SIGKILL or not signalled else ():
                with contextlib.suppress(ProcessLookupError, PermissionError):
                    os.kill(pid, number)
                signalled.add(pid)
            if time.monotonic() > deadline:
                break
            time.sleep(0.02)
        else:
            return


def members(sessions):
    """The living processes of these sessions. The sessions of their children are added to `sessions`."""
    processes = {}
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError, ValueError):
            state, parent, _, session = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[:4]
            if state != b"Z":
                processes[int(pid)] = int(parent), int(session)
    while True:
        pids = {pid for pid, (_, session) in processes.items() if session in sessions}
        started = {session for parent, session in processes.values() if parent in pids} - sessions
        if not started:
            return pids
        sessions |= started
