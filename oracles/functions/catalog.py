"""Tries each member of PostgreSQL's catalog whose types the server has, and counts how many agree, are refused and differ.

    python -m functions.catalog --ref DSN --dut DSN [--families operators,casts] [--only REGEX] [--share 0.2] [--refused]

operators     each row of pg_operator
casts         each row of pg_cast, in each context that it allows, and the casts between arrays and the vector types
aggregates    each row of pg_aggregate
functions     each function of pg_proc that SQL can call
orderings     ORDER BY ... USING with each ordering operator of pg_amop
foreign_keys  each pair of types: whether a foreign key can join them, and then its checks and cascades

The server has a type if it can cast to it, so a new type is included at once. The arguments are those of signatures.py.
A member is refused if all its calls that differ fail with 0A000. signature_differences.txt lists the known differences.
Exit status 1 if any other member differs, or if a full run has too few operators, casts or aggregates that agree. Both
roles must be superusers. Needs psycopg.
"""

import argparse
import random
import re
import sys

from . import signature_samples as samples
from .signatures import Comparison, Overload, difference, literal, over_rows

AGREEING_MIN = {"operators": 0.97, "casts": 0.97, "aggregates": 0.97}
TYPES = """
SELECT oid::regtype::text, typtype = 'p' FROM pg_type
WHERE typnamespace = 'pg_catalog'::regnamespace AND typtype <> 'c' AND typname NOT LIKE '\\_%' ORDER BY 1
"""
# Pseudo-types for which a call has arguments or results.
CALLABLE = re.compile(r'"?any.*|record|cstring|void|unknown')
OPERATORS = """
SELECT oprresult::regtype::text, false, oprname::text, 'o', ' ',
    array_remove(ARRAY[oprleft, oprright], 0::oid)::regtype[]::text[], '-', 0, false, false
FROM pg_operator WHERE oprnamespace = 'pg_catalog'::regnamespace ORDER BY 3, 6
"""
ROUTINES = """
SELECT prorettype::regtype::text, false, proname::text, prokind::text, coalesce(aggkind, ' ')::text,
    proargtypes::regtype[]::text[], provariadic::regtype::text, pronargdefaults, proretset,
    prorettype = 'record'::regtype AND proargmodes IS NULL AND proname LIKE 'json%%'
FROM pg_proc p LEFT JOIN pg_aggregate ON aggfnoid = p.oid
WHERE pronamespace = 'pg_catalog'::regnamespace AND (prokind = 'a') = %s ORDER BY 3, 6
"""
CASTS = "SELECT castsource::regtype::text, casttarget::regtype::text, castcontext::text FROM pg_cast ORDER BY 1, 2"
VECTOR_CASTS = [
    cast
    for vector, elements in (
        ("oidvector", "oid regtype regclass regproc integer"),
        ("int2vector", "smallint integer oid"),
    )
    for element in elements.split()
    for cast in ((f"{element}[]", vector, "e"), (vector, f"{element}[]", "e"))
]
ORDERINGS = """
SELECT DISTINCT oprname::text, oprleft::regtype::text FROM pg_amop JOIN pg_operator o ON o.oid = amopopr
WHERE amopmethod = 403 AND amopstrategy IN (1, 5) AND oprleft = oprright AND oprnamespace = 'pg_catalog'::regnamespace
ORDER BY 1, 2
"""
# The types of keys, besides those of the catalog.
MORE_KEYS = [
    "mood",
    "short",
    "char(3)",
    "varchar(3)",
    "numeric(5,1)",
    "timestamp(0)",
    "integer[]",
    "bigint[]",
    "text[]",
]
# Each of these has a type of its own name.
EXTENSIONS = ["citext", "hstore", "ltree"]
# Values that several types can read, so that keys of different types match or nearly match.
KEYS = samples.words(
    "1|2|3|2.5|0.1|16777217|40000|5000000000|-1|a|A|b|a |ab|a=>1|101|ok|sad|2020-01-01|2020-01-02|2020-01-02 12:00|12:00|13:00|"
    "12:00+02|10.0.0.0/8|10.0.0.1/8|10.0.0.2|08:00:2b:01:02:03|08:00:2b:ff:fe:01:02:03|08:00:2b:01:02:03:04:05|{1}|{2}"
)
IDENTIFIERS = re.compile("oid|reg[a-z]+")
ACTIONS = [
    "ON DELETE CASCADE ON UPDATE CASCADE",
    "ON DELETE SET NULL ON UPDATE SET NULL",
    "",
    "DEFERRABLE INITIALLY DEFERRED",
]
# The forms of the referenced table. Each finds a key in another way.
LAYOUTS = [
    "CREATE TABLE keys (k {} PRIMARY KEY)",
    "CREATE TABLE keys (k {} UNIQUE)",
    "CREATE TABLE keys (k {} PRIMARY KEY) PARTITION BY HASH (k)"
    + "".join(f"; CREATE TABLE keys{n} PARTITION OF keys FOR VALUES WITH (MODULUS 2, REMAINDER {n})" for n in range(2)),
]


