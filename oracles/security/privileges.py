"""Random grants to three roles and random statements of these, on NodeDB and on PostgreSQL 15.

    python -m security.privileges --ref "host=127.0.0.1 port=5433 user=postgres dbname=postgres" \
        --dut "host=127.0.0.1 port=6432 user=nodedb dbname=nodedb" [--seed 1] [--rounds 40]

A round makes two schemas with tables, views and a sequence. Then privileges on them, on columns and on roles are
granted and revoked, by the superuser and by the roles, and owners change. In between each role reads, writes and
changes the schema. Rows and SQLSTATE must be those of PostgreSQL. What NodeDB refuses with 0A000 is counted and not
kept. A difference is printed with as few grants as show it. Exit status 1 when there was one. The last line says
"privileges: N passed N failed". Both servers lose the schemas pa and pb and the roles pr_a, pr_b and pr_c.
Needs psycopg.
"""

import argparse
import collections
import random
import re
import sys
import time

import psycopg

from testbed.accounts import ask

ROLES = ["pr_a", "pr_b", "pr_c"]
TABLES, VIEWS, SCHEMAS, SEQUENCES = ["pa.t", "pa.s", "pb.t"], ["pa.v", "pb.w"], ["pa", "pb"], ["pa.q", "pa.s_n_seq"]
COLUMNS = {"pa.t": "id a b", "pa.s": "id a n", "pb.t": "id a b", "pa.v": "id a", "pb.w": "id a"}
SETUP = [
    *(f"CREATE ROLE {role}" for role in ROLES),
    "CREATE SCHEMA pa", "CREATE SCHEMA pb",
    "CREATE TABLE pa.t (id int PRIMARY KEY, a int, b text)",
    "CREATE TABLE pa.s (id int PRIMARY KEY, a int, n serial)",
    "CREATE TABLE pb.t (id int PRIMARY KEY, a int, b text DEFAULT 'x')",
    "CREATE VIEW pa.v AS SELECT id, a FROM pa.t WHERE a < 30",
    "CREATE VIEW pb.w AS SELECT v.id, s.a FROM pa.v v JOIN pa.s s ON s.id = v.id",
    "CREATE SEQUENCE pa.q",
    "INSERT INTO pa.t VALUES (1, 10, 'one'), (2, 20, 'two'), (3, 30, NULL)",
    "INSERT INTO pa.s VALUES (1, 11), (2, 21)",
    "INSERT INTO pb.t VALUES (1, 12, 'eins'), (5, 52, 'fünf')",
]  # fmt: skip
CLEAN = ["DROP SCHEMA IF EXISTS pa CASCADE", "DROP SCHEMA IF EXISTS pb CASCADE"]


