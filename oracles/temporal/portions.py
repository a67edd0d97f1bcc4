"""Random programs on a bitemporal table, run by NodeDB and by MariaDB. A module of `history.py`.

Both must accept the same statements, and have the same rows after each. In the end they must have the same versions, and
give the same ones for `AS OF`, `BETWEEN` and `FROM … TO`. Times are compared by their order.

The two differ by design, and the programs allow for it:

* MariaDB stamps a version with the time of its statement, so a transaction can leave several versions of a row. NodeDB uses
  the commit. Here MariaDB's clock stands still during a transaction, and its versions without a duration are left out.
* MariaDB counts only rows whose values change. The expected count is that of a query for the rows that the statement selects.
* MariaDB checks keys row by row. No statement here depends on that order.
* An error ends a transaction in NodeDB, and only a statement in MariaDB. So each statement has a savepoint.
"""

import os
import random
import subprocess
from datetime import date, timedelta
from decimal import Decimal

from testbed.server import Process

STEPS = 30
# MariaDB's clock at step 0, in seconds since 1970.
EPOCH = 1_700_000_000
COLUMNS = "id, part, amount, since, until"
KEYS = [
    "PRIMARY KEY (id, valid WITHOUT OVERLAPS)",
    "PRIMARY KEY (id, part, valid WITHOUT OVERLAPS)",
    "PRIMARY KEY (id, since), UNIQUE (part, valid WITHOUT OVERLAPS)",
    "PRIMARY KEY (id, part, since)",
]


class MariaDb(Process):
    """A server without users, on a socket in its own folder."""

    name = "MariaDB"

    def __init__(self, folder):
        super().__init__(folder)
        os.mkdir(folder)
        self._client = [
            "mariadb",
            "--no-defaults",
            f"--socket={folder}/socket",
            "--batch",
            "--skip-column-names",
            "--force",
        ]
        server = [
            "/usr/sbin/mariadbd",
            "--no-defaults",
            f"--datadir={folder}",
            f"--socket={folder}/socket",
            "--skip-networking",
            "--skip-grant-tables",
            "--innodb-log-file-size=8M",
            "--innodb-flush-log-at-trx-commit=0",
            "--default-time-zone=+00:00",
        ]
        self.launch(server + ["--user=root"] * (os.getuid() == 0))
        create = [*self._client, "-e", "CREATE DATABASE d"]
        self.wait_until(lambda: subprocess.run(create, capture_output=True).returncode == 0, 0.1)

    def run(self, statements):
        """For each statement its rows, or None if it violates a constraint."""
        script = "".join(f"{sql};\nSHOW ERRORS;\nSELECT '#';\n" for sql in statements)
        output = subprocess.run([*self._client, "d"], input=script, capture_output=True, text=True, timeout=300).stdout
        answers = []
        for sql, text in zip(statements, output.split("#\n")[:-1], strict=True):
            rows = [
                tuple(None if value == "NULL" else value for value in line.split("\t")) for line in text.splitlines()
            ]
            errors = [row for row in rows if row[0] == "Error"]
            # A statement that uses no table keeps the errors of the one before.
            if not sql.startswith(("INSERT", "UPDATE", "DELETE", "CREATE", "SELECT")):
                errors = []
            # A duplicate, and a failed check.
            assert all(code in ("1062", "4025") for _, code, _ in errors), f"{sql}: {errors}"
            answers.append(None if errors else rows)
        return answers


def write(rng, has_nulls):
    """A statement, and the condition for the rows that it counts."""
    day = lambda number: f"'{date(2027, 1, 1) + timedelta(number)}'"
    part = lambda: rng.choice(["0", "1", "2"] + ["NULL"] * has_nulls)

    def span(most):
        first = rng.randrange(30)
        return day(first), day(first + (rng.randint(1, most) if rng.random() < 0.95 else 0))

    key, amount, (first, last) = rng.randrange(4), rng.randrange(100), span(12)
    where = rng.choice([f"id = {key}", f"id = {key}", f"amount < {amount}", f"id <> {key}", f"part = {key}", "true"])
    portion = f"t FOR PORTION OF valid FROM {first} TO {last}"
    touched = f"since < {last} AND until > {first} AND {first} < {last}"
    rows = [
        f"({rng.randrange(4)}, {part()}, {rng.randrange(100)}, {', '.join(span(20))})"
        for _ in range(rng.choice([1, 1, 2]))
    ]
    single = f"id = {key} AND since <= {first} AND until > {first}"
    return rng.choice(
        [
            *[(f"INSERT INTO t VALUES {', '.join(rows)}", None)] * 6,
            *[(f"UPDATE {portion} SET amount = amount + 1 WHERE {where}", f"{where} AND {touched}")] * 2,
            (f"UPDATE {portion} SET amount = {amount} WHERE {where}", f"{where} AND {touched}"),
            (f"UPDATE {portion} SET id = {(key + 1) % 4} WHERE id = {key}", f"id = {key} AND {touched}"),
            *[(f"DELETE FROM {portion} WHERE {where}", f"{where} AND {touched}")] * 2,
            (f"UPDATE t SET amount = amount + 1 WHERE {where}", where),
            (f"UPDATE t SET amount = amount WHERE {where}", where),
            (f"UPDATE t SET until = {last} WHERE {single}", single),
            (f"UPDATE t SET id = {(key + 1) % 4} WHERE {single}", single),
            (f"DELETE FROM t WHERE {single}", single),
        ]
    )


