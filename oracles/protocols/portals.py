"""Mixes the messages of the extended query protocol with SQL on the same statements and cursors, and compares every answer
with PostgreSQL's. SQL and the protocol share the names of both."""

import argparse
import random
import socket
import struct
import sys

from psycopg.conninfo import conninfo_to_dict

STATEMENTS, CURSORS = ["a", "b"], ["c", "d"]


def text(value):
    return value.encode() + b"\0"


def message(kind, *parts):
    body = b"".join(parts)
    return kind + struct.pack("!i", len(body) + 4) + body


class Connection:
    """A connection without a password that sends raw messages."""

    def __init__(self, address):
        given = conninfo_to_dict(address)
        self.socket = socket.create_connection((given["host"], int(given["port"])), timeout=60)
        self.input = self.socket.makefile("rb")
        startup = ["user", given["user"], "database", given["dbname"], ""]
        self.ask(message(b"", struct.pack("!i", 196608), *map(text, startup)))

    def ask(self, messages):
        """Returns the answers up to ReadyForQuery. Of an error it keeps the SQLSTATE."""
        self.socket.sendall(messages)
        answers = []
        while not answers or answers[-1][0] != b"Z":
            kind, length = struct.unpack("!ci", self.input.read(5))
            body = self.input.read(length - 4)
            if kind == b"E":
                body = next(field[1:] for field in body.split(b"\0") if field.startswith(b"C"))
            if kind not in b"NS":
                answers.append((kind, body))
        return answers


def query(sql):
    return sql, message(b"Q", text(sql))


def step(rng, statements, cursors):
    """Returns a description and the messages of a random step. Most steps name an object that exists."""
    rows = f"SELECT generate_series(1, {rng.choice([0, 3, 20, 9000])}) AS n"
    statement = rng.choice(statements if statements and rng.random() < 0.95 else STATEMENTS)
    cursor = rng.choice(cursors if cursors and rng.random() < 0.95 else CURSORS)
    new_statement, new_cursor, count = rng.choice(STATEMENTS), rng.choice(CURSORS), rng.choice([1, 2, 7, 8192])

    def extended(name, kind, *parts):
        return name, message(kind, *parts) + message(b"S")

    bind = (text(new_cursor), text(statement), bytes(6))
    choices = [
        (2, query(f"PREPARE {new_statement} AS {rows}")),
        (2, extended(f"Parse {new_statement} {rows}", b"P", text(new_statement), text(rows), bytes(2))),
        (1, query(f"EXECUTE {statement}")),
        (0.5, query(f"DEALLOCATE {statement}")),
        (0.5, extended(f"Close statement {statement}", b"C", b"S", text(statement))),
        (1, extended(f"Describe statement {statement}", b"D", b"S", text(statement))),
        (5 * bool(statements), extended(f"Bind {new_cursor} {statement}", b"B", *bind)),
        (1, query(f"DECLARE {new_cursor} NO SCROLL CURSOR FOR {rows}")),
        (0.3, query("CLOSE ALL")),
    ]
    if cursors:
        choices += [
            (8, extended(f"Execute {cursor} {count}", b"E", text(cursor), struct.pack("!i", count))),
            (1, extended(f"Execute {cursor} 0", b"E", text(cursor), bytes(4))),
            (3, query(f"FETCH {count} FROM {cursor}")),
            (3, query(f"MOVE FORWARD {count} {cursor}")),
            (1, extended(f"Describe portal {cursor}", b"D", b"P", text(cursor))),
            (1, query(f"CLOSE {cursor}")),
            (1, extended(f"Close portal {cursor}", b"C", b"P", text(cursor))),
        ]
    weights, steps = zip(*choices, strict=True)
    return rng.choices(steps, weights)[0]


def names(connection, view):
    answers = connection.ask(query(f"SELECT name FROM {view} WHERE name <> '' ORDER BY 1")[1])
    return [body[6:].decode() for kind, body in answers if kind == b"D"]


def transaction(rng, reference, tested):
    """Runs random steps until one fails. Returns whether all answers agree."""
    done, next_step = [], query("BEGIN")
    for _ in range(15):
        done.append(next_step[0])
        right, given = reference.ask(next_step[1]), tested.ask(next_step[1])
        listed = [
            [names(server, view) for view in ("pg_prepared_statements", "pg_cursors")] for server in (reference, tested)
        ]
        if right != given or listed[0] != listed[1]:
            print(*done, f"  PostgreSQL: {right[-4:]} {listed[0]}", f"  NodeDB: {given[-4:]} {listed[1]}", sep="\n")
            return False
        if right[-1] != (b"Z", b"T"):
            break
        next_step = step(rng, *listed[0])
    return True


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ref", required=True, help="connection string of PostgreSQL")
    parser.add_argument("--dut", required=True, help="connection string of the server")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--transactions", type=int, default=60)
    options = parser.parse_args()
    rng, servers, failed = random.Random(options.seed), (Connection(options.ref), Connection(options.dut)), 0
    for _ in range(options.transactions):
        failed += not transaction(rng, *servers)
        for server in servers:
            server.ask(query("ROLLBACK; DEALLOCATE ALL")[1])
    print(f"oracle: {options.transactions - failed} passed {failed} failed")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
