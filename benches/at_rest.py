#!/usr/bin/env python3
"""A server at rest: how soon it is ready, its memory and processor use, the demo, and rows on disk.

    python3 benches/at_rest.py --ndb target/release/ndb [--seconds 20] [--starts 5]

Prints a Markdown table. "Ready" is from the start of the process to its `ready` line; memory is
the resident set of an empty server; idle CPU is of all its threads, with nobody connected; the
demo is `ndb demo` on a fresh directory, once built. The rows on disk are a million with a BIGINT
key, an INT and 60 random letters, loaded by psql in four COPY statements; the server is stopped
then, which makes a checkpoint.
"""

import argparse
import os
import random
import shutil
import statistics
import string
import subprocess
import tempfile
import time

from harness import Server

# psql and drivers encrypt the connection if the server can; the figures are for plain ones.
os.environ["PGSSLMODE"] = "disable"

TICK = os.sysconf("SC_CLK_TCK")


def ticks(pid):
    text = open(f"/proc/{pid}/stat").read()
    return sum(map(int, text[text.rindex(")") + 2 :].split()[11:13]))


def rows_on_disk(binary, folder):
    """Megabytes that a million rows take: rows and indexes, and all files."""
    server = Server(binary, folder)
    psql = ["psql", "-X", "-q", "-v", "ON_ERROR_STOP=1", "-d", server.url(), "-c"]
    subprocess.run([*psql, "CREATE TABLE t (id BIGINT PRIMARY KEY, n INT, s TEXT)"], check=True)
    letters = random.Random(1)
    for part in range(4):
        rows = (
            f"{i}\t{letters.randrange(1 << 31)}\t{''.join(letters.choices(string.ascii_letters, k=60))}\n"
            for i in range(part * 250_000, (part + 1) * 250_000)
        )
        subprocess.run([*psql, "COPY t FROM STDIN"], input="".join(rows), text=True, check=True)
    server.stop()
    size = {
        at: sum(os.stat(f"{at}/{name}").st_blocks * 512 for name in names) / 1e6 for at, _, names in os.walk(folder)
    }
    return size[f"{folder}/store"], sum(size.values())


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--seconds", type=float, default=20, help="how long the idle server is watched")
    parser.add_argument("--starts", type=int, default=5)
    args = parser.parse_args()
    folder = tempfile.mkdtemp(prefix="at-rest-")
    rows = []
    try:
        fresh, again = [], []
        for i in range(args.starts):
            for times in (fresh, again):
                server = Server(args.ndb, f"{folder}/data{i}")
                times.append(server.ready_s * 1e3)
                server.stop()
        rows.append(("ready, fresh directory", f"{statistics.median(fresh):.0f} ms", "100 ms"))
        rows.append(("ready, existing empty directory", f"{statistics.median(again):.0f} ms", "100 ms"))
        server = Server(args.ndb, f"{folder}/idle")
        # What starting leaves to be done, such as prewriting the log, is over by then.
        time.sleep(3)
        rows.append(("resident memory, empty", f"{server.status('VmRSS') / 1024:.1f} MiB", "60 MiB"))
        before, begin = ticks(server.pid), time.perf_counter()
        time.sleep(args.seconds)
        share = (ticks(server.pid) - before) / TICK / (time.perf_counter() - begin)
        rows.append((f"processor, idle, {args.seconds:.0f} s", f"{share * 100:.2f} %", "1 %"))
        server.stop()
        begin = time.perf_counter()
        subprocess.run(
            [args.ndb, "demo", "--offline", "--data-dir", f"{folder}/demo"],
            check=True,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        rows.append(("`ndb demo`, 2,000 packages", f"{time.perf_counter() - begin:.1f} s", "20 s"))
        rows.append(
            (
                "a million rows on disk; with the log",
                "{:.0f} MB; {:.0f} MB".format(*rows_on_disk(args.ndb, f"{folder}/rows")),
                "180 MB",
            )
        )
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    print("| what | figure | goal, below |")
    print("|---|---|---|")
    for row in rows:
        print("| " + " | ".join(row) + " |")


if __name__ == "__main__":
    main()
