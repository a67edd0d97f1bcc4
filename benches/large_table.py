"""Loads a table that is much larger than the memory, kills the server, and starts it again.

A row has a bigint key, an indexed bigint in random order, and 32 letters. `INSERT … SELECT` adds 500,000 at a time.
The program prints the CPU time of each eighth of the load, the peak memory, the disk space and the time of the start.
It fails if NodeDB exceeds `--memory` by a tenth or needs more than 10 s to start. PostgreSQL gets a quarter of the
memory as shared buffers, and also has the page cache of the whole machine. NodeDB's rows are loaded by a role that is no
superuser, so the program also fails if a default budget refuses them.

    python3 benches/large_table.py --ndb target/release/ndb
"""

import argparse
import subprocess
import sys
import time

import psycopg

from harness import Postgres, Server, cpu_seconds

BATCH = 500_000
START_S_MAX = 10
INSERT = "INSERT INTO t SELECT i, (i * i %% 4294967311 * 48271 + i) %% 2147483647, md5(i::text) FROM generate_series(%s::bigint, %s::bigint) i"


def total_cpu_seconds(server):
    with open(f"/proc/{server.pid}/task/{server.pid}/children") as children:
        return sum(map(cpu_seconds, [server.pid, *children.read().split()]))


def load(server, rows, **login):
    with psycopg.connect(server.url(**login), autocommit=True) as db:
        db.execute("CREATE TABLE t (id bigint PRIMARY KEY, k bigint, letters text); CREATE INDEX ON t (k)")
        began, before = time.monotonic(), total_cpu_seconds(server)
        for done in range(BATCH, rows + 1, BATCH):
            db.execute(INSERT, (done - BATCH + 1, done))
            if done * 8 // rows != (done - BATCH) * 8 // rows:
                now = total_cpu_seconds(server)
                print(f"  {done:>11,} rows: {now - before:5.1f} CPU s, at {time.monotonic() - began:.0f} s", flush=True)
                before = now
    megabytes = subprocess.run(["du", "-sm", server.data_dir], capture_output=True, text=True).stdout.split()[0]
    print(f"  in all {before:.0f} CPU s; {megabytes} MiB on disk")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--rows", type=int, default=20_000_000, help=f"a multiple of {BATCH}")
    parser.add_argument("--memory-mb", type=int, default=1024)
    parser.add_argument("--no-peer", action="store_true", help="do not run PostgreSQL")
    options = parser.parse_args()
    print("NodeDB")
    with Server(options.ndb, options=["--memory", f"{options.memory_mb}MB"]) as server:
        with psycopg.connect(server.url(), autocommit=True) as db:
            db.execute("CREATE USER loader; GRANT CREATE ON SCHEMA public TO loader")
        load(server, options.rows, role="loader")
        peaks = [server.status("VmHWM") // 1024]
        server.restart()
        with psycopg.connect(server.url()) as db:
            for condition in "true", "k >= 0":
                assert db.execute(f"SELECT count(*) FROM t WHERE {condition}").fetchone() == (options.rows,)
        peaks.append(server.status("VmHWM") // 1024)
        print(f"  peak memory {peaks[0]} MiB; after kill -9 a start of {server.ready_s:.1f} s and {peaks[1]} MiB")
    if not options.no_peer:
        print("PostgreSQL")
        with Postgres(settings=[f"shared_buffers={options.memory_mb // 4}MB"]) as peer:
            load(peer, options.rows)
    return max(peaks) > options.memory_mb * 1.1 or server.ready_s > START_S_MAX


if __name__ == "__main__":
    sys.exit(main())