class Gen:
    """Makes grants and statements; `self.r` is the only source of randomness."""

    def __init__(self, r):
        self.r = r

    def pick(self, *options):
        chosen = self.r.choice(options)
        return chosen() if callable(chosen) else chosen

    def relation(self):
        return self.r.choice(TABLES * 2 + VIEWS)

    def column(self, relation):
        return self.r.choice(COLUMNS[relation].split())

    def privileges(self, relation):
        """Privileges on a relation, some of them on columns."""
        names = self.r.sample(
            ["SELECT", "INSERT", "UPDATE", "DELETE", "TRUNCATE", "REFERENCES"], self.r.choice([1, 1, 2, 3])
        )
        if self.r.random() < 0.1:
            return "ALL"
        if self.r.random() < 0.35:
            columns = self.r.sample(COLUMNS[relation].split(), self.r.randint(1, 2))
            names = [
                f"{n} ({', '.join(columns)})" if n in ("SELECT", "INSERT", "UPDATE", "REFERENCES") else n for n in names
            ]
        return ", ".join(names)

    def grant(self):
        r, pick = self.r, self.pick
        relation, schema, sequence = self.relation(), r.choice(SCHEMAS), r.choice(SEQUENCES)
        role, other = r.choice([*ROLES, "PUBLIC"] if r.random() < 0.3 else ROLES), r.choice(ROLES)
        what = pick(
            *[lambda: f"{self.privileges(relation)} ON {relation}"] * 6,
            *[lambda: f"{pick('USAGE', 'USAGE', 'CREATE', 'ALL')} ON SCHEMA {schema}"] * 3,
            lambda: f"{pick('USAGE', 'SELECT', 'UPDATE', 'ALL')} ON SEQUENCE {sequence}",
            lambda: f"{pick('SELECT', 'INSERT', 'SELECT, UPDATE', 'ALL')} ON ALL TABLES IN SCHEMA {schema}",
        )
        option = r.random() < 0.25
        return pick(
            *[lambda: f"GRANT {what} TO {role}" + " WITH GRANT OPTION" * option] * 7,
            *[lambda: f"REVOKE {'GRANT OPTION FOR ' * option}{what} FROM {role}{pick('', ' CASCADE')}"] * 3,
            *[lambda: f"GRANT {other} TO {r.choice(ROLES)}" + " WITH ADMIN OPTION" * option] * 2,
            lambda: f"REVOKE {'ADMIN OPTION FOR ' * option}{other} FROM {r.choice(ROLES)}",
            lambda: f"ALTER ROLE {other} {pick('INHERIT', 'NOINHERIT')}",
            lambda: f"ALTER {'VIEW' if relation in VIEWS else 'TABLE'} {relation} OWNER TO {other}",
            lambda: pick(f"ALTER SCHEMA {schema} OWNER TO {other}", f"ALTER SEQUENCE pa.q OWNER TO {other}"),
            lambda: (
                f"ALTER DEFAULT PRIVILEGES IN SCHEMA {schema} GRANT {pick('SELECT', 'INSERT', 'ALL')} ON TABLES TO {role}"
            ),
        )

    def condition(self, relation):
        return self.pick(
            "",
            "",
            f" WHERE {self.column(relation)} IS NOT NULL",
            " WHERE id = 1",
            f" WHERE EXISTS (SELECT 1 FROM {self.relation()} z WHERE z.id = 1)",
        )

    def read(self):
        r, pick = self.r, self.pick
        x, y = self.relation(), self.relation()
        c, d, where = self.column(x), self.column(y), self.condition(x)
        return pick(
            f"SELECT * FROM {x}{where}", f"SELECT {c} FROM {x}{where}", f"SELECT count(*) FROM {x}{where}", f"SELECT max({c}) FROM {x} GROUP BY {self.column(x)}",
            f"SELECT 1 FROM {x}", f"SELECT id FROM {x} ORDER BY {c}", f"SELECT x.{c}, y.{d} FROM {x} x JOIN {y} y USING (id)",
            f"SELECT x.{c} FROM {x} x, {y} y WHERE x.id = y.id", f"SELECT (SELECT max({d}) FROM {y}), id FROM {x}",
            f"WITH w AS (SELECT {c} FROM {x}) SELECT count(*) FROM w", f"SELECT id FROM {x} UNION SELECT id FROM {y}",
            f"SELECT id FROM {x} WHERE id IN (SELECT id FROM {y} WHERE {d} IS NULL)", f"SELECT {c} FROM {r.choice(TABLES)} FOR {pick('UPDATE', 'SHARE')}",
            f"SELECT {pick('nextval', 'currval')}('{r.choice(SEQUENCES)}')", f"SELECT setval('{r.choice(SEQUENCES)}', 7)", f"SELECT last_value FROM {r.choice(SEQUENCES)}",
            f"EXPLAIN SELECT {c} FROM {x}",
        )  # fmt: skip

    def write(self):
        pick = self.pick
        x, y = self.r.choice(TABLES * 3 + ["pa.v"]), self.relation()
        c, d, where = self.column(x), self.column(y), self.condition(x)
        a, returning = pick("a", "a", "id"), pick("", "", f" RETURNING {c}", " RETURNING *", " RETURNING 1")
        return pick(
            f"INSERT INTO {x} (id, a) VALUES (7, 70){returning}", f"INSERT INTO {x} (id) VALUES (8){returning}", f"INSERT INTO {x} VALUES (9, 90)",
            f"INSERT INTO {x} (id, a) SELECT id + 20, id FROM {y}", f"INSERT INTO {x} DEFAULT VALUES",
            f"INSERT INTO {x} (id, a) VALUES (1, 5) ON CONFLICT {pick('', '(id) ')}DO NOTHING",
            f"INSERT INTO {x} (id, a) VALUES (1, 5) ON CONFLICT (id) DO UPDATE SET a = {pick('excluded.a', '3', 't.a')}".replace("t.a", f"{x.split('.')[1]}.a"),
            f"UPDATE {x} SET a = 1{where}{returning}", f"UPDATE {x} SET {a} = {a} + 40{where}", f"UPDATE {x} x SET a = y.id FROM {y} y WHERE x.id = y.id",
            f"UPDATE {x} SET a = DEFAULT", f"DELETE FROM {x}{where}{returning}", f"DELETE FROM {x} x USING {y} y WHERE x.id = y.id AND y.{d} IS NOT NULL",
            f"MERGE INTO {x} x USING (SELECT 1 AS k) k ON x.id = k.k WHEN MATCHED THEN {pick('UPDATE SET a = 2', 'DELETE', 'DO NOTHING')}",
            f"TRUNCATE {x}",
        )  # fmt: skip

    def define(self):
        r, pick = self.r, self.pick
        x, schema = self.relation(), r.choice(SCHEMAS)
        table = r.choice(TABLES)
        return pick(
            f"CREATE TABLE {schema}.new (id int)", f"CREATE TABLE {schema}.new AS SELECT id FROM {x}", f"CREATE VIEW {schema}.new AS SELECT id FROM {x}",
            f"CREATE TABLE {schema}.new (id int REFERENCES {table})", f"ALTER TABLE {table} ADD COLUMN more int", f"CREATE INDEX ON {table} (a)",
            f"DROP TABLE {table} CASCADE", f"DROP VIEW {r.choice(VIEWS)} CASCADE", f"ALTER TABLE {table} RENAME TO other", f"COMMENT ON TABLE {table} IS 'x'",
            f"CREATE SEQUENCE {schema}.new", "DROP SEQUENCE pa.q", f"DROP SCHEMA {schema} CASCADE", f"ALTER TABLE {table} ALTER a SET DEFAULT 5",
            "CREATE SCHEMA pc", "CREATE ROLE pr_d", f"ALTER ROLE {r.choice(ROLES)} LOGIN", f"DROP ROLE {r.choice(ROLES)}", f"SET ROLE {r.choice(ROLES)}",
            f"REASSIGN OWNED BY {r.choice(ROLES)} TO {r.choice(ROLES)}", f"DROP OWNED BY {r.choice(ROLES)}",
        )  # fmt: skip

    def told(self):
        """What the functions about privileges say."""
        r = self.r
        role, x = r.choice(ROLES), self.relation()
        privilege = self.pick("SELECT", "INSERT", "UPDATE", "REFERENCES", "SELECT WITH GRANT OPTION")
        return self.pick(
            f"SELECT has_table_privilege('{role}', '{x}', '{privilege}')", f"SELECT has_any_column_privilege('{role}', '{x}', '{privilege}')",
            f"SELECT has_column_privilege('{role}', '{x}', '{self.column(x)}', '{privilege}')", f"SELECT has_schema_privilege('{role}', '{r.choice(SCHEMAS)}', '{self.pick('USAGE', 'CREATE')}')",
            f"SELECT has_sequence_privilege('{role}', 'pa.q', '{self.pick('USAGE', 'SELECT', 'UPDATE')}')", f"SELECT pg_has_role('{role}', '{r.choice(ROLES)}', '{self.pick('USAGE', 'MEMBER')}')",
        )  # fmt: skip

    def statement(self):
        return self.pick(self.read, self.read, self.read, self.write, self.write, self.define, self.told)


