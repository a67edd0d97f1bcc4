"""Calls every function, aggregate and operator of chapter 9 of PostgreSQL's manual on both servers.

    python -m functions.signatures --ref DSN --dut DSN [--only REGEX] [--share 0.2] [--calls 12] [--seed 1] [--show 2]

The names and examples are read from the installed manual (Debian's postgresql-doc-15), and the overloads from the catalog
of PostgreSQL. The functions of the supported extensions and the helpers of information_schema are added. Each overload
is called with ordinary values, edge cases and NULL: as typed constants, as untyped literals and as columns. The rows and
their types, or the SQLSTATEs, must agree. What is left out on purpose must fail with 0A000.

signature_differences.txt lists the overloads and examples that are known to differ, with the reason. Exit status 1 when
any other differs. Both roles must be superusers. Needs psycopg.
"""

import argparse
import collections
import dataclasses
import html
import math
import pathlib
import random
import re
import sys

import psycopg
from psycopg import pq

from . import signature_samples as samples

OVERLOADS = """
SELECT p.oid::regproc::text ~ '^information_schema', proname::text, prokind::text, coalesce(aggkind, ' ')::text,
    proargtypes::regtype[]::text[], provariadic::regtype::text, pronargdefaults, proretset,
    prorettype = 'record'::regtype AND proargmodes IS NULL
FROM pg_proc p LEFT JOIN pg_aggregate ON aggfnoid = p.oid
WHERE prorettype NOT IN ('trigger'::regtype, 'internal'::regtype) AND (proname = ANY (%s) OR proname LIKE '\\_pg\\_%%'
    OR p.oid IN (SELECT objid FROM pg_depend WHERE deptype = 'e' AND refobjid > 16383) AND proname !~ '^(gin|gtrgm)_|_op$')
UNION ALL
SELECT false, oprname::text, 'o', ' ', array_remove(ARRAY[oprleft, oprright], 0::oid)::regtype[]::text[], '-', 0, false, false
FROM pg_operator WHERE oprname = ANY (%s)
ORDER BY 2, 5
"""
MANUAL = "/usr/share/doc/postgresql-doc-15/html"
KEYWORDS = (
    "extract|position|overlay|substring|.*normalize.*|(current|session)_.*|bit|char|interval|numeric|time|timestamp|varchar|"
    "RI_.*"
)
FLOATS = {700: 1e-6, 701: 1e-14}
# The OIDs of users' types differ between servers.
FIRST_USER_OID = 16384
# After so many differences, the other calls of an overload are skipped.
PROBLEMS_MAX = 5
Answer = collections.namedtuple("Answer", "state types rows message", defaults=(None, None, ""))


def plain(markup):
    return " ".join(html.unescape(re.sub("<[^>]*>", "", markup)).replace("\u200b", "").split())


def read_manual(folder):
    """The names of functions, the symbols of operators, and the example expressions of chapter 9."""
    names, symbols, examples = set(), {"=", "<>", "<", "<=", ">", ">=", "~~", "~~*", "!~~", "!~~*"}, []
    pages = sorted(pathlib.Path(folder).glob("functions-*.html"))
    if not pages:
        raise SystemExit(f"no manual in {folder}: install postgresql-doc-15")
    for page in pages:
        text = page.read_text()
        names |= {plain(name).lower().removesuffix("()") for name in re.findall('"function">(.*?)</code>', text)}
        for paragraph in re.findall(r"<p\b.*?</p>", text, re.S):
            literals = [plain(literal) for literal in re.findall('"literal">(.*?)</code>', paragraph, re.S)]
            if "func_signature" in paragraph:
                symbols |= {literal for literal in literals if re.fullmatch(r"[-+*/<>=~!@#%^&|?]+", literal)}
            elif re.match(r'<p>\s*<code class="literal">[^→]*</code>\s*→', paragraph):
                examples.append(literals[0])
    return sorted(names), sorted(symbols), examples


