"""A connection to NodeDB or PostgreSQL that returns rows as text and errors as values."""

from dataclasses import dataclass, field

import psycopg
from psycopg.pq import ExecStatus

OWNER = "combinations owner"
GUEST = "combinations guest"
END_USER = "combinations end user"
SUPERUSER = None
# For statements that need no rights. The current role stays, which saves a round trip.
ANY_ROLE = "any"


class Difference(Exception):
    """Two things that must agree do not. It ends the round."""


def quote(name):
    return '"' + name.replace('"', '""') + '"'


def literal(text):
    return "'" + text.replace("'", "''") + "'"


@dataclass
class Answer:
    rows: list = field(default_factory=list)
    # Rows that a write has changed.
    count: int | None = None
    # The SQLSTATE of an error.
    code: str | None = None
    # The error with all its fields, and the notices.
    message: str = ""

    def outcome(self):
        """What two servers must agree on. If a statement has several faults, either one may be reported."""
        return "an error" if self.code else (sorted(self.rows, key=repr), self.count)

    def __str__(self):
        return f"{self.code} {self.message.strip()}" if self.code else str(self.outcome())


class Connection:
    def __init__(self, address):
        self.address = address
        self._connection = psycopg.connect(address, autocommit=True, prepare_threshold=None)
        self._notices = []
        self._connection.add_notice_handler(lambda n: self._notices.append(f"{n.message_primary} {n.message_detail}"))
        self._role = SUPERUSER
        self.must("SET statement_timeout = '60s'; SET TimeZone = 'UTC'")

    def close(self):
        self._connection.close()

    def run(self, sql, role=SUPERUSER, data=None):
        """Runs a statement with the rights of a role. `data` is the input of COPY FROM STDIN."""
        if role not in (self._role, ANY_ROLE):
            self._role = role
            self.must(f"SET ROLE {quote(role)}" if role else "RESET ROLE", role)
        return self._send(sql, data)

    def must(self, sql, role=SUPERUSER):
        """The rows of a statement that cannot fail."""
        answer = self.run(sql, role)
        if answer.code:
            raise Difference(f"{sql}\n  fails: {answer}")
        return answer.rows

    def end(self, sql):
        """Runs a statement that controls the transaction. A rollback may also undo SET ROLE."""
        answer = self._send(sql, None)
        if answer.code or sql.startswith("ROLLBACK"):
            self._role = ANY_ROLE
        return answer

    def _send(self, sql, data):
        self._notices.clear()
        try:
            answer = self._execute(sql) if data is None else self._copy(sql, data)
        except psycopg.OperationalError as error:
            raise Difference(f"{sql}\n  loses the connection: {error}") from None
        answer.message += "\n".join(self._notices)
        if answer.code and (answer.code.startswith("XX") or answer.code == "57014"):
            raise Difference(f"{sql}\n  fails: {answer}")
        return answer

    def _execute(self, sql):
        result = self._connection.pgconn.exec_(sql.encode())
        if result.status == ExecStatus.FATAL_ERROR:
            code, message = result.error_field(ord("C")), result.error_message.decode()
            if not code:
                raise psycopg.OperationalError(message)
            return Answer(code=code.decode(), message=message)
        values = ([result.get_value(row, at) for at in range(result.nfields)] for row in range(result.ntuples))
        rows = [tuple(None if value is None else value.decode() for value in row) for row in values]
        return Answer(rows, result.command_tuples)

    def _copy(self, sql, data):
        cursor = self._connection.cursor()
        try:
            with cursor.copy(sql) as copy:
                copy.write(data)
        except psycopg.Error as error:
            if not error.sqlstate:
                raise
            return Answer(code=error.sqlstate, message=str(error))
        return Answer(count=cursor.rowcount)
