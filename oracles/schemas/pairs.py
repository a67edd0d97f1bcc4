"""Races every ordered pair of kinds of schema change, and each beside a write, a large COPY and a job (invariant D1).

The first change stays open while the second runs or waits. Then both end. A change may fail with an error of class 40,
42, 2B or 55. What remains must equal one of the two serial orders, which a second server runs. The dumps of the two
servers are compared, and so are the answers of all relations. After each batch of pairs the database is also dumped
and loaded, and the server is killed and started.
"""

import collections
import difflib
import random
import re
import sys
import threading
import time

from testbed.trials import Outcome, Stopped, TrialServer, attempt, batch_options, must, run_batches

from .pair_kinds import KINDS, objects_for

EXCUSED_CLASSES = ("40", "42", "2B", "55")
# A change that neither ends nor shows a wait for a lock within this time counts as waiting.
WAIT_S = 2
HANG_S = 120
SETTINGS = ("--memory", "1GB", "--outbound-allow", "127.0.0.1")

# An async trigger runs the statement of a job. It then waits for an advisory lock, so its transaction stays open.
JOBS = """CREATE TABLE jobs (path text, statement text);
CREATE TABLE job_results (path text, code text, message text);
CREATE FUNCTION run_job() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
  BEGIN
    PERFORM set_config('search_path', NEW.path, true);
    EXECUTE NEW.statement;
    INSERT INTO public.job_results VALUES (NEW.path, NULL, NULL);
  EXCEPTION WHEN OTHERS THEN
    INSERT INTO public.job_results VALUES (NEW.path, SQLSTATE, SQLERRM);
  END;
  PERFORM pg_advisory_xact_lock(1);
  RETURN NULL;
END $$;
CREATE TRIGGER run_job AFTER INSERT ON jobs FOR EACH ROW ASYNC EXECUTE FUNCTION run_job()"""


class Change:
    """A change that a client runs in a transaction."""

    def __init__(self, connection, kind, schema):
        self.connection, self.kind, self.schema = connection, kind, schema
        self.sql, self.outcome = kind.sql.replace("@", schema), None

    def start(self):
        must(self.connection, f"SET search_path = {self.schema}")
        if not self.kind.is_alone:
            must(self.connection, "BEGIN")
        self.thread = threading.Thread(target=self._run, daemon=True)
        self.thread.start()

    def _run(self):
        self.outcome = attempt(self.connection, self.sql, self.kind.data)

    def settle(self, watcher):
        """Returns true when the statement has ended, or false if it waits."""
        waits = f"SELECT cardinality(pg_blocking_pids({self.connection.info.backend_pid})) > 0"
        end = time.monotonic() + WAIT_S
        while self.thread.join(0.02) or self.thread.is_alive():
            if time.monotonic() > end or must(watcher, waits) == [(True,)]:
                return False
        return True

    def wait(self, _watcher):
        self.thread.join(HANG_S)
        if self.thread.is_alive():
            raise Stopped(f"{self.sql} does not end")

    def end(self, watcher, commits=True):
        self.wait(watcher)
        if commits and not self.outcome.code and self.kind.last:
            self.outcome = attempt(self.connection, self.kind.last)
        if commits and not self.outcome.code:
            self.outcome = attempt(self.connection, "COMMIT")
        else:
            must(self.connection, "ROLLBACK")
            self.outcome = self.outcome if commits or self.outcome.is_internal else Outcome(code="40000")


class Job(Change):
    """A change that a background job runs. It always commits."""

    def start(self):
        must(self.connection, "SELECT pg_advisory_lock(1)")
        self.connection.execute("INSERT INTO public.jobs VALUES (%s, %s)", (self.schema, self.sql))

    def _waits(self, watcher, condition, seconds):
        end = time.monotonic() + seconds
        while (
            not (locks := must(watcher, f"SELECT locktype FROM pg_locks WHERE NOT granted AND {condition}"))
            and time.monotonic() < end
        ):
            time.sleep(0.02)
        return locks

    def settle(self, watcher):
        return self._waits(watcher, "true", WAIT_S) == [("advisory",)]

    def wait(self, watcher):
        if not self._waits(watcher, "locktype = 'advisory'", HANG_S):
            raise Stopped(f"the job {self.sql} does not end")

    def end(self, _watcher, commits=True):
        must(self.connection, "SELECT pg_advisory_unlock(1)")
        must(self.connection, "WAIT FOR CONSUMER public.jobs.run_job")
        [(code, message)] = must(self.connection, "DELETE FROM public.job_results RETURNING code, message")
        self.outcome = Outcome(code=code, message=message)


