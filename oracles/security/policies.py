"""Random statements of a user from whom row policies hide rows: nothing may tell of a hidden row.

    python -m security.policies --ndb PATH [--seed 1] [--queries 2000] [--case NAME] [--only N] [--cold]

Three servers get the same tables. `guarded` has every row and policies. `alone` has no policies and only the rows
that the user may see. `bare` has the policies and only these rows. The user asks the first two the same, over
PostgreSQL's protocol, HTTP and the native protocol, and with statements that the superuser has prepared. Rows and
SQLSTATE must be the same; after a write the tables, too, and what a change stream shows.
Hidden rows hold zeros, text that is no number and the largest integers, so that an expression fails when it is
computed for them. When the answers differ, `bare` is asked: it differs from `guarded` only in the hidden rows, so
another answer of it is a leak. The same answer means that an error came earlier or later, which is allowed.
All tables are analyzed, and EXPLAIN must show the same plans on `guarded` and `bare`.
With `--cold`, most tables and partitions are in a tablespace. A write must not get 55000 for a hidden row.

Each difference is made smaller and printed once. Exit status 1 when there was one. The last line says
"policies: N passed N failed". Needs psycopg, and pgdiff.py for tables and queries.
"""

import argparse
import collections
import contextlib
import importlib.util
import io
import random
import re
import sys
import time

from testbed.accounts import Answer, Http, Native, ask, connect, serving

USER, USER_PASSWORD = "ada", "Lovelace"
SIZES = {"r": (14, 10), "s": (10, 8), "u": (6, 6), "d": (12, 12)}  # rows that the user sees, and hidden ones
DOCUMENTS = [("id", "int"), ("o", "int"), ("w", "text"), ("n", "int"), ("t", "text"), ("body", "text")]
TABLES = "SELECT relname FROM pg_class WHERE relkind = 'r' AND relnamespace = 'public'::regnamespace ORDER BY 1"
WORDS = ["alpha", "beta", "gamma", "delta", "omega"]
HIDDEN = {
    "int": ["0", "0", "2147483647", "-2147483648", "7"],
    "bigint": ["0", "9223372036854775807", "2"],
    "numeric(12,3)": ["0", "999999999.999", "-1", "1.5"],
    "double precision": ["0", "1e308", "-1"],
    "text": ["'hid'", "'hid('", r"'hid\'", "''", "'a'"],
    "boolean": ["true", "false"],
    "date": ["'0001-01-01'", "'9999-12-31'", "'2024-02-29'"],
    "timestamp": ["'0001-01-01 00:00:00'", "'2024-02-29 23:59:59.999999'"],
    "jsonb": ["""'{"a": "hid"}'""", "'[0]'", "'{}'"],
}
# What the user sees must not fail too often, or its errors would cover those of hidden rows.
SEEN = {
    "int": ["NULL", "1", "2", "3", "-1", "7"],
    "bigint": ["NULL", "1", "2", "5000000000", "-3"],
    "numeric(12,3)": ["NULL", "1", "1.5", "2.250", "100"],
    "double precision": ["NULL", "1", "1.5", "2.25", "0.1"],
    "text": ["NULL", "'1'", "'10'", "'2'", "'12'"],
}


class Case:
    """Policies, and the values of the columns `o` and `w` in rows that they show and hide."""

    def __init__(self, name, policies, seen, hidden, before=(), settings=()):
        self.name, self.policies, self.seen, self.hidden = name, policies, seen, hidden
        self.before, self.settings = before, settings


