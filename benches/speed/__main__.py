"""Counts the work of the server in short workloads, and fails if it has grown beyond the stored figures."""

import argparse
import json
import mmap
import os
import pathlib
import platform
import re
import signal
import subprocess
import sys
import tempfile
import time
import zlib

from . import callgrind, figures, readme
from .servers import CountedServer, SeededServer, compile_preload, use_one_processor
from .workloads import ROUNDS, WORKLOADS, Database

ROOT = pathlib.Path(__file__).resolve().parents[2]
# Longer than the pauses of the jobs that convert rows to columns and sample tables.
SETTLE_S = 1.5
# It only ends a hang.
TIMEOUT_S = 3600


def output(*command):
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def committed_head():
    """The commit that a build would be of."""
    if output("git", "status", "--porcelain", "--", ".", ":!benches", ":!*.md"):
        raise SystemExit("figures name their commit, so commit your changes first")
    return output("git", "rev-parse", "--short=8", "HEAD")


def build():
    cargo = os.environ.get("CARGO", "cargo")
    if subprocess.run([cargo, "build", "--release", "--locked", "--features", "jemalloc"], cwd=ROOT).returncode:
        raise SystemExit("the build has failed")
    return json.loads(output(cargo, "metadata", "--format-version=1", "--no-deps"))["target_directory"] + "/release/ndb"


def compiler_of(ndb):
    """The version of Rust that built the binary. Exits unless the allocator's calls can be counted in it."""
    with open(ndb, "rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as binary:
        at = binary.rfind(b"rustc version ")
        if at < 0 or binary.rfind(b"_rjem_mallocx\0") < 0:
            raise SystemExit(f"{ndb} must be built with the feature jemalloc, and must not be stripped")
        return re.match(rb"rustc version (\S+)", binary[at : at + 64])[1].decode()


def load(server, workloads):
    for function in dict.fromkeys(workload.load for workload in workloads):
        database = Database(server, function)
        database.create()
        function(database)
    server.wait_until_idle(SETTLE_S)
    if status := server.stop():
        raise SystemExit(f"the server has stopped with status {status}")


def measure(server, workload, profile_folder):
    """The lowest counts of a round, the number of its operations, and the checksum of all answers."""
    answers, profiles = [workload.round(0)], []
    server.mark()
    for number in range(1, ROUNDS + 1):
        answers.append(workload.round(number))
        profiles.append(server.mark())
    rounds = [callgrind.measures(profile) for profile in profiles]
    if not all(counts["instructions"] and counts["allocations"] for counts in rounds):
        raise SystemExit(f"{workload.name}: Callgrind has counted nothing, or has not found the allocator")
    if profile_folder:
        profile_folder.mkdir(parents=True, exist_ok=True)
        for number, profile in enumerate(profiles, 1):
            (profile_folder / f"{workload.name}.{number}").write_text(profile)
    return {
        "operations": len(answers[0]),
        "answers": f"{zlib.crc32(repr([answers, workload.outcome()]).encode()):08x}",
        **{name: min(counts[name] for counts in rounds) for name in figures.LIMITS},
    }


def measure_all(options, folder, library):
    """Yields each workload with its figures."""
    kinds = [kind for kind in WORKLOADS if kind.name in options.names or not options.names]
    binary = {"commit": options.commit, "compiler": compiler_of(options.ndb), "architecture": platform.machine()}
    with SeededServer(options.ndb, folder, library) as server:
        load(server, kinds)
    with CountedServer(options.ndb, folder, library) as server:
        # A start forgets the planner's statistics.
        for function in dict.fromkeys(kind.load for kind in kinds):
            with Database(server, function).connect() as connection:
                connection.execute("ANALYZE")
        workloads = [kind(Database(server, kind.load)) for kind in kinds]
        server.mark()
        for workload in workloads:
            yield workload, {**binary, **measure(server, workload, options.profiles)}


def guard(options, folder, library):
    """Returns whether the run has passed."""
    started, stored, verdicts = time.monotonic(), figures.read(options.figures), {}
    signal.signal(signal.SIGALRM, lambda *_: sys.exit(f"the guard did not end within {TIMEOUT_S} s"))
    signal.alarm(TIMEOUT_S)
    use_one_processor()
    print(figures.header(), flush=True)
    for workload, measured in measure_all(options, folder, library):
        print(figures.row(workload.name, workload.unit, stored.get(workload.name), measured), flush=True)
        verdicts[workload.name] = figures.judge(stored.get(workload.name), measured)
        stored[workload.name] = measured
    for name, verdict in verdicts.items():
        for text in verdict.failures:
            print(f"{'accepted' if options.update else 'FAILED'}: {name}: {text}")
        for text in [] if options.update else verdict.notes:
            print(f"note: {name}: {text}")
    took, failed = f"{time.monotonic() - started:.0f} s", [name for name in verdicts if verdicts[name].failures]
    if options.update:
        figures.write(options.figures, {kind.name: stored[kind.name] for kind in WORKLOADS if kind.name in stored})
        print(f"stored the figures of {options.commit} in {options.figures}, after {took}")
    elif failed:
        print(f"failed after {took}. --profiles DIR shows where the work is done, and --update accepts a change.")
    else:
        print(f"passed in {took}")
    return options.update or not failed


def parse_options():
    names = [kind.name for kind in WORKLOADS]
    epilog = f"Workloads: {', '.join(names)}. Benchmarks of --readme: {', '.join(readme.BENCHMARKS)}."
    parser = argparse.ArgumentParser("cargo xtask speed", description=__doc__, epilog=epilog)
    add, mode = parser.add_argument, parser.add_mutually_exclusive_group().add_argument
    add("names", nargs="*", metavar="NAME", help="run only these workloads or benchmarks")
    mode("--update", action="store_true", help="store the figures of this run")
    mode("--readme", action="store_true", help="measure beside the peers, and rewrite the table in README.md")
    add("--ndb", metavar="FILE", type=os.path.abspath, help="use this release binary instead of building one")
    add("--commit", help="the commit of that binary, for --update and --readme")
    add("--figures", metavar="FILE", type=pathlib.Path, default=figures.STORED, help="use another file of figures")
    add("--profiles", metavar="DIR", type=pathlib.Path, help="keep the profiles there, for callgrind_annotate")
    add("--tpch-suite", metavar="DIR", help="for --readme: the --suite of benches/tpch.py")
    add("--pgvector", metavar="BIN", help="for --readme: the --postgres of benches/hybrid.py")
    options = parser.parse_intermixed_args()
    if unknown := set(options.names) - set(readme.BENCHMARKS if options.readme else names):
        parser.error(f"unknown name {min(unknown)}. {epilog}")
    if (options.update or options.readme) and not options.commit:
        if options.ndb:
            parser.error("figures name their commit, so --ndb needs --commit")
        options.commit = committed_head()
    return options


def main():
    options = parse_options()
    if options.readme:
        options.ndb = options.ndb or build()
        return readme.rewrite(ROOT, options)
    with tempfile.TemporaryDirectory(prefix="ndb-speed-") as name:
        folder = pathlib.Path(name)
        # A missing Valgrind is reported before the long build.
        library = compile_preload(folder)
        options.ndb = options.ndb or build()
        return guard(options, folder, library)


if __name__ == "__main__":
    sys.exit(not main())
