"""Rewrites the table in README.md from runs of the benchmarks beside their peers.

Each benchmark passes its figures to `harness.record`. Rows of benchmarks that did not run stay as they are. Load changes
the ratio of two servers' CPU times, so a figure counts only if the machine was otherwise idle.
"""

import collections
import json
import os
import pathlib
import resource
import shutil
import subprocess
import sys
import tempfile
import time

from harness import FIGURES_VARIABLE

BEGIN, END = "<!-- `cargo xtask speed --readme` writes this table. -->", "<!-- End of the table. -->"
# The processors that other programs may keep busy, before and during a benchmark. The second is only an estimate.
BUSY_BEFORE_MAX, BUSY_DURING_MAX = 0.1, 0.25

# `arguments` may name options of the guard. `rows` has the cells of NodeDB and of the peer for each title, as formats.
Benchmark = collections.namedtuple("Benchmark", "arguments rows programs", defaults=[()])
PG = "PostgreSQL 15: "
BENCHMARKS = {
    "peer_postgres": Benchmark(
        [],
        {
            "point selects per second": ("{select[0]:,.0f}", PG + "{select[1]:,.0f}"),
            "durable inserts per second": ("{insert[0]:,.0f}", PG + "{insert[1]:,.0f}"),
        },
    ),
    "pgbench_postgres": Benchmark(
        ["--only", "tpcb-like"],
        {"pgbench tpcb-like, transactions per second": ("{rate[0]:,.0f}", PG + "{rate[1]:,.0f}")},
    ),
    "everyday": Benchmark(
        [],
        {
            "31 everyday statements, mean CPU time prepared and as text, relative": (
                "{prepared:.2f} and {simple:.2f}",
                PG + "1",
            )
        },
    ),
    "tpcc": Benchmark(
        [],
        {
            "TPC-C, transactions per second": ("{rate[0]:,.0f}", PG + "{rate[1]:,.0f}"),
            "TPC-C, CPU time, relative": ("{cpu[2]:.2f}", PG + "1"),
        },
    ),
    "hybrid": Benchmark(
        ["--postgres", "{pgvector}", "--queries", "10", "--rounds", "1"],
        {
            "top ten of a million rows by vector, text and fusion under filters, mean CPU time, relative": (
                "{vector:.2f}, {text:.2f} and {fusion:.2f}",
                "PostgreSQL 18 with pgvector and PostGIS: 1",
            ),
            "the vector queries beside a writer, median time": (
                "{vector_ms[0]:,.0f} ms at {writes[0]:,.0f} writes a second",
                "the same: {vector_ms[1]:,.0f} ms at {writes[1]:,.0f}",
            ),
        },
    ),
    "graph": Benchmark(
        ["--hops", "--shard-by-source"],
        {"one graph hop, CPU time": ("{hops_1_us[0]:,.0f} µs", PG + "{hops_1_us[1]:,.0f} µs")},
    ),
    "tpch": Benchmark(
        ["--suite", "{tpch_suite}"],
        {"TPC-H at scale 0.5, CPU time": ("{cpu_s[0]:.2f} s", "DuckDB: {cpu_s[1]:.2f} s")},
    ),
    "peer_redis": Benchmark(
        ["--only", "interval", "--commands", "set,get"],
        {"`GET` and `SET` per second, relative": ("{get:.2f} and {set:.2f}", "Redis 7: 1")},
        ["redis-server", "redis-benchmark"],
    ),
}


def with_rows(readme, rows, figures, commit):
    """The text of the README with these rows of its table replaced."""
    before, rest = readme.split(BEGIN)
    table, after = rest.split(END)
    lines = table.split("\n")
    for title, cells in rows.items():
        [at] = (at for at, line in enumerate(lines) if line.startswith(f"| {title} |"))
        lines[at] = f"| {' | '.join([title, *(cell.format(**figures) for cell in cells), commit])} |"
    return before + BEGIN + "\n".join(lines) + END + after


def missing(benchmark, options):
    """The programs and options that a benchmark lacks."""
    named = [word.strip("{}") for word in benchmark.arguments if word.startswith("{")]
    absent = [f"--{name.replace('_', '-')}" for name in named if not getattr(options, name)]
    return absent + [program for program in benchmark.programs if not shutil.which(program)]


def on_idle_machine(work, busy_max):
    """Calls `work`, and exits if other programs have used more than so many processors meanwhile."""

    def seconds_of_others():
        # Only user time, because the kernel's threads also work for the benchmark.
        user, nice = map(int, pathlib.Path("/proc/stat").read_text().split()[1:3])
        return (user + nice) / os.sysconf("SC_CLK_TCK") - resource.getrusage(resource.RUSAGE_CHILDREN).ru_utime

    before, started = seconds_of_others(), time.monotonic()
    work()
    if (busy := (seconds_of_others() - before) / (time.monotonic() - started)) > busy_max:
        raise SystemExit(f"the machine is not idle: other programs have used {busy:.2f} processors")


def run(script, arguments):
    """The figures that a benchmark records."""
    with tempfile.NamedTemporaryFile("r") as file:
        command, environment = [sys.executable, script, *arguments], {**os.environ, FIGURES_VARIABLE: file.name}
        on_idle_machine(lambda: time.sleep(3), BUSY_BEFORE_MAX)
        on_idle_machine(lambda: subprocess.run(command, env=environment, check=True), BUSY_DURING_MAX)
        return {name: value for line in file for name, value in json.loads(line).items()}


def rewrite(root, options):
    """Returns whether every benchmark that was asked for by name has run."""
    is_complete, path = True, root / "README.md"
    for name in options.names or BENCHMARKS:
        benchmark = BENCHMARKS[name]
        if needs := missing(benchmark, options):
            print(f"== {name} needs {' and '.join(needs)}, so its rows stay as they are", flush=True)
            is_complete = is_complete and not options.names
            continue
        print(f"== {name}", flush=True)
        arguments = [word.format(**vars(options)) for word in benchmark.arguments]
        figures = run(root / "benches" / f"{name}.py", ["--ndb", options.ndb, *arguments])
        path.write_text(with_rows(path.read_text(), benchmark.rows, figures, options.commit))
    return is_complete
