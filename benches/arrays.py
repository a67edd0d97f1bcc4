#!/usr/bin/env python3
"""A dense grid of floats: the server's CPU time for a slice of 1 % beside that for a full scan, and bytes on disk.

The grid is loaded from a .npy file, which `ndb import` sends tile by tile, or with --order rows by COPY in row-major
order. Slices are squares at random positions, so they are not aligned with tiles. Answers are compared with numpy.

    python3 benches/arrays.py --ndb target/release/ndb [--side 4000] [--tile 64] [--order rows] [--tiledb]

Needs `pip install numpy psycopg`, and `tiledb` for the peer, which runs inside this process.
"""

import argparse
import math
import os
import random
import statistics
import subprocess
import tempfile
import time

import numpy as np
import psycopg

from harness import Server

SLICES_PER_ROUND = 40
SCANS_PER_ROUND = 3


def temperatures(side):
    """A smooth field with noise in all bits, so that it does not compress."""
    x, y = np.indices((side, side), sparse=True)
    return 15 + 10 * np.sin(x / 300) * np.cos(y / 500) + np.random.default_rng(1).normal(size=(side, side))


def load(args, server, connection, grid, folder):
    if args.order == "tiles":
        np.save(f"{folder}/grid.npy", grid)
        subprocess.run(
            [args.ndb, "import", f"{folder}/grid.npy", "--into", "grid", "--url", f"ndb://{server.native}"], check=True
        )
        return
    for first in range(0, args.side, 100):
        with connection.cursor().copy("COPY grid FROM STDIN") as copy:
            for x in range(first, min(first + 100, args.side)):
                copy.write("".join(f"{x}\t{y}\t{value}\n" for y, value in enumerate(grid[x].tolist())))


def until_idle(server):
    """Waits for the conversion to columns and for checkpoints."""
    while True:
        before = server.cpu_seconds()
        time.sleep(2)
        if server.cpu_seconds() - before < 0.02:
            return


def measure(cpu, ask, boxes, grid):
    """Milliseconds of CPU time and of elapsed time for each box."""
    before, began = cpu(), time.perf_counter()
    answers = [ask(box) for box in boxes]
    spent = cpu() - before, time.perf_counter() - began
    for box, answer in zip(boxes, answers):
        assert math.isclose(answer, grid[box].mean(), rel_tol=1e-9), box
    return [seconds * 1000 / len(boxes) for seconds in spent]


def compare(name, cpu, ask, args, grid):
    draw, width = random.Random(1), args.side // 10
    whole, rounds = (slice(0, args.side),) * 2, []
    for _ in range(args.rounds + 1):
        corners = [[draw.randrange(args.side - width + 1) for _ in range(2)] for _ in range(SLICES_PER_ROUND)]
        boxes = [tuple(slice(at, at + width) for at in corner) for corner in corners]
        rounds.append(measure(cpu, ask, [whole] * SCANS_PER_ROUND, grid) + measure(cpu, ask, boxes, grid))
    # The first round fills the caches.
    scan_cpu, scan, slice_cpu, sliced = (statistics.median(figures) for figures in zip(*rounds[1:]))
    share = statistics.median(figures[2] / figures[0] for figures in rounds[1:])
    print(f"| {name} | {scan_cpu:.1f} | {slice_cpu:.2f} | {share:.1%} | {scan:.1f} | {sliced:.2f} |")


def disk_bytes(folder, is_counted=lambda path: True):
    paths = [os.path.join(parent, name) for parent, _, names in os.walk(folder) for name in names]
    return sum(os.stat(path).st_blocks * 512 for path in paths if is_counted(os.path.relpath(path, folder)))


def run_tiledb(args, grid, folder):
    import tiledb

    dimensions = [tiledb.Dim(name, (0, args.side - 1), args.tile, dtype=np.int32) for name in "xy"]
    tiledb.Array.create(folder, tiledb.ArraySchema(tiledb.Domain(*dimensions), [tiledb.Attr("v", dtype=np.float64)]))
    with tiledb.open(folder, "w") as array:
        array[:] = grid
    with tiledb.open(folder) as array:
        compare(f"TileDB {tiledb.__version__}", time.process_time, lambda box: array[box]["v"].mean(), args, grid)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--side", type=int, default=4000)
    parser.add_argument("--tile", type=int, default=64)
    parser.add_argument("--order", choices=["tiles", "rows"], default="tiles")
    parser.add_argument("--cores", type=int, default=2)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--tiledb", action="store_true")
    args = parser.parse_args()
    grid, last = temperatures(args.side), args.side - 1
    with tempfile.TemporaryDirectory(prefix="ndb-grid-") as folder:
        server = Server(args.ndb, f"{folder}/data", args.cores)
        try:
            connection = psycopg.connect(server.url(), autocommit=True)
            connection.execute(
                f"CREATE ARRAY grid DIMS (x INT [0..{last}], y INT [0..{last}]) ATTRS (v FLOAT8) "
                f"TILE_EXTENTS ({args.tile}, {args.tile}) WITH (dense = true)"
            )
            began = time.monotonic()
            load(args, server, connection, grid, folder)
            print(f"loaded {grid.size:,} cells in {time.monotonic() - began:.0f} s")
            until_idle(server)
            print(
                f"{grid.size / server.cpu_seconds():,.0f} cells for each second of the server's CPU time, with the conversion to columns\n"
            )

            def ask(box):
                x, y = box
                if x.stop - x.start == args.side:
                    return connection.execute("SELECT avg(v) FROM grid").fetchone()[0]
                sql = "SELECT avg(v) FROM grid WHERE x >= %s AND x < %s AND y >= %s AND y < %s"
                return connection.execute(sql, [x.start, x.stop, y.start, y.stop]).fetchone()[0]

            print(
                "| mean of | all cells, ms CPU | 1 %, ms CPU | share | all cells, ms | 1 %, ms |\n|---|---|---|---|---|---|"
            )
            compare("NodeDB", server.cpu_seconds, ask, args, grid)
            connection.close()
        finally:
            server.stop()
        if args.tiledb:
            run_tiledb(args, grid, f"{folder}/tiledb")
        stored = disk_bytes(f"{folder}/data", lambda path: not path.startswith("wal"))
        print(f"\n{stored / grid.size:.1f} bytes for each cell on disk, without the log")


if __name__ == "__main__":
    main()
