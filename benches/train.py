#!/usr/bin/env python3
"""The training run of `cargo xtask dist --pgo`. It needs only the standard library.

    python3 benches/train.py --ndb BINARY [--scale 1] [--seconds 1]

It sends the workloads in training/ and commands of Redis. The compiler optimises code for size if the training never
runs it, so each engine needs statements here. No statement may come from a benchmark whose figures are published.
"""

import argparse
import pathlib
import socket
import time

import application
import steady
import wire
from harness import Server

CLIENTS = 8
REDIS_COMMANDS = [
    "SET seat:{0} row-{0} EX 600",
    "GET seat:{0}",
    "MGET seat:{0} seat:1 seat:2",
    "INCRBY sold:{1} 2",
    "HSET show:{1} seat:{0} taken",
    "HGET show:{1} seat:{0}",
    "RPUSH line:{1} guest-{0}",
    "LPOP line:{1}",
    "SADD guests:{1} {0}",
    "ZINCRBY charts 1 show:{1}",
    "ZRANGE charts 0 4",
    "DEL seat:{1}",
]


def send_workload(server, path, args):
    workload = application.read_workload(path)
    with wire.Connection(server.url()) as connection:
        connection.query(f"CREATE DATABASE {path.stem}")
    with wire.Clients(server.url(path.stem), CLIENTS) as clients:
        application.load(workload, args.scale, clients.connections[:1])
        steady.wait_until_idle([server.pid], application.AFTER_LOAD_S)
        for script in application.scripts_of(workload, clients.connections[0]):
            print(f"{path.stem}: {script.name}", flush=True)
            for is_prepared in application.MODES.values():
                side = steady.Side(server.pid, clients.runner(script.statements, script.draw, is_prepared))
                steady.Slices([side], 1, steady.SLICE_S).run(args.seconds, 1)


def send_redis(server, seconds):
    number, deadline = 0, time.monotonic() + seconds
    with socket.create_connection(server.address("resp")) as link, link.makefile("rb") as replies:
        while number == 0 or time.monotonic() < deadline:
            number += 1
            for command in REDIS_COMMANDS:
                words = command.format(number, number % 50).split()
                link.sendall("".join([f"*{len(words)}\r\n", *(f"${len(w)}\r\n{w}\r\n" for w in words)]).encode())
                skip_reply(replies)


def skip_reply(replies):
    line = replies.readline()
    if line[:1] in (b"", b"-"):
        raise SystemExit(f"a command of Redis has failed: {line}")
    if line[:1] == b"$" and int(line[1:]) >= 0:
        replies.read(int(line[1:]) + 2)
    for _ in range(int(line[1:]) if line[:1] == b"*" else 0):
        skip_reply(replies)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--scale", type=float, default=1)
    parser.add_argument("--seconds", type=float, default=1, help="for each statement and mode")
    args = parser.parse_args()
    with Server(args.ndb, options=["--resp-port", "0"]) as server:
        for path in sorted(pathlib.Path(__file__).with_name("training").glob("*.toml")):
            send_workload(server, path, args)
        send_redis(server, 5 * args.seconds)
        # The process writes its profile when it exits in order.
        if status := server.stop():
            raise SystemExit(f"the server has stopped with status {status}")


if __name__ == "__main__":
    main()