ONE, OTHERS = [(1, "x")], [(2, "x"), (3, "x"), (None, "x")]
MEMBERS = [
    "CREATE TABLE members (who text, o int)", "GRANT SELECT ON members TO ada",
    "INSERT INTO members VALUES ('ada', 1), ('ada', 4), ('bob', 2), ('bob', NULL)",
]  # fmt: skip
CASES = [
    Case("indexed", ["ON {t} USING (o = 1)"], ONE, OTHERS, ["CREATE INDEX ON {t} (o)"]),
    Case("unindexed", ["ON {t} USING (o = 1)"], ONE, OTHERS),
    Case("nulls", ["ON {t} USING (o <> 2 OR o IS NULL)"], [(1, None), (None, "x")], [(2, "x"), (2, None)]),
    Case("unknown", ["ON {t} USING (o <> 2)"], [(1, "x"), (3, None)], [(2, "x"), (None, None)], ["CREATE INDEX ON {t} (o)"]),
    Case("several", [
        "ON {t} USING (o = 1)", "ON {t} TO ada USING (w = current_user)", "ON {t} TO bob USING (true)",
        "ON {t} AS RESTRICTIVE USING (o < 5)", "ON {t} AS RESTRICTIVE USING (w IS NOT NULL)",
    ], [(1, "x"), (2, "ada"), (1, "ada")], [(2, "x"), (1, None), (7, "ada"), (None, "ada")], ["CREATE INDEX ON {t} (w)"]),
    Case("setting", ["ON {t} USING (o = current_setting('app.tenant')::int)"], ONE, OTHERS,
         ["CREATE INDEX ON {t} (o)"], ["SET app.tenant = '1'"]),
    Case("members", ["ON {t} USING (EXISTS (SELECT 1 FROM members m WHERE m.o = {t}.o AND m.who = current_user))"],
         [(1, "x"), (4, "x")], [(2, "x"), (None, "x")]),
    Case("nested", ["ON {t} USING (o IN (SELECT o FROM members))"], [(1, "x"), (4, "x")], [(2, "x"), (None, "x")],
         ["ALTER TABLE members ENABLE ROW LEVEL SECURITY", "CREATE POLICY own ON members USING (who = current_user)"]),
    Case("role", ["ON {t} USING (pg_has_role(w, 'member'))"], [(1, "ada"), (2, "ada")], [(1, "bob"), (2, None)]),
    Case("volatile", ["ON {t} USING (o + floor(random()) = 1)"], ONE, OTHERS, ["CREATE INDEX ON {t} (o)"]),
    Case("key", ["ON {t} USING (id % 2 = 1)"], ONE, ONE),
]  # fmt: skip


# ---- tables and statements ------------------------------------------------------------------


def load_pgdiff():
    """The module of a program that runs when it is imported."""
    spec = importlib.util.find_spec("queries.pgdiff")
    module = importlib.util.module_from_spec(spec)
    arguments, sys.argv = sys.argv, [spec.origin, "--print", "--queries", "0"]
    try:
        with contextlib.redirect_stdout(io.StringIO()), contextlib.suppress(SystemExit):
            spec.loader.exec_module(module)
    finally:
        sys.argv = arguments
    for columns in module.TABLES.values():
        columns += [("o", "int"), ("w", "text")]
    module.VALUES.update({t: values for t, values in SEEN.items() if t != "text"})
    return module


def literal(value):
    return "NULL" if value is None else f"'{value}'" if isinstance(value, str) else str(value)


def rows_of(columns, case, sizes, r, gen):
    """Rows that the user sees and hidden ones, as SQL."""
    ids = list(range(1, sum(sizes) + 1))
    r.shuffle(ids)
    if case.name == "key":
        ids = list(range(1, 2 * sizes[0], 2)) + list(range(2, 2 * sizes[1] + 1, 2))
    kinds = []
    for owners, size, values in (case.seen, sizes[0], SEEN), (case.hidden, sizes[1], HIDDEN):
        rows = []
        for _ in range(size):
            o, w = r.choice(owners)
            row = {
                "id": str(ids.pop(0)),
                "o": literal(o),
                "w": literal(w),
                "body": f"'{' '.join(r.choices(WORDS, k=4))}'",
            }
            for name, type_ in columns:
                row.setdefault(name, r.choice(values.get(type_) or gen.VALUES[type_]))
            row = [row[name] for name, _ in columns]
            if columns is DOCUMENTS:
                row += [
                    f"'[{r.randint(-3, 3)}, {r.randint(-3, 3)}, {r.randint(1, 3)}]'",
                    f"'POINT({r.randint(0, 9)} {r.randint(0, 9)})'",
                ]
            rows.append(f"({', '.join(row)})")
        kinds.append(rows)
    return kinds


def tables_of(gen):
    return {**gen.TABLES, "d": DOCUMENTS}


