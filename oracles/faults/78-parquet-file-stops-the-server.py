"""High, limits: the Parquet decoder trusts the sizes and the nesting that a file declares. So a small file, which another
program may put into the bucket or the folder of a view, aborts the server or takes more than all of its memory."""

import pathlib
import sys
import zlib

import pyarrow

from harness import OwnServer, attempt, expect, wrong

MOST = 2**31 - 1
INT32, BYTES, FIXED = 1, 6, 7


def varint(n):
    return bytes([n]) if n < 128 else bytes([n & 127 | 128]) + varint(n >> 7)


def struct(fields):
    """Thrift's compact encoding. A value is an integer, a text, a dict, or the result of `items`."""
    out, last = b"", 0
    for number, value in sorted(fields.items()):
        kind, encode = {
            int: (5, lambda n: varint(n << 1)),
            str: (8, lambda text: varint(len(text)) + text.encode()),
            bytes: (9, bytes),
            dict: (12, struct),
        }[type(value)]
        out, last = out + bytes([number - last << 4 | kind]) + encode(value), number
    return out + b"\0"


def items(*structs, count=None):
    return b"\xfc" + varint(count or len(structs)) + b"".join(map(struct, structs))


def file(schema, groups, pages=b""):
    footer = struct({1: 1, 2: schema, 3: 1, 4: groups})
    return b"PAR1" + pages + footer + len(footer).to_bytes(4, "little") + b"PAR1"


def page(size=4, encoding=0):
    return struct({1: 0, 2: size, 3: 4, 5: {1: 1, 2: encoding, 3: 3, 4: 3}}) + bytes(4)


def column(pages, kind=INT32, codec=0, width=0):
    chunk = {1: kind, 2: b"\x15\0", 3: b"\x18\1n", 4: codec, 5: 1, 6: len(pages), 7: len(pages), 9: 4}
    group = {1: items({2: 4, 3: chunk}), 2: len(pages), 3: 1}
    return file(items(ROOT, {**LEAF, 1: kind, 2: width}), items(group), pages)


def data(body, values=1, encoding=0, size=None):
    return struct({1: 0, 2: size or len(body), 3: len(body), 5: {1: values, 2: encoding, 3: 3, 4: 3}}) + body


def table(pages, leaf, rows=1, codec=0, columns=1):
    chunk = {1: leaf[1], 2: b"\x15\0", 3: b"\x18\1n", 4: codec, 5: 1, 6: 1, 7: len(pages), 9: 4}
    leaves = [{**LEAF, **leaf, 4: f"n{n}"} for n in range(columns)]
    footer = struct(
        {
            1: 1,
            2: items({**ROOT, 5: columns}, *leaves),
            3: rows,
            4: items({1: items(*[{2: 4, 3: chunk}] * columns), 2: 1, 3: rows}),
        }
    )
    return b"PAR1" + pages + footer + len(footer).to_bytes(4, "little") + b"PAR1"


def levels(*runs):
    body = b"".join(varint(n << 1) + bytes([level]) for n, level in runs)
    return len(body).to_bytes(4, "little") + body


def delta(count):
    return b"\x80\1\4" + varint(count) + b"\0"


def dictionary(body):
    return struct({1: 2, 2: len(body), 3: len(body), 7: {1: 1, 2: 0}}) + body


def repeated(n):
    return data(levels((1, 0), (n - 1, 1)) + levels((n, 1)) + b"\0" + varint(n << 1), n, 8)


ROOT, LEAF, DEPTH = {4: "root", 5: 1}, {1: INT32, 3: 0, 4: "n"}, 500_000
FILES = {
    "row groups": file(items(ROOT, LEAF), items(count=MOST)),
    "children": file(items({**ROOT, 5: MOST}, LEAF), items()),
    "nesting": file(items(ROOT, count=DEPTH + 2) + struct({**ROOT, 3: 0}) * DEPTH + struct(LEAF), items()),
    "dictionary": column(struct({1: 2, 2: 4, 3: 4, 7: {1: MOST, 2: 0}}) + bytes(4) + page(encoding=8), BYTES),
    "page": column(page(600 << 20), codec=1),
    "width": column(page(), FIXED, width=MOST),
    "mistyped list": file(items(ROOT, LEAF), items(count=MOST)).replace(b"\x19\xfc\xff", b"\x16\xfc\xff"),
    "delta lengths": table(data(delta(1 << 40), encoding=6), {1: BYTES}),
    "delta suffixes": table(data(delta(1) + delta(1 << 40), encoding=7), {1: BYTES}),
    "wide nulls": table(data(levels((8192, 0)), 8192), {1: FIXED, 2: MOST, 3: 1}, 8192),
    "gzip": table(data(zlib.compress(bytes(4 << 20), wbits=31) * 130, size=4), {1: INT32}, codec=2),
    "many columns": table(
        data(pyarrow.compress(bytes(15 << 20), "zstd", True), 2, size=15 << 20), {1: INT32}, codec=6, columns=30
    ),
    "list of one string": table(
        dictionary((1 << 16).to_bytes(4, "little") + b"x" * (1 << 16)) + repeated(7000), {1: BYTES, 3: 2}
    ),
    "long list": table(dictionary(bytes(8)) + repeated(30_000_000), {1: 2, 3: 2}),
    "long names": file(items(ROOT, {3: 0, 4: "x" * 200_000, 5: 2500}, *[LEAF] * 2500), items()),
}

with OwnServer("--cores", "1", "--shards", "4", "--memory", "256MB") as server:
    path = pathlib.Path(server.folder, "a.parquet")
    path.write_bytes(column(page()))
    expect(attempt(server.connect(), f"SELECT * FROM '{path}'") == [(0,)], "a correct file is not read")
    for name, content in FILES.items():
        path.write_bytes(content)
        if not getattr(attempt(server.connect(), f"SELECT * FROM '{path}'"), "sqlstate", None):
            expect(False, f"{name}: {len(content)} bytes stop the server: {server.output().splitlines()[-2:]}")
            server.restart()
        elif (peak_mb := server.status("VmHWM") >> 10) > 500:
            expect(False, f"{name}: {len(content)} bytes take {peak_mb} MB")
            server.restart()

sys.exit(1 if wrong else 0)
