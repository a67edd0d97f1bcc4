"""Random incremental views under random writes, compared with their own queries.

Views filter, join and group tables of several engines. Some belong to a role that row policies restrict, and the policies
change. Writers run concurrently, and views are paused so that batches have changes of several tables. Some rounds end
with kill -9; the server then starts with another number of cores, and with one or two tasks for each view. After each
round every view must have the rows that its query gives its owner.

Some rows make expressions fail: in keys, conditions, joins and aggregates. A key may then be stale if it has a dead letter.
The others are compared with two twins of the query, which put NULL and a number in place of each failure. In every third
round these rows are corrected, and no letter may be left.

One table is partitioned. Its partitions are created, attached, detached, dropped and moved to a tablespace meanwhile. A copy
that follows its change stream must equal it too.
"""

import argparse
import collections
import contextlib
import random
import re
import shutil
import sys
import tempfile
import threading
import time

import psycopg
import psycopg.sql

from events import partitions
from testbed.server import Server

TABLES = {
    "a": ", PRIMARY KEY (id))",
    "b": ")",
    "c": ", PRIMARY KEY (id)) WITH (engine = 'document')",
    "d": ") WITH (engine = 'timeseries', time_column = 'at')",
    "e": ", PRIMARY KEY (id)) WITH (engine = 'columnar')",
    "f": f", PRIMARY KEY (id)) PARTITION BY RANGE (id); {partitions.CREATE}",
}
COLUMNS = "id int, k int, g text, n numeric, f float8, m mood, p char(3), at timestamptz NOT NULL, x text, y int"
POLICIES = ["k < 4", "g <> 'x'", "id % 3 > 0", "g = current_user OR k > 1", "true"]
RETRIED = (psycopg.errors.DeadlockDetected, psycopg.errors.SerializationFailure, psycopg.errors.UniqueViolation)
# Expressions that fail for x = 'bad' or y = 100000, each with its twin. The twins differ in `?`.
FAILING = {
    r"(\w+\.x)::(int2|int8)": r"nullif(\1, 'bad')::\2",
    r"(\w+\.x)::int4": r"CASE \1 WHEN 'bad' THEN ? ELSE \1::int4 END",
    r"\((\w+\.y) \* (\w+\.y)\)": r"CASE WHEN \1 + \2 = 200000 THEN ? ELSE \1 * \2 END",
    r"count\(\*\) / (\(100000 - max\(\w+\.y\)\))": r"count(*) / CASE \1 WHEN 0 THEN ? - 2 ELSE \1 END",
    r"nullif\((coalesce\(\w+\.x, '-'\)), 'bad'\)": r"replace(\1, 'bad', coalesce(?, 0)::text)",
}


def connect(server):
    return psycopg.connect(server.url(), autocommit=True)


def value(rng, column):
    if column == "at":
        return f"'2024-01-0{rng.randint(1, 3)} {rng.randrange(24)}:{rng.choice([0, 30, 59])}:00+00'"
    return rng.choice(
        {
            "k": ["NULL", *map(str, range(8))],
            "g": ["NULL", "'x'", "'y'", "'reader'", "''", "'it''s'"],
            "n": ["NULL", "1", "2", "2.5", "-7", "0"],
            "f": ["NULL", "0", "1.5", "'NaN'", "-2"],
            "m": ["NULL", "'sad'", "'glad'"],
            "p": ["NULL", "'a'", "'abc'"],
            "added": ["NULL", "1", "2"],
            "x": ["NULL", "'1'", "'2'", "'5'", "'bad'"],
            "y": ["NULL", "0", "1", "2", "100000"],
        }[column]
    )


def row(rng):
    columns = ("k", "g", "n", "f", "m", "p", "at", "x", "y")
    return f"({rng.randrange(40)}, {', '.join(value(rng, column) for column in columns)})"


def corrections():
    return [
        statement
        for table in TABLES
        for statement in (f"UPDATE {table} SET x = '3' WHERE x = 'bad'", f"DELETE FROM {table} WHERE y = 100000")
    ]


def insert(rng, table, count):
    rows = ", ".join(row(rng) for _ in range(count))
    return f"INSERT INTO {table} (id, k, g, n, f, m, p, at, x, y) VALUES {rows} ON CONFLICT DO NOTHING"


