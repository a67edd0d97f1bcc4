"""Which steps need consent: a step that is graded as harmless keeps every value, and some common ones are graded so."""

from .database import Database, expect

SERIES = "(time timestamptz NOT NULL PRIMARY KEY, other timestamptz) WITH (engine = 'timeseries', time_column = {})"
# Options of a time series before and after, and the rows that go of one for each of the last 3,640 days. None is harmless.
RETENTIONS = [
    ("retention = '10 years'", "retention = '3600 days'", 41),
    ("retention = '10 years'", "retention = '3653 days'", None),
    ("retention = '30 days', period = '1000 years'", "retention = '30 days'", 3611),
    ("retention = '20 years'", "retention = '20 years', period = '1 day'", None),
    ("retention = '20 years'", "fillfactor = 50", None),
]
TIMED = """FUNCTION {0}_end(t timestamptz) RETURNS timestamptz IMMUTABLE LANGUAGE sql RETURN %s;
    CREATE TABLE {0} (k int PRIMARY KEY, made timestamptz, expires_at timestamptz GENERATED ALWAYS AS ({0}_end(made)) STORED)
    WITH (engine = 'kv')"""
# A relation's definition before and after, and whether the change needs consent.
CHANGES = [
    ("TOPIC {} WITH (retention = '1 year')", "TOPIC {} WITH (retention = '360 days')", True),
    ("TOPIC {} WITH (retention = '1 day', retention_bytes = 9)", "TOPIC {} WITH (retention_bytes = 10)", False),
    ("TOPIC {}", "TOPIC {} WITH (retention_bytes = 10)", True),
    (
        "TABLE {} (k int PRIMARY KEY) WITH SYSTEM VERSIONING WITH (history_retention = '1 year')",
        "TABLE {} (k int PRIMARY KEY) WITH SYSTEM VERSIONING WITH (history_retention = '361 days')",
        True,
    ),
    (
        "TABLE {} (k int PRIMARY KEY)",
        "TABLE {} (k int PRIMARY KEY) WITH (sync = true, sync_retention = '1 day')",
        False,
    ),
    (
        "TABLE {} (k int PRIMARY KEY) WITH (engine = 'kv')",
        "TABLE {} (k int PRIMARY KEY) WITH (engine = 'kv', durability = 'interval')",
        True,
    ),
    ("TABLE {} (k int) PARTITION BY LIST (k)", "TABLE {} (k int) PARTITION BY LIST (k) WITH (audit = true)", False),
    ("TABLE {} (at timestamptz)", "TABLE {} (at timestamptz REFERENCES expiring ON DELETE CASCADE)", True),
    ("TABLE {} (at timestamptz)", "TABLE {} (at timestamptz REFERENCES expiring)", False),
    (
        "TABLE {} (k int PRIMARY KEY) WITH (engine = 'document')",
        "TABLE {} (k int PRIMARY KEY, field text) WITH (engine = 'document')",
        True,
    ),
    (TIMED % "NULL::timestamptz", TIMED % "t", True),
]
# Values that a careless conversion to text would change.
VALUES = {
    "bpchar": "a  ",
    "char(3)": "a",
    "padded": "a  ",
    "varchar(9)": "a  ",
    "bpchar[]": '{"a  "}',
    "numeric": "1.50",
    "real": "0.1",
    "float8": "-0",
    "inet": "10.0.0.1",
    "bool": "t",
    "json": '{"a": 1,  "a": 2}',
    "interval": "1 mon -1 day",
    "timestamptz(3)": "2000-01-01 00:00:00.001+00",
    "bytea": r"\x00",
}


def losses(plan):
    return {step["loss"].removeprefix("public."): step["lost_rows"] for step in plan if step["loss"]}


