"""Compares hstore, ltree and the geometric types with PostgreSQL's, with edge values and random ones.

    python -m functions.more_types --ref DSN --dut DSN [--families members,forms] [--only REGEX] [--share 0.2] [--seed 1]

members  each operator, function and cast of these types in PostgreSQL's catalog
forms    for each type: valid and damaged texts, the binary form in both directions, arrays, and the order
indexes  for each operator class: each condition with and without an index, before and after changes of the rows

A member is refused if all its calls that differ fail with 0A000. signature_differences.txt lists the known differences.
Exit status 1 if anything else differs. Both roles must be superusers. Needs psycopg.
"""

import argparse
import re
import sys

from .catalog import Catalog
from .signatures import Answer, Overload, literal

NAMES = "hstore ltree lquery ltxtquery point line lseg box path polygon circle".split()
OWN = f"(SELECT array_agg(oid) FROM pg_type WHERE ltrim(typname, '_') = ANY ('{{{','.join(NAMES)}}}'))"
MEMBERS = f"""
SELECT 'operators', oprname::text, 'o', array_remove(ARRAY[oprleft, oprright], 0::oid)::regtype[]::text[], false,
    oprresult::regtype::text
FROM pg_operator WHERE ARRAY[oprleft, oprright] && {OWN}
UNION ALL
SELECT 'functions', proname::text, 'f', proargtypes::regtype[]::text[], proretset, prorettype::regtype::text FROM pg_proc
WHERE (proargtypes::oid[] || prorettype) && {OWN} AND 'internal'::regtype <> ALL (proargtypes)
UNION ALL
SELECT 'casts', casttarget::regtype::text, 'c', ARRAY[castsource::regtype::text], false, casttarget::regtype::text
FROM pg_cast WHERE ARRAY[castsource, casttarget] && {OWN}
ORDER BY 1, 2, 4
"""
# The method and operator class of an index, by the type of its column.
INDEXES = {
    "hstore": [
        "gin (v)",
        "gin (v gin_hstore_ops)",
        "gist (v gist_hstore_ops (siglen = 32))",
        "btree (v)",
        "hash (v hash_hstore_ops)",
    ],
    "ltree": ["gist (v)", "gist (v gist_ltree_ops (siglen = 100))", "btree (v ltree_ops)"],
    "ltree[]": ["gist (v gist__ltree_ops)"],
    "point": ["gist (v point_ops)", "spgist (v)", "spgist (v kd_point_ops)"],
    "box": ["gist (v)", "spgist (v)", "brin (v)"],
    "polygon": ["gist (v poly_ops)", "spgist (v)"],
    "circle": ["gist (v circle_ops)"],
}
CONDITIONS = """
SELECT oprname::text, oprleft::regtype::text, oprright::regtype::text FROM pg_operator
WHERE %s::regtype IN (oprleft, oprright) AND oprname = ANY ('{=,<,@>,<@,&&,~=,~,?,?|,?&,@}') ORDER BY 1, 2, 3
"""
LABELS = ["a", "b", "ab", "A", "a_b", "b_ab", "1", "é", "É"]
STRINGS = ["a", "b", "ab", "", "t", "f", "1", "-1.50e2", "01", "NULL", 'q"\\', "é ,=>"]
EDGES = ["1e-7", "1.0000001", "-0", "1e10", "1e300", "-1e300", "1e-300", "Infinity", "-Infinity", "NaN"]


def quoted(text):
    return "NULL" if text is None else '"' + re.sub(r'["\\]', r"\\\g<0>", text) + '"'