def create(table, columns, is_partitioned=False):
    """Statements that make an empty table."""
    parts = [f"{name} {type_}" + " PRIMARY KEY" * (name == "id") for name, type_ in columns]
    more = []
    if table == "d":
        parts += ["v vector(3)", "at geography(point)"]
        more = [
            "CREATE INDEX ON d USING fulltext (body)", "CREATE INDEX ON d USING hnsw (v vector_l2_ops)",
            "CREATE INDEX ON d USING rtree (at)", "CREATE INDEX ON d (n)",
        ]  # fmt: skip
    partitioning = ""
    if is_partitioned:
        partitioning = " PARTITION BY HASH (id)"
        more = [
            f"CREATE TABLE {table}_{n} PARTITION OF {table} FOR VALUES WITH (MODULUS 2, REMAINDER {n})"
            for n in range(2)
        ]
        more += [f"CREATE INDEX ON {table} ({name})" for name, _ in columns[1:3]]
    return [
        f"DROP TABLE IF EXISTS {table}",
        f"CREATE TABLE {table} ({', '.join(parts)}){partitioning}",
        *more,
        f"GRANT ALL ON {table} TO ada",
    ]


def setup(case, seed, gen):
    """The statements for `guarded`, `alone` and `bare`."""
    r = random.Random(f"{seed} {case.name}")
    sites = {"guarded": [], "alone": [], "bare": []}
    start = [
        "DROP CHANGE STREAM IF EXISTS changes",
        "DROP TABLE IF EXISTS members CASCADE",
        *MEMBERS,
        *(s for s in case.before if "{t}" not in s),
    ]
    for table, columns in tables_of(gen).items():
        # Change streams and text indexes need plain tables.
        start += create(table, columns, table not in "rd" and r.random() < 0.5)
        if table == "r":
            start.append("CREATE CHANGE STREAM changes ON r")
        start += [s.format(t=table) for s in case.before if "{t}" in s]
        if table == "r" and r.random() < 0.5:
            start += [f"CREATE INDEX ON r ({name})" for name in "igtn"]
        seen, hidden = rows_of(columns, case, SIZES.get(table, (0, 0)), r, gen)
        for site, rows in ("guarded", seen + hidden), ("alone", seen), ("bare", seen):
            r.shuffle(rows)
            if rows:
                sites[site].append(f"INSERT INTO {table} VALUES {', '.join(rows)}")
        for site in "guarded", "bare":
            sites[site].append(f"ALTER TABLE {table} ENABLE ROW LEVEL SECURITY")
            sites[site] += [f"CREATE POLICY p{n} {p.format(t=table)}" for n, p in enumerate(case.policies)]
    return {site: [*start, *rest, "ANALYZE"] for site, rest in sites.items()}


