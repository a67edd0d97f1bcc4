#!/usr/bin/env python3
"""DNS-like telemetry of any size, the same for the same arguments.

    make_telemetry.py OUT.parquet [ROWS=10000000] [SEED=7]        needs numpy and pyarrow
    make_telemetry.py OUT.lp 1000000                              the same rows as line protocol

Columns: ts (timestamp, ms, ascending over one day), qname (50,000 names with a long tail), qtype (6), rcode (4),
resolver (20), client_ip (10,000), cached (bool), elapsed_ms (double).
"""

import sys

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

out, rows, seed = (
    sys.argv[1],
    int(sys.argv[2]) if len(sys.argv) > 2 else 10_000_000,
    int(sys.argv[3]) if len(sys.argv) > 3 else 7,
)
rng = np.random.default_rng(seed)
names = [f"host-{i:05d}.zone{i % 977}.example.net" for i in range(50_000)]
clients = [f"10.{i >> 8 & 255}.{i & 255}.{i % 250 + 1}" for i in range(10_000)]


def column(codes, values):
    return pa.DictionaryArray.from_arrays(pa.array(codes.astype("i4")), pa.array(values)).cast(pa.string())


def some(values, share):
    return column(rng.choice(len(values), rows, p=share), values)


tail = 1 / np.arange(1, len(names) + 1) ** 0.8
table = pa.table(
    {
        "ts": pa.array(1_700_000_000_000 + np.sort(rng.integers(0, 86_400_000, rows)), pa.timestamp("ms")),
        "qname": column(rng.choice(len(names), rows, p=tail / tail.sum()), names),
        "qtype": some(["A", "AAAA", "HTTPS", "PTR", "MX", "TXT"], [0.55, 0.25, 0.1, 0.05, 0.03, 0.02]),
        "rcode": some(["NOERROR", "NXDOMAIN", "SERVFAIL", "REFUSED"], [0.85, 0.11, 0.03, 0.01]),
        "resolver": column(rng.integers(0, 20, rows), [f"resolver-{i:02d}" for i in range(20)]),
        "client_ip": column(rng.integers(0, len(clients), rows), clients),
        "cached": pa.array(rng.random(rows) < 0.6),
        "elapsed_ms": pa.array(np.round(rng.gamma(2, 8, rows), 3)),
    }
)
if not out.endswith(".lp"):
    pq.write_table(table, out, row_group_size=1_000_000)
    sys.exit()
with open(out, "w") as f:
    for b in table.to_batches(100_000):
        for r in b.to_pylist():
            f.write(
                f'dns,resolver={r["resolver"]},qtype={r["qtype"]},rcode={r["rcode"]} qname="{r["qname"]}",client_ip="{r["client_ip"]}",cached={"t" if r["cached"] else "f"},elapsed_ms={r["elapsed_ms"]} {int(r["ts"].timestamp() * 1000)}000000\n'
            )
