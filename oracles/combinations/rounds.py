"""One round: random statements and transactions on both servers, then the checks."""

import copy
import re
import shutil
from collections import Counter

from . import cold, consumers, end_users, firings
from .attacks import keep_secret
from .checks import CHECKS, Fingerprint
from .connection import ANY_ROLE, GUEST, OWNER, SUPERUSER, Answer, Difference, literal, quote
from .definitions import create_partitioned_table
from .draw import Draw
from .node import ConnectedSplit
from .queries import query
from .schema import SCHEMAS, USER_TYPES, VECTORS, Schema
from .slots import Slots
from .statements import OPENING, attempt, kind_of, random_kind
from .streams import Follower
from .versions import Past

SLOW_EVERY = 10
# It has no common factor with the periods of consumers, partitions and versions.
END_USERS_EVERY = 7
END_USER_STEPS = 30
CORES = [2, 1, 3, 4]

# Errors with which NodeDB may refuse what PostgreSQL accepts: SQLSTATE and a pattern of the message.
REFUSALS = [
    ("0A000", ""),
    ("25001", "(CREATE|DROP) CHANGE"),
    ("2BP01", "would become invalid"),
    ("55006", "pending trigger events"),
    ("42703", "the time column"),
    ("42701", "appears twice in foreign key"),
    ("22P02", "An old version of a row"),
    ("22003", "An old version of a row"),
    # The default of a column does not fit its new type. The error about a row has no position.
    ("22001", "LINE 1: ALTER TABLE"),
    ("22001", "An old version of a row"),
    # For a foreign key to a partitioned table, PostgreSQL adds one such constraint for each partition.
    ("42704", r'constraint ".*_fkey\d*" for table'),
    ("42501", end_users.LOOKUP),
    cold.READ_ONLY,
]
# Errors with which PostgreSQL refuses what NodeDB may accept. The statement is skipped.
REFERENCE_REFUSALS = [("0A000", ""), ("55006", ""), ("42P22", ""), ("42P16", "cannot change collation of view")]

CLEAN_UP = [
    f"DROP OWNED BY {quote(OWNER)} CASCADE",
    f"GRANT CREATE ON SCHEMA public TO {quote(OWNER)}",
    f"CREATE SCHEMA {quote(SCHEMAS[1])} AUTHORIZATION {quote(OWNER)}",
    f"GRANT USAGE ON SCHEMA {quote(SCHEMAS[1])} TO {quote(GUEST)}",
    *(f"{create}; ALTER TYPE {name} OWNER TO {quote(OWNER)}" for name, create in USER_TYPES.items()),
    "CREATE EXTENSION IF NOT EXISTS hstore; CREATE EXTENSION IF NOT EXISTS ltree",
    firings.CREATE_LOG,
]


