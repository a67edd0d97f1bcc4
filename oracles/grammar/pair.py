"""A session on PostgreSQL and one on NodeDB, which are kept in the same state.

A statement goes to NodeDB first. If it fails there, PostgreSQL runs it in a transaction that is rolled back. So PostgreSQL
lacks the objects that NodeDB could not create, and a statement that needs one of them fails on both.
"""

import contextlib
import re
from typing import NamedTuple

from psycopg import pq

from testbed.server import Postgres, Server

AGREES, REFUSED, DIFFERS = "agree", "are refused", "differ"
INVALID, SLOW = "fail on PostgreSQL too", "time out"
CONTROL = re.compile(r"(?i)(begin|start|commit|end|rollback|abort|savepoint|release|(set|prepare)\s+transaction)\b")
# The statements behind this one are parsed and do not run.
NOT_RUN = "SELECT 1 / 0;\n"


class Answer(NamedTuple):
    code: str = ""
    message: str = ""
    rows: tuple = ()

    def __str__(self):
        return f"{self.code} {self.message}" if self.code else str(self.rows)[:300]


class Session:
    def __init__(self, url, timeout_ms):
        self.url, self.timeout_ms = url, timeout_ms
        self.connect()

    def connect(self):
        self.connection = pq.PGconn.connect(self.url.encode())
        if self.connection.status != pq.ConnStatus.OK:
            raise SystemExit(self.connection.error_message.decode())
        self.send(f"SET statement_timeout = {self.timeout_ms}")

    def reconnect(self):
        self.connection.finish()
        self.connect()

    def send(self, text, data=b""):
        connection = self.connection
        result = connection.exec_(text.encode())
        while result.status in (pq.ExecStatus.COPY_IN, pq.ExecStatus.COPY_OUT):
            if result.status == pq.ExecStatus.COPY_IN:
                connection.put_copy_data(data)
                connection.put_copy_end()
            else:
                while connection.get_copy_data(0)[0] >= 0:
                    pass
            result = connection.get_result()
        # After a COPY, the connection counts as busy until its last result is read.
        while connection.get_result() is not None:
            pass
        if connection.status != pq.ConnStatus.OK:
            self.reconnect()
            return Answer("08006", "the connection was lost")
        if result.status == pq.ExecStatus.FATAL_ERROR:
            fields = (pq.DiagnosticField.SQLSTATE, pq.DiagnosticField.MESSAGE_PRIMARY)
            return Answer(*((result.error_field(field) or b"?").decode(errors="replace") for field in fields))
        value = lambda row, column: (result.get_value(row, column) or b"").decode(errors="replace")
        rows = (tuple(value(row, column) for column in range(result.nfields)) for row in range(min(result.ntuples, 50)))
        return Answer(rows=tuple(sorted(rows)))

    def parse(self, text):
        """Both servers parse all statements of a message before they run the first, which fails here."""
        answer = self.send(NOT_RUN + text)
        return Answer() if answer.code == "22012" else answer

    def is_in_transaction(self):
        return self.connection.transaction_status != pq.TransactionStatus.IDLE

    def run(self, text, data=b"", *, is_kept=True):
        """Runs a statement. Its failure does not abort an open transaction."""
        is_nested = self.is_in_transaction()
        if CONTROL.match(text) or (is_kept and not is_nested):
            return self.send(text, data)
        self.send("SAVEPOINT attempt" if is_nested else "BEGIN")
        answer = self.send(text, data)
        if not is_nested:
            answer = answer if answer.code else self.send("SET CONSTRAINTS ALL IMMEDIATE")
            self.send("ROLLBACK")
        else:
            self.send("RELEASE attempt" if is_kept and not answer.code else "ROLLBACK TO attempt; RELEASE attempt")
        return answer


def judge(ours):
    """The verdict on NodeDB's answer to a statement that PostgreSQL accepts."""
    return {"": AGREES, "0A000": REFUSED, "57014": SLOW}.get(ours.code, DIFFERS)


class Pair(NamedTuple):
    postgres: Session
    nodedb: Session

    def parse(self, text):
        """The verdict on the parsing of a statement, and NodeDB's answer."""
        if self.postgres.parse(text).code:
            return INVALID, None
        ours = self.nodedb.parse(text)
        # Our parser also finds errors that PostgreSQL finds later. Only a run can judge those.
        is_syntax = ours.code in ("", "0A000") or ours.message.startswith("syntax error") or ours.code[:2] in "XX 08"
        return (judge(ours) if is_syntax else AGREES), ours

    def run(self, text, data=b"", *, compares_rows=False):
        """The verdict on a run of a statement, and NodeDB's answer."""
        ours = self.nodedb.run(text, data)
        if ours.code == "57014":
            return SLOW, ours
        # 25P01: the statement needs a transaction, so PostgreSQL must not get one either.
        theirs = self.postgres.run(text, data, is_kept=ours.code in ("", "25P01"))
        if len({session.connection.transaction_status for session in self}) > 1:
            for session in self:
                session.send("ROLLBACK")
        if theirs.code:
            return INVALID, theirs
        if compares_rows and not ours.code and ours.rows != theirs.rows:
            return DIFFERS, Answer("rows", f"{ours} instead of {theirs}")
        return judge(ours), ours


@contextlib.contextmanager
def start(ndb, timeout_ms=20_000):
    """Two new servers, with the same superuser and the same name of the database."""
    settings = ["fsync=off", "jit=off", "autovacuum=off", "log_min_messages=panic", "log_min_error_statement=panic"]
    postgres = Postgres(settings=settings, initdb_options=["--no-sync", "--locale=C.UTF-8", "--encoding=UTF8"])
    with postgres, Server(ndb, cores=1) as server:
        first = Session(server.url(), 0)
        first.send("CREATE ROLE postgres SUPERUSER LOGIN")
        first.send("CREATE DATABASE postgres OWNER postgres")
        yield Pair(Session(postgres.url(), timeout_ms), Session(server.url("postgres", "postgres"), timeout_ms))
