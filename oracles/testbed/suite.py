"""A program that consists of trials: their folders, servers and keys, the command line, and the loop that runs them."""

import argparse
import contextlib
import os
import pathlib
import random
import re
import subprocess
import tempfile
import time
import traceback

import psycopg

from .server import Server

# This only ends a hang.
PATIENCE_S = 180
# Trials copy and search whole data directories, so a server has no reserve unless it asks for one.
DEFAULTS = {"--memory": "512MB", "--disk-reserve": "0"}


class Skipped(Exception):
    """This machine cannot run a trial. The arguments are a name in `.ci/skips`, and the reason."""


def wait(what, condition):
    """Returns the first true value of `condition()`."""
    deadline = time.monotonic() + PATIENCE_S
    while not (value := condition()):
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(0.05)
    return value


def connect(url, **more):
    """A connection as the superuser, unless `more` names a user."""
    more = {"user": "nodedb", "sslmode": "disable", "connect_timeout": 30, **more}
    return psycopg.connect(url, autocommit=True, prepare_threshold=None, **more)


def value(connection, query):
    return connection.execute(query).fetchone()[0]


class Trial(contextlib.ExitStack):
    """One run of a trial. Its servers and commands get `environment`, and end with it."""

    def __init__(self, options, name, number):
        super().__init__()
        self.options, self.number, self.name = options, number, f"{name}-{number}"
        self.random = random.Random(f"{options.seed} {self.name}")
        self.folder = os.path.realpath(self.enter_context(tempfile.TemporaryDirectory(prefix="ndb-trial-")))
        self.servers, self.environment, self.keys = [], {}, []

    def write(self, name, text):
        """Writes a file that only its owner can read, and returns its path."""
        path = pathlib.Path(self.folder, name)
        path.parent.mkdir(exist_ok=True)
        path.touch(0o600)
        path.write_text(text)
        return str(path)

    def new_key(self):
        """Returns a new master key as the line of a key file."""
        self.keys.append(self.random.randbytes(32).hex())
        return f"{self.keys[-1]}\n"

    def key_file(self):
        """Returns the path of a file with a new key."""
        return self.write(f"key{len(self.keys)}", self.new_key())

    def server(self, name, *options, kind=Server):
        """A server that is not started yet. `name` is its data directory, in the trial's folder or absolute."""
        options = [*options, *(word for pair in DEFAULTS.items() if pair[0] not in options for word in pair)]
        data_dir, cores = os.path.join(self.folder, name), self.random.choice([1, 2])
        server = kind(self.options.ndb, data_dir, cores, options, dict(self.environment), is_started=False)
        server.log = f"{self.folder}/server{len(self.servers)}.log"
        pathlib.Path(server.log).touch()
        self.servers.append(server)
        self.callback(server.kill)
        return server

    def serve(self, name, *options, kind=Server):
        server = self.server(name, *options, kind=kind)
        server.start()
        return server

    def connect(self, url, **more):
        """A connection that is closed with the trial."""
        return self.enter_context(contextlib.closing(connect(url, **more)))

    def ndb(self, *words, status=0, before=()):
        """Runs `ndb`, after the words `before`. Unless `status` is None, that must be its exit status."""
        done = subprocess.run(
            [*before, self.options.ndb, *map(str, words)],
            env=os.environ | self.environment,
            cwd=self.folder,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=3600,
        )
        assert status in (None, done.returncode), (
            f"ndb {words} exits with {done.returncode}:\n{done.stdout}{done.stderr}"
        )
        return done

    def check_logs(self):
        for server in self.servers:
            found = re.search(f".*({'|'.join(['panicked', 'XX000', *self.keys])}).*", server.output(0))
            assert not found, found[0]


def argument_parser(description, trials):
    """`trials` has each trial's function, and how often it runs in the short and in the long form."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True, type=os.path.abspath)
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    parser.add_argument("--short", action="store_true", help="the form for CI")
    parser.add_argument("--only", nargs="+", choices=[trial.__name__ for trial, _, _ in trials])
    parser.add_argument("--times", type=int, help="runs each trial so often")
    return parser


def run_once(run, trial):
    """Returns whether the trial has passed, or None if it was skipped, and its note."""
    with trial:
        try:
            note = run(trial) or "ok"
            trial.check_logs()
            return True, note
        except Skipped as reason:
            with open(os.environ.get("NODEDB_TEST_SKIPS", os.devnull), "a") as skips:
                print(*reason.args, sep="\t", file=skips)
            return None, f"skipped: {reason.args[1]}"
        except (Exception, SystemExit):
            return False, f"FAILED\n{traceback.format_exc()}" + "".join(own.tail(1500) for own in trial.servers[-3:])


def run_trials(program, trials, options, kind=Trial):
    """Calls each chosen trial with a new `kind`, and returns the exit status. A trial may return a note."""
    results = []
    print(f"seed {options.seed}", flush=True)
    for run, short, long in trials:
        times = short if options.short else long
        if options.only:
            times = max(times, 1) * (run.__name__ in options.only)
        for number in range(times and (options.times or times)):
            started, trial = time.monotonic(), kind(options, run.__name__, number)
            result, note = run_once(run, trial)
            results.append(result)
            print(f"{trial.name}, {time.monotonic() - started:.0f} s: {note}", flush=True)
    print(f"{program}: {results.count(True)} passed {results.count(False)} failed")
    return int(False in results)
