#!/usr/bin/env python3
"""Many live queries beside a stream of writes: the time from a write to its notifications, and the server's CPU time.

    python3 benches/live_queries.py --ndb target/release/ndb [--queries 10000] [--connections 100] [--rate 1000]

A quarter of the queries each ask for a value, a range, a word and a circle. A write inserts a row that about ten of
them concern, however many there are. The time is measured from just before the write is sent, so it includes the
commit. Writes are sent on a fixed schedule; the report says how far the writers fell behind it.
Needs the packages of oracles/requirements.txt.
"""

import argparse
import asyncio
import json
import math
import multiprocessing
import os
import random
import shutil
import tempfile
import time
import urllib.request

import psycopg
from websockets.asyncio.client import connect

from harness import Server

SCHEMA = [
    "CREATE TABLE offers (id BIGINT PRIMARY KEY, sent FLOAT8, shop INT, price FLOAT8, title TEXT, place GEOGRAPHY(POINT))",
    "CREATE INDEX ON offers USING fulltext (title)",
]
INSERT = "INSERT INTO offers VALUES (%s, %s, %s, %s, %s, ST_Point(%s, %s)::geography)"
# Queries of each of the four kinds that a row concerns.
HITS = 2.5
# Places lie in a square of so many degrees at the equator.
SIDE, METRES_PER_DEGREE = 10, 110_950
# A writer waits for each commit, so a few cannot keep the schedule.
WRITERS = 12


def query(draw, number, count):
    """The condition and the parameters of one of `count` queries of its kind."""
    share, choices = HITS / count, max(1, round(count / HITS))
    low, radius = draw.random() * (1 - share), math.sqrt(share / math.pi) * SIDE * METRES_PER_DEGREE
    return [
        ("shop = $1", [draw.randrange(choices)]),
        ("price BETWEEN $1 AND $2", [low, low + share]),
        ("text_match(offers, $1)", [f"w{draw.randrange(choices)}"]),
        ("ST_DWithin(place, ST_Point($1, $2)::geography, $3)", [draw.random() * SIDE, draw.random() * SIDE, radius]),
    ][number % 4]


def write(url, number, options, ready, lateness):
    draw, choices = random.Random(number), max(1, round(options.queries / 4 / HITS))
    with psycopg.connect(url, autocommit=True, sslmode="disable") as connection:
        ready.wait()
        start = time.monotonic()
        for key in range(number, int(options.rate * options.seconds), WRITERS):
            due = start + key / options.rate
            time.sleep(max(0, due - time.monotonic()))
            title = f"a new offer of w{draw.randrange(choices)} today"
            row = [draw.randrange(choices), draw.random(), title, draw.random() * SIDE, draw.random() * SIDE]
            connection.execute(INSERT, [key, time.monotonic(), *row], prepare=True)
    lateness.put(time.monotonic() - start - options.seconds)


async def subscribe(server, numbers, options):
    socket = await connect(f"ws://{server.http}/v1/live", proxy=None, ping_interval=None)
    for number in numbers:
        condition, params = query(random.Random(-number - 1), number, options.queries / 4)
        sql = f"LIVE SELECT sent, id, title FROM offers WHERE {condition}"
        await socket.send(json.dumps({"subscribe": number, "sql": sql, "params": params}))
        answer = json.loads(await socket.recv())
        if answer["event"] != "rows":
            raise SystemExit(answer)
    return socket


async def listen(socket, delays):
    async for text in socket:
        delays.append(time.monotonic() - json.loads(text)["row"][0])


def cpu_seconds(server):
    with open(f"/proc/{server.pid}/stat") as stat:
        fields = stat.read().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


async def measure(server, url, options):
    begun, count = time.monotonic(), options.connections
    sockets = await asyncio.gather(
        *(subscribe(server, range(at, options.queries, count), options) for at in range(count))
    )
    print(f"{options.queries} live queries over {count} connections, started in {time.monotonic() - begun:.1f} s")
    delays, context = [], multiprocessing.get_context("spawn")
    listeners = [asyncio.create_task(listen(socket, delays)) for socket in sockets]
    ready, lateness, cpu = context.Barrier(WRITERS), context.Queue(), cpu_seconds(server)
    for number in range(WRITERS):
        context.Process(target=write, args=(url, number, options, ready, lateness)).start()
    late = max([await asyncio.to_thread(lateness.get) for _ in range(WRITERS)])
    received = -1
    while received < len(delays):
        received = len(delays)
        await asyncio.sleep(0.5)
    cpu, writes = cpu_seconds(server) - cpu, int(options.rate * options.seconds)
    for listener in listeners:
        if listener.done():
            raise SystemExit(f"a connection has ended: {listener.exception()!r}")
    delays.sort()
    p50, p99, most = (1000 * delays[int(share * (len(delays) - 1))] for share in (0.5, 0.99, 1))
    print(f"{writes} writes at {options.rate} a second, which ended {max(0, late):.2f} s late")
    print(
        f"{len(delays) / writes:.1f} notifications a write: p50 {p50:.1f} ms, p99 {p99:.1f} ms, at most {most:.1f} ms"
    )
    print(f"server CPU: {cpu:.1f} s, {1e6 * cpu / writes:.0f} µs a write")
    with urllib.request.urlopen(f"http://{server.http}/metrics") as metrics:
        print(*(line for line in metrics.read().decode().splitlines() if line.startswith("ndb_live")), sep=", ")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--cores", type=int, default=1)
    parser.add_argument("--memory", default="4GB", help="100,000 queries need 16GB: each is charged more than it takes")
    parser.add_argument("--queries", type=int, default=10_000)
    parser.add_argument("--connections", type=int, default=100)
    parser.add_argument("--rate", type=int, default=1000, help="writes a second")
    parser.add_argument("--seconds", type=float, default=20)
    options = parser.parse_args()
    folder = tempfile.mkdtemp()
    server = Server(options.ndb, f"{folder}/data", options.cores, ["--memory", options.memory])
    try:
        url = server.url()
        with psycopg.connect(url, autocommit=True) as connection:
            for sql in SCHEMA:
                connection.execute(sql)
        asyncio.run(measure(server, url, options))
    finally:
        server.stop()
        shutil.rmtree(folder)


if __name__ == "__main__":
    main()
