"""Mixes the messages of the extended query protocol with SQL on the same statements and cursors, and compares every answer
with PostgreSQL's. SQL and the protocol share the names of both. Fixed exchanges follow: odd CSV input for COPY, the types
of parameters, and arrays as binary parameters."""

import argparse
import random
import socket
import struct
import sys

from psycopg.conninfo import conninfo_to_dict

STATEMENTS, CURSORS = ["a", "b"], ["c", "d"]
TABLES = """CREATE TEMP TABLE hat (id int PRIMARY KEY, colour text, size smallint, price numeric(8, 2), made timestamptz);
INSERT INTO hat VALUES (1, 'red'), (2, 'a, "b"'), (3, NULL), (4, '');
CREATE TEMP TABLE shop (id int, zip text, phone text, floor int, rent numeric(10, 2), open boolean, since date)"""
DESCRIBED = """
SELECT id FROM hat WHERE colour = $1 OR $1 IS NULL
SELECT id FROM hat WHERE $1 IS NULL OR colour = $1
SELECT id FROM hat WHERE $1::text IS NULL OR colour = $1
SELECT id FROM hat WHERE id = $1
SELECT id FROM hat WHERE price > $1 AND size < $2
SELECT id FROM hat WHERE price BETWEEN $1 AND $2 * 2
SELECT id FROM hat WHERE made >= $1 AND made < $1 + INTERVAL '1 day'
SELECT id FROM hat WHERE made > now() - $1::interval
SELECT id FROM hat WHERE id IN ($1, $2) ORDER BY id LIMIT $3 OFFSET $4
SELECT id FROM hat WHERE colour LIKE $1 || '%'
SELECT id FROM hat WHERE lower(colour) = lower($1)
SELECT id + $1 AS n, size + $2 AS m FROM hat
SELECT coalesce($1, size) AS n FROM hat
SELECT CASE WHEN $1 THEN id ELSE $2 END AS n FROM hat
SELECT $1 AS only
SELECT $1 = $2 AS same
SELECT $1 + 1 AS n
SELECT $1 + $2 AS n
SELECT sum($1) AS n FROM hat
INSERT INTO hat VALUES ($1, $2, $3, $4, $5)
INSERT INTO hat (id, size) SELECT $1, $2
UPDATE hat SET price = $1, size = size + $2 WHERE id = $3
DELETE FROM hat WHERE (id, colour) = ($1, $2)
SELECT id FROM hat WHERE id = $2
"""
# A statement, and the elements of each of its parameters.
WITH_ARRAYS = [
    ("SELECT id FROM hat WHERE id = ANY ($1) ORDER BY id", [1, 4, 9]),
    ("SELECT id FROM hat WHERE id = ANY ($1) ORDER BY id", []),
    ("SELECT id FROM hat WHERE colour = ANY ($1) ORDER BY id", ['a, "b"', "", None]),
    ("SELECT id FROM hat WHERE id <> ALL ($1) ORDER BY id", [1, 2]),
    ("SELECT id FROM hat WHERE colour <> ALL ($1)", ["red", None]),
    ("SELECT id FROM hat WHERE NOT (id = ANY ($1)) ORDER BY id", [3]),
    ("INSERT INTO hat SELECT * FROM unnest($1::int[], $2::text[])", [6, 7], ["blue", None]),
    ("DELETE FROM hat WHERE id = ANY ($1) RETURNING colour", [6]),
]
# The columns of `shop`, further options and the input of a COPY in the CSV format.
COPIES = [
    ("", ", HEADER", 'head\n001,03051,,2,1000,t,2024-01-05\n2,"00210","",007,.5,yes,"Jan 6, 2024"\n'),
    ("", "", "3, 0047110,+47 22 00, 3 ,1e3,0,20240107\n4,NULL,\\N,,,,\n"),
    ("(id, zip, phone, floor)", ", NULL 'NA'", '5,NA,"NA",NA\n6,,"",1\n'),
    ("(id, floor)", "", '7,""\n'),
    ("(id, floor)", "", "7,2.0\n"),
    ("(id, rent)", "", '7,"1,234.50"\n'),
    ("(id, since)", "", "7,31/12/2024\n"),
    ("(id, zip, phone)", ", FORCE_NULL (zip), FORCE_NOT_NULL (phone)", '8,"",\n'),
    (
        "(id, zip, phone)",
        ", HEADER",
        '\ufeffid,zip,phone\r\n1,Ødegård,Tromsø\r\n2,"Smith, Jo",\r\n3,"two\r\nlines",x\r\n',
    ),
    ("(id, zip)", "", "\ufeff4,a\n"),
    ("(id, zip)", "", "5,a\r\n6,b\n"),
    ("(phone, id, zip)", ", DELIMITER E'\\t', HEADER", 'phone\tid\tzip\nx\t7\t"tab\tbed"\n'),
    ("(id, zip, phone)", ", HEADER MATCH", "id,phone,zip\n8,a,b\n"),
]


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


def binary_array(elements):
    """An array of integers or of texts in the binary form, after its length."""
    is_text = any(isinstance(element, str) for element in elements)
    body = struct.pack("!iii", bool(elements), None in elements, 25 if is_text else 23)
    body += struct.pack("!ii", len(elements), 1) if elements else b""
    for element in elements:
        if element is None:
            body += struct.pack("!i", -1)
        else:
            value = element.encode() if is_text else struct.pack("!i", element)
            body += struct.pack("!i", len(value)) + value
    return struct.pack("!i", len(body)) + body


def exchanges():
    """Yields a description and the messages of each fixed exchange."""
    parse, sync = lambda sql: message(b"P", text(""), text(sql), bytes(2)), message(b"S")
    yield query(TABLES)
    for sql in DESCRIBED.strip().splitlines():
        yield sql, parse(sql) + message(b"D", b"S", text("")) + sync
    for sql, *arrays in WITH_ARRAYS:
        values = struct.pack("!hhh", 1, 1, len(arrays)) + b"".join(map(binary_array, arrays))
        yield f"{sql} {arrays}", parse(sql) + message(b"B", bytes(2), values, bytes(2)) + message(b"E", bytes(5)) + sync
    for columns, options, data in COPIES:
        sql = f"COPY shop {columns} FROM STDIN (FORMAT csv{options})"
        yield f"{sql} {data!r}", query(sql)[1] + message(b"d", data.encode()) + message(b"c")
        yield query("WITH gone AS (DELETE FROM shop RETURNING *) SELECT * FROM gone ORDER BY id")


def exchange(description, messages, servers):
    """Returns whether both servers give the same answers. A RowDescription has OIDs of tables, so it is left out."""
    right, given = ([answer for answer in server.ask(messages) if answer[0] != b"T"] for server in servers)
    if right != given:
        print(description, f"  PostgreSQL: {right}", f"  NodeDB: {given}", sep="\n")
    return right == given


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
    fixed = [exchange(*own, servers) for own in exchanges()]
    failed += fixed.count(False)
    print(f"oracle: {options.transactions + len(fixed) - failed} passed {failed} failed")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