def check_retention(node):
    def tables(side):
        options = [f"'time', {case[side]}" for case in RETENTIONS]
        return "".join(f"CREATE TABLE t{at} {SERIES.format(own)};" for at, own in enumerate(options))

    with Database(node) as database:
        database.must(tables(0))
        for at in (0, 2):
            database.must(f"INSERT INTO t{at} SELECT now() - g * interval '24 h' FROM generate_series(1, 3640) g")
        found = losses(database.schema("plan", tables(1)))
        expect(set(found), {f"t{at}" for at, case in enumerate(RETENTIONS) if case[2]}, "retentions that lose rows")
        expect(found, {name: RETENTIONS[int(name[1:])][2] for name in found}, "the rows that they lose")


def check_definitions(node):
    def schema(side):
        expiring = "CREATE TABLE expiring " + SERIES.format("'time', retention = '1 day'") + ";"
        return expiring + "".join(f"CREATE {case[side].format(f't{at}')};" for at, case in enumerate(CHANGES))

    with Database(node) as database:
        database.must(schema(0))
        found = {name.split(".")[0] for name in losses(database.schema("plan", schema(1)))}
        expect(found, {f"t{at}" for at, case in enumerate(CHANGES) if case[2]}, "changes that lose data")
        database.schema("apply", schema(1), "--allow-loss")
        expect("expiring" in losses(database.schema("plan", schema(0))), True, "a foreign key has kept expired rows")


def check_partitions(node):
    """Retention cascades into a partition by its own foreign key, or by that of its partitioned table."""
    cascade = "REFERENCES expiring ON DELETE CASCADE"
    tables = f"""CREATE TABLE expiring {SERIES.format("'time', retention = '1 day'")};
        CREATE TABLE mixed (at timestamptz PRIMARY KEY) PARTITION BY RANGE (at);
        CREATE TABLE brief PARTITION OF mixed FOR VALUES FROM (MINVALUE) TO ('2020-01-01');
        CREATE TABLE lasting PARTITION OF mixed FOR VALUES FROM ('2020-01-01') TO (MAXVALUE);
        ALTER TABLE brief ADD FOREIGN KEY (at) {cascade};
        CREATE TABLE whole (at timestamptz PRIMARY KEY {cascade}) PARTITION BY RANGE (at);
        CREATE TABLE part PARTITION OF whole FOR VALUES FROM (MINVALUE) TO ('2020-01-01');"""

    def notes(action):
        note = "CREATE TABLE to_{0} (at timestamptz REFERENCES {0} {1});"
        return "".join(note.format(to, action) for to in ("mixed", "lasting", "part"))

    with Database(node) as database:
        database.must(tables + notes(""))
        found = set(losses(database.schema("plan", tables + notes("ON DELETE CASCADE"))))
        expect(found & {"to_mixed", "to_lasting", "to_part"}, {"to_mixed", "to_part"}, "keys that pass retention on")


def check_conversions(node):
    domain, columns = "CREATE DOMAIN padded AS bpchar;", [f"c{at}" for at in range(len(VALUES))]
    with Database(node) as database:
        database.must(f"{domain} CREATE TABLE t ({', '.join(map(' '.join, zip(columns, VALUES)))})")
        database.must("INSERT INTO t VALUES ('{}')".format("', '".join(VALUES.values())))
        [before] = database.must("TABLE t")
        targets = [f"{column} text{'[]' * of.endswith(']')}" for column, of in zip(columns, VALUES)]
        lost = losses(database.schema("apply", f"{domain} CREATE TABLE t ({', '.join(targets)})", "--allow-loss"))
        [after] = database.must(f"SELECT {', '.join(map('::'.join, zip(columns, VALUES)))} FROM t")
        changed = {f"t.{column}" for column, old, new in zip(columns, before, after) if old != new}
        expect({name for name, count in lost.items() if count}, changed, "the columns whose values have changed")
        expect(set(lost) - changed, {"t.c1"}, "other columns that need consent")


def check(node, _):
    check_retention(node)
    check_definitions(node)
    check_partitions(node)
    check_conversions(node)
