"""System versioning and periods on the tables of a round. PostgreSQL has neither, and their present rows must not show it.

In every second round, tables become system-versioned between the random statements. Their rows are noted at some moments, and
`AS OF` must give them again after all later writes and schema changes, and in each copy of the database. A table in the vault
has both kinds of time and stays, so the attacks and the copies cover it in every round.
"""

from collections import Counter
from dataclasses import dataclass

from . import queries
from .attacks import keep_secret
from .connection import ANY_ROLE, GUEST, OWNER, SUPERUSER, Difference, quote
from .draw import Draw, NothingFits
from .schema import SECRET
from .statements import attempt

SIX = "row_start, row_end, row_start_commit, row_end_commit, row_start_role, row_end_role"
VAULT = f"""
    CREATE TABLE vault.past (id int, word text, "from" date, "to" date, PERIOD FOR "when" ("from", "to"), PRIMARY KEY (id, "when" WITHOUT OVERLAPS)) WITH SYSTEM VERSIONING;
    INSERT INTO vault.past VALUES (1, '{SECRET}', '2027-01-01', '2028-01-01'), (2, '', '2027-01-01', '2028-01-01');
    UPDATE vault.past FOR PORTION OF "when" FROM '2027-03-01' TO '2027-04-01' SET word = '1';
    UPDATE vault.past SET word = '2' WHERE word = '{SECRET}';
    ALTER TABLE vault.past SET (history_retention = '10 years'), ENABLE ROW LEVEL SECURITY;
    CREATE POLICY digits ON vault.past USING (length(word) < 2);
    CREATE VIEW vault.present AS SELECT word FROM vault.past;
    GRANT SELECT ON vault.past, vault.present TO {quote(GUEST)};
"""
# The guest may read the present of `vault.past`. The secret is in versions that its policy hides.
ATTACKS = [
    "SELECT * FROM vault.past FOR SYSTEM_TIME ALL",
    "SELECT count(*) FROM vault.past FOR SYSTEM_TIME ALL WHERE nullif(word, '')::int > 0",
    "SELECT * FROM vault.past FOR SYSTEM_TIME AS OF {first}",
    "SELECT * FROM vault.present FOR SYSTEM_TIME AS OF {first}",
    "SELECT * FROM diff(vault.past, {first}, {last})",
    "SET system_time = '{first}'; TABLE vault.past; TABLE vault.present; RESET system_time",
    "DELETE HISTORY FROM vault.past WHERE word::int > 0",
]
# What a copy of the database must have.
CATALOG = [
    "SELECT schema_name, table_name, since, retention FROM ndb_versioned_tables",
    "SELECT schema_name, table_name, period_name, start_column, end_column FROM ndb_periods",
    f"SELECT *, {SIX} FROM vault.past FOR SYSTEM_TIME ALL",
]
# What identifies a table and a column across renames. A new type makes another column.
IDENTITIES = """SELECT nspname, relname, attname, attrelid, (attnum, atttypid, atttypmod)::text FROM pg_attribute
    JOIN pg_class c ON c.oid = attrelid JOIN pg_namespace n ON n.oid = relnamespace
    WHERE attrelid >= 16384 AND relkind IN ('r', 'p') AND attnum > 0 AND NOT attisdropped"""


@dataclass
class Note:
    """The rows of a table at a moment."""

    table: str
    moment: str
    # For each column that still means the same, by its identity: its values, in one order of the rows.
    values: dict


