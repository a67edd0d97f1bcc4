"""Runs statements just below, at and above each limit that a statement can reach (invariants N1 and B1).

Values are written as literals and computed by functions, with each engine and each index method. A statement may fail,
but not with an internal error, and the server must not panic. What was accepted must stay usable: it can be read, written
again and deleted, it is unchanged after kill -9, and it can be dumped and loaded.

A new limit in `limits.rs` is a finding until `edge_cases.py` has a case for it, or a reason why it has none.
"""

import hashlib
import itertools
import re
import sys

from testbed.trials import Outcome, Stopped, TrialServer, attempt, batch_options, must, run_batches

from .edge_cases import CASES, LIMITS, unclassified

SETTINGS = ("--memory", "4GB", "--outbound-allow", "127.0.0.1")
# A case with one of these errors at every size is misspelled, and tests nothing.
MISSPELLED = ("42601", "42P01", "42703")


class Batch:
    def __init__(self, node):
        self.node, self.found, self.numbers = node, [], itertools.count()
        self.control = node.connect()
        # The case and the size of each schema.
        self.schemas = {}
        must(self.control, "CREATE EXTENSION pg_trgm; CREATE EXTENSION pg_stat_statements")

    def probe(self, case, n, keeps=True):
        """Runs the statements of one size in a new schema and session. Returns the outcome of the last one that ran."""
        schema, outcome = f"edge{next(self.numbers)}", Outcome()
        with self.node.connect() as connection:
            must(
                connection,
                f"CREATE SCHEMA {schema}; SET search_path = {schema}, public; SET statement_timeout = '300s'",
            )
            for statement in case.statements(n):
                sql, data = statement if isinstance(statement, tuple) else (statement, None)
                outcome = attempt(connection, re.sub("@(?!>)", schema, sql), data)
                if outcome.code:
                    break
            if outcome.code == "08006":
                raise Stopped(f"n = {n}: {outcome}\n{self.node.tail(600)}")
            if outcome.is_internal:
                self.found.append((case, f"n = {n}: {outcome}"))
            for sql in case.afterwards if keeps and not outcome.code else []:
                if (used := attempt(connection, sql)).code:
                    self.found.append((case, f"n = {n} is accepted, but then {sql}: {used}"))
                    break
            attempt(connection, "ROLLBACK")
        if keeps:
            self.schemas[schema] = (case, n)
        elif (dropped := attempt(self.control, f"DROP SCHEMA {schema} CASCADE")).code:
            self.found.append((case, f"n = {n}: the schema cannot be dropped: {dropped}"))
        return outcome

    def run(self, case):
        limit = LIMITS[case.limit]
        outcomes = {n: self.probe(case, n) for n in (limit - 1, limit, limit + 1)}
        if all(outcome.code in MISSPELLED for outcome in outcomes.values()):
            self.found.append((case, f"the case is misspelled: {outcomes[limit]}"))
        accepted, refused = limit - case.slack, limit - 1
        if case.slack and outcomes[refused].code and not self.probe(case, accepted, keeps=False).code:
            while refused - accepted > 1:
                middle = (accepted + refused) // 2
                accepted, refused = (
                    (accepted, middle) if self.probe(case, middle, keeps=False).code else (middle, refused)
                )
            self.probe(case, accepted)

    def contents(self, moment, database="nodedb"):
        """A digest of the rows of each relation."""
        connection, digests = self.node.connect(database), {}
        must(connection, "SET statement_timeout = '300s'")
        must(connection, "WAIT FOR CONSUMERS")
        relations = """SELECT nspname, format('%I.%I', nspname, relname), relkind FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
                       WHERE nspname LIKE 'edge%' AND relkind IN ('r', 'v', 'm')"""
        for schema, name, kind in must(connection, relations):
            # The driver cannot convert every value, so the rows are read as text.
            answer = connection.pgconn.exec_(f"TABLE {name}".encode())
            rows = [
                [answer.get_value(row, column) for column in range(answer.nfields)] for row in range(answer.ntuples)
            ]
            digests[schema, name] = hashlib.sha256(repr(sorted(map(repr, rows))).encode()).hexdigest()
            checked = attempt(connection, f"CHECK COLLECTION {name}") if kind == "r" else Outcome()
            if problem := answer.error_message[:200] or checked.rows or checked.code and checked:
                self.report(schema, f"{moment}, {name}: {problem}")
        return digests

    def report(self, schema, what):
        case, n = self.schemas[schema]
        self.found.append((case, f"n = {n}: {what}"))

    def compare(self, moment, before, database="nodedb"):
        for schema, name in {key for key, _ in before.items() ^ self.contents(moment, database).items()}:
            self.report(schema, f"{moment}, {name} has other rows")


def check_batch(ndb, cases):
    with TrialServer(ndb, settings=SETTINGS) as node:
        batch = Batch(node)
        for case in cases:
            batch.run(case)
        before = batch.contents("at once")
        node.restart(cores=3)
        batch.compare("after kill -9", before)
        must(node.connect(), "CHECKPOINT")
        must(node.connect(), "CREATE DATABASE copy")
        for command in (["dump", "dump.sql", "--url", node.url()], ["load", "dump.sql", "--url", node.url("copy")]):
            if (done := node.command(*command)).returncode:
                raise Stopped(f"ndb {command[0]} fails: {done.stderr[:400]}")
        node.restart(cores=1)
        batch.compare("after a checkpoint", before)
        batch.compare("after dump and load", before, "copy")
        if panics := node.panics():
            raise Stopped(panics[0])
        return batch.found


def main():
    options = batch_options(__doc__, "value,engine,index,form,order")
    if missing := unclassified():
        print(f"FINDING limits without a case in edge_cases.py: {' '.join(missing)}\nedges: 0 passed 1 failed")
        return 1
    return run_batches("edges", CASES, check_batch, options)


if __name__ == "__main__":
    sys.exit(main())