def plain(type_name):
    """A name that does not imply the length 1."""
    return {"character": "bpchar", "bit": '"bit"'}.get(type_name, type_name)


class Catalog(Comparison):
    def __init__(self, arguments):
        super().__init__(arguments)
        self.rng, self.values = random.Random(arguments.seed), {}
        self.types = {
            name
            for name, is_pseudo in self.rows(TYPES)
            if (CALLABLE.fullmatch(name) if is_pseudo else not self.own.ask(f"SELECT NULL::{name}").state)
        }

    def rows(self, query, *parameters):
        return self.reference.connection.execute(query, parameters or None).fetchall()

    def is_chosen(self, title, types=()):
        has_types = all(name.removesuffix("[]") in self.types for name in types)
        return has_types and re.search(self.arguments.only, title) and self.rng.random() < self.arguments.share

    def run(self, statement):
        for session in (self.reference, self.own):
            session.ask(statement)

    def succeeds(self, statement):
        return not self.reference.ask(statement).state and not self.own.ask(statement).state

    def judge(self, family, title):
        """Counts a member by the problems since the last call."""
        refusals = [one for one in self.problems if one[3].state == "0A000"]
        self.problems = [one for one in self.problems if one not in refusals]
        if refusals and self.arguments.refused:
            print(f"refused {title}: {refusals[0][1][:200]}: {refusals[0][3].message}")
        self.conclude(family, title, "are refused" if refusals else "agree")

    def overloads(self, family, rows):
        for result, *row in rows:
            overload = Overload(*row, result)
            if not self.is_chosen(str(overload), [result, *overload.declared]):
                continue
            if overload.is_left_out() or overload.matches(samples.ADMINISTERING):
                self.check_without_reference(overload)
            else:
                self.call_overload(overload)
            self.judge(family, str(overload))

    def check_without_reference(self, overload):
        """A function that would change or reveal the state of the server gets only NULLs."""
        statement = overload.select([literal(None, name) for name in overload.type_lists()[0]])
        if (got := self.own.ask(statement)).state:
            self.problems.append(("state", statement, got._replace(state="any answer", message=""), got))

    def operators(self):
        self.overloads("operators", self.rows(OPERATORS))

    def aggregates(self):
        self.overloads("aggregates", self.rows(ROUTINES, True))

    def functions(self):
        self.overloads("functions", self.rows(ROUTINES, False))

    def casts(self):
        for source, target, context in [*self.rows(CASTS), *VECTOR_CASTS]:
            if not self.is_chosen(title := f"{source} AS {target}", [source, target]):
                continue
            values = [*samples.CAST_SAMPLES.get((source, target), samples.SAMPLES.get(source, [])), None]
            to = samples.MODIFIED[target] if source == target else plain(target)
            for value in values:
                self.compare(f"SELECT ({literal(value, source)})::{to}", False)
            good = [(one,) for one in values if not self.reference.ask(f"SELECT ({literal(one, source)})::{to}").state]
            given = over_rows([source], good or [(None,)])
            self.compare(f"SELECT c0::{to} {given} ORDER BY n", False)
            if context in "ai":
                self.run(f"BEGIN; CREATE TABLE assigned (v {to})")
                self.compare(f"INSERT INTO assigned SELECT c0 {given} ORDER BY n RETURNING v", False)
                self.run("ROLLBACK")
            if context == "i":
                self.run(f"BEGIN; CREATE FUNCTION passed(v {to}) RETURNS {to} LANGUAGE sql RETURN v")
                self.compare(f"SELECT passed(c0) {given} ORDER BY n", False)
                self.run("ROLLBACK")
            self.judge("casts", title)

    def orderings(self):
        for name, declared in self.rows(ORDERINGS):
            overload = Overload(False, name, "o", " ", [declared, declared], "-", 0, False, False)
            if not self.is_chosen(title := f"USING {overload}", [declared]):
                continue
            for types in overload.type_lists():
                given = over_rows(types[:1], [(value,) for value in [*overload.samples_at(types, 0), None]])
                order = f"ORDER BY c0 USING {name}"
                self.compare(f"SELECT n {given} {order}, n", False)
                self.compare(f"SELECT n, c0 {given} ORDER BY 2 USING OPERATOR(pg_catalog.{name}) NULLS FIRST, 1", False)
                self.compare(f"SELECT array_agg(n {order}, n) {given}", False)
                self.compare(f"SELECT rank() OVER ({order}) {given} ORDER BY n", False)
            self.judge("orderings", title)

    def key_values(self, type_name):
        """The values that both servers read. The samples of identifiers have other OIDs on each."""
        if type_name not in self.values:
            own = [] if IDENTIFIERS.fullmatch(type_name) else samples.SAMPLES.get(type_name, [])[:2]
            found = [literal(value, plain(type_name)) for value in [*KEYS, *own]]
            self.values[type_name] = [value for value in found if self.succeeds(f"SELECT {value}")]
        return self.values[type_name]

    def foreign_keys(self):
        types = [*sorted(name for name in self.types if not CALLABLE.fullmatch(name)), *MORE_KEYS, *EXTENSIONS]
        self.run("; ".join(f"CREATE EXTENSION {name}" for name in EXTENSIONS))
        columns = ", ".join(f"c{at} {plain(name)}" for at, name in enumerate(types))
        self.run(f"CREATE TABLE every_type ({columns}); SET TimeZone = 'Asia/Tokyo'")
        for parent in types:
            create = f"CREATE TABLE parent (k {plain(parent)} PRIMARY KEY)"
            if self.reference.ask(create).state:
                continue
            refusal = self.own.ask(create)
            for at, child in enumerate(types):
                if not self.is_chosen(title := f"{child} REFERENCES {parent}"):
                    continue
                statement = f"BEGIN; ALTER TABLE every_type ADD FOREIGN KEY (c{at}) REFERENCES parent"
                expected, got = self.reference.ask(statement), refusal if refusal.state else self.own.ask(statement)
                self.run("ROLLBACK")
                if expected.state and got.state:
                    continue
                if difference(expected, got, False):
                    self.problems.append(("state", statement, expected, got))
                else:
                    self.enforce(child, parent)
                self.judge("foreign_keys", title)
            self.run("DROP TABLE parent")
        self.run("SET TimeZone = UTC")

    def create_keys(self, type_name):
        """Creates the table `keys` in a random form. Some types cannot be partition keys."""
        for layout in self.rng.sample(LAYOUTS, len(LAYOUTS)):
            statement = f"DROP TABLE IF EXISTS keys; {layout.format(plain(type_name))}"
            if self.succeeds(statement):
                return

    def enforce(self, child, parent):
        """Checks of new and of existing rows, and each action, with and without an index on the referencing column."""
        keys, values = self.key_values(parent), self.key_values(child)
        self.create_keys(parent)
        column = "k::oid" if IDENTIFIERS.fullmatch(child) else "k"
        shown = f"SET CONSTRAINTS ALL IMMEDIATE; SELECT n, {column} FROM child ORDER BY n"
        script = [f"CREATE TABLE child (n int PRIMARY KEY, k {plain(child)})"]
        script += [f"INSERT INTO keys VALUES ({key})" for key in keys[::2] + keys[1:2]]
        for action in self.rng.sample(ACTIONS, 3 if self.arguments.share == 1 else 1):
            constraint = f"ALTER TABLE child ADD CONSTRAINT joined FOREIGN KEY (k) REFERENCES keys (k) {action}"
            script += [constraint, *(f"INSERT INTO child VALUES ({n}, {value})" for n, value in enumerate(values))]
            script += [f"ALTER TABLE child DROP CONSTRAINT joined; {constraint}"]
            for key in self.rng.sample(keys, min(len(keys), 4)):
                update = f"UPDATE keys SET k = {self.rng.choice(keys)} WHERE k = {key}"
                for write in (f"DELETE FROM keys WHERE k = {key}", update):
                    script += [f"BEGIN; {write}; {shown}", "ROLLBACK"]
            script += [f"BEGIN; DELETE FROM keys; {shown}", "ROLLBACK"]
            script += ["ALTER TABLE child DROP CONSTRAINT joined; DELETE FROM child"]
            script += ["CREATE INDEX IF NOT EXISTS by_key ON child (k)"]
        script += [f"INSERT INTO child VALUES ({n}, {value})" for n, value in enumerate(values)] + [constraint]
        for statement in script:
            self.compare(statement, False)
        self.run("DROP TABLE child, keys")


def main():
    families = "operators,casts,aggregates,functions,orderings,foreign_keys"
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ref", required=True)
    parser.add_argument("--dut", required=True)
    parser.add_argument("--families", default=families)
    parser.add_argument("--only", default="", help="a pattern for the members that are run")
    parser.add_argument("--share", type=float, default=1, help="the part of them that is run")
    parser.add_argument("--calls", type=int, default=12, help="the most lists of arguments for one overload")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--show", type=int, default=1, help="the most differences that are printed for one member")
    parser.add_argument("--refused", action="store_true", help="print the refused members too")
    arguments = parser.parse_args()
    catalog, has_failed = Catalog(arguments), False
    is_full = arguments.share == 1 and not arguments.only
    for family in arguments.families.split(","):
        getattr(catalog, family)()
        counts = {
            name: catalog.counts[family, name] for name in ("agree", "are refused", "differ as documented", "differ")
        }
        total = sum(counts.values())
        print(f"{family}: {total}, of which " + ", ".join(f"{count} {name}" for name, count in counts.items()))
        has_failed |= counts["differ"] > 0 or is_full and counts["agree"] < total * AGREEING_MIN.get(family, 0)
    catalog.close()
    return has_failed


if __name__ == "__main__":
    sys.exit(main())