class Session:
    """A connection to a new database that has the sample objects."""

    def __init__(self, address):
        self.admin, name = psycopg.connect(address, autocommit=True), samples.NAME
        self.drop()
        self.admin.execute(f"CREATE ROLE {name} SUPERUSER LOGIN; CREATE ROLE {name}_user")
        self.admin.execute(f"CREATE DATABASE {name} OWNER {name}")
        self.connection = psycopg.connect(address, dbname=name, user=name, autocommit=True)
        self.connection.execute(samples.SCHEMA)
        self.connection.execute("SET statement_timeout = '20s'; SET TimeZone = UTC; SET client_min_messages = error")
        self.statements = 0

    def drop(self):
        self.admin.execute(f"DROP DATABASE IF EXISTS {samples.NAME} WITH (FORCE)")
        self.admin.execute(f"DROP ROLE IF EXISTS {samples.NAME}, {samples.NAME}_user")

    def ask(self, statement):
        self.statements += 1
        result = self.connection.pgconn.exec_(statement.encode())
        if result.status == pq.ExecStatus.FATAL_ERROR:
            fields = (pq.DiagnosticField.SQLSTATE, pq.DiagnosticField.MESSAGE_PRIMARY)
            state, message = ((result.error_field(field) or b"lost").decode() for field in fields)
            return Answer(state, message=message)
        columns = range(result.nfields)
        rows = [[result.get_value(row, column) for column in columns] for row in range(result.ntuples)]
        return Answer(None, [min(result.ftype(column), FIRST_USER_OID) for column in columns], rows)


def same_value(expected, got, type_oid):
    if expected != got and type_oid in FLOATS and None not in (expected, got):
        return math.isclose(float(expected), float(got), rel_tol=FLOATS[type_oid])
    return expected == got


def difference(expected, got, is_unstable):
    """`state`, `value` or `type`; None if the answers agree."""
    if expected.state or got.state:
        return "state" if expected.state != got.state else None
    if is_unstable:
        first = [[value is None for value in answer.rows[0]] if answer.rows else None for answer in (expected, got)]
        is_same = first[0] == first[1]
    else:
        is_same = len(expected.rows) == len(got.rows) and all(
            len(one) == len(other) and all(map(same_value, one, other, expected.types))
            for one, other in zip(expected.rows, got.rows, strict=True)
        )
    return "value" if not is_same else "type" if expected.types != got.types else None


def literal(sample, type_name=None):
    if sample is not None and sample.startswith("=") and sample[1] in "'(BR":
        return sample[1:] + ("::oid" if type_name == "oid" else "")
    if type_name == "cstring":
        type_name = None
    text = "NULL" if sample is None else "'" + sample.replace("'", "''") + "'"
    return f"{text}::{'bpchar' if type_name == 'character' else type_name}" if type_name else text