class Database:
    """A database with one schema for each pair."""

    def __init__(self, node):
        self.node = node
        self.watcher, *self.clients = (node.connect() for _ in range(3))
        must(self.watcher, JOBS)
        must(self.watcher, f"SET statement_timeout = '{HANG_S}s'")

    def prepare(self, pair):
        for sql in ["CREATE SCHEMA @; SET search_path = @", *objects_for(pair.kinds), "RESET search_path"]:
            must(self.watcher, sql.replace("@", pair.schema))
        return [
            (Job if kind.is_job else Change)(client, kind, pair.schema)
            for client, kind in zip(self.clients, pair.kinds)
        ]

    def finish(self, pair):
        """A database has each extension only once, so a pair drops its extension for the next pair."""
        if any("extension" in kind.needs for kind in pair.kinds):
            must(self.watcher, "DROP EXTENSION IF EXISTS fuzzystrmatch CASCADE")

    def race(self, pair):
        """Returns the order in which the changes have ended."""
        first, second = self.prepare(pair)
        first.start()
        first.wait(self.watcher)
        second.start()
        overtakes = second.settle(self.watcher) and pair.second_ends_first
        if overtakes:
            # Its commit may have to wait for the first.
            ending = threading.Thread(target=second.end, args=(None,), daemon=True)
            ending.start()
            ending.join(WAIT_S / 4)
            first.end(self.watcher, pair.first_commits)
            ending.join(HANG_S)
            if ending.is_alive():
                raise Stopped(f"the commit of {second.sql} does not end")
        else:
            first.end(self.watcher, pair.first_commits)
            second.end(self.watcher)
        pair.outcomes = [first.outcome, second.outcome]
        self.finish(pair)
        return [1, 0] if overtakes else [0, 1]

    def run_serially(self, pair, order):
        """Runs the changes that were not excused. Returns what differs from their outcomes in the race."""
        changes, differences = self.prepare(pair), []
        for at in order:
            change, raced = changes[at], pair.outcomes[at]
            if not (raced.code or "").startswith(EXCUSED_CLASSES):
                change.start()
                change.end(self.watcher)
                # A schema that is gone can be noticed at the name of any object in it.
                if change.outcome.code != raced.code and not (raced.code == "3F000" and change.outcome.code == "42P01"):
                    differences.append(f"{change.kind.name}: {raced} in the race, {change.outcome} alone")
        self.finish(pair)
        return differences


class Pair:
    def __init__(self, number, first, second, seed):
        draw = random.Random(f"{seed} {first.name} {second.name}")
        self.kinds, self.schema = (first, second), f"pair{number}"
        self.first_commits, self.second_ends_first = draw.random() < 0.9, draw.random() < 0.5
        self.name, self.outcomes = f"{first.name},{second.name}", None


SCHEMA = re.compile(r"pair\d+")
# Statements of a dump that can name a pair, but belong to its whole batch.
OF_BATCH = re.compile(r"^SET |public\.job|COPY jobs")
VARYING = re.compile(r"\d{4}-\d\d-\d\d[ T]\d\d:\d\d:\d\d[\d.]*(\+00(:00)?|Z)?")
# One statement of a dump, with the rows of a COPY.
STATEMENT = re.compile(r"^COPY [^\n]* FROM stdin;\n.*?^\\\.$|^[A-Z].*?;$", re.S | re.M | re.I)


