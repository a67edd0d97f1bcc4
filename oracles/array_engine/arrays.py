"""Arrays against numpy: random shapes, slices, reductions and overwrites.

The model is one ndarray of values and a mask of the written cells. Each array gets random bounds and tiles, and then
random cases:

* writes: overwriting a box, UPDATE and DELETE of a slice, moving cells, importing a .npy file, and cells out of bounds;
* reads: slices, reductions, coarser grids, element-wise joins, array_cells, and a box written as a .npy file;
* EXPLAIN ANALYZE, which must show exactly the tiles that a box touches and no more cells than they have.

Some cases run in a transaction that is rolled back. The last array of each server is large enough for columnar storage,
and is read again after kill -9.
"""

import argparse
import collections
import math
import random
import re
import shutil
import subprocess
import sys
import tempfile
import time

import numpy as np
import psycopg

from testbed.server import Server

DEFAULT = -7.0
TYPE_LIMITS = {"smallint": 2**15, "integer": 2**31, "bigint": 2**63}
FILE_TYPES = ["<f8", ">f8", "<f4", "<f2", "i1", "<i2", ">i4", "<i8", "u1", "<u4"]


class Array:
    """The definition and the model of one array. Positions count from 0, coordinates from the lower bounds."""

    def __init__(self, draw, name, cells):
        self.name, count = name, draw.choice([1, 2, 2, 2, 3, 3, 4, 5, 8])
        side = cells ** (1 / count)
        self.shape = tuple(max(1, round(side * draw.uniform(0.7, 1.4))) for _ in range(count))
        self.types = [draw.choice([t for t, limit in TYPE_LIMITS.items() if limit > 2 * n]) for n in self.shape]
        self.low = [
            draw.choice([0, 1, -n // 2, -n - 3, -TYPE_LIMITS[t], TYPE_LIMITS[t] - n])
            for n, t in zip(self.shape, self.types)
        ]
        self.extents = [draw.choice([1, draw.randint(1, n // 3 + 1), draw.randint(1, n + 2)]) for n in self.shape]
        self.is_dense = draw.random() < 0.7
        self.names = [f"d{n}" for n in range(count)]
        self.listed = ", ".join(self.names)
        self.values, self.written = np.zeros(self.shape), np.zeros(self.shape, bool)

    def create(self, name):
        dims = ", ".join(
            f"{d} {t} [{low}..{low + n - 1}]" for d, t, low, n in zip(self.names, self.types, self.low, self.shape)
        )
        return (
            f"CREATE ARRAY {name} DIMS ({dims}) ATTRS (v FLOAT8 DEFAULT {DEFAULT}) "
            f"TILE_EXTENTS ({', '.join(map(str, self.extents))}) WITH (dense = {self.is_dense})"
        )

    def coordinates(self, position):
        return tuple(int(at) + low for at, low in zip(position, self.low))

    def rows(self, mask, values=None):
        """In row-major order."""
        values = self.values if values is None else values
        return [(*self.coordinates(at), value) for at, value in zip(np.argwhere(mask).tolist(), values[mask].tolist())]

    def mask(self, box):
        mask = np.zeros(self.shape, bool)
        mask[box] = True
        return mask


class Run:
    def __init__(self, options):
        self.options, self.draw = options, random.Random(options.seed)
        self.numbers = np.random.default_rng(options.seed)
        self.passed, self.failed, self.last = collections.Counter(), 0, None
        self.server = self.connection = self.folder = self.array = None

    def start(self, cores):
        self.server = Server(self.options.ndb, f"{self.folder}/data", cores)
        self.connection = psycopg.connect(self.server.url(), autocommit=True)

    def execute(self, sql, parameters=None):
        self.last = (sql[:600], parameters)
        return self.connection.execute(sql, parameters or None)

    def ask(self, sql, parameters=None):
        return self.execute(sql, parameters).fetchall()

    def copy(self, table, rows):
        with self.connection.cursor().copy(f"COPY {table} FROM STDIN") as copy:
            copy.write("".join("\t".join(map(str, row)) + "\n" for row in rows))

    def random_values(self, shape):
        """Quarters, whose sums are exact in any order."""
        return self.numbers.integers(-400, 400, shape) / 4

    def box(self):
        """A slice for each dimension; some are aligned with tiles."""
        box = []
        for n, extent in zip(self.array.shape, self.array.extents):
            first, last = sorted([self.draw.randrange(n), self.draw.randrange(n)])
            aligned = slice(first - first % extent, min(n, last - last % extent + extent))
            box.append(self.draw.choice([slice(0, n), slice(first, last + 1), slice(first, last + 1), aligned]))
        return tuple(box)

    def inside(self, box):
        array = self.array
        return " AND ".join(
            f"{d} BETWEEN {low + s.start} AND {low + s.stop - 1}" for d, low, s in zip(array.names, array.low, box)
        )

    def term(self, parameters):
        """A condition on one dimension and its mask. Its constants may lie outside of the bounds."""
        array, draw = self.array, self.draw
        axis = draw.randrange(len(array.shape))
        name, n = array.names[axis], array.shape[axis]
        at = np.indices(array.shape, sparse=True)[axis]
        a, b, c = (draw.randint(-1, n) for _ in range(3))
        template, used, mask = draw.choice(
            [
                ("{n} = {}", [a], at == a),
                ("{n} < {}", [a], at < a),
                ("{} <= {n}", [a], a <= at),
                ("{n} > {}", [a], at > a),
                ("{n} <= {}", [a], at <= a),
                ("{n} <> {}", [a], at != a),
                ("{n} IN ({}, {}, {})", [a, b, c], np.isin(at, [a, b, c])),
                ("{n} BETWEEN {} AND {}", sorted([a, b]), (min(a, b) <= at) & (at <= max(a, b))),
                ("{n} NOT BETWEEN {} AND {}", [a, b], (at < a) | (b < at)),
                ("{n} < {} + 0.5", [a], at <= a),
            ]
        )
        constants = [position + array.low[axis] for position in used]
        if draw.random() < 0.4 and all(abs(constant) < 2**62 for constant in constants):
            parameters += constants
            constants = ["%s"] * len(constants)
        return template.format(*constants, n=name), np.broadcast_to(mask, array.shape)

    def condition(self, parameters, depth=0):
        kind = self.draw.random()
        if kind < 0.25:
            box = self.box()
            return self.inside(box), self.array.mask(box)
        if kind < 0.3:
            return "v > 0", self.array.values > 0
        if kind < 0.55 or depth == 2:
            return self.term(parameters)
        (left, one), (right, other) = self.condition(parameters, depth + 1), self.condition(parameters, depth + 1)
        return (f"({left} AND {right})", one & other) if kind < 0.87 else (f"({left} OR {right})", one | other)

    def slice_of_cells(self):
        parameters = []
        sql, mask = self.condition(parameters)
        return sql, parameters, mask & self.array.written

    # Each case returns what the server has and what the model has, or None if it does not apply.

    def everything(self):
        return sorted(self.ask("SELECT * FROM a")), self.array.rows(self.array.written)

    def overwrite(self):
        array = self.array
        mask = array.mask(self.box()) & (self.numbers.random(array.shape) < min(0.8, 300 / array.written.size))
        new, adds = self.random_values(array.shape), self.draw.random() < 0.5
        if not mask.any():
            return None
        self.execute(
            f"INSERT INTO a VALUES {', '.join(map(str, array.rows(mask, new)))} "
            f"ON CONFLICT ({array.listed}) DO UPDATE SET v = excluded.v{' + a.v' if adds else ''}"
        )
        array.values[mask] = (new + array.values * array.written * adds)[mask]
        array.written |= mask
        return self.everything()

    def update(self):
        sql, parameters, mask = self.slice_of_cells()
        count = self.execute(f"UPDATE a SET v = 1 - v WHERE {sql}", parameters).rowcount
        self.array.values[mask] = 1 - self.array.values[mask]
        return self.counted(count, mask)

    def delete(self):
        sql, parameters, mask = self.slice_of_cells()
        mask &= self.array.values < -50
        count = self.execute(f"DELETE FROM a WHERE {sql} AND v < -50", parameters).rowcount
        self.array.written &= ~mask
        return self.counted(count, mask)

    def counted(self, count, mask):
        return self.everything() if count == mask.sum() else (count, mask.sum())

    def move(self):
        """A cell gets other coordinates, so it must be found in another tile."""
        array = self.array
        if array.written.all() or not array.written.any():
            return None
        old, new = (tuple(self.draw.choice(np.argwhere(mask).tolist())) for mask in (array.written, ~array.written))
        cell = [[f"{d} = {at}" for d, at in zip(array.names, array.coordinates(position))] for position in (old, new)]
        self.execute(f"UPDATE a SET {', '.join(cell[1])} WHERE {' AND '.join(cell[0])}")
        array.values[new], array.written[new], array.written[old] = array.values[old], True, False
        box = tuple(slice(at, at + 1) for at in new)
        return self.ask(f"SELECT * FROM a WHERE {self.inside(box)}"), array.rows(array.mask(box))

    def out_of_bounds(self):
        array = self.array
        axis = self.draw.randrange(len(array.shape))
        cell = list(array.low)
        cell[axis] += self.draw.choice([-1, array.shape[axis]])
        if not -TYPE_LIMITS[array.types[axis]] <= cell[axis] < TYPE_LIMITS[array.types[axis]]:
            return None
        try:
            with self.connection.transaction():
                self.execute(f"INSERT INTO a VALUES {(*cell, 1)}")
        except psycopg.errors.CheckViolation as error:
            return error.diag.message_primary, f'coordinate {cell[axis]} is out of bounds for dimension "d{axis}"'
        return "accepted", "refused"

    def import_file(self):
        array, box = self.array, self.box()
        if self.connection.info.transaction_status != psycopg.pq.TransactionStatus.IDLE:
            return None
        new = self.random_values(array.values[box].shape)
        file_type = np.dtype(self.draw.choice(FILE_TYPES))
        new = (abs(new) if file_type.kind == "u" else new).astype(file_type, order=self.draw.choice("CF"))
        np.save(f"{self.folder}/in.npy", new)
        self.execute(f"DELETE FROM a WHERE {self.inside(box)}")
        origin = ",".join(map(str, array.coordinates(s.start for s in box)))
        subprocess.run(
            [
                self.options.ndb,
                "import",
                f"{self.folder}/in.npy",
                "--into",
                "a",
                "--origin",
                origin,
                "--url",
                f"ndb://{self.server.native}",
            ],
            check=True,
            stdout=subprocess.DEVNULL,
        )
        array.values[box], array.written[box] = new, True
        return self.everything()

    def slice(self):
        sql, parameters, mask = self.slice_of_cells()
        if self.draw.random() < 0.3:
            return self.ask(
                f"SELECT * FROM a WHERE {sql} ORDER BY {self.array.listed} LIMIT 9", parameters
            ), self.array.rows(mask)[:9]
        return sorted(self.ask(f"SELECT * FROM a WHERE {sql}", parameters)), self.array.rows(mask)

    def reduce(self):
        array, (sql, parameters, mask) = self.array, self.slice_of_cells()
        kept = [axis for axis in range(len(array.shape)) if self.draw.random() < 0.4]
        axes = tuple(axis for axis in range(len(array.shape)) if axis not in kept)
        keys = "".join(f"d{axis}, " for axis in kept)
        found = self.ask(
            f"SELECT {keys} count(*), sum(v), min(v), max(v), avg(v) FROM a WHERE {sql} "
            f"GROUP BY {keys.rstrip(', ') or '()'} HAVING count(*) > 0",
            parameters,
        )
        counts, sums = mask.sum(axes), array.values.sum(axes, where=mask)
        least, most = (
            array.values.min(axes, where=mask, initial=np.inf),
            array.values.max(axes, where=mask, initial=-np.inf),
        )
        return sorted(found), [
            (
                *(n + array.low[axis] for n, axis in zip(at, kept)),
                counts[at],
                sums[at],
                least[at],
                most[at],
                sums[at] / counts[at],
            )
            for at in map(tuple, np.argwhere(counts).tolist())
        ]

    def coarsen(self):
        array, (sql, parameters, mask) = self.array, self.slice_of_cells()
        factors = [self.draw.randint(1, 5) for _ in array.shape]
        keys = ", ".join(
            f"({d}::bigint - ({low})::bigint) / {factor}" for d, low, factor in zip(array.names, array.low, factors)
        )
        found = self.ask(f"SELECT {keys}, sum(v) FROM a WHERE {sql} GROUP BY {keys}", parameters)
        sums, counts = array.values * mask, mask.astype(int)
        for axis, factor in enumerate(factors):
            sums, counts = (np.add.reduceat(grid, range(0, array.shape[axis], factor), axis) for grid in (sums, counts))
        return sorted(found), [(*at, sums[tuple(at)]) for at in np.argwhere(counts).tolist()]

    def join(self):
        array, box = self.array, self.box()
        other, values = self.other
        found = self.ask(
            f"SELECT {array.listed}, a.v * b.v FROM a JOIN b USING ({array.listed}) WHERE {self.inside(box)}"
        )
        return sorted(found), array.rows(array.mask(box) & array.written & other, array.values * values)

    def cells_of(self, box):
        corners = [list(self.array.coordinates(ends)) for ends in ([s.start for s in box], [s.stop - 1 for s in box])]
        return f"array_cells(a, ARRAY{corners[0]}::bigint[], ARRAY{corners[1]}::bigint[])", corners

    def cells(self):
        array, box = self.array, self.box()
        if not array.is_dense:
            return None
        call, corners = self.cells_of(box)
        found = (
            self.ask(f"SELECT * FROM {call}")
            if self.draw.random() < 0.5
            else self.ask("SELECT * FROM array_cells(a, %s, %s)", corners)
        )
        return found, array.rows(array.mask(box), np.where(array.written, array.values, DEFAULT))

    def export_file(self):
        array, box = self.array, self.box()
        if not array.is_dense:
            return None
        self.execute(f"COPY (SELECT * FROM {self.cells_of(box)[0]}) TO '{self.folder}/out.npy'")
        return np.load(f"{self.folder}/out.npy").tolist(), np.where(array.written, array.values, DEFAULT)[box].tolist()

    def explain(self):
        array, box = self.array, self.box()
        whole = tuple(
            slice(s.start - s.start % e, min(n, -(-s.stop // e) * e))
            for s, e, n in zip(box, array.extents, array.shape)
        )
        tiles, every = (
            math.prod(-(-(s.stop - s.start) // e) for s, e in zip(b, array.extents))
            for b in (whole, [slice(0, n) for n in array.shape])
        )
        if tiles == every or self.connection.info.transaction_status != psycopg.pq.TransactionStatus.IDLE:
            return None
        plan = "\n".join(line for (line,) in self.ask(f"EXPLAIN ANALYZE SELECT sum(v) FROM a WHERE {self.inside(box)}"))
        found = re.search(r"(\d+) of (\d+) tiles by a_tiles \(btree\).*?rows=(\d+)", plan)
        # A cell is examined for the conditions, and then fetched for its value.
        read = max(sum(map(int, re.findall(rf"{count}=(\d+)", plan))) for count in ("fetched", "examined"))
        cells = array.written[whole].sum()
        return (*map(int, found.groups()), read <= cells) if found else plan, (tiles, every, cells, True)

    WRITES = [overwrite, overwrite, update, delete, move, out_of_bounds, import_file]
    READS = [slice, slice, slice, reduce, reduce, coarsen, join, cells, export_file, explain]

    def case(self, case):
        """False if it does not apply."""
        try:
            both = case(self)
        except psycopg.Error:
            print(self.array.create("a"), self.last, sep="\n")
            raise
        if both and both[0] == both[1]:
            self.passed[case.__name__] += 1
        elif both:
            self.failed += 1
            print(
                case.__name__,
                self.array.create("a"),
                self.last,
                f"NodeDB: {both[0]}"[:600],
                f"numpy: {both[1]}"[:600],
                sep="\n  ",
            )
        return bool(both)

    def cases(self, count, kinds):
        while count > 0:
            count -= self.case(self.draw.choice(kinds))

    def new_array(self, cells, density):
        array = self.array = Array(self.draw, "a", cells)
        self.execute(f"DROP ARRAY IF EXISTS a, b; {array.create('a')}; {array.create('b')}")
        array.values, array.written = self.random_values(array.shape), self.numbers.random(array.shape) < density
        self.other = self.numbers.random(array.shape) < min(0.7, 500 / cells), self.random_values(array.shape)
        self.copy("a", array.rows(array.written))
        self.copy("b", array.rows(*self.other))

    def run(self, cores, count):
        self.start(cores)
        large = count // 5 if self.options.large else 0
        for left in range(count - large, 0, -20):
            self.new_array(self.draw.choice([20, 200, 1000]), self.draw.choice([0.05, 0.5, 1]))
            self.cases(min(left, 15), self.WRITES + self.READS)
            before = self.array.values.copy(), self.array.written.copy()
            with self.connection.transaction(force_rollback=True):
                self.cases(min(left, 20) - 15, self.WRITES + self.READS)
            self.array.values, self.array.written = before
            self.case(Run.everything)
        if large:
            self.new_array(self.options.large, 0.9)
            # Rows become columns when the table has been quiet for half a second. Both forms must give the same answers.
            time.sleep(1.5)
            self.cases(large // 2, [Run.overwrite, Run.move] + self.READS * 2)
        self.server.kill()
        self.start(cores % 4 + 1)
        self.cases(max(3, large // 2), self.READS)
        self.case(lambda _: (self.ask("CHECK COLLECTION a"), []))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--cases", type=int, default=2100, help="for all servers together")
    parser.add_argument("--cores", default="1,2,4", help="of each server")
    parser.add_argument("--large", type=int, default=40_000, help="cells of the last array of a server; 0 for none")
    run = Run(parser.parse_args())
    servers = [int(cores) for cores in run.options.cores.split(",")]
    for cores in servers:
        run.folder = tempfile.mkdtemp(prefix="ndb-arrays-")
        try:
            run.run(cores, run.options.cases // len(servers))
        finally:
            run.server.kill()
            shutil.rmtree(run.folder, ignore_errors=True)
    print(", ".join(f"{name} {count}" for name, count in run.passed.most_common() if name != "<lambda>"))
    print(f"arrays: {run.passed.total()} passed {run.failed} failed")
    sys.exit(1 if run.failed else 0)


if __name__ == "__main__":
    main()