def write(rng):
    table, kind = rng.choice([*TABLES, "f"]), rng.random()
    where = rng.choice([f"id = {rng.randrange(40)}"] * 3 + [f"k = {rng.randrange(8)}", f"id % 9 = {rng.randrange(9)}"])
    if kind < 0.3:
        return insert(rng, table, rng.choice([1, 1, 3]))
    if kind < 0.45:
        return f"DELETE FROM {table} WHERE {where}"
    if kind < 0.5:
        return f"UPDATE {table} SET id = {rng.randrange(40)} WHERE id = {rng.randrange(40)}"
    columns = rng.sample(["k", "k", "g", "n", "f", "m", "p", "at", "added", "x", "x", "y", "y"], 2)
    return f"UPDATE {table} SET {', '.join(f'{c} = {value(rng, c)}' for c in set(columns))} WHERE {where}"


def scalar(rng, names):
    t, u = rng.choice(names), rng.choice(names)
    return rng.choice(
        [
            f"{t}.id",
            f"{t}.k",
            f"{t}.k",
            f"{t}.g",
            f"{t}.g",
            f"{t}.n",
            f"{t}.f",
            f"{t}.m",
            f"{t}.p",
            f"{t}.added",
            f"{t}.at",
            f"{t}.k + {u}.id % 2",
            f"coalesce({t}.g, {u}.g, 'none')",
            f"{t}.k IS NULL",
            f"{t}.x::int2",
            f"10 / nullif({t}.k, 0)",
            f"time_bucket('6 hours', {t}.at)",
            f"time_bucket('1 day', {t}.at, 'Asia/Kolkata')",
            f"({t}.at AT TIME ZONE 'UTC')::date",
        ]
    )


def condition(rng, names):
    t, u = rng.choice(names), rng.choice(names)
    return rng.choice(
        [
            f"{t}.k > 2",
            f"{t}.g <> 'y'",
            f"{t}.k IS NULL OR {u}.id < 25",
            f"{t}.id % 2 = 0",
            f"{t}.k <= {u}.id",
            f"{t}.x::int4 > 1",
            f"({t}.y * {u}.y) < 4",
            f"{t}.at < '2024-01-03+00'",
        ]
    )


def source(rng, sources):
    table = rng.choice(sources)
    if table not in TABLES or rng.random() < 0.85:
        return table
    aggregates = "max(g) AS g, sum(n) AS n, min(f) AS f, max(m) AS m, min(p) AS p, min(at) AS at, max(added) AS added"
    aggregates += ", max(x) AS x, max(y) AS y"
    count = rng.choice(["count(*)", "count(*)", "sum(s.x::int4)"])
    return f"(SELECT {count}::int AS id, k, {aggregates} FROM {table} s GROUP BY k)"


def query(rng, sources):
    names = ["t0"]
    joined = f"{source(rng, sources)} t0"
    for at in range(1, rng.choice([1, 1, 2, 2, 2, 3])):
        name, other = f"t{at}", rng.choice(names)
        names.append(name)
        on = rng.choice(
            [f"{name}.id = {other}.k", f"{name}.k = {other}.id", f"{name}.id = {other}.id", f"{name}.k = {other}.k"]
        )
        on = rng.choice([on] * 6 + [f"{name}.id = {other}.x::int8", f"{name}.x::int8 = {other}.x::int8"])
        on += f" AND ({condition(rng, names)})" * (rng.random() < 0.3)
        joined += f" {rng.choice(['', '', 'LEFT', 'LEFT', 'RIGHT', 'FULL'])} JOIN {source(rng, sources)} {name} ON {on}"
    where = f" WHERE {condition(rng, names)}" * (rng.random() < 0.5)
    shown, tail = [scalar(rng, names) for _ in range(rng.randint(1, 3))], ""
    if rng.random() < 0.6:
        keys = shown * (rng.random() < 0.9)
        t, u = rng.choice(names), rng.choice(names)
        aggregates = [
            "count(*)",
            f"sum({t}.k)",
            f"min({t}.g)",
            f"max({t}.at)",
            f"count(DISTINCT {t}.k)",
            f"avg({t}.id)",
            f"sum(({t}.y * {u}.y))",
            f"max({t}.x::int4) FILTER (WHERE {u}.k > 2)",
            f"count(*) / (100000 - max({t}.y))",
            f"jsonb_object_agg(nullif(coalesce({t}.x, '-'), 'bad'), 1)",
        ]
        shown = [key for key in keys if rng.random() < 0.9] + rng.sample(aggregates, 2)
        tail = f" GROUP BY {', '.join(keys)}" * bool(keys) + " HAVING count(*) > 1" * (rng.random() < 0.2)
    columns = ", ".join(f"{e} AS c{at}" for at, e in enumerate(shown))
    return f"SELECT {'DISTINCT ' * (rng.random() < 0.15)}{columns} FROM {joined}{where}{tail}"


