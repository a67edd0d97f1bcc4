#!/usr/bin/env python3
"""Documents without a schema: NodeDB's engine `document` beside PostgreSQL's jsonb with a GIN index.

The packages of the atlas as JSON, without their vectors and places, are repeated under new keys to the wanted number.
Both servers run on this machine with fsync on, get the same COPY, and are asked in turn. CPU is that of all threads and
processes of a server, also in the second after the statement, in which it may finish what it has put off.

    python3 benches/documents.py --ndb target/release/ndb --atlas DIR [--rows 1000000] [--rounds 5]

Needs initdb, postgres and psql of PostgreSQL 15 and `pip install psycopg pyarrow`; run as root it starts PostgreSQL as the user
`postgres`, which it must not run as root itself.
"""

import argparse
import json
import os
import statistics
import subprocess
import tempfile
import time

import psycopg
import pyarrow.parquet as parquet

from harness import pg_tool
from peer_postgres import MeasuredServer, address, cpu_seconds, measured_postgres, psql

AFTERWARDS = 1
LEFT_OUT = ("embedding", "location", "lat", "lon")
# What is asked; {n} is another number in each round.
QUESTIONS = [
    (
        "filter on an indexed field",
        "SELECT name FROM docs WHERE tenant_id = {n}",
        "SELECT doc->>'name' FROM docs WHERE doc @> '{{\"tenant_id\": {n}}}'",
    ),
    (
        "… counted",
        "SELECT count(*) FROM docs WHERE tenant_id = {n}",
        "SELECT count(*) FROM docs WHERE doc @> '{{\"tenant_id\": {n}}}'",
    ),
    (
        "filter on a field without index",
        "SELECT count(*) FROM docs WHERE section = 'net'",
        "SELECT count(*) FROM docs WHERE doc->>'section' = 'net'",
    ),
    (
        "range on a field without index",
        "SELECT count(*) FROM docs WHERE installed_kib > 1000{n}",
        "SELECT count(*) FROM docs WHERE (doc->>'installed_kib')::numeric > 1000{n}",
    ),
    (
        "update by path of what a filter finds",
        "UPDATE docs SET seen.round = {n} WHERE tenant_id = {n}",
        "UPDATE docs SET doc = jsonb_set(doc, '{{seen}}', '{{\"round\": {n}}}') WHERE doc @> '{{\"tenant_id\": {n}}}'",
    ),
]


def write(path, atlas, rows):
    table = parquet.read_table(os.path.join(atlas, "packages.parquet"))
    packages = table.drop([name for name in LEFT_OUT if name in table.column_names]).to_pylist()
    with open(path, "w", encoding="utf-8") as file:
        for number in range(rows):
            package = {**packages[number % len(packages)], "_id": str(number)}
            file.write(json.dumps(package, ensure_ascii=False, default=str).replace("\\", "\\\\") + "\n")


def measured(server, run):
    """Seconds and CPU seconds."""
    before, began = cpu_seconds(server.pid), time.monotonic()
    run()
    took = time.monotonic() - began
    time.sleep(AFTERWARDS)
    return took, cpu_seconds(server.pid) - before


def copy(server, target, path):
    with open(path, "rb") as file:
        subprocess.run(
            [
                pg_tool("psql"),
                *address(server),
                "-d",
                server.database,
                "-q",
                "-v",
                "ON_ERROR_STOP=1",
                "-c",
                f"COPY {target} FROM STDIN",
            ],
            check=True,
            stdin=file,
        )


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--atlas", required=True)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=5)
    args = parser.parse_args()
    own, peer = servers = [MeasuredServer(args.ndb), measured_postgres()]
    try:
        with tempfile.TemporaryDirectory() as folder:
            path = os.path.join(folder, "docs.copy")
            write(path, args.atlas, args.rows)
            print(f"{args.rows:,} documents, {os.path.getsize(path) / 1e6:.0f} MB", flush=True)
            psql(own, "CREATE COLLECTION docs")
            psql(own, "CREATE INDEX ON docs (tenant_id)")
            psql(peer, "CREATE TABLE docs (doc jsonb)")
            psql(peer, "CREATE INDEX ON docs USING gin (doc)")
            loads = [
                measured(own, lambda: copy(own, "docs (document)", path)),
                measured(peer, lambda: copy(peer, "docs", path)),
            ]
        psql(peer, "VACUUM ANALYZE docs")
        # A new connection costs PostgreSQL more than some of the statements.
        connections = [
            psycopg.connect(
                host="127.0.0.1", port=server.port, user=server.user, dbname=server.database, autocommit=True
            )
            for server in servers
        ]
        print("| statement | NodeDB, s CPU | PostgreSQL, s CPU | ratio | ratio of times |")
        print("|---|---|---|---|---|")
        (took, cpu), (peer_took, peer_cpu) = loads
        print(f"| COPY | {cpu:.2f} | {peer_cpu:.2f} | {peer_cpu / cpu:.1f} × | {peer_took / took:.1f} × |", flush=True)
        for name, ours, theirs in QUESTIONS:
            runs = []
            for n in range(1, args.rounds + 1):
                # Several times, since the clock of CPU time has ticks of 10 ms.
                times = range(5)
                pair = [
                    measured(server, lambda: [connection.execute(text.format(n=n + 10 * k)) for k in times])
                    for server, connection, text in zip(servers, connections, (ours, theirs))
                ]
                runs.append([part for one in pair for part in one])
            took, cpu, peer_took, peer_cpu = (statistics.median(column) / 5 for column in zip(*runs))
            ratio = peer_cpu / max(cpu, 0.002)
            print(f"| {name} | {cpu:.3f} | {peer_cpu:.3f} | {ratio:.1f} × | {peer_took / took:.1f} × |", flush=True)
    finally:
        for server in servers:
            server.close()


if __name__ == "__main__":
    main()
