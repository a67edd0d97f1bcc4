"""Compares `vector`, `halfvec`, `sparsevec` and bit strings with a PostgreSQL that has pgvector 0.8.

It plays random expressions, queries on indexed tables of every type, and the binary forms in both directions. Elements
are small multiples of a quarter, so the order of a summation does not matter. Use an empty database.

    python -m search.vector_types --ndb PATH            the answers that are recorded in vector_types.json.gz
    python -m search.vector_types --ndb PATH --ref DSN [--cases 3000] [--seed 1]
    python -m search.vector_types --ref DSN --record

The recorded answers are those of pgvector 0.8.1 on PostgreSQL 18. Exit code 0 when everything agrees.
"""

import argparse
import gzip
import json
import pathlib
import random
import sys
import zlib

import psycopg

from testbed.playback import play
from testbed.server import Server

RECORDED = pathlib.Path(__file__).with_name("vector_types.json.gz")
DENSE = ["vector", "halfvec"]
VECTORS = [*DENSE, "sparsevec"]
BITS = ["bit", "varbit"]
DISTANCES = {"<->": "l2", "<=>": "cosine", "<#>": "ip", "<+>": "l1"}
BIT_DISTANCES = {"<~>": "hamming", "<%>": "jaccard"}
COMPARISONS = ["=", "<>", "<", "<=", ">", ">="]
ODD_TEXTS = [
    "",
    "[]",
    "[1",
    "[NaN]",
    "[inf]",
    "[65504]",
    "[65520]",
    "[0.1,1.23456,6e-8]",
    " [ 1 , 2 ] ",
    "[1]x",
    "{}/3",
    "{}/0",
    "{}",
    "{1:1}/",
    "{0:1}/2",
    "{3:1}/2",
    "{1:1,1:2}/2",
    "{2:1,1:0}/2",
    " { 1 : 1.5 } / 2 ",
    "{1:1,}/2",
    "{1:4e38}/1",
    "{1:1e-46}/1",
    "{1:NaN}/1",
    "{}/1000000000",
    "{}/1000000001",
    "{1:1}/2x",
    "{:1}/2",
    "{1:}/2",
    "b101",
    "X1f",
    "12",
    "xg",
    "1 0",
]


class Cases:
    def __init__(self, seed):
        self.random = random.Random(seed)
        self.pick = self.random.choice

    def text(self, kind, length):
        if kind in BITS:
            return "".join(self.pick("001") for _ in range(length))
        elements = [self.pick([0, 0, 0, 1, -1, 2, 0.25, -3.5]) for _ in range(length)]
        if kind in DENSE:
            return str(elements)
        return "{" + ",".join(f"{at + 1}:{x}" for at, x in enumerate(elements) if x) + f"}}/{length}"

    def value(self, kind, length):
        """Sometimes it has another length."""
        text = self.text(kind, length + (self.random.random() < 0.15))
        return f"B'{text}'" if kind == "bit" else f"'{text}'::{kind}"

    def of_vectors(self):
        pick, kind, length = self.pick, self.pick(VECTORS), self.random.randint(1, 5)
        a, b = self.value(kind, length), self.value(pick([kind, kind, kind, *VECTORS]), length)
        dense, other = self.value(pick(DENSE), length), self.value(pick(DENSE), length)
        return pick(
            [
                f"{a} {pick([*DISTANCES, *COMPARISONS])} {b}",
                f"{a} {pick([*DISTANCES])} '{self.text(kind, length)}'",
                f"{pick(['l2_distance', 'cosine_distance', 'l1_distance', 'inner_product'])}({a}, {b})",
                f"{kind}_cmp({a}, {self.value(kind, length)})",
                f"{dense} {pick(['+', '-', '||'])} {other}",
                f"{dense} * '{[2] * length}'",
                f"{a}::{pick(VECTORS)}{pick(['', f'({length})'])}",
                f"{dense}::real[]::{pick(['real', 'float8', 'numeric', 'int'])}[]::{kind}",
                f"l2_normalize({a})",
                f"l2_norm({self.value(pick(VECTORS[1:]), length)})",
                f"{pick(['binary_quantize', 'vector_dims'])}({dense})",
                f"subvector({dense}, {self.random.randint(-1, 4)}, {self.random.randint(0, 4)})",
                f"(SELECT {pick(['sum', 'avg'])}(v) FROM unnest(ARRAY[{dense}, {other}, NULL]) v)",
                f"'{pick(ODD_TEXTS)}'::{pick([*VECTORS, 'varbit', 'bit(3)'])}",
            ]
        )

    def of_bits(self):
        pick, length = self.pick, self.pick([0, 1, 3, 7, 8, 14, 15, 32, 64, 70])
        a, b, short = self.value(pick(BITS), length), self.value(pick(BITS), length), self.value("bit", 2)
        n, m = self.random.randint(-2, length + 2), self.random.randint(-1, 9)
        return pick(
            [
                f"{a} {pick(['&', '|', '#', '||', *BIT_DISTANCES, *COMPARISONS])} {b}",
                f"{a} {pick(['||', *COMPARISONS])} {pick([short, repr('01')])}",
                f"{a} {pick(['<<', '>>'])} ({n})",
                f"{pick(['~', 'length', 'bit_length', 'octet_length', 'bit_count'])}({a})",
                f"{a}::{pick(['bit', f'bit({max(n, 0)})', f'varbit({max(n, 1)})', 'int', 'bigint', 'text'])}",
                f"({pick([0, 5, -44, 2**31 - 1, -(2**40)])})::bit({max(n, 1)})",
                f"substring({a} from {n}{pick(['', f' for {m}'])})",
                f"overlay({a} placing {short} from {n}{pick(['', f' for {m}'])})",
                f"position({short} in {a})",
                f"get_bit({a}, {n})",
                f"set_bit({a}, {n}, {pick([0, 1, 1, 2])})",
            ]
        )

    def of_table(self, kind):
        """A column with a length, a B-tree and a vector index."""
        length = 9 if kind in BITS else 3
        distances = {"bit": BIT_DISTANCES, "varbit": {}}.get(kind, DISTANCES)

        def literal(extra=0):
            return f"'{self.text(kind, length + extra)}'"

        yield f"CREATE TABLE t (id int PRIMARY KEY, v {kind}({length}))"
        yield "INSERT INTO t VALUES (-1, NULL), " + ", ".join(f"({id}, {literal()})" for id in range(200))
        for extra in [-1, 1]:
            yield f"INSERT INTO t VALUES ({300 + extra}, {literal(extra)})"
        if kind != "vector":
            yield "CREATE INDEX ON t (v)"
        for operator, name in distances.items():
            yield f"CREATE INDEX ON t USING hnsw (v {kind}_{name}_ops)"
            # The second sort key keeps pgvector from its approximate index.
            yield f"SELECT id, v FROM t ORDER BY v {operator} {literal()}, id LIMIT 20"
        for operator in COMPARISONS:
            yield f"SELECT id FROM t WHERE v {operator} {literal()}"
        yield f"SELECT id FROM t WHERE v IN ({literal()}, {literal()}, {literal()})"
        yield "SELECT v, count(*) FROM t GROUP BY v ORDER BY v DESC"
        yield "SELECT count(*), count(DISTINCT a.v) FROM t a JOIN t b USING (v)"
        yield "SELECT array_agg(v ORDER BY id) FROM t WHERE id < 4"
        yield "SELECT format_type(atttypid, atttypmod), atttypmod FROM pg_attribute WHERE attrelid = 't'::regclass AND attnum = 2"
        yield "DROP TABLE t"