class Values:
    """Random texts of values. They come from small sets, so that they often touch, contain or equal each other."""

    def __init__(self, rng):
        self.rng, self.edge_share = rng, 0

    def several(self, make, least, most):
        return [make() for _ in range(self.rng.randint(least, most))]

    def number(self):
        if self.rng.random() < self.edge_share:
            return self.rng.choice(EDGES)
        return str(self.rng.randint(-2, 4) if self.rng.random() < 0.9 else round(self.rng.uniform(-9, 9), 2))

    def points(self, least, most):
        return ",".join(self.several(lambda: f"({self.number()},{self.number()})", least, most))

    def string(self):
        return self.rng.choice([*STRINGS, *STRINGS[:3] * 3])

    def word(self):
        return self.rng.choice(LABELS[:2] * 3 + LABELS) + self.rng.choice(["", "", "", "*", "@", "%", "*%@"])

    def level(self):
        words = self.rng.choice(["", "", "!"]) + "|".join(self.several(self.word, 1, 2))
        return self.rng.choice([words, words, "*"]) + self.rng.choice(["", "", "", "{1}", "{,}", "{,2}", "{1,}", "{0}"])

    def search(self, depth=3):
        if depth == 0 or self.rng.random() < 0.3:
            return self.word()
        return self.rng.choice(["{} & {}", "{}|{}", "!{}", "({})"]).format(
            self.search(depth - 1), self.search(depth - 1)
        )

    def of(self, name):
        choice = self.rng.choice
        if name.endswith("[]"):
            items = self.several(lambda: quoted(None if self.rng.random() < 0.04 else self.of(name[:-2])), 0, 4)
            listed = "{" + (";" if name == "box[]" else ",").join(items) + "}"
            return f"{{{listed}}}" if items and self.rng.random() < 0.1 else listed
        pair = lambda: f"{quoted(self.string())}=>{quoted(choice([self.string(), 'a', None]))}"  # noqa: E731
        makers = {
            "hstore": lambda: ", ".join(self.several(pair, 0, 3)),
            "ltree": lambda: ".".join(self.several(lambda: choice(LABELS[:2] * 6 + LABELS), 0, 4)),
            "lquery": lambda: ".".join(self.several(self.level, 1, 3)),
            "ltxtquery": self.search,
            "point": lambda: self.points(1, 1),
            "line": lambda: f"{{{self.number()},{self.number()},{self.number()}}}",
            "lseg": lambda: f"[{self.points(2, 2)}]",
            "box": lambda: self.points(2, 2),
            "path": lambda: choice(["[{}]", "({})"]).format(self.points(1, 4)),
            "polygon": lambda: f"({self.points(1, choice([3, 5]))})",
            "circle": lambda: f"<{self.points(1, 1)},{self.number().lstrip('-')}>",
            "text": self.string,
            "integer": lambda: str(self.rng.randint(-5, 5)),
            "bigint": lambda: "0",
            "double precision": self.number,
            "pair": lambda: choice(["(1,a)", "(,)", '(2,"a b")']),
        }
        return makers[name]()

    def damaged(self, name):
        text = self.of(name)
        for _ in range(self.rng.randint(1, 2)):
            at = self.rng.randint(0, len(text))
            text = text[:at] + self.rng.choice(["", "", " ", *text]) + text[at + self.rng.randint(0, 1) :]
        return text.replace(self.rng.choice('"()~~~'), "")


class Member(Overload):
    def call(self, arguments):
        return f"({arguments[0]})::{self.name}" if self.kind == "c" else super().call(arguments)