@dataclasses.dataclass
class Overload:
    is_helper: bool
    name: str
    kind: str
    aggregate_kind: str
    declared: list
    variadic: str
    defaults: int
    returns_set: bool
    returns_record: bool
    result: str = ""

    def __str__(self):
        return f"{self.name}({', '.join(self.declared)})"

    def matches(self, pattern):
        return pattern.fullmatch(self.name) or pattern.fullmatch(str(self))

    def is_left_out(self):
        return self.matches(samples.LEFT_OUT) or any(map(samples.LEFT_OUT_TYPES.fullmatch, self.declared))

    def type_lists(self):
        """The lists of argument types: for each polymorphic type, and with and without the optional arguments."""
        declared = self.declared if self.variadic == "-" else [*self.declared[:-1], self.variadic, self.variadic]
        if self.aggregate_kind == "h":
            declared = declared[:2]
        if re.fullmatch(r"\*[<=>]+", self.name):
            # PostgreSQL would compare two row constructors field by field.
            declared = ["pair", "pair"]
        found = []
        for family in samples.POLYMORPHIC:
            family = {"": family["element"], "nonarray": family["element"], "enum": "mood", **family}
            if "populate" in self.name:
                family["element"] = "pair"
            polymorphic = [re.fullmatch('"?any(?:compatible)?(\\w*)"?', name) for name in declared]
            types = [family.get(any_[1]) if any_ else name for name, any_ in zip(declared, polymorphic, strict=True)]
            for count in {len(types), len(types) - self.defaults}:
                if None not in types and types[:count] not in found:
                    found.append(types[:count])
        return found

    def samples_at(self, types, at):
        if types[at] == "cstring" and self.result in samples.SAMPLES:
            return [
                value.removeprefix("=B").strip("'")
                for value in samples.SAMPLES[self.result]
                if not re.search("::|SELECT", value)
            ] + ["x"]
        for names, type_name, position, values in samples.ARGUMENTS:
            is_type = type_name == types[at] or re.fullmatch(type_name.replace("[]", r"\[\]"), types[at])
            if re.fullmatch(names, self.name) and is_type and position in (None, at, at - len(types)):
                return values
        return samples.SAMPLES.get(types[at], [None])

    def tuples(self, types, rng, count):
        """Each sample in each place beside ordinary values, NULL in each place, and random combinations."""
        pools = [self.samples_at(types, at) for at in range(len(types))]
        found = [tuple(pool[0] for pool in pools)]
        for at, pool in enumerate(pools):
            for value in [*pool, None]:
                found.append(tuple(value if i == at else rng.choice(other[:2]) for i, other in enumerate(pools)))
        found += [tuple(map(rng.choice, pools)) for _ in range(count // 2)]
        found = list(dict.fromkeys(found))
        return found[:1] + rng.sample(found[1:], min(count, len(found)) - 1)

    def call(self, arguments):
        if self.kind == "o":
            *left, right = (f"({argument})" for argument in arguments)
            return " ".join([*left, self.name, right])
        is_keyword = re.fullmatch(KEYWORDS, self.name)
        name = "information_schema." * self.is_helper + (f'pg_catalog."{self.name}"' if is_keyword else self.name)
        if self.aggregate_kind in "oh":
            return f"{name}({', '.join(arguments[:-1])}) WITHIN GROUP (ORDER BY {arguments[-1]})"
        if re.fullmatch(r".*cmp(_\w+)?", self.name):
            # Only the sign of the result is defined.
            return f"sign({name}({', '.join(arguments)}))"
        return f"{name}({', '.join(arguments) or '*' * (self.kind == 'a')})"

    def select(self, arguments):
        if self.returns_record:
            return f"SELECT * FROM {self.call(arguments)} AS r (a int, b text)"
        return f"SELECT {'* FROM ' * self.returns_set}{self.call(arguments)}" + " OVER ()" * (self.kind == "w")


def over_rows(types, tuples):
    """A FROM clause with the columns `n`, `c0`, `c1` and so on."""
    rows = (f"({', '.join([str(n), *map(literal, values, types)])})" for n, values in enumerate(tuples))
    return f"FROM (VALUES {', '.join(rows)}) AS given ({', '.join(['n', *(f'c{at}' for at in range(len(types)))])})"


def aggregate_statements(overload, types, tuples):
    columns = [f"c{at}" for at in range(len(types))]
    if overload.aggregate_kind in "oh":
        for values in tuples:
            yield f"{overload.select([*map(literal, values[:-1], types), columns[-1]])} {over_rows(types, tuples)}"
        return
    call = overload.call(columns)
    ordinary = [tuple(overload.samples_at(types, at)[n % 2] for at in range(len(types))) for n in range(3)]
    for rows in (ordinary, tuples, tuples[:1]):
        source = over_rows(types, rows)
        yield f"SELECT {call} OVER (ORDER BY n ROWS 1 PRECEDING) {source} ORDER BY n"
        if overload.kind == "a":
            ordered = call[:-1] + " ORDER BY n)" if types else call
            yield f"SELECT {ordered}, {call} FILTER (WHERE n < 0) {source}"


class Comparison:
    def __init__(self, arguments):
        self.reference, self.own, self.arguments = Session(arguments.ref), Session(arguments.dut), arguments
        self.counts, self.problems = collections.Counter(), []
        lines = pathlib.Path(__file__).with_name("signature_differences.txt").read_text().splitlines()
        self.known = [re.compile(line) for line in lines if line and not line.startswith("#")]

    def close(self):
        for session in (self.reference, self.own):
            session.connection.close()
            session.drop()

    def compare(self, statement, is_unstable, expected=None):
        expected, got = expected or self.reference.ask(statement), self.own.ask(statement)
        if kind := difference(expected, got, is_unstable):
            self.problems.append((kind, statement, expected, got))

    def compare_scalars(self, overload, types, tuples, is_unstable):
        """Calls that succeed on PostgreSQL are sent in one statement, and alone only if that one differs."""
        arguments = {values: list(map(literal, values, types)) for values in tuples}
        answers = {values: self.reference.ask(overload.select(arguments[values])) for values in tuples}
        good = [values for values in tuples if not answers[values].state]
        is_scalar = not overload.returns_set and not overload.returns_record
        is_settled = False
        if is_scalar and good and not re.fullmatch("nextval|setval|pg_.*advisory.*", overload.name):
            together = "SELECT " + ", ".join(overload.call(arguments[values]) for values in good)
            is_settled = not difference(self.reference.ask(together), self.own.ask(together), is_unstable)
        for values in tuples:
            if not (is_settled and values in good) and len(self.problems) < PROBLEMS_MAX:
                self.compare(overload.select(arguments[values]), is_unstable, answers[values])
        if good and types and not overload.returns_record and not self.problems:
            call = overload.call([f"c{at}" for at in range(len(types))])
            # No column has the type `cstring`.
            if "cstring" not in types:
                rows = over_rows(types, good)
                self.compare(f"SELECT {call} {rows} ORDER BY n", is_unstable or overload.returns_set)
            untyped = overload.select([*arguments[good[0]][:-1], literal(good[0][-1])])
            if not (expected := self.reference.ask(untyped)).state:
                self.compare(untyped, is_unstable, expected)

    def check_overload(self, overload):
        if overload.is_left_out():
            self.compare(
                overload.select([literal(None, name) for name in overload.type_lists()[0]]), False, Answer("0A000")
            )
            self.conclude("overloads", str(overload), "left out")
        else:
            self.call_overload(overload)
            self.conclude("overloads", str(overload), "agree")

    def call_overload(self, overload):
        rng = random.Random(f"{self.arguments.seed} {overload}")
        is_unstable = overload.matches(samples.UNSTABLE) or overload.name == "age" and len(overload.declared) == 1
        for types in overload.type_lists():
            tuples = overload.tuples(types, rng, self.arguments.calls)
            self.counts["calls"] += len(tuples)
            if overload.kind in "aw":
                for statement in aggregate_statements(overload, types, tuples):
                    self.compare(statement, is_unstable)
            else:
                self.compare_scalars(overload, types, tuples, is_unstable)

    def check_example(self, text):
        statement = text if re.match("(?i)select ", text) else f"SELECT {text}"
        expected = self.reference.ask(statement)
        if expected.state:
            self.counts["examples", "fail on PostgreSQL"] += 1
            return
        is_unstable = re.search(r"current_|local|now\(|_timestamp\(\)|timeofday|random|age\(timestamp '[^,]*$", text)
        self.compare(statement, is_unstable, expected)
        self.conclude("examples", text, "agree")

    def conclude(self, what, title, outcome):
        """Counts and prints the problems since the last call."""
        problems, self.problems = self.problems, []
        unknown = [
            one for one in problems if not any(known.search(f"{one[0]} {title} {one[1]}") for known in self.known)
        ]
        self.counts[what, "differ" if unknown else "differ as documented" if problems else outcome] += 1
        for kind, statement, *answers in sorted(unknown, key=lambda one: one[0] == "type")[: self.arguments.show]:
            shown = [f"{one.state} {one.message}" if one.state else f"{one.rows} {one.types}" for one in answers]
            print(f"{kind} {title}: {statement[:400]}\n  PostgreSQL: {shown[0][:300]}\n  NodeDB:     {shown[1][:300]}")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ref", required=True)
    parser.add_argument("--dut", required=True)
    parser.add_argument("--manual", default=MANUAL)
    parser.add_argument("--only", default="", help="a pattern for the overloads and examples that are run")
    parser.add_argument("--share", type=float, default=1, help="the part of them that is run")
    parser.add_argument("--calls", type=int, default=12, help="the most lists of arguments for one overload")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--show", type=int, default=2, help="the most differences that are printed for one overload")
    arguments = parser.parse_args()
    names, symbols, examples = read_manual(arguments.manual)
    comparison, rng = Comparison(arguments), random.Random(arguments.seed)

    def is_chosen(title):
        return re.search(arguments.only, title) and rng.random() < arguments.share

    for row in comparison.reference.connection.execute(OVERLOADS, [names, symbols]).fetchall():
        if is_chosen(str(overload := Overload(*row))):
            comparison.check_overload(overload)
    for text in examples:
        if is_chosen(text):
            comparison.check_example(text)
    counts = comparison.counts
    print(
        f"signatures, seed {arguments.seed}: {counts.pop('calls', 0)} calls in {comparison.own.statements} statements"
    )
    for what in ("overloads", "examples"):
        print(f"{what}: " + ", ".join(f"{count} {key[1]}" for key, count in sorted(counts.items()) if key[0] == what))
    comparison.close()
    return bool(counts["overloads", "differ"] or counts["examples", "differ"])


if __name__ == "__main__":
    sys.exit(main())