def cores_of(number):
    return CORES[number // SLOW_EVERY % len(CORES)]


def is_refusal(answer, refusals=REFUSALS):
    return any(answer.code == code and re.search(pattern, answer.message) for code, pattern in refusals)


class Round:
    """Its statements depend only on the seed and its number, so it can be replayed alone."""

    def __init__(self, node, reference, seed, number):
        self.node, self.reference = node, reference
        self.seed = f"{seed} {number}"
        self.draw = Draw(self.seed)
        self.end_user_steps = END_USER_STEPS if number % END_USERS_EVERY == 5 else 0
        self.is_slow = number % SLOW_EVERY == SLOW_EVERY - 1
        self.has_consumers = number % 3 == 0
        self.has_partitions = number % 4 == 1
        self.past = Past(self, self.seed, is_active=number % 2 == 1)
        self.mover = cold.Mover(self, self.seed, is_active=number % 5 in (1, 4))
        self.slots = Slots(self, is_active=number % 3 == 2)
        self.next_cores = cores_of(number + 1)
        self.backup = f"{node.directory}-backup"
        self.history = []
        # How often each kind of statement has succeeded, and how often it has failed.
        self.done, self.failed, self.refusals = Counter(), Counter(), Counter()
        self.firings, self.moves = 0, Counter()
        # None outside of a transaction.
        self._savepoints = None
        self._followers = {}
        # The schema changes of the open transaction.
        self._changes = []
        self._fingerprint = None

    @property
    def schema(self):
        return self.draw.schema

    def log(self, sql, note=None):
        self.history.append(f"{sql};" + (f"  -- {note}" if note else ""))

    def run(self, statements, checks=CHECKS):
        self.open()
        if isinstance(self.node, ConnectedSplit):
            self.advance(statements * 3 // 4)
            self.node.split(self)
            self.read_schema()
        self.advance(statements)
        self.slots.end()
        for check in checks:
            if self.is_slow or not check.is_slow:
                check.run(self)

    def open(self):
        """Removes what the last round has left, and runs the opening statements."""
        for sql in CLEAN_UP:
            self.node.connection.must(sql)
            self.reference.must(sql)
        # For extensions.
        self.node.connection.must(f"GRANT CREATE ON DATABASE {self.node.database} TO {quote(OWNER)}")
        self.read_schema()
        self.slots.create()
        for make in [create_partitioned_table] * self.has_partitions + OPENING:
            self._step(kind_of(make), OWNER)
        if self.has_consumers:
            consumers.create(self)
        if self.is_slow:
            # The backup at the end of the round adds the log to this one.
            shutil.rmtree(self.backup, ignore_errors=True)
            self.back_up()

    def advance(self, statements):
        """Runs random statements until the round has had this many, and commits."""
        while self.done.total() + self.failed.total() < statements:
            self._steer_transaction()
            kind = random_kind(self.draw)
            self._step(kind, self.draw.choice(kind.roles))
            if self._savepoints is None:
                self.mover.after_statement()
        if self._savepoints is not None:
            self._end("COMMIT")

    def fork(self, connection, reference, draw):
        """Returns a round that compares two other connections. It shares the history and the counts of statements."""
        fork = copy.copy(self)
        fork.node = copy.copy(self.node)
        fork.node.connection, fork.reference, fork.draw = connection, reference, draw
        return fork

    def compare_together(self, statements, role):
        """Compares statements in one transaction, and returns the answers. The first error rolls it back."""
        self._on_both("BEGIN" + self.draw.maybe(" ISOLATION LEVEL SERIALIZABLE", 0.25))
        self._savepoints, answers = [], []
        for statement in statements:
            answers.append(self.compare(statement, role))
            if answers[-1].code:
                break
        self._on_both("ROLLBACK" if answers[-1].code else "COMMIT")
        self._savepoints = None
        return answers

    def back_up(self):
        self.node.connection.must(f"BACKUP TO {literal(self.backup)}")

    def fingerprint(self):
        self._fingerprint = self._fingerprint or Fingerprint(self)
        return self._fingerprint

    def follow_streams(self, named_in=None):
        """Checks every stream, or those of the tables that a text names."""
        for name, table in self.schema.streams.items():
            if named_in is None or table.sql in named_in:
                self._followers.setdefault(name, Follower(name)).check(self.node.connection, table)

    def compare(self, statement, role):
        """Runs a statement on both servers and returns NodeDB's answer. What one of them refuses, neither keeps."""
        is_alone = self._savepoints is None
        expected = None
        if statement.reference != "":
            if is_alone:
                self.reference.end("BEGIN")
            text = statement.reference or statement.sql
            for name in VECTORS:
                text = text.replace(name, quote(name))
            expected = self.reference.run(text, role, statement.data)
        if expected and (is_refusal(expected, REFERENCE_REFUSALS) or self._is_checked_early(statement.sql, expected)):
            found = Answer(code="0A000", message="PostgreSQL refuses it")
        else:
            found = self.node.connection.run(statement.sql, role, statement.data)
        notes = [
            {GUEST: "as the guest", SUPERUSER: "as a superuser"}.get(role),
            statement.data and repr(statement.data),
            found.code,
        ]
        self.log(statement.sql, ", ".join(filter(None, notes)))
        if role == GUEST:
            keep_secret(statement.sql, found)
        if is_refusal(found, [cold.READ_ONLY]):
            self.mover.check_refusal(statement.sql, found, expected)
        if is_refusal(found):
            self.refusals[re.sub(r'".*"|\n.*', "", found.message.removeprefix("ERROR:  "))] += 1
        if expected is None:
            is_denied = role == GUEST and found.code == "42501"
            if found.code and not (statement.may_fail or is_denied or is_refusal(found)):
                raise Difference(f"{statement.sql}\n  fails: {found}")
            return found
        if statement.model and not expected.code:
            self.reference.must(statement.model, role)
        if is_alone:
            ended = self.reference.end("ROLLBACK" if expected.code or is_refusal(found) else "COMMIT")
            expected = ended if ended.code else expected
        if not is_refusal(found):
            self._agree(statement.sql, found, expected)
        return found

    def _is_checked_early(self, sql, expected):
        """Whether PostgreSQL's error comes from a check that NodeDB makes later, when it may pass.

        PostgreSQL checks the domains in a literal even if no row gets it. And it checks a row that refers to itself and
        moves to another partition before the cascade has reached it.
        """
        if is_refusal(expected, [(code, "domain digit .*\nLINE") for code in ("23514", "23502")]):
            # Without a trigger, the rows of an INSERT always reach the check.
            return (
                not sql.startswith("INSERT") or "DO UPDATE" in sql or any(r.sql in sql for r, _ in self.schema.triggers)
            )
        return (
            expected.code == "23503"
            and "UPDATE" in sql
            and any(
                f'constraint "{name}"' in expected.message
                and f'not present in table "{table.name}"' in expected.message
                for table in self.schema.tables
                if table.is_partitioned
                for name, *_ in table.constraints
            )
        )

    def _agree(self, sql, found, expected):
        if found.outcome() != expected.outcome():
            raise Difference(f"{sql}\n  NodeDB: {found}\n  PostgreSQL: {expected}")

    def read_schema(self):
        self.draw.schema = Schema(self.reference, self.node.connection)
        # PostgreSQL keeps the plans of a trigger's function after a column of NEW has changed its name or type.
        if self.schema.triggers:
            self.reference.must("DISCARD PLANS", ANY_ROLE)

    def _step(self, kind, role):
        statement = attempt(self.draw, kind.make)
        if not statement:
            return
        is_alone = self._savepoints is None
        # The events before a reset would go unchecked.
        if is_alone and kind.may_reset:
            self.follow_streams(statement.sql)
        if is_alone and kind.changes_schema:
            self.slots.check()
        if not is_alone and self.draw.chance(0.6):
            self._savepoints.append(quote(self.draw.numbered("savepoint")))
            self._on_both(f"SAVEPOINT {self._savepoints[-1]}")
        answer = self.compare(statement, role)
        (self.failed if answer.code else self.done)[kind.make.__name__] += 1
        if answer.code and not is_alone:
            self._roll_back(len(self._savepoints) - 1)
        elif not answer.code and kind.changes_schema:
            self.read_schema()
            if not is_alone:
                self._changes.append(statement.sql)
            else:
                self.slots.skip()
                if kind.may_reset:
                    self.follow_streams(statement.sql)
        if not answer.code and kind.make is not query:
            firings.compare(self, statement.sql)
            self.past.after(statement.sql, not is_alone)

    def _steer_transaction(self):
        """Sometimes begins or ends a transaction, or goes back to a savepoint."""
        draw = self.draw
        if self._savepoints is None:
            if draw.chance(0.1):
                self.slots.check()
                self._on_both("BEGIN" + draw.choice(["", "", "", " ISOLATION LEVEL SERIALIZABLE"]))
                self._savepoints = []
        elif draw.chance(0.15):
            self._end(draw.choice(["COMMIT", "COMMIT", "COMMIT", "ROLLBACK"]))
        elif self._savepoints and draw.chance(0.1):
            self._roll_back(draw.randrange(len(self._savepoints)))
        elif self._savepoints and draw.chance(0.05):
            self._on_both(f"RELEASE {self._savepoints.pop()}")
        elif draw.chance(0.08):
            sql = f"SET CONSTRAINTS ALL {draw.choice(['DEFERRED', 'IMMEDIATE'])}"
            if self._on_both(sql).code:
                self._roll_back(len(self._savepoints) - 1)
            else:
                firings.compare(self, sql)

    def _roll_back(self, savepoint):
        """Goes back to a savepoint, or ends the transaction if the index is -1."""
        if savepoint < 0:
            self._end("ROLLBACK")
            return
        del self._savepoints[savepoint + 1 :]
        self._on_both(f"ROLLBACK TO {self._savepoints[-1]}")
        if self._changes:
            self.read_schema()

    def _end(self, sql):
        self._on_both(sql)
        self._savepoints = None
        if self._changes:
            self.read_schema()
            self.slots.skip()
            self.follow_streams("\n".join(self._changes))
            self._changes = []
        firings.compare(self, sql)

    def _on_both(self, sql):
        found, expected = self.node.connection.end(sql), self.reference.end(sql)
        self.log(sql, found.code)
        self._agree(sql, found, expected)
        return found