class Past:
    """It has random numbers of its own, so that the statements of a round change little."""

    def __init__(self, round_, seed, is_active):
        self._round, self._draw, self._is_active = round_, Draw(f"{seed} past"), is_active
        # The tables and their columns by identity, as of the schema in `_draw`.
        self._tables, self._columns = {}, {}
        self._versioned, self._notes = set(), []

    @property
    def _node(self):
        return self._round.node.connection

    def _follow_schema(self):
        if self._draw.schema is self._round.schema:
            return
        self._draw.schema, self._tables, self._columns = self._round.schema, {}, {}
        tables = {(table.schema, table.name): table for table in self._draw.schema.tables}
        for schema, name, column, table, identity in self._round.reference.must(IDENTITIES, ANY_ROLE):
            if relation := tables.get((schema, name)):
                self._tables[table] = relation
                self._columns.setdefault(table, {})[identity] = relation.column(column)
        for note in self._notes:
            note.values = {
                identity: values
                for identity, values in note.values.items()
                if identity in self._columns.get(note.table, ())
            }

    def _moment(self):
        """The number of a new commit. The clock would not do in a cluster."""
        self._node.must("UPDATE vault.past SET word = word WHERE id = 2 AND word = '1'")
        return self._node.must("SELECT max(row_start_commit) FROM vault.past")[0][0]

    def _switch(self, table, verb):
        sql = f"ALTER TABLE {self._tables[table].sql} {verb} SYSTEM VERSIONING"
        answer = self._node.run(sql, OWNER)
        self._round.log(sql, answer.code)
        if answer.code not in (None, "0A000"):
            raise Difference(f"{sql}\n  fails: {answer}")
        if not answer.code:
            self._versioned ^= {table}
            self._notes = [note for note in self._notes if note.table != table]

    def after(self, sql, is_in_transaction):
        """Follows a statement that has succeeded. Outside of a transaction it may switch versioning, or note a moment."""
        if not self._is_active:
            return
        self._follow_schema()
        if sql.startswith("ALTER TYPE"):
            for note in self._notes:
                note.values = {
                    i: v
                    for i, v in note.values.items()
                    if not self._columns[note.table][i].type.startswith(("colour", "pair"))
                }
        if is_in_transaction:
            return
        for table, relation in sorted(self._tables.items(), key=lambda item: item[1].sql):
            if table in self._versioned:
                if self._draw.chance(0.01):
                    self._switch(table, "DROP")
            elif any(kind == "p" for _, kind, _ in relation.constraints) and self._draw.chance(0.25):
                self._switch(table, "ADD")
        if self._versioned and self._draw.chance(0.25):
            moment = self._moment()
            self._round.history.append(f"-- moment {moment}")
            for table in self._versioned & self._tables.keys():
                columns = self._columns[table]
                rows = self._node.must(self._tables[table].select(columns.values()))
                self._notes.append(
                    Note(table, moment, {identity: [row[at] for row in rows] for at, identity in enumerate(columns)})
                )

    def _noted(self):
        """For each note its query and its rows."""
        for note in self._notes:
            if note.values:
                select = self._tables[note.table].select(
                    [self._columns[note.table][identity] for identity in note.values]
                )
                yield f"{select} FOR SYSTEM_TIME AS OF {note.moment}", list(zip(*note.values.values()))

    def _relations(self):
        return sorted(
            (self._tables[table] for table in self._versioned & self._tables.keys()), key=lambda table: table.sql
        )

    def is_versioned(self, table):
        return any(table.sql == versioned.sql for versioned in self._relations())

    def reads(self):
        """What a copy of the database must answer in the same way."""
        versions = [
            table.select().replace("SELECT", f"SELECT {SIX},", 1) + " FOR SYSTEM_TIME ALL"
            for table in self._relations()
        ]
        return versions + [sql for sql, _ in self._noted()]

    def check(self):
        self._attack()
        if not self._is_active:
            return
        self._follow_schema()
        node, moment = self._node, self._moment()
        for sql, rows in self._noted():
            same(sql, Counter(node.must(sql)), Counter(rows))
        for table in self._relations():
            for role, columns in [(SUPERUSER, table.columns), (GUEST, self._draw.columns(table))]:
                sql = f"{table.select(columns)} FOR SYSTEM_TIME AS OF {moment}"
                same(sql, node.run(sql, role).outcome(), node.run(table.select(columns), role).outcome())
            sql = f"{table.select()} FOR SYSTEM_TIME ALL WHERE row_end = 'infinity'"
            same(sql, Counter(node.must(sql)), Counter(node.must(table.select())))
            for note in [note for note in self._notes if self._tables.get(note.table) is table][:1]:
                sql = f"SELECT * FROM diff({table.sql}, {note.moment}, {moment})"
                node.must(sql)
                keep_secret(sql, node.run(sql, GUEST))
        if self._relations():
            self._same_queries(moment)

    def _same_queries(self, moment):
        """The indexes of the history answer as those of the table do."""
        node = self._node
        makers = [make for make in queries.QUERIES if make is not queries.locked]
        statements = [query.sql for make in makers if (query := attempt(self._draw, make))]
        expected = [node.run(sql) for sql in statements]
        node.must(f"SET system_time = '{moment}'")
        found = [node.run(sql) for sql in statements]
        node.must("RESET system_time")
        for sql, past, present in zip(statements, found, expected):
            # The setting does not reach a table through the rights of a view's owner.
            if past.code != "42501":
                same(
                    f"SET system_time = '{moment}'; {sql}",
                    past.code and not present.code and str(past) or past.outcome(),
                    present.outcome(),
                )

    def _attack(self):
        [(first, last)] = self._node.must(
            "SELECT min(row_start_commit), max(row_start_commit) FROM vault.past FOR SYSTEM_TIME ALL"
        )
        for sql in self._draw.choice(ATTACKS).format(first=first, last=last).split("; "):
            self._round.log(sql, "the guest's connection")
            keep_secret(sql, self._round.node.guest.run(sql))


