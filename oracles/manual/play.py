"""Records a page on PostgreSQL, and plays the record on NodeDB."""

import re
from dataclasses import dataclass

import psycopg
from psycopg import pq

from . import fixtures, left_out

# An example may lack several objects, and a name may have several definitions.
REMEDIES_MAX = 14
# The SQLSTATE of a statement that cannot run in a transaction.
OUTSIDE_OF_TRANSACTIONS = "25001"
# The rows of these statements depend on the moment, the server or its planner. Only their columns are compared.
UNSTABLE = re.compile(
    r"(?i)^explain|^show all|\b(now|random|\w+_timestamp|current_(time|date)|localtime\w*|timeofday|version|ctid|xmin"
    r"|pg_backend_pid|relpages|pg_stats\w*|pg_locks|gen_random_uuid|pg_\w*snapshot\w*|tablesample)\b"
)


@dataclass
class Answer:
    """`code` is a SQLSTATE, or empty after a success. `text` is the error message or the command tag."""

    code: str
    text: str
    columns: tuple = ()
    rows: tuple = ()

    def __str__(self):
        return f"{self.code} {self.text}" if self.code else f"{self.text} {self.columns} {self.rows}"[:400]


@dataclass
class Step:
    statement: str
    answer: Answer
    is_example: bool


class Session:
    """A connection that sends simple queries. A failure does not end its transaction."""

    def __init__(self, url):
        self.connection = psycopg.connect(url, autocommit=True, options="-c statement_timeout=20s -c timezone=UTC")

    def is_in_transaction(self):
        return self.connection.pgconn.transaction_status == pq.TransactionStatus.INTRANS

    def run(self, statement):
        is_control = re.match(r"(?i)(savepoint|release|rollback|commit|end|abort|begin|set |prepare tr)", statement)
        if is_control or not self.is_in_transaction():
            return self.send(statement)
        self.send("SAVEPOINT example")
        answer = self.send(statement)
        self.send("ROLLBACK TO example; RELEASE example" if answer.code else "RELEASE example")
        return answer

    def send(self, statement):
        wire, copied = self.connection.pgconn, []
        wire.nonblocking = 0
        wire.send_query(statement.encode())
        while result := wire.get_result():
            if result.status == pq.ExecStatus.COPY_IN:
                wire.put_copy_end()
            elif result.status == pq.ExecStatus.COPY_OUT:
                while (data := wire.get_copy_data(0))[0] >= 0:
                    copied.append((bytes(data[1]),))
            last = result
        text = lambda value: value if value is None else value.decode(errors="replace")
        if last.status == pq.ExecStatus.FATAL_ERROR:
            field = lambda name: text(last.error_field(name))
            return Answer(field(pq.DiagnosticField.SQLSTATE) or "08006", field(pq.DiagnosticField.MESSAGE_PRIMARY))
        columns = range(last.nfields)
        rows = [tuple(text(last.get_value(row, column)) for column in columns) for row in range(last.ntuples)]
        return Answer("", text(last.command_status), tuple(text(last.fname(at)) for at in columns), (*rows, *copied))

    def names(self, query):
        return [row[0] for row in self.send(query).rows]

    def close(self):
        self.connection.close()


def clean(url):
    """Removes what a page has created."""
    session = Session(url)
    others = "SELECT quote_ident(datname) FROM pg_database WHERE datname !~ '^(template.|postgres|nodedb)$'"
    schemas = "SELECT quote_ident(nspname) FROM pg_namespace WHERE nspname !~ '^(pg_|information_schema$|sys$)'"
    roles = "SELECT quote_ident(rolname) FROM pg_roles WHERE rolname !~ '^(pg_|postgres$|nodedb$)'"
    for kind, query in (
        ("EVENT TRIGGER", "evtname FROM pg_event_trigger"),
        ("PUBLICATION", "pubname FROM pg_publication"),
    ):
        for name in session.names(f"SELECT {query}"):
            session.send(f"DROP {kind} {name}")
    for name in session.names(others):
        session.send(f"DROP DATABASE {name}")
    session.send(f"DROP SCHEMA {', '.join(session.names(schemas))} CASCADE")
    for name in session.names(roles):
        session.send(f"REASSIGN OWNED BY {name} TO postgres; DROP OWNED BY {name}")
        session.send(f"DROP ROLE {name}")
    session.send("CREATE SCHEMA public; GRANT USAGE ON SCHEMA public TO PUBLIC")
    session.close()