def set_up(connection, rng, count):
    """Returns the owner and the query of each view, by its name."""
    connection.execute(
        "CREATE ROLE reader; GRANT CREATE ON SCHEMA public TO reader; CREATE TYPE mood AS ENUM ('sad', 'glad')"
    )
    for table, rest in TABLES.items():
        connection.execute(f"CREATE TABLE {table} ({COLUMNS}{rest}")
        connection.execute(insert(rng, table, 30))
        connection.execute(
            f"ALTER TABLE {table} ADD added int DEFAULT 1; ALTER TABLE {table} ENABLE ROW LEVEL SECURITY"
        )
        connection.execute(f"CREATE POLICY seen ON {table} USING ({rng.choice(POLICIES)})")
        connection.execute(f"GRANT SELECT, TRIGGER ON {table} TO reader")
    for statement in corrections():
        connection.execute(statement)
    views = {}
    for at in range(count):
        name, owner = f"v{at}", rng.choice(["nodedb", "reader"]) if at else "nodedb"
        # Others read the first view.
        views[name] = owner, query(rng, [*TABLES, *TABLES, "v0"]) if at else "SELECT * FROM a WHERE id % 4 > 0"
        connection.execute(f"SET ROLE {owner}; CREATE MATERIALIZED VIEW {name} WITH (incremental) AS {views[name][1]}")
        connection.execute(f"GRANT SELECT, TRIGGER ON {name} TO reader; RESET ROLE")
    return views


def rare_change(rng, views):
    table, view = rng.choice(list(TABLES)), rng.choice(list(views))
    return rng.choice(
        [
            f"ALTER POLICY seen ON {table} USING ({rng.choice(POLICIES)})",
            f"ALTER POLICY seen ON {table} USING ({rng.choice(POLICIES)})",
            f"TRUNCATE {table}; {insert(rng, table, 25)}",
            f"ALTER TABLE {table} ADD extra int; ALTER TABLE {table} DROP extra",
            f"REFRESH MATERIALIZED VIEW {view}",
            f"{write(rng)}; REFRESH MATERIALIZED VIEW {view}; {write(rng)}",
            f"CREATE INDEX ON {view} (c0)" if view != "v0" else "CHECKPOINT",
        ]
    )


def writer(server, statements, killed, problems):
    try:
        with connect(server) as connection:
            for statement in statements:
                try:
                    connection.execute(statement)
                except RETRIED:
                    connection.execute("ROLLBACK")
                except psycopg.errors.ObjectNotInPrerequisiteState as error:
                    if "cold" not in str(error):
                        raise
                    connection.execute("ROLLBACK")
                except psycopg.DataError:
                    if "REFRESH" not in statement:
                        raise
    except psycopg.Error as error:
        if not killed.is_set() or error.sqlstate:
            problems.append(f"a writer: {error}")


def transaction(rng):
    statements = "; ".join(write(rng) for _ in range(rng.choice([1, 1, 2, 4])))
    return f"BEGIN; {statements}; {'ROLLBACK' if rng.random() < 0.1 else 'COMMIT'}"


def texts(connection, statement):
    """Counts the rows of a query. A row has the name and the text of each column."""
    result = connection.execute(statement).pgresult

    def text(row, column):
        own = result.get_value(row, column)
        return result.fname(column).decode(), None if own is None else own.decode().rstrip()

    return collections.Counter(tuple(text(row, at) for at in range(result.nfields)) for row in range(result.ntuples))


def twin(text, substitute):
    for failing, safe in FAILING.items():
        text = re.sub(failing, safe.replace("?", substitute), text)
    return text


