"""Nothing depends on `public`: definitions in one schema, with extensions in another, on NodeDB and on PostgreSQL 15.

    python -m schemas.elsewhere --ref DSN --dut DSN [--share 0.1] [--seed 1] [--only WORD]

The database has no schema `public`. A case combines a mention of an object by its bare name, a place in an expression,
and a kind of definition. It is created along the author's search path. Then it is used with an empty search path, once in
the database and once in a copy that `pg_dump` has made. A case is refused if only NodeDB answers 0A000.
"""

import argparse
import collections
import itertools
import random
import re
import sys

import psycopg

from definitions.__main__ import ELSEWHERE, Database

CASES_PER_DATABASE = 300
OBJECTS = """
CREATE EXTENSION citext SCHEMA ext; CREATE EXTENSION pg_trgm SCHEMA ext; CREATE EXTENSION unaccent SCHEMA ext;
CREATE EXTENSION pgcrypto SCHEMA ext; CREATE EXTENSION "uuid-ossp" SCHEMA ext;
CREATE TABLE t (s text); INSERT INTO t VALUES ('a');
CREATE TABLE parted (k int) PARTITION BY LIST (k); CREATE TABLE leaf PARTITION OF parted DEFAULT;
CREATE SEQUENCE counter; SELECT nextval('counter');
CREATE TYPE mood AS ENUM ('a', 'b'); CREATE TYPE pair AS (x text, y int); CREATE DOMAIN word AS text CHECK (VALUE <> 'z');
CREATE COLLATION digits (provider = icu, locale = 'en-u-kn-true');
CREATE TEXT SEARCH CONFIGURATION words (COPY = english);
CREATE FUNCTION inlined(v text) RETURNS text IMMUTABLE RETURN v || 'i';
CREATE FUNCTION called(text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN $1 || ''c''; END';
CREATE FUNCTION wrapped(text) RETURNS text IMMUTABLE RETURN unaccent('unaccent', $1);
CREATE FUNCTION listed(VARIADIC v text[]) RETURNS text[] IMMUTABLE RETURN v;
CREATE FUNCTION paired(text) RETURNS pair IMMUTABLE RETURN ROW($1, 1)::pair;
CREATE FUNCTION twice(text) RETURNS SETOF text IMMUTABLE BEGIN ATOMIC SELECT $1 UNION ALL SELECT $1; END;
CREATE FUNCTION lower(int) RETURNS text IMMUTABLE RETURN 'own';
CREATE AGGREGATE joined(text) (sfunc = textcat, stype = text)
"""
# Each is a text that may read the text `s`. The answers do not show OIDs.
MENTIONS = """
inlined(s); called(s); wrapped(s); inlined(v => s); home.inlined(s); lower(1); (listed(s, s))[1]; (paired(s)).x
(listed(VARIADIC ARRAY[s]))[1]; s::word; CAST(s AS word); word 'w'; (ARRAY[s]::word[])[1]; (ROW(s, 1)::pair).x
(mood 'a' < 'b')::text; ('a'::mood = ANY ('{a}'::mood[]))::text; (s COLLATE digits); (s COLLATE digits < 'a10')::text
to_tsvector('words', s)::text; to_tsvector('words'::regconfig, s)::text; ts_headline('words', s, 'a')
('t'::regclass = 'home.t'::regclass)::text; (regclass 't' = 'home.t'::regclass)::text; (CAST('t' AS regclass) > 0)::text
(pg_relation_size('parted') = 0)::text; pg_partition_root('leaf')::text; (pg_sequence_last_value('counter') > 0)::text
('mood'::regtype = 'home.mood'::regtype)::text; ('inlined'::regproc > 0)::text; ('called(text)'::regprocedure > 0)::text
('paired(text)'::regprocedure > 0)::text; format_type('pair'::regtype, NULL); (obj_description('t'::regclass) IS NULL)::text
(s::citext = 'A')::text; (citext 'A' = 'a')::text; similarity(s, 'a')::text; (s % 'a')::text; (s <-> 'b')::text; unaccent(s)
encode(digest(s, 'md5'), 'hex'); uuid_nil()::text; ext.similarity(s, 'a')::text; (s OPERATOR(ext.%) 'a')::text
(SELECT max(s) FROM t); (SELECT joined(s) FROM t); (SELECT joined(s ORDER BY s) FILTER (WHERE true) FROM t)
(SELECT joined(s) OVER () FROM t); (SELECT max(twice) FROM twice('a')); (SELECT (t).s FROM t); (NULL::t).s
(SELECT count(*)::text FROM pg_partition_tree('parted')); (SELECT x FROM paired('a')); (SELECT twice('a') LIMIT 1)
(SELECT max(v) FROM ROWS FROM (twice('a'), twice('b')) r (v, w)); (SELECT x FROM jsonb_populate_record(NULL::pair, '{"x": "a"}'))
(SELECT m::text FROM jsonb_to_record('{"m": "a"}') r (m mood)); (SELECT home.t.s FROM t); (SELECT last_value::text FROM counter)
"""
PLACES = """
{}; {} COLLATE "C"; {} COLLATE "C" || 'x'; {}::varchar(9); {} || {}; ({} IS NULL)::text; ('a' LIKE {})::text; (ARRAY[{}])[1]
CASE {} WHEN 'a' THEN 'b' ELSE {} END; coalesce({}, 'x'); substring({} FROM 1 FOR 2); trim(BOTH 'x' FROM {})
({} BETWEEN 'a' AND {})::text; ({} IN ('a', {}))::text; position('a' IN {})::text; overlay({} PLACING 'x' FROM 1)
({} IS DISTINCT FROM 'a')::text; ({} = ANY (ARRAY['a']))::text; (({}, 1) < ('b', 2))::text; normalize({})
"""
TABLE = "CREATE TABLE {h} (s text); "
FILL = "INSERT INTO home.{h} (s) VALUES ('a') RETURNING *"
# The statements that define `{h}` with the expression `{e}`, and a statement that uses it. `{c}` is `{e}` for the text 'a'.
DEFINITIONS = {
    "view": ("CREATE VIEW {h} AS SELECT {e} AS v FROM t", "TABLE home.{h}"),
    "materialized view": (
        "CREATE MATERIALIZED VIEW {h} AS SELECT ({e}) IS NULL AS v FROM t",
        "REFRESH MATERIALIZED VIEW home.{h}; TABLE home.{h}",
    ),
    "function": ("CREATE FUNCTION {h}(s text) RETURNS text RETURN {e}", "SELECT home.{h}('a')"),
    "atomic": ("CREATE FUNCTION {h}() RETURNS text BEGIN ATOMIC SELECT {e} FROM t; END", "SELECT home.{h}()"),
    "argument": ("CREATE FUNCTION {h}(v text DEFAULT {c}) RETURNS text RETURN v", "SELECT home.{h}()"),
    "default": ("CREATE TABLE {h} (s text, v text DEFAULT ({c}))", FILL),
    "generated": ("CREATE TABLE {h} (s text, v text GENERATED ALWAYS AS ({e}) STORED)", FILL),
    "check": ("CREATE TABLE {h} (s text CHECK (({e}) IS NOT NULL))", FILL),
    "domain": ("CREATE DOMAIN {h} AS text CHECK (({c}) IS NOT NULL)", "SELECT 'a'::home.{h}"),
    "index": (TABLE + "CREATE UNIQUE INDEX ON {h} (({e}))", FILL),
    "predicate": (TABLE + "CREATE UNIQUE INDEX ON {h} (s) WHERE ({e}) IS NOT NULL", FILL),
    "policy": (
        TABLE + "ALTER TABLE {h} ENABLE ROW LEVEL SECURITY; GRANT ALL ON {h} TO PUBLIC; "
        "CREATE POLICY p ON {h} USING (({e}) IS NOT NULL)",
        "SET LOCAL ROLE definitions_reader; " + FILL,
    ),
    "trigger": (
        TABLE + "CREATE TRIGGER g BEFORE INSERT ON {h} FOR EACH ROW WHEN (({c}) IS NULL) EXECUTE FUNCTION skip()",
        FILL,
    ),
}
SHARED = """CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
GRANT USAGE ON SCHEMA home, ext TO PUBLIC; GRANT ALL ON t, counter, parted TO PUBLIC"""
# The differences that are known: the kinds of definitions, a pattern of the expression, and NodeDB's SQLSTATE.
KNOWN = [
    # No stored value is computed from the OID of an object.
    (("index", "predicate", "generated"), r"reg(class|type|proc)", "42P17"),
    # These are refused with 0A000 if their object is in `public`.
    (("default", "domain", "trigger"), r"NULL::t\b", "42704"),
    (("domain", "trigger"), r"pg_sequence_last_value", "42P01"),
]


