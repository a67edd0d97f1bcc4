"""Plans between the schemas of `combinations`, run on their rows.

A round is copied at three moments. Its pairs lead forwards, backwards, and to the schema of the round before.
"""

import contextlib
import itertools
import re
import time
from collections import Counter

from combinations.connection import Difference
from combinations.reference import reference_database
from combinations.rounds import Round

from .database import Database, expect_same_schema

MOMENTS = [30, 55, 80]
REFUSED_SHARE_MAX = 0.05
REFUSAL = re.compile("no plan was found|cannot change their order|a declared rename fails")
RENAME = re.compile(r"ALTER (TABLE|TYPE) ([^;]|semi;)* RENAME (TO|COLUMN|VALUE|ATTRIBUTE) ([^;]|semi;)*;")
COLUMNS = """SELECT c.oid, c.oid::regclass, attnum, quote_ident(attname), atttypid, 'engine=document' = ANY (reloptions)
    FROM pg_class c JOIN pg_attribute ON attrelid = c.oid JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind = 'r'
    AND nspname NOT IN ('pg_catalog', 'information_schema', 'vault') AND attnum > 0 AND NOT attisdropped ORDER BY 1, 3"""
LOCKED = """SELECT c.oid, CASE nspname WHEN 'public' THEN '' ELSE nspname || '.' END || relname FROM pg_locks
    JOIN pg_class c ON c.oid = relation JOIN pg_namespace n ON n.oid = relnamespace
    WHERE pid = pg_backend_pid() AND mode = 'AccessExclusiveLock'"""


def values(database):
    """The type and the values of each column, by what identifies it across renames."""
    found = {}
    for (oid, table), columns in itertools.groupby(database.must(COLUMNS), lambda row: row[:2]):
        # A new column takes its values out of the documents.
        columns = [row[2:5] for row in columns if (row[3], row[5]) != ("document", "t")]
        rows = database.must(f"SELECT {', '.join(f'{name}::text' for _, name, _ in columns)} FROM {table}")
        for at, (number, name, type_) in enumerate(columns):
            found[oid, number] = (f"{table}.{name}", type_, Counter(row[at] for row in rows))
    return found


def check_kept(before, after, steps):
    def plain(counted):
        """Without the digits that a numeric adds, and the empty attributes that a composite type gains."""
        return Counter(text and re.sub(r"\.0+$|,+(?=\)$)", "", text) for text in counted.elements())

    for key, (name, _, old) in before.items():
        if old and (key not in after or plain(old) != plain(after[key][2])):
            raise Difference(f"{name} had {old}, and has {after.get(key)} after {[step['sql'] for step in steps]}")


def jobs(database):
    """The id, the kind and the object of each rewrite and index build."""
    return {row[:3] for row in database.must("SHOW JOBS")}


def check_harmless(database, step, started, filled):
    """A step that is graded as harmless does no long work while a table with rows, one of the OIDs `filled`, is locked."""
    # These lock a large table only after their work.
    if step["phase"] == "validate" or " VALIDATE CONSTRAINT " in step["sql"]:
        return
    if step["grade"] == "scans" or started:
        locked = {name for oid, name in database.must(LOCKED) if oid in filled}
        if locked and step["grade"] == "scans" or locked & {name for *_, name in started}:
            raise Difference(f"{step} keeps the writers of {locked} waiting, with the jobs {started}")


def run_transaction(database, steps, has_rows, counts):
    """Returns false if a step rejects rows."""

    def may_change_values(step):
        # `conversions` compares the values of the columns that a backfill fills.
        is_of_backfill = step["phase"] in ("fill", "switch") or "ndb_new_" in step["sql"]
        return step["grade"] == "loses data" or " RENAME VALUE " in step["sql"] or is_of_backfill

    for is_exempt, group in itertools.groupby(steps, may_change_values):
        run, before = list(group), values(database) if has_rows and not is_exempt else None
        for step in run:
            is_refresh = "REFRESH MATERIALIZED" in step["sql"]
            is_watched = before and step["grade"] in ("instant", "scans")
            earlier = is_watched and jobs(database)
            answer = database.connection.run(step["sql"])
            if answer.code and not (has_rows and (step["rejected_rows"] != 0 or is_refresh)):
                raise Difference(f"{step} fails: {answer}")
            if answer.code:
                counts["rejections that were " + ("counted" if step["rejected_rows"] else "called possible")] += 1
                return False
            if has_rows and step["rejected_rows"]:
                raise Difference(f"{step} succeeds")
            if is_watched:
                filled = {oid for (oid, _), (*_, found) in before.items() if found}
                check_harmless(database, step, jobs(database) - earlier, filled)
        if before:
            check_kept(before, values(database), run)
    return True


