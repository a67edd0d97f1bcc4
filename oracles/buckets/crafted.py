"""Files that another program may put into a bucket or a folder. They must not stop the server or take its memory."""

import pathlib
import zlib

import pyarrow

from .files import session
from .store import environment
from .trial import refusal

PEAK_MB_MAX = 500
MOST = 2**31 - 1
INT32, BYTES, FIXED = 1, 6, 7
# Elements of a schema. The keys of all such dicts are the field numbers of parquet.thrift.
ROOT, LEAF = {4: "root", 5: 1}, {1: INT32, 3: 0, 4: "n"}
DEPTH = 500_000


def varint(n):
    return bytes([n]) if n < 128 else bytes([n & 127 | 128]) + varint(n >> 7)


def thrift(fields):
    """Thrift's compact encoding. A value is an integer, a text, a dict, or the result of `items`."""
    out, last = b"", 0
    for number, value in sorted(fields.items()):
        kind, encode = {
            int: (5, lambda n: varint(n << 1)),
            str: (8, lambda text: varint(len(text)) + text.encode()),
            bytes: (9, bytes),
            dict: (12, thrift),
        }[type(value)]
        out, last = out + bytes([number - last << 4 | kind]) + encode(value), number
    return out + b"\0"


def items(*structs, count=None):
    return b"\xfc" + varint(count or len(structs)) + b"".join(map(thrift, structs))


def file(schema, groups, pages=b""):
    footer = thrift({1: 1, 2: schema, 3: 1, 4: groups})
    return b"PAR1" + pages + footer + len(footer).to_bytes(4, "little") + b"PAR1"


def page(size=4, encoding=0):
    return thrift({1: 0, 2: size, 3: 4, 5: {1: 1, 2: encoding, 3: 3, 4: 3}}) + bytes(4)


def column(pages, kind=INT32, codec=0, width=0):
    chunk = {1: kind, 2: b"\x15\0", 3: b"\x18\1n", 4: codec, 5: 1, 6: len(pages), 7: len(pages), 9: 4}
    group = {1: items({2: 4, 3: chunk}), 2: len(pages), 3: 1}
    return file(items(ROOT, {**LEAF, 1: kind, 2: width}), items(group), pages)


def data(body, values=1, encoding=0, size=None):
    return thrift({1: 0, 2: size or len(body), 3: len(body), 5: {1: values, 2: encoding, 3: 3, 4: 3}}) + body


def table(pages, leaf, rows=1, codec=0, columns=1):
    chunk = {1: leaf[1], 2: b"\x15\0", 3: b"\x18\1n", 4: codec, 5: 1, 6: 1, 7: len(pages), 9: 4}
    leaves = [{**LEAF, **leaf, 4: f"n{n}"} for n in range(columns)]
    footer = thrift(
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
    return thrift({1: 2, 2: len(body), 3: len(body), 7: {1: 1, 2: 0}}) + body


def repeated(n):
    return data(levels((1, 0), (n - 1, 1)) + levels((n, 1)) + b"\0" + varint(n << 1), n, 8)


def files():
    """Small files that declare large sizes or deep nesting."""
    return {
        "row groups": file(items(ROOT, LEAF), items(count=MOST)),
        "children": file(items({**ROOT, 5: MOST}, LEAF), items()),
        "nesting": file(items(ROOT, count=DEPTH + 2) + thrift({**ROOT, 3: 0}) * DEPTH + thrift(LEAF), items()),
        "dictionary": column(thrift({1: 2, 2: 4, 3: 4, 7: {1: MOST, 2: 0}}) + bytes(4) + page(encoding=8), BYTES),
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


def check_peak(trial, what):
    peak_mb = trial.servers[0].status("VmHWM") >> 10
    assert peak_mb < PEAK_MB_MAX, f"{what}: the server has taken {peak_mb} MB"


def parquet_sizes(trial):
    connection, path = session(trial, "--memory", "256MB"), pathlib.Path(trial.folder, "a.parquet")
    path.write_bytes(column(page()))
    assert connection.execute(f"SELECT * FROM '{path}'").fetchall() == [(0,)]
    for name, content in files().items():
        path.write_bytes(content)
        assert refusal(connection, f"SELECT * FROM '{path}'"), f"{name}: there is no error, or the server has stopped"
        check_peak(trial, name)


def large_list(trial):
    """The list of a backup is not read whole."""
    connection, folder = session(trial, "--memory", "256MB"), pathlib.Path(trial.folder, "backup")
    folder.mkdir()
    with open(folder / "backup.list", "wb") as sparse:
        sparse.truncate(2 * PEAK_MB_MAX << 20)
    assert refusal(connection, f"BACKUP TO '{folder}'")
    check_peak(trial, "a folder")
    # One request reads at most 128 MiB.
    trial.store.put(f"{trial.name}/backup.list", bytes(129 << 20))
    trial.environment |= environment(trial.store.port)
    assert "cannot read more than" in trial.ndb("backups", trial.url, fails=True)
