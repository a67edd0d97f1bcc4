"""Gives the server Parquet files that are damaged with a knowledge of their structure.

    python -m robustness.fuzz_parquet --ndb PATH [--cpu-minutes 1] [--seed 1] [--case N]

pyarrow writes a file with random types, encodings and options. A case takes it apart, changes a few values of the footer, of
page headers, of the decompressed pages or of the Arrow schema, and puts it together with right offsets and sizes. So the
reader gets as far as the change. The server must stay alive and within its memory, and must not reserve address space by a
declared length. The last line says "parquet: N passed N failed". Needs pyarrow.
"""

import base64
import copy
import decimal
import io
import struct

import pyarrow as pa
import pyarrow.parquet as parquet

from . import fuzzing, thrift
from .thrift import BINARY, I16, I32, I64, LIST, STRUCT, Node

# More than the stacks of the few threads that one statement can start.
RESERVED_MAX_KB = 1536 << 10
NUMBERS = [0, 1, -1, 2, 7, 33, 65, 255, 1 << 16, 1 << 24, 1 << 28, (1 << 31) - 1, -(1 << 31), 1 << 40, (1 << 63) - 1]
INTEGERS, TEXTS = ["DELTA_BINARY_PACKED", "BYTE_STREAM_SPLIT"], ["DELTA_LENGTH_BYTE_ARRAY", "DELTA_BYTE_ARRAY"]
# Each type with a value for a number, and the encodings that it has beside PLAIN and dictionaries.
LEAVES = [
    (pa.bool_(), lambda n: n % 3 == 0, ["RLE"]),
    (pa.int32(), lambda n: n * n, INTEGERS),
    (pa.int64(), lambda n: -(n**5), INTEGERS),
    (pa.uint64(), lambda n: n, INTEGERS),
    (pa.float32(), lambda n: n / 3, ["BYTE_STREAM_SPLIT"]),
    (pa.float64(), lambda n: n / 7, ["BYTE_STREAM_SPLIT"]),
    (pa.string(), lambda n: f"text {n % 9}" * (n % 4), TEXTS),
    (pa.large_binary(), lambda n: bytes(n % 20), TEXTS),
    (pa.binary(16), lambda n: bytes([n % 256]) * 16, ["DELTA_BYTE_ARRAY", "BYTE_STREAM_SPLIT"]),
    (pa.decimal128(9, 2), decimal.Decimal, []),
    (pa.decimal256(50, 5), decimal.Decimal, []),
    (pa.date32(), lambda n: n, []),
    (pa.time64("us"), lambda n: n, []),
    (pa.timestamp("us", "UTC"), lambda n: n * 10**12, []),
    (pa.dictionary(pa.int8(), pa.string()), lambda n: str(n % 5), []),
]
CODECS = {1: "snappy", 2: "gzip", 4: "brotli", 6: "zstd", 7: "lz4_raw"}


def nested(random, of, value):
    """A type around `of`, and a value of it for a number."""
    return random.choice(
        [
            (pa.list_(of), lambda n: [value(n + at) for at in range(n % 4)]),
            (pa.list_(of, 3), lambda n: [value(n)] * 3),
            (pa.struct([("a", of)]), lambda n: {"a": value(n)}),
            (pa.map_(pa.string(), of), lambda n: [("k", value(n))]),
        ]
    )


def valid_file(random):
    of, value, encodings = random.choice(LEAVES)
    depth = 0 if pa.types.is_dictionary(of) else random.choice([0, 0, 1, 1, 2])
    for _ in range(depth):
        of, value = nested(random, of, value)
    rows, gaps = random.choice([1, 9, 300]), random.choice([2, 7, 1000])
    table = pa.table({"a": pa.array([value(n) if (n + 1) % gaps else None for n in range(rows)], of), "b": range(rows)})
    encoding = random.choice([None, "PLAIN", *encodings, *encodings])
    columns = parquet.ParquetFile(written(table)).schema
    return written(
        table,
        compression="none",
        use_dictionary=encoding is None,
        column_encoding=encoding and {columns.column(len(columns) - 2).path: encoding},
        data_page_version=random.choice(["1.0", "2.0"]),
        row_group_size=random.choice([100, 1000]),
        store_schema=random.random() < 0.6,
        use_deprecated_int96_timestamps=random.random() < 0.5,
    ).getvalue()


def written(table, **options):
    parquet.write_table(table, stream := io.BytesIO(), **options)
    return stream


def take_apart(data):
    """The footer, and for each column chunk its metadata and its pages as [header, body]."""
    stream, chunks = io.BytesIO(data), []
    stream.seek(-8 - struct.unpack("<I", data[-8:-4])[0], io.SEEK_END)
    footer = thrift.read(stream)
    for meta in (chunk[3] for group in footer[4].content for chunk in group[1].content):
        start, pages = meta.content.get(11, meta[9]).content, []
        stream.seek(start)
        while stream.tell() < start + meta[7].content:
            header = thrift.read(stream)
            pages.append([header, stream.read(header[3].content)])
        chunks.append((meta, pages))
    return footer, chunks