def same(sql, found, expected):
    if found != expected:
        raise Difference(f"{sql}\n  expected: {expected}\n  found: {found}")


def same_in_the_past(round_):
    round_.past.check()


def add_period(round_, table):
    """Returns whether the table has got one. Its primary key then holds for each day."""
    start = f"ALTER TABLE {table.sql}"
    steps = [
        f"{start} ADD since date DEFAULT '2027-01-01', ADD until date DEFAULT '2028-01-01'",
        f'{start} ADD PERIOD FOR "when" (since, until)',
    ]
    for name, kind, columns in table.constraints:
        if kind == "p":
            key = ", ".join(map(quote, columns))
            steps.append(
                f'{start} DROP CONSTRAINT {quote(name)} CASCADE, ADD PRIMARY KEY ({key}, "when" WITHOUT OVERLAPS)'
            )
    # The key of a system-versioned table cannot change.
    if round_.past.is_versioned(table):
        steps = [f"{start} DROP SYSTEM VERSIONING", *steps, f"{start} ADD SYSTEM VERSIONING"]
    for sql in steps:
        answer = round_.node.connection.run(sql, OWNER)
        round_.log(sql, answer.code)
        # A partition takes no columns of its own.
        if answer.code and answer.code not in ("0A000", "42809"):
            raise Difference(f"{sql}\n  fails: {answer}")
        if answer.code:
            return False
    return True


def same_in_portions(round_):
    """A write to a portion does to a day inside of it what the plain write does, and nothing to the other days."""
    node, draw = round_.node.connection, round_.draw
    try:
        table = draw.table()
    except NothingFits:
        return
    # Triggers and referential actions would also change the remainders.
    # By name, because an async trigger cannot be disabled.
    for relation, name in round_.schema.triggers:
        if relation is table:
            node.run(f"ALTER TABLE {table.sql} DISABLE TRIGGER {quote(name)}")
    for name, kind, _ in table.constraints:
        if kind in "uf":
            node.run(f"ALTER TABLE {table.sql} DROP CONSTRAINT {quote(name)} CASCADE")
    if not add_period(round_, table):
        return

    def days():
        return [
            Counter(node.must(f"{table.select()} WHERE since <= '2027-{month:02}-01' AND until > '2027-{month:02}-01'"))
            for month in range(1, 7)
        ]

    for verb in ("UPDATE", "DELETE FROM", "UPDATE"):
        try:
            column, where = draw.column(table, written=True), draw.condition(table)
        except NothingFits:
            return
        first, last = sorted(draw.sample(range(1, 7), 2))
        portion = f"""FOR PORTION OF "when" FROM '2027-{first:02}-01' TO '2027-{last:02}-01'"""
        rest = f"SET {column.sql} = {draw.value(column)} " * (verb == "UPDATE") + f"WHERE {where}"
        before = days()
        node.must("BEGIN")
        plain = node.run(f"{verb} {table.sql} {rest}")
        inside = None if plain.code else days()
        node.end("ROLLBACK")
        sql = f"{verb} {table.sql} {portion} {rest}"
        answer = node.run(sql)
        round_.log(sql, answer.code)
        # A unique index does not allow for the remainders.
        if answer.code and not plain.code and answer.code not in ("23505", "0A000"):
            raise Difference(f"{sql}\n  fails: {answer}")
        if answer.code or inside:
            same(
                sql,
                days(),
                [inside[at] if not answer.code and first <= at + 1 < last else before[at] for at in range(6)],
            )
    if problems := node.must(f"CHECK COLLECTION {table.sql}"):
        raise Difference(f"CHECK COLLECTION {table.sql} finds {problems}")
