#!/usr/bin/env python3
"""Points in line protocol over HTTP: rows for each second of the server's processor time.

The points are the lines of a file, with times in nanoseconds; docs/benchmarks.md describes the one that was measured.
Two connections send them in batches of 10,000, a part of
the file in each run. The first run creates the table and does not count. The server runs with fsync on, and answers a batch
when it is durable. CPU is that of all its threads, with the three seconds after the last batch.

    python3 benches/line_protocol.py --ndb target/release/ndb --lines telemetry.lp [--runs 5]
"""
import argparse
import http.client
import itertools
import statistics
import threading
import time

from peer_postgres import NodeDb, cpu_seconds

AFTERWARDS = 3
BATCH = 10_000
CONNECTIONS = 2


def batches_of(path):
    with open(path, "rb") as file:
        while lines := list(itertools.islice(file, BATCH)):
            yield b"".join(lines)


def send(port, batches):
    connection = http.client.HTTPConnection("127.0.0.1", port)
    for points in batches:
        connection.request("POST", "/write", points)
        reply = connection.getresponse()
        body = reply.read()
        assert reply.status == 204, body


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
    server = NodeDb(args.ndb, [])
    rates = []
    try:
        for run in range(args.runs + 1):
            batches = everything[run * share:(run + 1) * share]
            rows = sum(points.count(b"\n") for points in batches)
            before, began = cpu_seconds(server.process.pid), time.monotonic()
            senders = [threading.Thread(target=send, args=(server.http_port, batches[i::CONNECTIONS])) for i in range(CONNECTIONS)]
            for sender in senders:
                sender.start()
            for sender in senders:
                sender.join()
            took = time.monotonic() - began
            time.sleep(AFTERWARDS)
            cpu = cpu_seconds(server.process.pid) - before
            # The first run creates the table.
            if run > 0:
                rates.append(rows / cpu)
            print(f"{rows / took:,.0f} rows per second, {rows / cpu:,.0f} per CPU second", flush=True)
    finally:
        server.stop()
    print(f"median: {statistics.median(rates):,.0f} rows per CPU second")


if __name__ == "__main__":
    main()