def change_bytes(random, data):
    """Lengths and counts stand near the start of levels and of values, as varints or as words."""
    data = bytearray(data)
    at = random.randrange(min(len(data), random.choice([8, 24, 1 << 30])) + 1)
    number = random.choice(NUMBERS) & (1 << 64) - 1
    new, old = random.choice(
        [
            (thrift.varint(number), random.choice([1, 1, 2])),
            (thrift.varint(number << 1 | random.randrange(2)), 1),
            (struct.pack("<I", number & 0xFFFFFFFF), 4),
            (random.randbytes(1), 1),
            (b"", len(data)),
        ]
    )
    data[at : at + old] = new
    return bytes(data)


def change_node(random, root):
    node = random.choice(list(root.nodes()))
    if node.kind in (I16, I32, I64):
        node.content = random.choice([*NUMBERS, node.content + 1, node.content - 1, *range(12)])
    elif node.kind in (BINARY, LIST) and random.random() < 0.3:
        node.declared = random.choice(NUMBERS) & 0xFFFFFFFF
    elif node.kind == BINARY:
        node.content = change_bytes(random, node.content)
    elif node.kind == LIST:
        node.content = random.choice([[], node.content[1:], node.content * 2, node.content[::-1]])
    elif node.kind == STRUCT and node.content and random.random() < 0.5:
        del node.content[random.choice(list(node.content))]
    elif node.kind == STRUCT:
        node.content[random.randrange(1, 18)] = copy.deepcopy(random.choice(list(root.nodes())))
    elif node.content is None:
        node.kind = thrift.TRUE + thrift.FALSE - node.kind


def change_schema(random, footer):
    """Nests the first column more deeply, or changes a word of the Arrow schema."""
    hints = [own[2] for own in footer.content.get(5, Node(LIST, [])).content if own[1].content == b"ARROW:schema"]
    if hints and random.random() < 0.8:
        data = bytearray(base64.b64decode(hints[0].content))
        at = random.choice([at for at in range(0, len(data), 4) if any(data[at : at + 4])])
        data[at : at + 4] = struct.pack("<I", random.choice(NUMBERS) & 0xFFFFFFFF)
        hints[0].content = base64.b64encode(data)
    else:
        group = Node(STRUCT, {3: Node(I32, random.randrange(3)), 4: Node(BINARY, b"g"), 5: Node(I32, 1)})
        footer[2].content[1:1] = [group] * random.choice([1, 60, 120, 5000])


def inflate_counts(random, footer, chunks):
    """Makes all counts of rows and values large together, so that they agree."""
    count = random.choice(NUMBERS[8:12])
    for node in [footer[3], *(group[3] for group in footer[4].content), *(meta[5] for meta, _ in chunks)]:
        node.content = count
    for header in (page[0] for _, pages in chunks for page in pages):
        for number, fields in [(5, [1]), (8, [1, 3])]:
            for field in fields if number in header.content else []:
                header[number][field].content = count


def compress(header, body, codec):
    levels = header[8][5].content + header[8][6].content if 8 in header.content else 0
    header[2].content = len(body)
    if codec:
        body = body[:levels] + pa.Codec(CODECS[codec]).compress(body[levels:], asbytes=True)
        if 8 in header.content:
            header[8].content[7] = Node(thrift.TRUE)
    header[3].content = len(body)
    return body


def damaged(random, data):
    footer, chunks = take_apart(data)
    pages = [page for _, own in chunks for page in own]
    changes = random.choices(
        ["body", "stored", "header", "footer", "schema", "counts"], [6, 1, 4, 4, 2, 2], k=random.randint(1, 3)
    )
    for page in random.choices(pages, k=changes.count("body")):
        page[1] = change_bytes(random, page[1])
    if "counts" in changes:
        inflate_counts(random, footer, chunks)
    codec = random.choice([0, 0, *CODECS])
    for page in pages:
        page[1] = compress(*page, codec)
    for page in random.choices(pages, k=changes.count("stored")):
        page[1] = change_bytes(random, page[1])
        page[0][3].content = len(page[1])
    for page in random.choices(pages, k=changes.count("header")):
        change_node(random, page[0])
    out = bytearray(b"PAR1")
    for meta, own in chunks:
        start, parts = len(out), [thrift.write(header) + body for header, body in own]
        out += b"".join(parts)
        meta[4].content, meta[7].content, meta[9].content = codec, len(out) - start, start
        if 11 in meta.content:
            meta[11].content, meta[9].content = start, start + len(parts[0])
    if "schema" in changes:
        change_schema(random, footer)
    for _ in range(changes.count("footer")):
        change_node(random, footer)
    end = thrift.write(footer)
    return bytes(out) + end + struct.pack("<I", len(end)) + b"PAR1", changes


def case(target, random, note):
    path, valid = f"{target.server.folder}/case.parquet", valid_file(random)
    for number in range(10):
        data, changes = damaged(random, valid)
        with open(path, "wb") as file:
            file.write(data)
        note(f"file {number}, with changes of {changes}")
        reserved_kb = target.server.status("VmPeak")
        condition = random.choice(["", "", "WHERE b > 5", "WHERE a IS NOT NULL"])
        target.ask(f"SELECT count(a::text), sum(b) FROM (SELECT * FROM '{path}' {condition} LIMIT 20000) x")
        if (grown_kb := target.server.status("VmPeak") - reserved_kb) > RESERVED_MAX_KB:
            raise fuzzing.Finding(f"{grown_kb // 1024} MB of address space were reserved")


if __name__ == "__main__":
    fuzzing.main("parquet", __doc__, "", case)