class Pair:
    """Both servers, which are told the same."""

    def __init__(self, ref, dut):
        self.both = [psycopg.connect(dsn, autocommit=True) for dsn in (ref, dut)]

    def clean(self):
        for connection in self.both:
            for text in ["ROLLBACK", "RESET ROLE", *CLEAN]:
                ask(connection, text)
            for role in ROLES:
                if ask(connection, f"SELECT 1 FROM pg_roles WHERE rolname = '{role}'").rows:
                    ask(connection, f"DROP OWNED BY {role} CASCADE")
                    ask(connection, f"DROP ROLE {role}")

    def begin(self, grants=()):
        """New schemas and roles, and these grants."""
        self.clean()
        for connection in self.both:
            for text in SETUP:
                answer = ask(connection, text)
                if answer.code:
                    raise SystemExit(f"{text}: {answer}")
        for role, text in grants:
            self.run(role, text, True)

    def run(self, role, text, keep):
        """The answers of both to a statement of a role. It is kept when both accept it."""
        answers = []
        for connection in self.both:
            ask(connection, "BEGIN")
            if role:
                ask(connection, f"SET LOCAL ROLE {role}")
            answers.append(ask(connection, text))
        keep = keep and not any(a.code for a in answers)
        for connection in self.both:
            ask(connection, "COMMIT" if keep else "ROLLBACK")
        return answers, keep