def binary_forms(target, values):
    """For each value: its binary form, the text that this is read as, and the error for it without its last byte."""
    with psycopg.connect(target, autocommit=True) as connection:
        run = connection.pgconn.exec_params
        for kind, text in values:
            sql = f'SELECT $1::"{kind}"'.encode()
            sent = run(sql, [text.encode()], result_format=1).get_value(0, 0)
            yield (
                sent,
                run(sql, [sent], param_formats=[1]).get_value(0, 0),
                run(sql, [sent[:-1]], param_formats=[1]).status,
            )


def answers(target, texts, values):
    """The answer to each statement and for each value, as text. Notices are not compared."""
    return [
        repr(answer) for answer in [*(outcome[:2] for outcome in play(target, texts)), *binary_forms(target, values)]
    ]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--ndb", help="the binary")
    parser.add_argument("--ref", help="the connection string of PostgreSQL")
    parser.add_argument("--record", action="store_true", help="only save the answers of PostgreSQL")
    parser.add_argument("--cases", type=int, default=3000)
    parser.add_argument("--seed", type=int, default=1)
    arguments = parser.parse_args()
    if not (arguments.ref if arguments.record else arguments.ndb):
        parser.error("--record needs --ref, and a comparison needs --ndb")
    cases = Cases(arguments.seed)
    texts = [f"SELECT {cases.pick([cases.of_vectors, cases.of_bits])()}" for _ in range(arguments.cases)]
    texts += [text for kind in VECTORS + BITS for text in cases.of_table(kind)]
    values = [(kind, cases.text(kind, length)) for kind in VECTORS + BITS for length in range(1, 20)]
    checksum = zlib.crc32(repr(texts + values).encode())
    if arguments.ref:
        with psycopg.connect(arguments.ref, autocommit=True) as connection:
            connection.execute("CREATE EXTENSION IF NOT EXISTS vector")
        expected = answers(arguments.ref, texts, values)
    else:
        recorded_checksum, expected = json.loads(gzip.decompress(RECORDED.read_bytes()))
        if recorded_checksum != checksum:
            sys.exit("the recorded answers are those of other cases: use --ref")
    if arguments.record:
        RECORDED.write_bytes(gzip.compress(json.dumps([checksum, expected]).encode(), mtime=0))
        return
    with Server(arguments.ndb) as server:
        own = answers(server.url(), texts, values)
    different = [case for case in zip(texts + values, own, expected) if case[1] != case[2]]
    for case, ours, theirs in different:
        print(f"{case!s:.300}\n  NodeDB:     {ours!s:.300}\n  PostgreSQL: {theirs!s:.300}")
    print(f"vector types: {len(own) - len(different)} passed {len(different)} failed")
    sys.exit(1 if different else 0)


if __name__ == "__main__":
    main()