def supply(session, statement, answer, steps, tried):
    """Applies remedies until `statement` no longer gives the error `answer`. Returns its last answer."""
    while answer.code not in ("", OUTSIDE_OF_TRANSACTIONS) and len(tried) < REMEDIES_MAX:
        remedies = fixtures.remedies(statement, answer.code, answer.text)
        remedy = next((remedy for remedy in remedies if remedy not in tried), None)
        if remedy is None:
            break
        tried.append(remedy)
        for fixture in remedy:
            result = session.run(fixture)
            if result.code and "does not exist" in result.text:
                supply(session, fixture, result, steps, tried)
            elif not result.code:
                steps.append(Step(fixture, result, False))
        answer = session.run(statement)
    if not answer.code:
        steps.append(Step(statement, answer, False))
    return answer


def record_example(session, statement):
    """The steps that make one example succeed. If there are none, nothing changes and the only step has its error."""
    answer = session.run(statement)
    if missing := re.match(r'database ("\w+") does not exist', answer.text):
        fixture = f"CREATE DATABASE {missing[1]}"
        return [Step(fixture, session.run(fixture), False), Step(statement, session.run(statement), True)]
    if not answer.code or not any(fixtures.remedies(statement, answer.code, answer.text)):
        return [Step(statement, answer, True)]
    begin, keep, undo = ("SAVEPOINT fixture", "RELEASE fixture", "ROLLBACK TO fixture")
    if not session.is_in_transaction():
        begin, keep, undo = "BEGIN", "COMMIT", "ROLLBACK"
    steps = [Step(begin, session.send(begin), False)]
    last = supply(session, statement, answer, steps, [])
    if last.code not in ("", OUTSIDE_OF_TRANSACTIONS):
        session.send(undo)
        return [Step(statement, last, True)]
    steps[-1].is_example = not last.code
    steps.append(Step(keep, session.send(keep), False))
    if last.code:
        steps.append(Step(statement, session.run(statement), True))
    # Only a cursor needs the transaction on NodeDB too.
    is_needed = any(step.statement.startswith("DECLARE") for step in steps)
    return [step for step in steps if is_needed or step.statement not in (begin, keep)]


def record(page, url):
    """Plays a page on PostgreSQL with the fixtures that it needs. Returns all steps that have run."""
    session = Session(url)
    steps = [step for statement in page.statements for step in record_example(session, statement)]
    session.close()
    clean(url)
    return steps


def agree(statement, expected, got):
    if got.code or expected.text.split()[:1] != got.text.split()[:1] or expected.columns != got.columns:
        return False
    if UNSTABLE.search(statement):
        return True
    if expected.text != got.text or sorted(expected.rows, key=repr) != sorted(got.rows, key=repr):
        return False
    order = re.search(r"(?i)order by ([^()]*)$", statement)
    if order and order[1] in got.columns:
        # Rows with the same key may come in any order.
        at = got.columns.index(order[1])
        return [row[at] for row in expected.rows] == [row[at] for row in got.rows]
    return not order or expected.rows == got.rows


def replay(steps, url):
    """Plays a record on NodeDB. Yields a verdict and NodeDB's answer for each example, and for a fixture that fails.

    An example that fails on PostgreSQL is not sent. An example that names an object which was left out is not judged.
    """
    session, absent = Session(url), set()
    for step in steps:
        if step.answer.code:
            yield "fails on PostgreSQL", step, None
            continue
        got = session.run(step.statement)
        is_left_out = left_out.feature(step.statement)
        follows = left_out.mentions(step.statement, absent)
        is_same = agree(step.statement, step.answer, got)
        if (is_left_out or follows) and got.code:
            absent |= left_out.subjects(step.statement)
        elif not got.code and step.statement.upper().startswith("CREATE"):
            absent -= left_out.subjects(step.statement)
        if not step.is_example:
            # A refusal counts against the example that needs the fixture.
            if got.code not in ("", "0A000") and not (is_left_out or follows or step.statement.startswith("DROP")):
                yield "fixture fails", step, got
        elif is_same:
            yield "agrees", step, got
        elif follows or is_left_out == left_out.SIZES or (is_left_out and got.code == "0A000"):
            yield "left out", step, got
        else:
            yield "left out without 0A000" if is_left_out else "differs", step, got
    session.close()
    clean(url)