def same(x, y, text):
    if x.code or y.code or text.startswith("EXPLAIN"):
        return x.code == y.code
    return sorted(map(str, x.rows)) == sorted(map(str, y.rows)) and re.findall(r"\d+", x.tag) == re.findall(
        r"\d+", y.tag
    )


def fewer(pair, grants, role, text):
    """The grants without which the difference is gone."""

    def differs(some):
        pair.begin(some)
        (x, y), _ = pair.run(role, text, False)
        return not same(x, y, text) and y.code != "0A000"

    if not differs(grants):
        return None
    size = max(1, len(grants) // 2)
    while size:
        at = 0
        while at < len(grants):
            less = grants[:at] + grants[at + size :]
            if differs(less):
                grants = less
            else:
                at += size
        size //= 2
    return grants


def run_round(pair, gen, options, count, shown):
    """Grants and statements on new schemas. What only one server accepts is taken back there."""
    # In half of the rounds everybody may look into the schemas, or most statements would end there.
    grants = [(None, f"GRANT USAGE ON SCHEMA {', '.join(SCHEMAS)} TO PUBLIC")] * gen.r.randint(0, 1)
    pair.begin(grants)
    for n in range(options.statements):
        is_grant = gen.r.random() < (0.8 if n < 12 else 0.25)
        role = gen.r.choice([None, None, *ROLES]) if is_grant else gen.r.choice(ROLES)
        text = gen.grant() if is_grant else gen.statement()
        (x, y), kept = pair.run(role, text, is_grant)
        if y.code == "0A000" and x.code != "0A000":
            count["refused"] += 1
            if options.refused:
                count[f"refused: {y.text.split(' / ')[0]}"] += 1
            continue
        if "for column" in x.text and text.startswith(("DROP OWNED", "REVOKE")):
            # PostgreSQL wants privileges on other columns, too, when it takes those on some away.
            count["skipped"] += 1
            continue
        if same(x, y, text):
            count["error" if x.code else "rows"] += 1
            if kept:
                grants.append((role, text))
            continue
        count["failed"] += 1
        key = (text.split()[0], x.code, y.code, y.text[:20])
        if shown[key] < options.each:
            shown[key] += 1
            report(pair, grants, role, text, x, y)
            pair.begin(grants)


def report(pair, grants, role, text, x, y):
    needed = fewer(pair, grants, role, text)
    print("\nonly after what was done before:" if needed is None else "")
    for who, what in [*(grants if needed is None else needed), (role, text)]:
        print(f"  {who or 'superuser'}: {what};")
    print(f"  PostgreSQL: {str(x)[:300]}\n  NodeDB:     {str(y)[:300]}", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ref", required=True)
    parser.add_argument("--dut", required=True)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=40)
    parser.add_argument("--seconds", type=float, default=float("inf"), help="start no round after this time")
    parser.add_argument("--statements", type=int, default=80, help="in a round, with the grants")
    parser.add_argument("--each", type=int, default=1, help="differences of one kind that are printed")
    parser.add_argument("--refused", action="store_true", help="also count what was refused by its message")
    options = parser.parse_args()
    pair, started = Pair(options.ref, options.dut), time.monotonic()
    count, shown = collections.Counter(), collections.Counter()
    for n in range(options.rounds):
        if time.monotonic() - started > options.seconds:
            break
        run_round(pair, Gen(random.Random(options.seed * 1_000_003 + n)), options, count, shown)
    pair.clean()
    failed = count.pop("failed", 0)
    print(
        f"\nseed {options.seed}: "
        + ", ".join(f"{k} {v}" for k, v in count.most_common())
        + f"; {time.monotonic() - started:.0f} s"
    )
    print(f"privileges: {count['rows'] + count['error']} passed {failed} failed")
    sys.exit(bool(failed))


if __name__ == "__main__":
    main()
