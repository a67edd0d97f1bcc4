"""A small client of PostgreSQL's protocol, for servers without passwords. It needs only the standard library.

A driver would take more CPU time than the server does for a short statement, and the server would mostly wait. `Clients`
encodes its requests in advance and does not decode rows, so one thread keeps several connections busy.
"""

import itertools
import random
import re
import select
import socket
import struct
import urllib.parse

VARIABLE = re.compile(r"(?<![:\w]):([a-z_]+)\b")
INTEGER_TYPES = {20, 21, 23}
# A serialization failure and a deadlock.
RETRIED, ATTEMPTS_MAX = {"40001", "40P01"}, 10
COPY_BYTES = 1 << 20


class Refused(Exception):
    """An ErrorResponse."""

    def __init__(self, body):
        fields = {field[:1]: field[1:] for field in body.decode().split("\0")}
        self.sqlstate = fields["C"]
        super().__init__(f"{self.sqlstate} {fields['M']}")


def message(kind, body=b""):
    return kind + struct.pack("!i", len(body) + 4) + body


def simple_query(sql):
    return message(b"Q", sql.encode() + b"\0")


def execution(name, values):
    """The messages that libpq sends to run a prepared statement, with parameters and results as text."""
    texts = [None if value is None else str(value).encode() for value in values]
    fields = b"".join(b"\xff" * 4 if text is None else struct.pack("!i", len(text)) + text for text in texts)
    bind = b"\0" + name + struct.pack("!xhh", 0, len(texts)) + fields + b"\0\0"
    return message(b"B", bind) + message(b"D", b"P\0") + message(b"E", b"\0" * 5) + message(b"S")


def literal(value):
    if isinstance(value, str):
        return "'" + value.replace("'", "''") + "'"
    return "NULL" if value is None else f"({value})" if value < 0 else str(value)


def with_literals(sql, values):
    return VARIABLE.sub(lambda found: literal(values[found[1]]), sql)


def messages(data):
    """The kind and the body of each message of a whole response. Raises `Refused` if one is an error."""
    found, at = [], 0
    while at < len(data):
        end = at + 1 + int.from_bytes(data[at + 1 : at + 5])
        if data[at] == ord("E"):
            raise Refused(data[at + 5 : end])
        found.append((chr(data[at]), data[at + 5 : end]))
        at = end
    return found


def column_types(body):
    types, at = [], 2
    while at < len(body):
        at = body.index(0, at) + 19
        types.append(int.from_bytes(body[at - 12 : at - 8]))
    return types


def row(body, types):
    values, at = [], 2
    for oid in types:
        [size], start = struct.unpack_from("!i", body, at), at + 4
        at = start + max(0, size)
        values.append(None if size < 0 else int(body[start:at]) if oid in INTEGER_TYPES else body[start:at].decode())
    return tuple(values)