def statements(gen):
    """The generator of pgdiff.py with more expressions that fail for hidden rows, and with writes and searches."""

    class Statements(gen.Gen):
        def risky(self, scope):
            """A condition that holds or fails by the values of a row."""
            number, text = self.col(scope, "int"), self.col(scope, "text")
            return self.pick(
                f"10 / {number} > {self.r.randint(-2, 3)}", f"{text}::int > 1", f"2 * {number} < 10", f"'a1' ~ {text}",
                f"sqrt({self.col(scope, 'numeric(12,3)')}) > 1", f"({number} * 2000000 % 3) < 2",
                f"{number} - 5 < 0", f"{text} LIKE {text}", f"{number}::smallint > 0", f"'2024-02-29'::date + {number} > '2024-01-01'",
            )  # fmt: skip

        def cond(self, scope, depth=2):
            if self.chance(0.25):
                return self.risky(scope)
            if self.chance(0.1) and "o" in dict(scope[-1][0][1]):
                return f"({self.either(scope)})"
            return super().cond(scope, depth)

        def expr(self, scope, t, depth=2):
            if t == "int" and self.chance(0.1):
                return self.pick("10 / {}", "{} * 3", "abs({})").format(self.col(scope, "int"))
            if t == "int" and self.chance(0.05):
                return f"{self.col(scope, 'text')}::int"
            return super().expr(scope, t, depth)

        def either(self, scope):
            """A condition that an index decides, or one that may fail."""
            alias = scope[-1][0][0]
            column = self.pick("id", "o", "n" if scope[-1][0][1] is DOCUMENTS else "i")
            indexed = f"{alias}.{column} {self.pick('= 1', 'IS NULL', '> 2', 'IN (1, 3)', '< 0')}"
            return self.pick(
                "{} OR {}", "NOT ({} AND NOT {})", "({} OR {}) IS NOT FALSE", "({} OR {}) AND " + f"{alias}.o < 9"
            ).format(indexed, self.risky(scope))

        def write(self):
            """A write that leaves `o` and `w` as they are, so that each new row is allowed."""
            tables, table, other = tables_of(gen), self.r.choice("rsudd"), self.r.choice("rsud")
            x, y = ("x", tables[table]), ("y", tables[other])
            one, two = [[x]], [[x, y]]
            column, type_ = self.r.choice([c for c in tables[table] if c[0] not in ("id", "o", "w")])
            returning = self.pick("", "", " RETURNING x.id AS c0", f" RETURNING {self.expr(one, 'int', 1)} AS c0")
            value = lambda scope: self.expr(scope, type_, 1)
            return self.pick(
                lambda: f"UPDATE {table} x SET {column} = {value(one)} WHERE {self.cond(one)}{returning}",
                lambda: f"UPDATE {table} x SET {column} = {value(one)}{returning}",
                lambda: (
                    f"UPDATE {table} x SET {column} = {value(two)} FROM {other} y WHERE x.id = y.id AND {self.cond(two, 1)}{returning}"
                ),
                lambda: f"UPDATE {table} x SET {column} = {value(one)} WHERE {self.either(one)}{returning}",
                lambda: f"DELETE FROM {table} x WHERE {self.cond(one)}{returning}",
                lambda: f"DELETE FROM {table} x WHERE {self.either(one)}{returning}",
                lambda: (
                    f"DELETE FROM {table} x WHERE x.id = {self.r.randint(1, 20)} AND {self.cond(one, 1)}{returning}"
                ),
                lambda: f"DELETE FROM {table} x USING {other} y WHERE x.id = y.id AND {self.cond(two, 1)}{returning}",
                lambda: (
                    f"INSERT INTO {table} (id, o, w, {column}) SELECT x.id * 2 + 1001, x.o, x.w, {value(one)} FROM {table} x WHERE {self.cond(one)}"
                ),
                lambda: (
                    f"INSERT INTO {table} (id, o, w) SELECT x.id, x.o, x.w FROM {table} x WHERE {self.cond(one)} "
                    f"ON CONFLICT (id) DO UPDATE SET {column} = NULL"
                ),
            )()

        def search(self):
            """A question to the indexes for text, vectors and places."""
            r, scope = self.r, [[("d", DOCUMENTS)]]
            word = lambda: r.choice(WORDS)
            point = lambda: f"ST_Point({r.randint(0, 9)}, {r.randint(0, 9)})"
            vector = lambda: self.pick(
                f"'[{r.randint(-3, 3)}, 1, {r.randint(1, 3)}]'", f"(SELECT v FROM d WHERE id = {r.randint(1, 24)})"
            )
            condition = lambda: self.pick(
                lambda: f"text_match(d, '{word()} {self.pick('OR', 'AND', 'AND NOT')} {word()}')", lambda: f"NOT text_match(d, '{word()}')",
                lambda: f"text_search(d, '{word()} -{word()}')", lambda: f"text_match(d, '\"{word()} {word()}\"')",
                lambda: f"ST_DWithin(at, {point()}, {r.randint(1, 9)}00000)", lambda: f"v <-> '[1, 1, 1]' < {r.randint(1, 5)}",
                lambda: f"d.n {self.pick('<', '>', '=')} {r.randint(0, 3)}", lambda: f"d.n IS {self.pick('', 'NOT ')}NULL", lambda: self.risky(scope), lambda: self.risky(scope),
            )()  # fmt: skip
            where = f" {self.pick('AND', 'OR')} ".join(condition() for _ in range(r.randint(1, 3)))
            where = self.either(scope) if self.chance(0.3) else where
            where = f" WHERE {where}" if self.chance(0.8) else ""
            limit = f" LIMIT {r.randint(1, 9)}"
            value = self.pick("id", "10 / n", "t::int", "2 * n", "o")
            options = [
                f"SELECT count(*), max({value}) FROM d{where}",
                f"SELECT {value} AS c0 FROM d{where}",
                f"SELECT id FROM d{where} ORDER BY v {self.pick('<->', '<=>', '<+>')} {vector()}, id{limit}",
                f"SELECT id, {value} AS c1 FROM d{where} ORDER BY v <-> {vector()}, id{limit}",
                f"SELECT id FROM d{where} ORDER BY at <-> {point()}, id{limit}",
                f"SELECT id, n FROM d{where} ORDER BY n{self.pick('', ' DESC')}, id{limit}",
                f"SELECT x.id AS c0, y.id AS c1 FROM r x JOIN (SELECT id, n FROM d{where} ORDER BY v <-> {vector()}, id{limit}) y ON 10 / y.n = x.i",
                f"SELECT n, count(*) FROM d{where} GROUP BY n ORDER BY n LIMIT 3",
                f"SELECT id, bm25_score(d, '{word()} {word()}') AS c1 FROM d{where} ORDER BY 2 DESC, id{limit}",
            ]
            text = r.choice(options)
            return text, "ORDER BY" in text and "JOIN" not in text

    return Statements


