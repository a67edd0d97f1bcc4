"""psycopg and PostgreSQL's programs through a node of another group."""

import concurrent.futures
import socket
import struct
import subprocess

import psycopg

from deployment.site import PASSWORD, PATIENCE_S, same
from testbed.server import pg_tool

from .world import connect

SLEEP = "SELECT pg_sleep(600) -- "


def outcome(connection, text):
    try:
        connection.execute(text)
    except psycopg.Error as error:
        return error.sqlstate


def receive(stream, wanted):
    """Reads messages of pgwire up to one of the kind `wanted`, and returns its body."""
    while True:
        kind, length = struct.unpack("!ci", stream.read(5))
        body = stream.read(length - 4)
        if kind == wanted:
            return body
        assert kind != b"E", body


def send_cancel(node, key):
    with socket.create_connection(node.address("pg"), PATIENCE_S) as canceller:
        canceller.sendall(struct.pack("!ii", 8 + len(key), 80877102) + key)
        same(canceller.recv(1), b"")


def cancels(world):
    with concurrent.futures.ThreadPoolExecutor() as pool:
        for node in world.entries:
            with connect(node.pg, sslmode="require") as connection:
                same(connection.execute("SELECT pg_backend_pid()").fetchone(), (connection.info.backend_pid,))
                running = pool.submit(outcome, connection, SLEEP + "psycopg")
                world.until_running("psycopg", 1)
                connection.cancel_safe(timeout=PATIENCE_S)
                same(running.result(PATIENCE_S), "57014")
    # A load balancer may send the request to any node.
    token = world.sql("CREATE TOKEN cancels VALID FOR '1 hour'").encode() + b"\0"
    for minor in (0, 2):
        with socket.create_connection(world.other.address("pg"), PATIENCE_S) as raw, raw.makefile("rb") as stream:
            start = struct.pack("!hh", 3, minor) + b"user\0token\0database\0shop\0\0"
            raw.sendall(struct.pack("!i", 4 + len(start)) + start)
            receive(stream, b"R")
            raw.sendall(b"p" + struct.pack("!i", 4 + len(token)) + token)
            key, text = receive(stream, b"K"), SLEEP.encode() + b"raw\0"
            for node in (world.first, world.owner, world.replica):
                raw.sendall(b"Q" + struct.pack("!i", 4 + len(text)) + text)
                world.until_running("raw", 1)
                send_cancel(node, key[:-1] + bytes([key[-1] ^ 1]))
                world.until_running("raw", 1)
                send_cancel(node, key)
                assert b"C57014" in receive(stream, b"E")
                receive(stream, b"Z")


def large_transfers(world):
    data = b"".join(b"%d\tname %d\n" % (n, n) for n in range(world.rows))
    with connect(world.replica.pg) as connection, connection.cursor() as cursor:
        cursor.execute("CREATE TABLE large (id INT PRIMARY KEY, name TEXT)")
        with cursor.copy("COPY large FROM STDIN") as copy:
            copy.write(data)
        with cursor.copy("COPY (SELECT * FROM large ORDER BY id) TO STDOUT") as copy:
            assert b"".join(copy) == data
    url = f"ndb://nodedb:{PASSWORD}@{world.replica.native}/shop"
    dump = world.site.ndb("dump", "--url", url)
    assert f"name {world.rows - 1}" in dump


def replication(world):
    world.sql("CREATE TABLE followed (id INT PRIMARY KEY); CREATE PUBLICATION everything FOR TABLE followed")
    command = [pg_tool("pg_recvlogical"), "-d", world.replica.url("shop", password=PASSWORD), "--slot", "far"]
    subprocess.run([*command, "--create-slot", "--plugin", "pgoutput"], check=True, timeout=PATIENCE_S)
    same(world.sql("SELECT database FROM pg_replication_slots WHERE slot_name = 'far'"), "shop")
    world.sql("INSERT INTO followed VALUES (4711)")
    options = ["--start", "-f", "-", "-o", "proto_version=1", "-o", "publication_names=everything"]
    with subprocess.Popen([*command, *options, "--no-loop"], stdout=subprocess.PIPE) as reader:
        try:
            assert any(b"4711" in line for line in reader.stdout)
        finally:
            reader.kill()
