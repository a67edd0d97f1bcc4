"""Starts, waits for, addresses, kills and restarts the servers of the oracles, benchmarks and tests of bindings.

`Process` has what all servers share. `Server` is `ndb serve`, and `LocalCluster` is `ndb cluster local`. `Postgres` and
`Redis` are the servers that NodeDB is compared with. A constructor returns when its server is ready. All ports are free
ones. This module needs only the standard library.
"""

import contextlib
import glob
import http.client
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.parse

# These only end a hang. They are far above what a debug build needs on a loaded machine.
START_TIMEOUT_S = 300
STOP_TIMEOUT_S = 300


class NotReady(SystemExit):
    """A server has exited or timed out during its start. Unless it is caught, it ends the program with its message."""


def cpu_seconds(pid):
    """The CPU time of the living threads of a process, to the nanosecond."""
    total = 0
    for path in glob.glob(f"/proc/{pid}/task/*/schedstat"):
        with contextlib.suppress(OSError), open(path) as numbers:
            total += int(numbers.read().split()[0])
    return total / 1e9


def free_port():
    """A port for a program that cannot pick one itself."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return str(listener.getsockname()[1])


def split_address(text):
    """The host and the port of `host:port`."""
    host, port = text.rsplit(":", 1)
    return host.strip("[]"), int(port)


def pg_tool(name):
    """The path of a program of PostgreSQL."""
    found = shutil.which(name) or min(glob.glob(f"/usr/lib/postgresql/*/bin/{name}"), default=None)
    if not found:
        raise SystemExit(f"{name} is not installed")
    return found


class Process:
    """A server's process and its data directory. All its output goes to the file `log`, beside that directory.

    `folder` is the parent of the data directory. Without a `data_dir` it is a new temporary folder, which `close`
    removes.
    """

    name = "the server"
    stop_signal, kill_signal = signal.SIGTERM, signal.SIGKILL

    def __init__(self, data_dir=None):
        self._is_temporary = data_dir is None
        self.data_dir = f"{tempfile.mkdtemp(prefix='ndb-')}/data" if self._is_temporary else str(data_dir)
        self.folder, self.log = os.path.dirname(os.path.abspath(self.data_dir)), f"{self.data_dir}.log"
        self.process, self._log_start = None, 0

    def launch(self, command, environment=None, **arguments):
        """Starts the process and does not wait. `environment` is added to that of this process."""
        with open(self.log, "ab") as log:
            self._log_start = log.tell()
            environment = {**os.environ, **(environment or {})}
            self.process = subprocess.Popen(command, stdout=log, stderr=log, env=environment, **arguments)

    def wait_until(self, is_ready, pause_s=0.001):
        """Returns the first true value of `is_ready()`. Raises NotReady if the process exits or time runs out."""
        deadline = time.monotonic() + START_TIMEOUT_S
        while not (value := is_ready()):
            if self.has_exited() or time.monotonic() > deadline:
                self.kill()
                raise NotReady(f"{self.name} did not get ready; it wrote:\n{self.tail()}")
            time.sleep(pause_s)
        return value

    @property
    def pid(self):
        return self.process.pid

    def has_exited(self):
        return self.process is not None and self.process.poll() is not None

    def output(self, since=None):
        """The log since the last start, or since a position."""
        with open(self.log, "rb") as log:
            log.seek(self._log_start if since is None else since)
            return log.read().decode(errors="replace")

    def tail(self, size=4000):
        """The last bytes of the log, over all starts."""
        return self.output(max(0, os.path.getsize(self.log) - size))

    def cpu_seconds(self):
        return cpu_seconds(self.pid)

    def status(self, field):
        """A figure of /proc/PID/status, such as the resident memory `VmRSS` or its peak `VmHWM`, both in kB."""
        with open(f"/proc/{self.pid}/status") as status:
            return int(re.search(rf"^{field}:\s*(\d+)", status.read(), re.M)[1])

    def pause(self):
        """Stops all threads of the process, until it gets SIGCONT."""
        while True:
            self.process.send_signal(signal.SIGSTOP)
            for _ in range(100):
                if os.waitid(os.P_PID, self.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT | os.WNOHANG):
                    return
                time.sleep(0.01)
            # A thread that is ending waits in the kernel for its io_uring workers, and these have stopped.
            self.process.send_signal(signal.SIGCONT)
            time.sleep(0.05)

    def copy_data(self, target, left_out=()):
        """Copies the data directory as a snapshot of its volume would. The process is paused meanwhile."""
        self.pause()
        try:
            shutil.copytree(self.data_dir, target, ignore=shutil.ignore_patterns("reserve", "spare-*", *left_out))
        finally:
            self.process.send_signal(signal.SIGCONT)

    def kill(self):
        """Ends the process at once, so that it flushes nothing."""
        if self.process:
            self.process.send_signal(self.kill_signal)
            self.process.wait()

    def stop(self, timeout_s=STOP_TIMEOUT_S):
        """Shuts the process down in order, and returns its exit status."""
        self.process.send_signal(self.stop_signal)
        try:
            return self.process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            self.kill()
            raise SystemExit(f"{self.name} did not stop within {timeout_s} s") from None

    def close(self):
        """Kills the process, and removes the folder if it is temporary."""
        self.kill()
        if self._is_temporary:
            shutil.rmtree(self.folder, ignore_errors=True)

    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        # Its clients see only a refused or a closed connection.
        if kind and self.has_exited():
            print(f"{self.name} has exited with status {self.process.returncode}:\n{self.tail()}", file=sys.stderr)
        self.close()


def ready_lines(output):
    """The `name=value` pairs of each complete `ready` line in the output of `ndb`."""
    return [dict(word.split("=") for word in line.split()) for line in re.findall(r"^ready (.*)\n", output, re.M)]


class Server(Process):
    """`ndb serve`. Without `cores` it uses all processors.

    `pg`, `http` and `native` are its addresses as `host:port`, and `fields` has all pairs of its `ready` line. They
    change with each start. `ready_s` is the time that the last start took.
    """

    def __init__(self, ndb, data_dir=None, cores=None, options=(), environment=None, *, is_started=True):
        super().__init__(data_dir)
        self.ndb, self.cores, self.options, self.environment = ndb, cores, options, environment
        self.fields = {}
        if is_started:
            self.start()

    def serve_command(self):
        command = [self.ndb, "serve", "--data-dir", self.data_dir]
        command += ["--cores", str(self.cores)] if self.cores else []
        return [*command, "--pg-port", "0", "--http-port", "0", "--native-port", "0", *self.options]

    def start(self, cores=None):
        """Starts the server on its data directory and waits. Without `cores` their number stays."""
        self.cores, started = cores or self.cores, time.monotonic()
        self.launch(self.serve_command(), self.environment)
        [self.fields] = self.wait_until(lambda: ready_lines(self.output()))
        self.ready_s = time.monotonic() - started
        self.pg, self.http, self.native = (self.fields[protocol] for protocol in ("pg", "http", "native"))

    def restart(self, cores=None):
        """kill -9, and a start on the same data directory."""
        self.kill()
        self.start(cores)

    def address(self, protocol):
        """The host and the port of a listener, such as `http` or `resp`."""
        return split_address(self.fields[protocol])

    def url(self, database="nodedb", role="nodedb", password=None):
        """The address for psycopg, psql and `ndb --url`."""
        login = ":".join(urllib.parse.quote(word, safe="") for word in (role, password) if word)
        return f"postgres://{login}@{self.pg}/{database}"

    def get(self, path, timeout_s=2):
        """The body of an HTTP response, or "" if there is none in time. It is made for polling."""
        try:
            with contextlib.closing(http.client.HTTPConnection(*self.address("http"), timeout=timeout_s)) as connection:
                connection.request("GET", path)
                return connection.getresponse().read().decode().strip()
        except (OSError, http.client.HTTPException):
            return ""


class LocalCluster(Process):
    """`ndb cluster local`. `nodes` has the pairs of each node's `ready` line, such as `node`, `pid` and `pg`."""

    # The command stops its nodes only if it is not killed.
    stop_signal = kill_signal = signal.SIGINT

    def __init__(self, ndb, count, options=()):
        super().__init__()
        command = [ndb, "cluster", "local", "--nodes", str(count), "--dir", self.data_dir]
        self.launch([*command, "--", *options] if options else command)
        self.wait_until(lambda: len(ready_lines(self.output())) >= count, 0.05)
        self.nodes = ready_lines(self.output())