def difference(connection, name, text, is_corrected, counts):
    letters = [letter[-1] for letter in connection.execute(f"SHOW DEAD LETTERS FOR {name}")]
    if letters and is_corrected:
        return f"has the letters {letters[:3]} without a failing row"
    if {"more_keys": True} in letters:
        return None
    for key in [letter["key"] for letter in letters if "key" in letter]:
        same = [f"{c} IS NOT DISTINCT FROM {psycopg.sql.quote(own)}" for c, own in key.items()]
        with contextlib.suppress(psycopg.DataError):
            connection.execute(f"SELECT * FROM ({text}) q WHERE {' AND '.join(['true', *same])}")
            return f"has a letter for {key}, whose query succeeds"
    keys = [set(key.items()) for letter in letters for key in letter.values()]

    def without_stale(statement):
        rows = texts(connection, statement).items()
        return collections.Counter({row: count for row, count in rows if not any(key <= set(row) for key in keys)})

    kept = without_stale(f"SELECT * FROM {name}")
    try:
        truths = [without_stale(text)]
    except psycopg.DataError:
        if not letters:
            counts["without a letter"] += 1
        truths = [without_stale(twin(text, substitute)) for substitute in ("NULL::int", "3")]
        counts.update({"failing views": 1, "stale keys": len(keys), "right rows beside them": kept.total()})
    # Whether an outer join adds a row of NULLs can depend on a condition that fails.
    is_open = re.search("LEFT|RIGHT|FULL", text) and letters
    for truth in [truths[0] | truths[-1]] if is_open else truths:
        lacking = (truths[0] & truths[-1] if is_open else truth) - kept
        if kept - truth or lacking:
            return f"has {list(kept - truth)[:3]}\n  lacks {list(lacking)[:3]}\n  letters {letters[:5]}"
    return None


def differences(connection, views, is_corrected, counts):
    connection.execute("SET statement_timeout = '2min'")
    try:
        connection.execute("WAIT FOR CONSUMERS")
    except psycopg.errors.QueryCanceled:
        return connection.execute("SELECT name, last_error FROM ndb_consumers WHERE state <> 'waiting'").fetchall()
    found = []
    for name, (owner, text) in views.items():
        connection.execute(f"SET ROLE {owner}")
        if problem := difference(connection, name, text, is_corrected, counts):
            found.append(f"{name} of {owner}: {text}\n  {problem}")
    connection.execute("RESET ROLE")
    return found


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 30))
    parser.add_argument("--views", type=int, default=50)
    parser.add_argument("--rounds", type=int, default=400)
    parser.add_argument("--kill-every", type=int, default=2, help="rounds; 0 for none")
    options = parser.parse_args()
    rng, folder = random.Random(options.seed), tempfile.mkdtemp(prefix="views-")

    def start(runners):
        extra = ["--shards", "4", "--consumer-runners", str(runners)]
        return Server(options.ndb, f"{folder}/data", rng.choice([1, 2, 4]), extra)

    server, problems, compared, kills = start(1), [], 0, 0
    counts = collections.Counter()
    try:
        with connect(server) as connection:
            views = set_up(connection, rng, options.views)
            connection.execute(f"CREATE TABLESPACE lake LOCATION 'file://{folder}/lake'")
            copy = partitions.Copy(connection)
        for number in range(1, options.rounds + 1):
            paused = [name for name in views if rng.random() < 0.2]
            with connect(server) as connection:
                for name in paused:
                    connection.execute(f"ALTER CONSUMER {name} PAUSE")
            work = [[transaction(rng) for _ in range(rng.choice([1, 2, 6]))] for _ in range(2)]
            may_reset = False
            if rng.random() < 0.3:
                work.append([rare_change(rng, views)])
                may_reset = bool(re.match("(TRUNCATE|ALTER TABLE) f", work[-1][0]))
            for _ in range(rng.choice([0, 1, 1, 2])):
                statement, resets = partitions.change(rng, insert(rng, "f", 5))
                work.append([statement])
                may_reset |= resets
            killed = threading.Event()
            threads = [threading.Thread(target=writer, args=(server, own, killed, problems)) for own in work]
            for thread in threads:
                thread.start()
            if options.kill_every and number % options.kill_every == 0:
                time.sleep(rng.uniform(0.02, 0.5))
                killed.set()
                server.kill()
                kills += 1
            for thread in threads:
                thread.join()
            if killed.is_set():
                server = start(1 + kills % 2)
            with connect(server) as connection:
                is_corrected = number % 3 == 0
                if is_corrected:
                    partitions.move_back(connection)
                for statement in corrections() if is_corrected else []:
                    connection.execute(statement)
                for name in paused:
                    connection.execute(f"ALTER CONSUMER {name} RESUME")
                problems += differences(connection, views, is_corrected, counts)
                problems += copy.problems(connection, may_reset, counts)
            compared += len(views)
            if problems:
                break
    finally:
        server.kill()
    print(*problems, sep="\n")
    print(f"seed {options.seed}: {len(views)} views, {number} rounds, {kills} kills; {dict(counts)}")
    print(f"consumers: {compared - len(problems)} passed {len(problems)} failed")
    if problems:
        sys.exit(f"the data is in {folder}")
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