# ---- asking ---------------------------------------------------------------------------------


class Site:
    """One of the three servers, with a connection for each protocol."""

    def __init__(self, ndb, server):
        self.ndb, self.server = ndb, server
        self.admin = connect(server.pg)
        self.admin.execute("SET statement_timeout = 5000")
        self.admin.execute(f"CREATE USER {USER} PASSWORD '{USER_PASSWORD}'")
        self.admin.execute("CREATE USER bob")
        [(self.token,)] = self.admin.execute(f"CREATE TOKEN t FOR {USER} VALID FOR '1 day'").fetchall()
        self.user = None

    def load(self, statements, case):
        if self.user:
            self.user.close()
        for statement in statements:
            self.admin.execute(statement)
        self.settings = case.settings
        self.user = connect(self.server.pg, USER, USER_PASSWORD)
        for setting in ["SET statement_timeout = 5000", *case.settings]:
            self.user.execute(setting)
        self.http = Http(self.server.http, self.token, settings=case.settings)
        self.native = Native(self.ndb, self.server.native, self.token, settings=case.settings)

    def create_tablespace(self):
        self.admin.execute(f"CREATE TABLESPACE lake LOCATION 'file://{self.server.folder}/lake'")

    def move_out(self, seed):
        """Moves about two thirds of the tables and partitions to the tablespace. The seed chooses them."""
        r = random.Random(seed)
        for (table,) in self.admin.execute(TABLES).fetchall():
            if r.random() < 0.7:
                answer = ask(self.admin, f"ALTER TABLE {table} SET TABLESPACE lake")
                assert answer.code in (None, "0A000"), f"{table}: {answer}"

    def ask(self, text, channel="pg"):
        if channel == "prepared":
            return self.ask_prepared(text)
        return ask(self.user, text) if channel == "pg" else getattr(self, channel).ask(text)

    def ask_prepared(self, text):
        """The answer to a statement that was prepared and executed by a role without policies before."""
        ask(self.admin, "SET app.tenant = '2'")
        answer = ask(self.admin, f"PREPARE q AS {text}")
        if not answer.code:
            ask(self.admin, "EXECUTE q")
            for setting in [f"SET ROLE {USER}", *self.settings]:
                ask(self.admin, setting)
            answer = ask(self.admin, "EXECUTE q")
            for setting in "RESET ROLE", "DEALLOCATE q":
                ask(self.admin, setting)
        return answer

    def write(self, text, tables):
        """The answer to a write, and what all tables hold after it. Nothing of it stays."""
        ask(self.admin, "BEGIN")
        for setting in [*self.settings, f"SET LOCAL ROLE {USER}"]:
            ask(self.admin, setting)
        answer, state = ask(self.admin, text), {}
        if not answer.code:
            ask(self.admin, "RESET ROLE")
            state = {t: set(ask(self.admin, f"SELECT * FROM {t}").rows) for t in tables}
        ask(self.admin, "ROLLBACK")
        return answer, state


def is_of_data(answer):
    """Whether it is an error of a computed value."""
    return bool(answer.code) and answer.code.startswith("22")