def items(text):
    return [item for line in text.strip().split("\n") for item in line.split("; ")]


def cases():
    """Each mention in each definition, and in each place of a view, a function and a check."""
    for mention, kind in itertools.product(items(MENTIONS), DEFINITIONS):
        for place in items(PLACES) if kind in ("view", "function", "check") else ["{}"]:
            yield kind, place.replace("{}", mention)


def outcome(connection, statement, keeps=False):
    """The SQLSTATE and the message of a statement, or its last rows."""
    try:
        with connection.transaction(force_rollback=not keeps):
            cursor = connection.execute(statement)
            while cursor.nextset():
                pass
            return cursor.fetchall() if cursor.description else [], ""
    except psycopg.Error as error:
        return error.sqlstate, error.diag.message_primary


class Run:
    def __init__(self):
        self.verdicts, self.reasons = {}, collections.defaultdict(list)

    def judge(self, case, stage, expected, found):
        """Notes the first difference of a case. Returns whether it still agrees."""
        if expected[0] != found[0]:
            verdict = "refused" if found[0] == "0A000" else "differ"
            if any(case[0] in kinds and re.search(e, case[1]) and found[0] == code for kinds, e, code in KNOWN):
                verdict = "known"
            self.verdicts[case] = verdict
            self.reasons[f"{verdict} {stage}: {found[1] or 'another answer'}"].append(f"{case}: {expected} {found[0]}")
        return expected[0] == found[0]

    def define(self, both, chosen):
        """Creates the cases that PostgreSQL accepts. Returns the statement that uses each."""
        uses = {}
        with both[0].connect() as first, both[1].connect() as second:
            for connection in (first, second):
                connection.execute(f"{ELSEWHERE}; {OBJECTS}; {SHARED}")
            for number, (kind, e) in enumerate(chosen):
                constant = re.sub(r"(?<![\w.'])s(?![\w'])", "'a'::text", e)
                create, use = (text.format(h=f"h{number}", e=e, c=constant) for text in DEFINITIONS[kind])
                expected = outcome(first, create, keeps=True)
                if expected[0] == []:
                    self.verdicts[kind, e] = "agree"
                    if self.judge((kind, e), "at creation", expected, outcome(second, create, keeps=True)):
                        uses[kind, e] = use
        return uses

    def use(self, both, stage, uses):
        with both[0].connect() as first, both[1].connect() as second:
            for connection in (first, second):
                connection.execute("SET search_path = ''")
            for case, use in uses.items():
                if self.verdicts[case] == "agree":
                    self.judge(case, stage, outcome(first, use), outcome(second, use))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ref", required=True)
    parser.add_argument("--dut", required=True)
    parser.add_argument("--share", type=float, default=1, help="the share of the cases that run")
    parser.add_argument("--seed", type=int, default=1, help="selects that share")
    parser.add_argument("--only", default="", help="a text that the kind or the expression of a case must contain")
    arguments = parser.parse_args()
    draw, run = random.Random(arguments.seed), Run()
    chosen = [case for case in cases() if arguments.only in " ".join(case) and draw.random() < arguments.share]
    for start in range(0, len(chosen), CASES_PER_DATABASE):
        both = [Database(server, "elsewhere") for server in (arguments.ref, arguments.dut)]
        uses = run.define(both, chosen[start : start + CASES_PER_DATABASE])
        run.use(both, "in use", uses)
        copies = [Database(own.server, "elsewhere_copy") for own in both]
        for own, copy in zip(both, copies, strict=True):
            copy.load("DROP SCHEMA public;\n" + own.dump())
        run.use(copies, "in the copy", uses)
        for own in both + copies:
            own.drop()
    for reason, all_cases in sorted(run.reasons.items()):
        print(f"{len(all_cases)} {reason}", *all_cases[:3], sep="\n    ")
    counts = collections.Counter(run.verdicts.values())
    print(
        "elsewhere: " + ", ".join(f"{counts[verdict]} {verdict}" for verdict in ("agree", "refused", "known", "differ"))
    )
    return counts["differ"] > 0


if __name__ == "__main__":
    sys.exit(main())
