#!/usr/bin/env python3
"""Commands of Redis: NodeDB and Redis in turn, driven by redis-benchmark.

Both servers run on this machine and share its processors with the load generator, so commands for each second of the
server's processor time stand beside throughput. Values have 64 bytes, under 100,000 random keys. Three workloads, each
with the same durability on both sides:

    interval      without a pipeline; the log is synced each second (Redis: appendfsync everysec)
    interval P16  the same with 16 commands in a pipeline
    commit        each write is durable before it is answered (Redis: appendfsync always)

    python3 benches/peer_redis.py --ndb target/release/ndb [--pairs 5] [--seconds 3] [--only "interval P16"]

Needs redis-server and redis-benchmark, version 7.
"""

import argparse
import http.client
import re
import socket
import statistics
import subprocess

from harness import Redis, Server, record
from peer_postgres import cpu_seconds

CLIENTS = 50
COMMANDS = ["set", "get", "incr", "lpush", "hset", "sadd", "zadd"]
WORKLOADS = [("interval", "interval", 1), ("interval P16", "interval", 16), ("commit", "commit", 1)]


def start_redis(_, durability):
    sync = {"interval": "everysec", "commit": "always"}[durability]
    return Redis(["--appendonly", "yes", "--appendfsync", sync])


class RespServer(Server):
    """NodeDB with the listener for clients of Redis at `port`."""

    name = "NodeDB"

    def __init__(self, ndb, durability):
        super().__init__(ndb, options=["--resp-port", "0"])
        _, self.port = self.address("resp")
        # The first write makes the tables.
        with socket.create_connection(self.address("resp")) as client:
            client.sendall(b"*3\r\n$3\r\nSET\r\n$5\r\nfirst\r\n$1\r\n1\r\n")
            client.recv(1 << 16)
        statement = f"ALTER TABLE redis.db0 SET (durability = '{durability}')".encode()
        client = http.client.HTTPConnection(self.http)
        client.request("POST", "/v1/query", statement, {"Content-Type": "application/sql"})
        reply = client.getresponse()
        assert reply.status == 200, reply.read()


def run(server, command, pipeline, count):
    """Commands per second, by the clock and by the server's processor time."""
    before = cpu_seconds(server.pid)
    done = subprocess.run(
        [
            "redis-benchmark",
            "-p",
            str(server.port),
            "-c",
            str(CLIENTS),
            "-n",
            str(count),
            "-r",
            "100000",
            "-d",
            "64",
            "-P",
            str(pipeline),
            "-t",
            command,
            "--csv",
        ],
        capture_output=True,
        text=True,
        check=True,
    )
    cpu = cpu_seconds(server.pid) - before
    rate = float(re.findall(r'"([0-9.]+)"', done.stdout.splitlines()[-1])[0])
    return rate, count / max(cpu, 0.01)


def measure(server, command, pipeline, seconds):
    rate, _ = run(server, command, pipeline, 5_000 * pipeline)
    return run(server, command, pipeline, max(int(rate * seconds), 2_000))


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--only")
    parser.add_argument("--commands", default=",".join(COMMANDS))
    args = parser.parse_args()
    print("| workload | command | NodeDB per second | Redis | ratio | NodeDB per CPU second | Redis | ratio |")
    print("|---|---|---|---|---|---|---|---|")
    for workload, durability, pipeline in WORKLOADS:
        if args.only and args.only != workload:
            continue
        found = {}
        for _ in range(args.pairs):
            for start in (RespServer, start_redis):
                with start(args.ndb, durability) as server:
                    for command in args.commands.split(","):
                        if durability == "commit" and command == "get":
                            continue
                        figures = measure(server, command, pipeline, args.seconds)
                        found.setdefault(command, {}).setdefault(server.name, []).append(figures)
        for command, figures in found.items():
            cells = []
            for place in (0, 1):
                own, other = ([pair[place] for pair in figures[name]] for name in ("NodeDB", "Redis"))
                ratio = statistics.median(a / b for a, b in zip(own, other))
                if place == 0:
                    record(**{command: ratio})
                cells += [f"{statistics.median(own):,.0f}", f"{statistics.median(other):,.0f}", f"{ratio:.2f} ×"]
            print(f"| {workload} | {command} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