def run_plan(database, plan, counts):
    """After a step has rejected rows, as it was expected to, the plan goes on without any rows."""
    has_rows = True
    database.must("SET search_path = ''; SET check_function_bodies = off")
    for _, steps in itertools.groupby(plan, lambda step: step["transaction"]):
        steps = list(steps)
        if re.match("(CREATE|DROP) CHANGE STREAM|(RE)?SET backfill_mode", steps[0]["sql"]):
            database.must(steps[0]["sql"])
            continue
        database.must("BEGIN")
        while not run_transaction(database, steps, has_rows, counts):
            database.must("ROLLBACK; SET session_replication_role = replica")
            for table in {row[1] for row in database.must(COLUMNS)}:
                database.must(f"SET search_path = public; DELETE FROM {table}")
            for (table,) in database.must("SELECT format('%I.%I', schema_name, table_name) FROM ndb_versioned_tables"):
                database.must(f"DELETE HISTORY FROM {table}")
            database.must("SET search_path = ''; RESET session_replication_role")
            database.must("BEGIN")
            has_rows = False
        database.must("COMMIT")


def check_pair(database, wanted, renames, counts):
    counts["pairs"] += 1
    try:
        text = "".join(f"-- rename: {sql}\n" for sql in renames) + wanted
        plan = database.schema("plan", text)
        # Its counts stand at the steps that add the columns, and hold for the later ones. `apply` would refuse it.
        if any(step["phase"] and step["rejected_rows"] != 0 for step in plan):
            plan = database.schema("plan", text, "--no-backfill")
    except Difference as failure:
        outcome = "refused" if REFUSAL.search(str(failure)) else "failed"
        counts[outcome] += 1
        print(f"{outcome}: {failure}", flush=True)
        return
    counts.update(f"steps: {step['grade']}" for step in plan)
    counts["plans with a backfill"] += any(step["phase"] for step in plan)
    try:
        run_plan(database, plan, counts)
        expect_same_schema(database.dump(), wanted)
    except Difference as difference:
        counts["failed"] += 1
        print("".join(f"  {step['sql'].splitlines()[0]}\n" for step in plan) + f"failed: {difference}", flush=True)


def pairs_of(node, reference, seed, first):
    """Yields the number of a round, a database, the dump that it shall get, and the renames to declare."""
    earlier = None
    for number in itertools.count(first):
        round_ = Round(node, reference, seed, number)
        round_.is_slow = False
        with contextlib.ExitStack() as stack:
            copies, marks = [], []
            for moment in MOMENTS:
                try:
                    if not copies:
                        round_.open()
                    round_.advance(moment)
                except Difference as difference:
                    print(f"round {number} is left out, because it differs from PostgreSQL: {difference}")
                    reference.end("ROLLBACK")
                    node.connection.end("ROLLBACK")
                    break
                copies.append(stack.enter_context(Database(node, "nodedb")))
                copies[-1].must("DROP SCHEMA vault CASCADE")
                marks.append(len(round_.history))
            if len(copies) < len(MOMENTS):
                continue
            first_dump, last_dump = copies[0].dump(), copies[2].dump()
            yield number, copies[0], last_dump, list(filter(RENAME.fullmatch, round_.history[marks[0] :]))
            yield number, copies[2], first_dump, []
            yield number, copies[1], earlier if earlier and number % 2 else last_dump, []
            earlier = first_dump


def check(node, arguments):
    counts, deadline = Counter(), time.monotonic() + arguments.seconds
    with (
        reference_database(arguments.ref) as reference,
        contextlib.closing(pairs_of(node, reference, arguments.seed, arguments.first)) as pairs,
    ):
        for number, *pair in itertools.islice(pairs, arguments.pairs):
            before = counts["failed"] + counts["refused"]
            check_pair(*pair, counts)
            if counts["failed"] + counts["refused"] > before:
                print(
                    f"replay: pairs --seed {arguments.seed} --first {number - number % 2} --pairs {3 + number % 2 * 3}\n",
                    flush=True,
                )
            if counts["pairs"] % 50 == 0:
                print(f"{counts['pairs']} pairs", flush=True)
            if time.monotonic() > deadline:
                break
    print(", ".join(f"{count} {what}" for what, count in sorted(counts.items())))
    if counts["failed"] or counts["refused"] > REFUSED_SHARE_MAX * counts["pairs"]:
        raise Difference("pairs have failed, or too many were refused")