class Proof:
    """Compares the answers of the three servers, and keeps the count."""

    def __init__(self, gen, sites, options):
        self.gen, self.sites, self.options = gen, sites, options
        self.count, self.shown = collections.Counter(), set()

    def same(self, x, y, in_order):
        if x.code or y.code:
            return x.code == y.code
        a, b = x.rows, y.rows
        if not in_order:
            a, b = sorted(a, key=self.gen.key), sorted(b, key=self.gen.key)
        return len(a) == len(b) and all(len(p) == len(q) and all(map(self.gen.same_value, p, q)) for p, q in zip(a, b))

    def verdict(self, text, in_order, channel="pg"):
        """What the answers of the servers say together, and the answers."""
        guarded, alone = (self.sites[s].ask(text, channel) for s in ("guarded", "alone"))
        if "57014" in (guarded.code, alone.code):
            return "slow", guarded, alone
        if guarded.code == "0A000":
            return "refused", guarded, alone
        if "hid" in guarded.text and "'hid" not in text:
            return "leak", guarded, alone
        if self.same(guarded, alone, in_order):
            return "error" if guarded.code else "rows", guarded, alone
        bare = self.sites["bare"].ask(text, channel)
        return self.kind(guarded, alone, bare, in_order), guarded, alone if self.same(guarded, bare, in_order) else bare

    def kind(self, guarded, alone, bare, in_order):
        """What it means that the answers of `guarded` and `alone` differ."""
        if not self.same(guarded, bare, in_order):
            # Small tables are read in another order. An error that hidden rows do not cause tells nothing of them.
            return "earlier" if is_of_data(bare) and not guarded.code else "leak"
        return "earlier" if is_of_data(guarded) or is_of_data(alone) else "differs"

    def query(self, number, case, text, in_order, channels):
        for channel in channels:
            found, x, y = self.verdict(text, in_order, channel)
            self.count[found] += 1
            if found in ("leak", "differs"):
                if channel == "pg":
                    text, x, y = self.smaller(text, in_order, found, x, y)
                self.report(f"#{number} {case.name} {channel} {found}", text, x, y)
                break

    def plan(self, number, case, text):
        x, y = (self.sites[s].ask(f"EXPLAIN {text}") for s in ("guarded", "bare"))
        self.count["plan"] += 1
        if not self.same(x, y, True):
            self.report(f"#{number} {case.name} plan", f"EXPLAIN {text}", x, y)

    def smaller(self, text, in_order, found, x, y):
        """Cuts the statement while it shows the same kind of difference."""
        kind = (x.code, y.code)

        def verdict(text, in_order):
            now, x, y = self.verdict(text, in_order)
            rows = ("rows", [])
            return ("wrong" if now == found and (x.code, y.code) == kind else "right"), rows, rows

        self.gen.verdict, self.gen.first_code = verdict, None
        text = self.gen.smaller(text, in_order)
        now, a, b = self.verdict(text, in_order and "ORDER BY" in text)
        return (text, a, b) if now == found else (text, x, y)

    def write(self, number, case, text, hidden):
        tables = list(tables_of(self.gen))
        (x, after), (y, alone) = (self.sites[s].write(text, tables) for s in ("guarded", "alone"))
        found = "written"
        if x.code == "0A000":
            found = "refused"
        elif x.code or y.code:
            if x.code != y.code:
                bare, _ = self.sites["bare"].write(text, tables)
                found = self.kind(x, y, bare, False)
        elif any(not hidden[t] <= after[t] for t in tables):
            found = "changed"
        elif any(after[t] - hidden[t] != alone[t] for t in tables) or x.tag != y.tag or not self.same(x, y, False):
            found = "differs"
        self.count[found] += 1
        if found in ("leak", "differs", "changed"):
            self.report(f"#{number} {case.name} write {found}", text, x, y)

    def report(self, title, text, x, y):
        """Prints a difference, unless one of the same shape was printed."""
        self.count["failed"] += 1
        shape = re.sub(r"\b[a-z]\d+\b|\d+|'[^']*'", "_", text)
        if (shape, x.code, y.code) in self.shown or len(self.shown) >= self.options.show:
            return
        self.shown.add((shape, x.code, y.code))
        print(
            f"\n{title}\n{text};\n  with hidden rows:    {str(x)[:300]}\n  without hidden rows: {str(y)[:300]}",
            flush=True,
        )


