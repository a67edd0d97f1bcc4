"""Random schemas. Each is a list of statements, some of which PostgreSQL refuses."""

import pathlib
import re
import subprocess
import sys

from .expressions import COLUMNS, LITERALS, choose, default, expression

HERE = pathlib.Path(__file__).parent
ALL_COLUMNS = [(family, name, of) for family, columns in COLUMNS.items() for name, of in columns.items()]
TABLE = ", ".join(f"{name} {of}" for _, name, of in ALL_COLUMNS)
SCALARS = ["number", "number", "string", "string", "moment", "truth"]


def fixed():
    """The statements of `objects.sql`. Each ends with a semicolon at the end of a line."""
    text = re.sub(r"(?m)^--.*\n", "", (HERE / "objects.sql").read_text())
    return [statement.strip() for statement in re.split(r";\n", text) if statement.strip()]


def rows(draw):
    """Rows for the table `sample`, which the views read."""
    for _ in range(6):
        values = [draw.choice([*LITERALS[family][:4], "NULL"]) for family, _, _ in ALL_COLUMNS]
        yield f"INSERT INTO sample VALUES ({', '.join(values)})"


def of_table(draw, table):
    """A table with defaults, checks, generated columns, indexes, policies and triggers."""
    some = lambda family, depth=2: expression(draw, family, depth)
    yield f"CREATE TABLE {table} ({TABLE})"
    for family, name, _ in ALL_COLUMNS:
        yield f"ALTER TABLE {table} ALTER {name} SET DEFAULT {default(draw, family)}"
    for n in range(12):
        yield choose(draw, f"ALTER TABLE {table} ADD «¦CONSTRAINT c{n}» CHECK ({some('truth', 3)}) «¦¦NOT VALID»")
    for n in range(5):
        family, _, of = draw.choice(ALL_COLUMNS)
        yield f"ALTER TABLE {table} ADD g{n} {of} GENERATED ALWAYS AS ({some(family)}) STORED"
    for _ in range(10):
        keys = [f"({some(draw.choice(SCALARS), 1)}) «¦¦DESC¦NULLS FIRST¦DESC NULLS LAST»" for _ in range(2)]
        more = f"«¦¦INCLUDE (u)» «¦¦WITH (fillfactor = 70)» «¦WHERE {some('truth')}»"
        yield choose(draw, f"CREATE «¦UNIQUE» INDEX ON {table} ({', '.join(keys[: draw.randint(1, 2)])}) {more}")
    for n in range(3):
        read = f"EXISTS (SELECT 1 FROM «sample¦sample s¦{table}» WHERE {some('truth', 1)})"
        yield choose(
            draw,
            f"CREATE POLICY p{n} ON {table} «¦AS RESTRICTIVE» «¦FOR UPDATE» «¦TO definitions_reader» "
            f"USING («{some('truth')}¦{read}¦i4 IN (SELECT i2 FROM sample)») «¦WITH CHECK ({some('truth')})»",
        )
    for n in range(3):
        names = "|".join(re.escape(name) for _, name, _ in ALL_COLUMNS)
        qualify = lambda found: found[0] if found[0][0] in "'$" else f"{draw.choice(['OLD', 'new'])}.{found[0]}"
        condition = re.sub(rf"'[^']*'|(?<![\w.])({names})(?![\w(])", qualify, some("truth"))
        yield choose(
            draw,
            f"CREATE TRIGGER t{n} «BEFORE¦AFTER» UPDATE «¦OF t, i4» ON {table} FOR EACH ROW "
            f"WHEN («{condition}¦{condition}¦OLD.* IS DISTINCT FROM NEW.*») EXECUTE FUNCTION app.touch(«¦'a', 1»)",
        )


def others(draw, n):
    """A domain, a sequence, a partitioned table, a function and a view."""
    family = draw.choice(SCALARS)
    name, of = draw.choice(list(COLUMNS[family].items()))
    check = choose(draw, f"VALUE «<>¦>» {expression(draw, family, 1, False)} «¦OR VALUE IS NULL»")
    yield choose(draw, f"CREATE DOMAIN «¦app.»d{n} {of} DEFAULT {default(draw, family)} «¦NOT NULL» CHECK ({check})")
    yield choose(
        draw, f"CREATE SEQUENCE s{n} «¦AS int¦AS smallint» «¦INCREMENT -2¦START 5 MAXVALUE 90» «¦CACHE 3¦CYCLE»"
    )
    key, [low, high] = f"«{name}¦({expression(draw, family, 1)})»", draw.sample(LITERALS[family], 2)
    strategy, bound = draw.choice(
        [("LIST", f"IN ({low}, «{high}¦NULL»)"), ("RANGE", f"FROM («{low}¦MINVALUE») TO («{high}¦MAXVALUE»)")]
    )
    yield choose(draw, f"CREATE TABLE parted{n} ({TABLE}) PARTITION BY {strategy} ({key})")
    yield choose(draw, f"CREATE TABLE part{n} PARTITION OF parted{n} «FOR VALUES {bound}¦FOR VALUES {bound}¦DEFAULT»")
    body = expression(draw, family, 1, False)
    yield choose(
        draw,
        f"CREATE FUNCTION «¦app.»f{n}(a {of}, b {of} DEFAULT {default(draw, family)}) RETURNS {of} LANGUAGE sql "
        f"«¦IMMUTABLE¦STABLE STRICT¦SECURITY DEFINER SET search_path = app, public» «RETURN coalesce(a, $2, {body})¦"
        f"BEGIN ATOMIC SELECT {name} FROM sample WHERE {name} <> a; END¦AS 'SELECT b'»",
    )
    for m in range(6):
        items = ", ".join(f"{expression(draw, draw.choice([*SCALARS, 'any']))} AS x{k}" for k in range(2))
        yield f"CREATE VIEW e{n}_{m} AS SELECT {items} FROM sample WHERE {expression(draw, 'truth')}"


def queries(seed, count):
    """The tables of `pgdiff.py`, and a view for each of its queries."""
    command = [sys.executable, "-m", "queries.pgdiff", "--print", "--seed", str(seed), "--queries", str(count)]
    lines = subprocess.run(command, cwd=HERE.parent, check=True, capture_output=True, text=True).stdout.splitlines()
    yield from lines[:-count]
    yield from (f"CREATE VIEW q{n} AS {query}" for n, query in enumerate(lines[-count:]))


def schema(draw, seed, size):
    """The fixed objects, followed by random ones in proportion to `size`."""
    yield from fixed()
    yield f"CREATE TABLE sample ({TABLE})"
    yield from rows(draw)
    for n in range(size):
        yield from of_table(draw, draw.choice([f"t{n}", f"app.t{n}", f'"T {n}"']))
        for m in range(4):
            yield from others(draw, 4 * n + m)
    yield from queries(seed, 12 * size)