class MoreTypes(Catalog):
    def __init__(self, arguments):
        super().__init__(arguments)
        self.run("CREATE EXTENSION hstore; CREATE EXTENSION ltree")
        self.values = Values(self.rng)

    def compare(self, statement, is_unstable, expected=None):
        expected = expected or self.reference.ask(statement)
        # PostgreSQL 15 has no code of its own for a malformed hstore.
        if expected.state == "XX000" and re.match("Syntax error|Unexpected end", expected.message):
            expected = expected._replace(state="42601")
        super().compare(statement, is_unstable, expected)

    def argument(self, name, member):
        value = self.values.of(member.result if name == "cstring" else name)
        return None if self.rng.random() < 0.03 else value

    def members(self):
        for family, name, kind, declared, returns_set, result in self.rows(MEMBERS):
            member = Member(False, name, kind, " ", declared, "-", 0, returns_set, False, result)
            if not self.is_chosen(str(member)):
                continue
            types = ["pair" if own in ("record", "anyelement") else own for own in declared]
            for share, count in ((0, self.arguments.calls), (0.15, self.arguments.calls // 2)):
                self.values.edge_share = share
                tuples = [tuple(self.argument(own, member) for own in types) for _ in range(count)]
                if "cstring" in types:
                    for (text,) in tuples:
                        self.compare(member.select([literal(text)]), False)
                else:
                    self.compare_scalars(member, types, list(dict.fromkeys(tuples)), False)
            self.judge(family, str(member))

    def forms(self):
        self.values.edge_share = 0.1
        for name in filter(self.is_chosen, NAMES):
            texts = [self.values.of(name) for _ in range(self.arguments.calls)]
            for text in texts + [self.values.damaged(name) for _ in range(4 * self.arguments.calls)]:
                self.compare(f"SELECT {literal(text, name)}", False)
            for text in texts:
                self.compare_binary(name, text)
                self.compare_binary(f"{name}[]", self.values.of(f"{name}[]"))
            self.compare(f"SELECT v FROM (VALUES ({'), ('.join(self.valid(name, 40))})) t (v) ORDER BY v", False)
            self.judge("forms", name)

    def valid(self, name, count):
        found = [literal(self.values.of(name), name) for _ in range(count)]
        return [value for value in found if not self.reference.ask(f"SELECT {value}").state]

    def compare_binary(self, name, text):
        """The binary result must be PostgreSQL's, and must give the same value as a parameter."""
        statement = f"SELECT {literal(text, name)}"
        if (expected := self.reference.ask(statement)).state:
            return
        self.compare(statement, False, expected)
        answers = []
        for session in (self.reference, self.own):
            connection = session.connection.pgconn
            sent = connection.exec_params(statement.encode(), [], result_format=1).get_value(0, 0)
            read = connection.exec_params(f"SELECT $1::{name}".encode(), [sent], param_formats=[1])
            # An array has the OID of its elements, and NaN has several forms.
            shown = None if "NaN" in text or not sent else sent[12:] if name.endswith("[]") else sent
            answers.append(Answer(None, [], [[shown, read.error_message or read.get_value(0, 0)]]))
        if answers[0] != answers[1]:
            self.problems.append(("value", f"binary {statement}", *answers))

    def indexes(self):
        self.values.edge_share = 0
        for name, definitions in INDEXES.items():
            for definition in definitions:
                if self.is_chosen(title := f"{name} USING {definition}"):
                    self.check_index(name, definition)
                    self.judge("indexes", title)

    def check_index(self, name, definition):
        # PostgreSQL fails on an array with NULL or two dimensions only if it tests that array.
        is_list = lambda value: not re.search(r"[{,]NULL|\{\{", value)  # noqa: E731
        values = [*filter(is_list, self.valid(name, 150)), "NULL"]
        rows = ", ".join(f"({n}, {value})" for n, value in enumerate(values))
        self.run(f"CREATE TABLE plain (n int PRIMARY KEY, v {name}); INSERT INTO plain VALUES {rows}")
        self.run("CREATE TABLE indexed AS SELECT * FROM plain WHERE n % 2 = 0")
        self.compare(f"CREATE INDEX by_v ON indexed USING {definition}", False)
        self.compare("SELECT pg_get_indexdef('by_v'::regclass)", False)
        self.run("INSERT INTO indexed SELECT * FROM plain WHERE n % 2 = 1")
        self.run(
            f"UPDATE plain SET v = {values[0]} WHERE n % 9 = 1; UPDATE indexed SET v = {values[0]} WHERE n % 9 = 1"
        )
        for symbol, left, right in self.rows(CONDITIONS, name):
            for side in [at for at, own in enumerate((left, right)) if own == name]:
                for value in filter(is_list, self.valid((right, left)[side], self.arguments.calls // 5)):
                    test = f"{value} {symbol} v" if side else f"v {symbol} {value}"
                    select = "SELECT count(*), sum(n) FROM {} WHERE " + test.replace("{", "{{").replace("}", "}}")
                    self.compare(select.format("indexed"), False, self.own.ask(select.format("plain")))
        self.run("DROP TABLE plain, indexed")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ref", required=True)
    parser.add_argument("--dut", required=True)
    parser.add_argument("--families", default="members,forms,indexes")
    parser.add_argument("--only", default="", help="a pattern for the members that are run")
    parser.add_argument("--share", type=float, default=1, help="the part of them that is run")
    parser.add_argument("--calls", type=int, default=30, help="the lists of ordinary arguments for one member")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--show", type=int, default=1, help="the most differences that are printed for one member")
    parser.add_argument("--refused", action="store_true", help="print the refused members too")
    arguments = parser.parse_args()
    comparison = MoreTypes(arguments)
    for family in arguments.families.split(","):
        getattr(comparison, family)()
    counts = comparison.counts
    for family in sorted({key[0] for key in counts}):
        outcomes = ("agree", "are refused", "differ as documented", "differ")
        print(f"{family}: " + ", ".join(f"{counts[family, outcome]} {outcome}" for outcome in outcomes))
    comparison.close()
    return any(key[1] == "differ" for key in +counts)


if __name__ == "__main__":
    sys.exit(main())