def state_of(node, database="nodedb"):
    """For each schema of a pair: its statements in the dump, and the answers of its relations."""
    connection, state = node.connect(database), collections.defaultdict(list)
    must(connection, f"SET statement_timeout = '{HANG_S}s'")
    must(connection, "WAIT FOR CONSUMERS")
    dump = node.command("dump", f"{database}.sql", "--allow-incomplete", "--url", node.url(database))
    if dump.returncode:
        raise Stopped(f"ndb dump fails: {dump.stderr[-500:]}")
    with open(f"{node.folder}/{database}.sql") as file:
        for statement in STATEMENT.findall(VARYING.sub("TIME", file.read()).replace('"', "")):
            if (schema := SCHEMA.search(statement)) and not OF_BATCH.search(statement):
                state[schema[0]].append("\n".join(sorted(line[:200] for line in statement.split("\n"))))
    relations = """SELECT nspname, format('%I.%I', nspname, relname), relkind FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
                   WHERE nspname LIKE 'pair%' AND relkind IN ('r', 'v', 'm')"""
    for schema, name, kind in must(connection, relations):
        # A load computes materialized views anew, so their rows are compared apart.
        answer = attempt(connection, f"TABLE {name}")
        rows = answer.code or sorted(str(row)[:80] for row in answer.rows)
        lines = state[SCHEMA.match(schema)[0]]
        lines.append(
            f"{'stored ' if kind == 'm' and not answer.code else ''}rows of {name}: {VARYING.sub('TIME', str(rows))}"
        )
        if kind == "r" and ((checked := attempt(connection, f"CHECK COLLECTION {name}")).code or checked.rows):
            lines.append(f"BROKEN {name}: {checked.rows or checked}")
        if answer.code:
            lines.append(f"BROKEN {name}: {answer}")
    for name, owner in must(
        connection, "SELECT datname, pg_get_userbyid(datdba) FROM pg_database WHERE datname LIKE 'pair%'"
    ):
        state[SCHEMA.match(name)[0]].append(f"database {name} of {owner}")
    connection.close()
    return {schema: sorted(lines) for schema, lines in state.items()}


def difference(left, right):
    lines = difflib.unified_diff(left or [], right or [], lineterm="", n=0)
    return [line[:400] for line in lines if not line.startswith(("---", "+++", "@@"))]


def unexplained(ndb, orders, state):
    """Runs pairs in the given orders on a new server. Returns what differs, for each pair with a difference."""
    with TrialServer(ndb, settings=SETTINGS) as node:
        database = Database(node)
        found = {pair: database.run_serially(pair, order) for pair, order in orders.items()}
        serial = state_of(node)
    found = {pair: lines + difference(serial.get(pair.schema), state.get(pair.schema)) for pair, lines in found.items()}
    return {pair: lines for pair, lines in found.items() if lines}


def without_stored_rows(lines):
    return [line for line in lines or [] if not line.startswith("stored ")]


def check_batch(ndb, pairs):
    """Returns (pair, text) for each finding. Raises Stopped for one that cannot be assigned to a pair."""
    with TrialServer(ndb, settings=SETTINGS) as node:
        database = Database(node)
        orders = {pair: database.race(pair) for pair in pairs}
        found = [(pair, "an internal error") for pair in pairs if any(outcome.is_internal for outcome in pair.outcomes)]
        state = state_of(node)
        found += [(pair, line) for pair in pairs for line in state.get(pair.schema, []) if line.startswith("BROKEN")]
        if panics := node.panics():
            raise Stopped(panics[0])
        must(database.watcher, "CREATE DATABASE copy")
        if (load := node.command("load", "nodedb.sql", "--url", node.url("copy"))).returncode:
            raise Stopped(f"the dump does not load: {load.stderr[-500:]}")
        loaded = state_of(node, "copy")
        node.restart(cores=3)
        restarted = state_of(node)
    for pair in pairs:
        own = state.get(pair.schema)
        if lines := difference(without_stored_rows(own), without_stored_rows(loaded.get(pair.schema))):
            found.append((pair, f"after dump and load: {lines}"))
        if lines := difference(own, restarted.get(pair.schema)):
            found.append((pair, f"after kill -9: {lines}"))
    if open_pairs := unexplained(ndb, orders, state):
        for pair, lines in unexplained(ndb, {pair: orders[pair][::-1] for pair in open_pairs}, state).items():
            found.append(
                (pair, f"no serial order explains it (-serial, +race): {open_pairs[pair]}; in the other order: {lines}")
            )
    return [(pair, f"({pair.outcomes[0]}; {pair.outcomes[1]}) {what}") for pair, what in found]


def main():
    options = batch_options(__doc__, "first kind,second kind")
    kinds = [
        (first, second)
        for first in KINDS
        for second in KINDS
        if not first.is_alone and not (first.is_job and second.is_job)
    ]
    pairs = [Pair(number, *two, options.seed) for number, two in enumerate(kinds)]
    return run_batches("pairs", pairs, check_batch, options)


if __name__ == "__main__":
    sys.exit(main())
