"""Checks that definitions keep their meaning through `pg_dump`. Run it from `oracles/`.

    python -m definitions.meaning --ref DSN --dut DSN [--seed 1] [--rounds 1] [--size 6]

Both servers get the same random views, policies, defaults, generated columns and constraints. NodeDB's database is dumped
with `pg_dump`, and that file is loaded into a new database on each server. It must load without an error, and each copy must
answer as the original on its server does. The answers are the rows of a view, the rows that a policy shows, the values of a
new row, and the rows that a constraint accepts. The exit status is 1 if anything differs.
"""

import argparse
import random
import sys
from collections.abc import Iterator

import psycopg

from . import schemas
from .__main__ import READER, Database, Run
from .expressions import choose, expression

# Forms whose meaning depends on a cast or on parentheses that a printer might drop.
DELICATE = {
    "truth": """{number} «= ANY¦<> ALL» ((SELECT «{numbers}¦array_agg(i4) FROM sample»)::«int¦bigint»[]);
        {string} «= ANY¦<> ALL¦LIKE ANY¦NOT ILIKE ALL» ((SELECT {strings})::«text¦varchar»[]);
        {number} = ANY (ARRAY(SELECT i2 FROM sample)); {numbers} = ANY (SELECT ia FROM sample);
        {number} «¦NOT» IN («¦1,» (SELECT «max¦min»(i4) FROM sample)); {number} «IN¦NOT IN¦> ALL» (SELECT {number});
        (i4, t) «=¦<>» (SELECT i4, t FROM sample ORDER BY id LIMIT 1); (i4, t) «IN¦NOT IN» (SELECT i2, v FROM sample);
        ({truth}) «=¦<>¦IS DISTINCT FROM» ({truth}); (NOT ({truth})) IS «NULL¦TRUE»; (ROW(i4, t)) IS «¦NOT» NULL;
        «p¦(i4, t)¦ROW(NULL::int)» IS «¦NOT» DISTINCT FROM NULL; ({truth}) BETWEEN ({truth}) AND ({truth});
        «¦NOT» EXISTS (SELECT FROM sample s WHERE s.i4 > {number}); ({string})::char(2) = ({string})::varchar(2)""",
    "number": """(SELECT {number}); (-2) ^ 2; - (2 ^ {number}); (-2147483648)::«int¦bigint¦numeric»; - (- {number});
        (SELECT {numbers})[1]; (ARRAY[{number}, 1])[1]; 7::«numeric¦float8¦smallint¦real» / 2; ({truth})::int;
        ({number})::numeric(4,1)::numeric; ({number})::real::float8; '«NaN¦Infinity¦-0¦0.1»'::«real¦float8¦numeric»;
        (SELECT count(*) FILTER (WHERE {truth}) FROM sample); (@ {number}); 10 / (5 / 2); 1e3 / 7""",
    "string": r"""(SELECT {string}); ({string})::«varchar(1)¦char¦"char"¦name»::text; ({truth})::text;
        ({any})::text; 'abcdef'::varchar(3); E'a\nb  \n c'; (SELECT string_agg(t, ',' ORDER BY id DESC) FROM sample)""",
    "numbers": "(SELECT {numbers}); ARRAY(SELECT i4 FROM sample ORDER BY id); ({numbers})[«:1¦2:»]; '[0:1]={{1,2}}'::int[]",
    "strings": "(SELECT {strings}); ({strings})::varchar(1)[]",
    "span": "interval '-1 day +2 hours'; ({span})::interval «day¦minute¦second(0)»; - ({span})",
}
COLUMNS = f"id int, {schemas.TABLE}"
NAMES = ", ".join(["id", *(name for _, name, _ in schemas.ALL_COLUMNS)])
ROWS = 6


