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

# `arguments` may name options of the guard. `rows` has three cells for each title, as formats: the ratio, the peer, and
# the figures of both. A ratio is NodeDB's time over the peer's, so a rate needs its inverse; see `with_ratios`.
Benchmark = collections.namedtuple("Benchmark", "arguments rows programs", defaults=[()])
PG = "PostgreSQL 15"


def rate_row(name):
    """The cells for a pair of rates beside PostgreSQL."""
    return f"{{{name}_inverse:.2f}}", PG, f"{{{name}[0]:,.0f}} and {{{name}[1]:,.0f}} a second"


BENCHMARKS = {
    "hybrid": Benchmark(
        ["--postgres", "{pgvector}", "--queries", "10", "--rounds", "1"],
        {
            "top ten of a million rows under filters, by vector, text and fusion, CPU time": (
                "{vector:.2f}, {text:.2f}, {fusion:.2f}",
                "PostgreSQL 18, pgvector, PostGIS",
                "",
            ),
            "the vector queries beside a writer, median time": (
                "{vector_ms_ratio:.2f}",
                "the same",
                "{vector_ms[0]:,.0f} and {vector_ms[1]:,.0f} ms, "
                "beside {writes[0]:,.0f} and {writes[1]:,.0f} writes a second",
            ),
        },
    ),
    "peer_postgres": Benchmark([], {"point selects": rate_row("select"), "durable inserts": rate_row("insert")}),
    "everyday": Benchmark(
        [], {"31 everyday statements, prepared and as text, CPU time": ("{prepared:.2f}, {simple:.2f}", PG, "")}
    ),
    "pgbench_postgres": Benchmark(["--only", "tpcb-like"], {"pgbench tpcb-like": rate_row("rate")}),
    "tpcc": Benchmark([], {"TPC-C": rate_row("rate"), "TPC-C, CPU time": ("{cpu[2]:.2f}", PG, "")}),
    "graph": Benchmark(
        ["--hops", "--shard-by-source"],
        {"one graph hop, CPU time": ("{hops_1_us_ratio:.2f}", PG, "{hops_1_us[0]:,.0f} and {hops_1_us[1]:,.0f} µs")},
    ),
    "tpch": Benchmark(
        ["--suite", "{tpch_suite}"],
        {"TPC-H at scale 0.5, CPU time": ("{cpu_s_ratio:.2f}", "DuckDB", "{cpu_s[0]:.2f} and {cpu_s[1]:.2f} s")},
    ),
    "peer_redis": Benchmark(
        ["--only", "interval", "--commands", "set,get"],
        {"`GET` and `SET`": ("{get_inverse:.2f}, {set_inverse:.2f}", "Redis 7", "")},
        ["redis-server", "redis-benchmark"],
    ),
}


def with_ratios(figures):
    """Adds NAME_ratio and NAME_inverse. A figure is a ratio already, or a list that begins with ours and the peer's."""
    result = dict(figures)
    for name, figure in figures.items():
        own, peer = figure[:2] if isinstance(figure, list) else (figure, 1)
        if own and peer:
            result |= {f"{name}_ratio": own / peer, f"{name}_inverse": peer / own}
    return result


def with_rows(readme, rows, figures, commit):
    """The text of the README with these rows of its table replaced."""
    before, rest = readme.split(BEGIN)
    table, after = rest.split(END)
    lines = table.split("\n")
    for title, cells in rows.items():
        [at] = (at for at, line in enumerate(lines) if line.startswith(f"| {title} |"))
        ratio, peer, both = (cell.format(**with_ratios(figures)) for cell in cells)
        lines[at] = f"| {title} | **{ratio}** | {peer} | {both} | {commit} |".replace("|  |", "| |")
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