class Connection:
    def __init__(self, url):
        address = urllib.parse.urlsplit(url)
        self.socket, self.received = socket.create_connection((address.hostname, address.port)), bytearray()
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.statement_names = {}
        options = f"user\0{address.username}\0database\0{address.path[1:]}\0TimeZone\0UTC\0\0"
        self.exchange(message(b"", struct.pack("!hh", 3, 0) + options.encode()))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.socket.close()

    def receive(self):
        """Reads once. Returns the response if it has ended with ReadyForQuery, and otherwise None."""
        if not (data := self.socket.recv(1 << 16)):
            raise ConnectionError(f"the server has closed the connection after {bytes(self.received[-300:])}")
        self.received += data
        if self.received[-6:-1] != b"Z\0\0\0\5":
            return None
        response, self.received = self.received, bytearray()
        return response

    def exchange(self, request):
        self.socket.sendall(request)
        while not (response := self.receive()):
            pass
        return messages(response)

    def answers(self, sql):
        """The command tag and the rows of each statement. A value is an integer, text or None."""
        return self.answers_to(simple_query(sql))

    def answers_to(self, request):
        """Like `answers`, for an encoded request."""
        answers, rows, types = [], [], []
        for kind, body in self.exchange(request):
            if kind == "T":
                types = column_types(body)
            elif kind == "D":
                rows.append(row(body, types))
            elif kind == "C":
                answers.append((body[:-1].decode(), rows))
                rows = []
        return answers

    def query(self, sql):
        """The rows of all statements."""
        return [values for _, rows in self.answers(sql) for values in rows]

    def export(self, query):
        """The result of a query as CSV."""
        response = self.exchange(simple_query(f"COPY ({query}) TO STDOUT (FORMAT csv)"))
        return b"".join(body for kind, body in response if kind == "d")

    def load(self, table, csv):
        self.socket.sendall(simple_query(f"COPY {table} FROM STDIN (FORMAT csv)"))
        for at in range(0, len(csv), COPY_BYTES):
            self.socket.sendall(message(b"d", csv[at : at + COPY_BYTES]))
        self.exchange(message(b"c"))

    def prepare(self, sql):
        """Returns the name of a statement, whose variables become parameters without a type."""
        if sql not in self.statement_names:
            name, numbers = b"s%d" % len(self.statement_names), itertools.count(1)
            text = VARIABLE.sub(lambda _: f"${next(numbers)}", sql)
            self.exchange(message(b"P", name + b"\0" + text.encode() + b"\0\0\0") + message(b"S"))
            self.statement_names[sql] = name
        return self.statement_names[sql]


class Clients:
    """Connections to one server. Each sends its next request when it has the previous response."""

    def __init__(self, url, count):
        self.connections = [Connection(url) for _ in range(count)]
        self.by_file = {connection.socket.fileno(): connection for connection in self.connections}
        self.poll = select.epoll()
        for file in self.by_file:
            self.poll.register(file, select.EPOLLIN)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.poll.close()
        for connection in self.connections:
            connection.socket.close()

    def encoder(self, sql, is_prepared):
        """Returns a function from the values of the variables to the request of one statement."""
        if not is_prepared:
            return lambda values: simple_query(with_literals(sql, values))
        [name], variables = {connection.prepare(sql) for connection in self.connections}, VARIABLE.findall(sql)
        return lambda values: execution(name, [values[variable] for variable in variables])

    def query(self, sql, values, is_prepared):
        """The rows of one execution on the first connection."""
        request = self.encoder(sql, is_prepared)(values)
        return [found for _, rows in self.connections[0].answers_to(request) for found in rows]

    def runner(self, statements, draw, is_prepared):
        """Returns the `run` of a `steady.Side`. An operation is all statements, with the values of one `draw(rng)`."""
        encoders = [self.encoder(sql, is_prepared) for sql in statements]

        def run(seed, count):
            rng = random.Random(seed)
            draws = (draw(rng) for _ in range(count))
            self.run([[encode(values) for encode in encoders] for values in draws])

        return run

    def run(self, operations):
        """Each operation is a list of requests for one connection. The next free connection takes it."""
        waiting = iter(operations)
        # A generator sends one request in each step, and gets its response.
        busy = {file: self.work(connection, waiting) for file, connection in self.by_file.items()}
        busy = {file: work for file, work in busy.items() if next(work, False)}
        while busy:
            for file, _ in self.poll.poll():
                if response := self.by_file[file].receive():
                    try:
                        busy[file].send(response)
                    except StopIteration:
                        del busy[file]

    @staticmethod
    def work(connection, operations):
        for requests in operations:
            for attempt in range(1, ATTEMPTS_MAX + 1):
                try:
                    for request in requests:
                        connection.socket.sendall(request)
                        # An error has its severity as a field.
                        if b"SERROR\0" in (response := (yield True)):
                            messages(response)
                    break
                except Refused as error:
                    if error.sqlstate not in RETRIED or attempt == ATTEMPTS_MAX:
                        raise
                    connection.query("ROLLBACK")
