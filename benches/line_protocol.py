#!/usr/bin/env python3
"""Points in line protocol over HTTP: rows for each second of the server's processor time.

The points are the lines of a file, with times in nanoseconds; docs/benchmarks.md describes the one that was measured.
Two connections send them in batches of 10,000, a part of the file in each run, in turn to two servers: one merges points,
as new tables do, and one has `merge_points = false`. At the end the last part is sent again to the first. The first run
creates the tables and does not count. The servers run with fsync on, and answer a batch when it is durable. CPU is that of
all threads of a server, with the three seconds after the last batch.

    python3 benches/line_protocol.py --ndb target/release/ndb --lines telemetry.lp [--runs 5]
"""

import argparse
import http.client
import itertools
import json
import statistics
import time
from concurrent.futures import ThreadPoolExecutor

from peer_postgres import MeasuredServer, cpu_seconds

AFTERWARDS = 3
BATCH = 10_000
CONNECTIONS = 2


def batches_of(path):
    with open(path, "rb") as file:
        while lines := list(itertools.islice(file, BATCH)):
            yield b"".join(lines)


def send(address, batches):
    connection = http.client.HTTPConnection(address)
    for points in batches:
        connection.request("POST", "/write", points)
        reply = connection.getresponse()
        body = reply.read()
        assert reply.status == 204, body


def ask(server, sql):
    connection = http.client.HTTPConnection(server.http)
    connection.request("POST", "/v1/query", sql, {"Content-Type": "application/sql"})
    reply = connection.getresponse()
    body = reply.read()
    assert reply.status == 200, body
    return json.loads(body).get("rows")


def tables(server):
    return [name for (name,) in ask(server, "SELECT quote_ident(tablename) FROM pg_tables WHERE schemaname = 'public'")]


def measure(what, server, batches):
    """Sends batches; returns rows per CPU second."""
    rows = sum(points.count(b"\n") for points in batches)
    before, began = cpu_seconds(server.pid), time.monotonic()
    with ThreadPoolExecutor(CONNECTIONS) as senders:
        list(senders.map(lambda i: send(server.http, batches[i::CONNECTIONS]), range(CONNECTIONS)))
    took = time.monotonic() - began
    time.sleep(AFTERWARDS)
    cpu = cpu_seconds(server.pid) - before
    print(f"{what}: {rows / took:,.0f} rows per second, {rows / cpu:,.0f} per CPU second", flush=True)
    return rows / cpu


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--lines", required=True)
    parser.add_argument("--runs", type=int, default=5)
    args = parser.parse_args()
    everything = list(batches_of(args.lines))
    share = len(everything) // (args.runs + 1)
    if share == 0:
        raise SystemExit(f"{args.runs} runs need at least {(args.runs + 1) * BATCH:,} lines")
    parts = [everything[run * share : (run + 1) * share] for run in range(args.runs + 1)]
    merging, appending = servers = MeasuredServer(args.ndb), MeasuredServer(args.ndb)
    try:
        for server in servers:
            send(server.http, parts[0][:1])
        for table in tables(appending):
            ask(appending, f"ALTER TABLE {table} SET (merge_points = false)")
        for server in servers:
            send(server.http, parts[0][1:])
        time.sleep(AFTERWARDS)
        pairs = [(measure("merging", merging, part), measure("appending", appending, part)) for part in parts[1:]]
        again = measure("sent again", merging, parts[-1])
        stored = [
            sum(int(ask(server, f"SELECT count(*) FROM {table}")[0][0]) for table in tables(server))
            for server in servers
        ]
    finally:
        for server in servers:
            server.close()
    merged, appended = (statistics.median(rates) for rates in zip(*pairs))
    ratio = statistics.median(append / merge for merge, append in pairs)
    print(
        f"median rows per CPU second: {merged:,.0f} merging, {appended:,.0f} appending ({ratio:.2f} times), {again:,.0f} sent again"
    )
    print(f"rows stored: {stored[0]:,} merging, {stored[1]:,} appending")


if __name__ == "__main__":
    main()