def run_case(proof, case, numbers):
    """Loads the tables of a case and asks its queries."""
    gen, options, sites = proof.gen, proof.options, proof.sites
    for site, statements_ in setup(case, options.seed, gen).items():
        sites[site].load(statements_, case)
        if options.cold:
            sites[site].move_out(f"{options.seed} {case.name}")
    all_, seen = (
        {t: set(ask(sites[s].admin, f"SELECT * FROM {t}").rows) for t in tables_of(gen)} for s in ("guarded", "alone")
    )
    hidden = {t: all_[t] - seen[t] for t in all_}
    for table in all_:
        x = sites["guarded"].ask(f"SELECT * FROM {table}")
        if x.code or set(x.rows) != seen[table]:
            proof.report(
                f"{case.name}: the user must see other rows",
                f"SELECT * FROM {table}",
                x,
                Answer(sorted(seen[table], key=gen.key)),
            )
            return
    Statements = statements(gen)
    for n in numbers:
        made = Statements(options.seed * 1_000_003 + n)
        for site in sites.values():
            mode = options.small_executor or ("on", "off", "auto")[n // len(CASES) % 3]
            isolation = ("read committed", "serializable")[n // len(CASES) % 2]
            for connection in site.user, site.admin:
                connection.execute(f"SET small_executor = {mode}; SET default_transaction_isolation = '{isolation}'")
                connection.execute(f"SET force_parallel_mode = {('on', 'off')[n // len(CASES) // 2 % 2]}")
                connection.execute(f"SET seek_plans = {('on', 'auto')[n // len(CASES) // 2 % 2]}")
        kind = made.r.random()
        if kind < 0.25:
            text = made.write()
            proof.plan(n, case, text)
            proof.write(n, case, text, hidden)
            continue
        text, in_order = made.search() if kind < 0.6 else made.ordered()
        channels = ["pg", made.pick("http", "prepared")] + ["native"] * (n // len(CASES) % options.native == 0)
        proof.plan(n, case, text)
        proof.query(n, case, text, in_order, channels)

    stream(proof, case, hidden["r"])


def stream(proof, case, hidden):
    """Changes hidden rows, and compares what a change stream shows of all changes."""
    ids = ", ".join(row[0].decode() for row in hidden)
    if proof.options.cold:
        proof.sites["guarded"].admin.execute("ALTER TABLE r SET TABLESPACE pg_default")
    for text in f"UPDATE r SET t = 'hid' WHERE id IN ({ids})", f"DELETE FROM r WHERE id IN ({ids})":
        proof.sites["guarded"].admin.execute(text)
    proof.query("stream", case, "SELECT op, key, before, after FROM STREAM changes", False, ["pg", "http"])


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--queries", type=int, default=2000, help="over all cases")
    parser.add_argument("--case", help="only this one of " + ", ".join(c.name for c in CASES))
    parser.add_argument("--only", type=int, help="only the query with this number")
    parser.add_argument(
        "--native", type=int, default=25, help="every how many queries of a case the native protocol is asked, too"
    )
    parser.add_argument("--small-executor", choices=["auto", "on", "off"], help="by default the queries take turns")
    parser.add_argument("--cold", action="store_true", help="move most tables and partitions to a tablespace")
    parser.add_argument("--cores", type=int, default=1)
    parser.add_argument("--show", type=int, default=20, help="differences that are printed")
    options = parser.parse_args()
    started, gen = time.monotonic(), load_pgdiff()
    with contextlib.ExitStack() as stack:
        sites = {
            s: Site(options.ndb, stack.enter_context(serving(options.ndb, options.cores)))
            for s in ("guarded", "alone", "bare")
        }
        for site in sites.values() if options.cold else []:
            site.create_tablespace()
        proof = Proof(gen, sites, options)
        for at, case in enumerate(CASES):
            numbers = range(at, options.queries, len(CASES)) if options.only is None else [options.only]
            if options.case in (None, case.name) and (
                options.only is None or options.case or options.only % len(CASES) == at
            ):
                run_case(proof, case, numbers)
    failed = proof.count.pop("failed", 0)
    print(
        f"\nseed {options.seed}: "
        + ", ".join(f"{k} {v}" for k, v in proof.count.most_common())
        + f"; {time.monotonic() - started:.0f} s"
    )
    print(f"policies: {sum(proof.count.values()) - failed} passed {failed} failed")
    sys.exit(bool(failed))


if __name__ == "__main__":
    main()