def difference(node, mariadb, rng, counts):
    """Runs one program. Returns None, or its statements and what differs."""
    key, type_ = rng.choice(KEYS), rng.choice(["date", "timestamp"])
    create = (
        f"CREATE TABLE t (id int, part int, amount int, since {type_} NOT NULL, until {type_} NOT NULL, "
        f"PERIOD FOR valid (since, until), {key}) WITH SYSTEM VERSIONING"
    )
    steps = [[write(rng, "UNIQUE" in key) for _ in range(rng.choice([1, 1, 1, 3]))] for _ in range(STEPS)]
    script = ["DROP TABLE IF EXISTS t", create.replace("timestamp", "datetime")]
    for number, writes in enumerate(steps):
        script += [f"SET timestamp = {EPOCH + number}", "BEGIN"]
        for sql, counted in writes:
            script += [f"SELECT count(*) FROM t WHERE {counted or 'false'}", sql, f"SELECT {COLUMNS} FROM t"]
        script.append("COMMIT")
    answers, log = iter(mariadb.run(script)[2:]), [create]
    ordered = lambda rows: sorted(rows, key=repr)

    node.must("DROP TABLE IF EXISTS t")
    node.must(create)
    for writes in steps:
        next(answers), next(answers)
        is_block = len(writes) > 1
        if is_block:
            log.append("BEGIN")
            node.must("BEGIN")
        for sql, counted in writes:
            [(count,)], outcome, rows = next(answers), next(answers), next(answers)
            log.append(sql)
            if is_block:
                node.must("SAVEPOINT s")
            answer = node.run(sql)
            if is_block and answer.code:
                node.must("ROLLBACK TO s")
            counts["refused" if answer.code else "accepted"] += 1
            if bool(answer.code) != (outcome is None) or answer.code not in (None, "23505", "23P01", "23514"):
                return log, f"NodeDB: {answer}; MariaDB {'refuses' if outcome is None else 'accepts'} it"
            if counted and not answer.code and answer.count != int(count):
                return log, f"the count is {answer.count}, not {count}"
            if (found := ordered(node.must(f"SELECT {COLUMNS} FROM t"))) != ordered(rows):
                return log, f"NodeDB has {found}\nMariaDB has {ordered(rows)}"
        if is_block:
            log.append("COMMIT")
            node.must("COMMIT")
        next(answers)

    def ranked(rows):
        """The versions with the ranks of their times, and the times in order."""
        times = sorted({moment for row in rows for moment in row[-2:]}, key=Decimal)
        return ordered((*row[:-2], times.index(row[-2]), times.index(row[-1])) for row in rows), times[:-1]

    own = f"SELECT {COLUMNS}, row_start_commit, row_end_commit FROM t FOR SYSTEM_TIME "
    other = f"SELECT {COLUMNS}, unix_timestamp(row_start), unix_timestamp(row_end) FROM t FOR SYSTEM_TIME {{}} WHERE row_start < row_end"
    (found, commits), (expected, times) = ranked(node.must(own + "ALL")), ranked(mariadb.run([other.format("ALL")])[0])
    counts["versions"] += len(found)
    if found != expected:
        return (
            log,
            f"only NodeDB has the versions {set(found) - set(expected)}\nonly MariaDB has {set(expected) - set(found)}",
        )
    clauses = [
        (clause, sorted(rng.sample(range(len(times)), 2)))
        for clause in ["AS OF {}", "BETWEEN {} AND {}", "FROM {} TO {}"] * 2
        if len(times) > 1
    ]
    answers = mariadb.run(
        [
            other.format(clause.format(*(f"TIMESTAMP from_unixtime({times[at]})" for at in ranks)))
            for clause, ranks in clauses
        ]
    )
    for (clause, ranks), rows in zip(clauses, answers):
        found, expected = (
            ordered(row[:-2] for row in rows)
            for rows in (node.must(own + clause.format(*(commits[at] for at in ranks))), rows)
        )
        if found != expected:
            return log, f"{clause.format(*ranks)}: NodeDB has {found}\nMariaDB has {expected}"


def compare(node, mariadb, seed, programs):
    """Returns for each program whether the two agree. `node` is a connection of `combinations`."""
    results, counts = [], {"accepted": 0, "refused": 0, "versions": 0}
    for number in range(programs):
        found = difference(node, mariadb, random.Random(f"{seed} {number}"), counts)
        node.end("ROLLBACK")
        results.append(not found)
        if found and results.count(False) <= 3:
            print(f"FAILED: program {number}\n  " + ";\n  ".join(found[0]) + f";\n{found[1]}", flush=True)
    print(f"{programs} programs beside MariaDB: " + ", ".join(f"{n} {what}" for what, n in counts.items()))
    return results