class Postgres(Process):
    """PostgreSQL without passwords, at `port`. It refuses to run as root, so root runs it as the user `postgres`.

    `settings` are `name=value`. A missing data directory is made by initdb with `initdb_options`, or as a standby of
    `primary`. `programs` is the `bin` folder of another version.
    """

    name, database, user = "PostgreSQL 15", "postgres", "postgres"
    # SIGKILL would leave its child processes and its shared memory behind.
    stop_signal, kill_signal = signal.SIGINT, signal.SIGQUIT

    def __init__(self, data_dir=None, settings=(), initdb_options=(), primary=None, programs=None):
        super().__init__(data_dir and os.path.abspath(data_dir))
        self._owner, self._program = {}, lambda name: [f"{programs}/{name}" if programs else pg_tool(name)]
        if os.getuid() == 0 and programs:
            # Only root may be able to read that folder. In a user namespace root keeps its files under another name.
            self._program = lambda name: [
                "unshare",
                "--map-user=postgres",
                "--map-group=postgres",
                f"{programs}/{name}",
            ]
        elif os.getuid() == 0:
            self._owner = {"user": "postgres", "group": "postgres", "extra_groups": []}
        if not os.path.exists(self.data_dir):
            os.mkdir(self.data_dir, 0o700)
            if self._owner:
                os.chmod(self.folder, 0o755)
                shutil.chown(self.data_dir, "postgres", "postgres")
            if primary:
                options = ["-d", primary.url(), "--write-recovery-conf", "--checkpoint=fast"]
                command = [*self._program("pg_basebackup"), *options]
            else:
                command = [*self._program("initdb"), "-U", self.user, "-A", "trust", *initdb_options]
            command += ["-D", self.data_dir]
            subprocess.run(command, check=True, stdout=subprocess.DEVNULL, cwd="/", **self._owner)
        self.port, self.settings = free_port(), ["listen_addresses=127.0.0.1", "unix_socket_directories=", *settings]
        self.start()

    def start(self):
        """Starts the server on its data directory and its port, and waits."""
        options = ["-D", self.data_dir, "-p", self.port, *(f"-c{text}" for text in self.settings)]
        self.launch([*self._program("postgres"), *options], cwd="/", **self._owner)
        probe = [pg_tool("pg_isready"), "--quiet", "-d", self.url()]
        self.wait_until(lambda: subprocess.run(probe).returncode == 0, 0.1)

    def url(self):
        return f"postgres://{self.user}@127.0.0.1:{self.port}/{self.database}"


class Redis(Process):
    """Redis without snapshots, at `port`."""

    name = "Redis"

    def __init__(self, options=(), program="redis-server"):
        super().__init__()
        command = [program, "--bind", "127.0.0.1", "--dir", self.folder, "--save", "", *options]
        while True:
            self.port = free_port()
            self.launch([*command, "--port", self.port])
            try:
                self.wait_until(self.answers)
                return
            except NotReady:
                # Another program can take a free port first.
                if "Address already in use" not in self.output():
                    raise

    def answers(self):
        if "Ready to accept connections" not in self.output():
            return False
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.port), 10) as connection:
            connection.sendall(b"PING\r\n")
            return bool(connection.recv(64))
        return False