def case(draw: random.Random, n: int) -> Iterator[tuple[list[str], list[str]]]:
    """One object of each kind: the statements that make it, and the questions whose answers depend on it."""

    def some(family: str, has_columns: bool = True) -> str:
        return expression(draw, family, draw.randint(1, 3), has_columns, DELICATE)

    for name in (f"v{n}", f"w{n}", f"x{n}"):
        value = some(draw.choice([*schemas.SCALARS, "truth", "any"]))
        yield [f"CREATE VIEW {name} AS SELECT id, {value} AS x FROM sample"], [f"SELECT v::text FROM {name} v"]
    policy = [
        f"CREATE TABLE p{n} AS TABLE sample",
        f"GRANT SELECT ON p{n} TO {READER}; ALTER TABLE p{n} ENABLE ROW LEVEL SECURITY",
        f"CREATE POLICY everyone ON p{n} USING (true)",
        f"CREATE POLICY few ON p{n} AS RESTRICTIVE USING ({some('truth')})",
    ]
    yield policy, [f"SET LOCAL ROLE {READER}; SELECT id FROM p{n}"]
    family, _, of = draw.choice(schemas.ALL_COLUMNS)
    default = f"CREATE TABLE d{n} (x {of} DEFAULT ({some(family, has_columns=False)}))"
    yield [default], [f"INSERT INTO d{n} DEFAULT VALUES RETURNING x::text"]
    for name, rule in [
        (f"c{n}", f"CHECK ({some('truth')})"),
        (f"g{n}", f"x {of} GENERATED ALWAYS AS ({some(family)}) STORED"),
    ]:
        insert = f"INSERT INTO {name} AS own ({NAMES}) SELECT * FROM sample WHERE id"
        questions = [f"{insert} = {id} RETURNING own::text" for id in range(ROWS)]
        yield [f"CREATE TABLE {name} ({COLUMNS}, {rule})"], questions
    domain = choose(draw, f"CREATE DOMAIN o{n} AS int CHECK (VALUE «<¦<>¦>=» {some('number', has_columns=False)})")
    yield [domain], [f"SELECT ({value})::o{n}::text" for value in (-1, 0, 2, 100)]


def answer(connection: psycopg.Connection, question: str) -> list[str] | str:
    """The sorted rows of the last statement, or the class of its error. Its writes are undone."""
    try:
        with connection.transaction(force_rollback=True):
            cursor = connection.execute(question)
            while cursor.nextset():
                pass
            return sorted(map(repr, cursor.fetchall()))
    except psycopg.Error as error:
        return f"error of class {(error.sqlstate or '')[:2]}"


def answers(database: Database, questions: dict[str, str]) -> dict[str, list[str] | str]:
    with database.connect() as connection:
        connection.execute("SET TimeZone = UTC")
        return {f"{question}\n  after {made}": answer(connection, question) for question, made in questions.items()}


def check(run: Run, seed: int) -> None:
    draw, options = random.Random(seed), run.arguments
    originals = [Database(server, "meaning") for server in (options.ref, options.dut)]
    fixed = schemas.fixed()
    start = fixed[: next(at for at, own in enumerate(fixed) if own.startswith("CREATE TABLE"))]
    rows = [
        row.replace("VALUES (", f"VALUES ({id}, ", 1) for id, row in zip(range(ROWS), schemas.rows(draw), strict=True)
    ]
    grants = f"GRANT SELECT ON sample TO {READER}; GRANT USAGE ON SCHEMA app TO {READER}"
    run.create(*originals, [*start, f"CREATE TABLE sample ({COLUMNS})", *rows, grants])
    questions = {}
    for statements, own in (found for n in range(options.size) for found in case(draw, n)):
        before = run.count["statements"]
        run.create(*originals, ["; ".join(statements)])
        if run.count["statements"] > before:
            questions |= dict.fromkeys(own, statements[-1])
    dump = originals[1].dump("--no-owner")
    for server, original in zip(("PostgreSQL", "NodeDB"), originals, strict=True):
        copy = Database(original.server, "meaning_copy")
        for error in copy.load(dump):
            run.report(f"seed {seed}: {server} does not load the dump", error, "")
        run.compare(f"seed {seed}: the copy in {server}", answers(original, questions), answers(copy, questions))
        copy.drop()
        original.drop()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ref", required=True)
    parser.add_argument("--dut", required=True)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--size", type=int, default=6, help="the objects of each kind in a round")
    parser.add_argument("--show", type=int, default=30)
    parser.add_argument("--refused", action="store_true", help="print the statements that only NodeDB refuses")
    options = parser.parse_args()
    run = Run(options)
    for seed in range(options.seed, options.seed + options.rounds):
        check(run, seed)
    print(", ".join(f"{count} {what}" for what, count in run.count.items()))
    return int(run.count["different"] > 0 or run.count["compared"] == 0)


if __name__ == "__main__":
    sys.exit(main())
