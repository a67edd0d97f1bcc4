"""Runs the SQL tests, and repeats their queries with every table cold that can be. The rows must stay the same (H1)."""

import collections
import itertools
import pathlib
import re

FILES = pathlib.Path(__file__).resolve().parents[2] / "nodedb-server/tests/slt/sql"
SQLSTATE = ord("C")
# These show where rows are stored, have effects, or take any of several rows.
UNCOMPARED = re.compile(
    r"(?i)\b(pg_\w+|ndb_\w+|information_schema|ctid|xmin|xmax|cmin|tablesample|nextval|setval|random|now|clock_timestamp"
    r"|current_time\w*|insert|update|delete|merge|share|into)\b"
)
# The order of rows that a query leaves open can show in its values.
OF_ANY_ORDER = re.compile(
    r"(?i)\b(\w+_agg|limit|offset|fetch|distinct on|over|array ?\(|st_collect|st_makeline|st_union)"
)


def records(path):
    """Each record of a file, as whether it is a query that succeeds, and its SQL."""
    for block in path.read_text().split("\n\n"):
        lines = list(itertools.dropwhile(lambda line: not line or line.startswith("#"), block.splitlines()))
        if lines and lines[0].split()[0] in ("query", "statement"):
            sql = "\n".join(lines[1:]).partition("\n----")[0]
            is_read = re.match(r"(?i)\s*(select|with|table|\()", sql) and not UNCOMPARED.search(sql)
            yield bool(is_read and lines[0].startswith("query") and "error" not in lines[0]), sql


def answer(connection, sql):
    """The rows of a statement as a multiset, or its SQLSTATE and message."""
    result = connection.pgconn.exec_(sql.encode())
    if code := result.error_field(SQLSTATE):
        return code.decode(), result.error_message.decode()
    rows = range(result.ntuples)
    return collections.Counter(tuple(result.get_value(row, at) for at in range(result.nfields)) for row in rows)


def without_scales(rows):
    """Of equal numbers such as 1.5 and 1.50, `min` and `max` return the one that they meet last."""
    return {tuple(value and re.sub(rb"(\.\d*?)0+$", rb"\1", value) for value in row) for row in rows}


def tried(connection, sql):
    """Runs a statement in the open transaction, which goes on if it fails."""
    connection.execute("SAVEPOINT tried")
    outcome = answer(connection, sql)
    if isinstance(outcome, tuple):
        connection.execute("ROLLBACK TO tried")
    return outcome


def compare(connection, queries, counts):
    """Returns the differences between the local and the cold answers. The moves are rolled back."""
    connection.execute("BEGIN READ ONLY")
    # A query can write or lock rows through a view or a function.
    local = {sql: rows for sql in queries if not isinstance(rows := tried(connection, sql), tuple)}
    connection.execute("ROLLBACK")
    problems, moved = [], 0
    tables = connection.execute("SELECT oid::regclass::text, relname FROM pg_class WHERE relkind = 'r' AND oid > 16384")
    has_views = connection.execute("SELECT FROM pg_views WHERE schemaname = 'public'").rowcount > 0
    text = " ".join(queries).lower()
    connection.execute("BEGIN")
    for table, name in tables.fetchall():
        if has_views or name.lower() in text:
            outcome = tried(connection, f"ALTER TABLE {table} SET TABLESPACE lake")
            moved += not isinstance(outcome, tuple)
            if isinstance(outcome, tuple) and outcome[0] not in ("0A000", "22003"):
                problems.append(f"moving {table}: {outcome}")
    for sql, expected in local.items() if moved else []:
        cold = tried(connection, sql)
        if cold == expected:
            counts["equal"] += 1
        elif isinstance(cold, tuple) and cold[0] == "0A000" and "text search" in cold[1]:
            counts["refused"] += 1
        elif (
            not isinstance(cold, tuple)
            and cold.total() == expected.total()
            and (
                OF_ANY_ORDER.search(sql)
                or without_scales(cold) == without_scales(expected)
                and re.search(r"(?i)\b(min|max)\(", sql)
            )
        ):
            counts["in another order"] += 1
        else:
            problems.append(f"{sql}\n  local {str(expected)[:400]}\n  cold  {str(cold)[:400]}")
    connection.execute("ROLLBACK")
    return problems


def sql_files(lake):
    admin, counts, problems = lake.connect(lake.serve()), collections.Counter(), []
    files = sorted(FILES.glob("*.slt"))
    for number, path in enumerate(lake.random.sample(files, 2) if lake.options.short else files):
        admin.execute(f"CREATE DATABASE d{number}")
        with lake.connect(database=f"d{number}") as connection:
            connection.execute(f"CREATE TABLESPACE lake LOCATION 'file://{lake.folder}/lake'")
            for is_query, group in itertools.groupby(records(path), key=lambda record: record[0]):
                statements = [sql for _, sql in group]
                if is_query:
                    problems += [f"{path.name}: {own}" for own in compare(connection, statements, counts)]
                for sql in statements:
                    answer(connection, sql)
        admin.execute(f"DROP DATABASE d{number} WITH (FORCE)")
    assert not problems, f"{dict(counts)}, {len(problems)} differ:\n" + "\n".join(problems)
    return ", ".join(f"{count} {what}" for what, count in counts.items())
