"""The server of the guard: first as it is, to load the data, and then under Callgrind, to count."""

import os
import pathlib
import shlex
import shutil
import socket
import subprocess
import time

from harness import Server, process_cpu_seconds

# About the factor by which Callgrind and a busy machine slow the server down.
SLOWDOWN = 100
# Valgrind cannot run other threads while one waits for io_uring.
OPTIONS = ["--shards", "4", "--memory", "2GB", "--io", "threads", "--resp-port", "0"]
VALGRIND = """valgrind --tool=callgrind --quiet --instr-atstart=no --collect-systime=yes --dump-line=no --fair-sched=yes
    --vgdb=no""".split()
NEVER = 1 << 40
ENVIRONMENT = {
    # Otherwise jemalloc returns free pages by the real time.
    "_RJEM_MALLOC_CONF": "background_thread:false,dirty_decay_ms:-1",
    # Valgrind counts each byte of `rep movsb` as an instruction.
    "GLIBC_TUNABLES": f"glibc.cpu.x86_rep_movsb_threshold={NEVER}:glibc.cpu.x86_rep_stosb_threshold={NEVER}",
}


def compile_preload(folder, *more_sources):
    """Returns the path of the library. Exits if Valgrind or its header is missing."""
    sources = [pathlib.Path(__file__).with_name(name) for name in ("preload.c", *more_sources)]
    library = folder / "preload.so"
    command = [*shlex.split(os.environ.get("CC", "cc")), "-O2", "-shared", "-fPIC", "-pthread", "-o", library, *sources]
    if not shutil.which("valgrind") or subprocess.run([*command, "-ldl"]).returncode:
        raise SystemExit("the guard needs Valgrind with its headers; on Debian, run apt-get install valgrind")
    return library


def use_one_processor():
    """Keeps this process and its children on the processor with the most idle time, where none preempts another.

    So the server starts the same threads on every machine, and they mostly run in the same order.
    """

    def idle_ticks():
        lines = [line.split() for line in pathlib.Path("/proc/stat").read_text().splitlines()]
        return {int(line[0][3:]): int(line[4]) for line in lines[1:] if line[0].startswith("cpu")}

    before = idle_ticks()
    time.sleep(0.2)
    after = idle_ticks()
    os.sched_setaffinity(0, [max(os.sched_getaffinity(0), key=lambda cpu: after.get(cpu, 0) - before.get(cpu, 0))])
    os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))


class SeededServer(Server):
    """NodeDB with fixed seeds, on the data directory in `folder`."""

    def __init__(self, ndb, folder, library, environment=None):
        environment = {"LD_PRELOAD": str(library), **ENVIRONMENT, **(environment or {})}
        super().__init__(ndb, folder / "data", 2, OPTIONS, environment)

    def has_running_thread(self):
        for path in pathlib.Path(f"/proc/{self.pid}/task").glob("*/stat"):
            try:
                if path.read_text().rsplit(")", 1)[1].split()[0] in "RD":
                    return True
            except OSError:
                # The thread has ended.
                continue
        return False

    def wait_until_idle(self, seconds):
        """Returns when the server has hardly worked for so long, and does not wait for a processor or the disk."""
        while True:
            before = process_cpu_seconds(self.pid)
            time.sleep(seconds)
            if not self.has_running_thread() and process_cpu_seconds(self.pid) - before < seconds / 50:
                return


class CountedServer(SeededServer):
    """NodeDB under Callgrind."""

    def __init__(self, ndb, folder, library):
        self.marks, self.other_end = socket.socketpair()
        self.profiles = folder / "profiles"
        self.profiles.mkdir()
        environment = {"NODEDB_SPEED_SLOWDOWN": str(SLOWDOWN), "NODEDB_SPEED_MARKS": str(self.other_end.fileno())}
        super().__init__(ndb, folder, library, environment)

    def launch(self, command, environment=None):
        command = [*VALGRIND, f"--callgrind-out-file={self.profiles}/callgrind.out", *command]
        with self.other_end:
            super().launch(command, environment, pass_fds=[self.other_end.fileno()])

    def mark(self):
        """Waits for the work that follows an answer, and returns the profile of everything since the previous mark."""
        self.wait_until_idle(0.02)
        self.marks.sendall(b"m")
        if not self.marks.recv(1):
            raise SystemExit("the server has exited")
        [file] = self.profiles.glob("callgrind.out.*")
        profile = file.read_text(errors="replace")
        file.unlink()
        return profile
