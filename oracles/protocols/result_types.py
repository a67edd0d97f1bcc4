"""Compares what a typed driver learns from NodeDB and from PostgreSQL 15.

catalogs     Every relation of pg_catalog and information_schema has the same columns, in pg_attribute and in
             RowDescription, and `SELECT *` works in text and binary form.
names        Every built-in type is in pg_type with the same properties, and its name is read as a regtype.
expressions  A column of each type goes through each form of query. The type OID, the modifier, the source column and the
             values in text and binary form must be equal.
parameters   ParameterDescription has the same types.
input        The reg types read the same spellings.

A statement that PostgreSQL refuses is not compared, except in `input`. The output ends with the counts.
"""

import argparse
import random
import re
import sys

import psycopg
from psycopg import pq

SCHEMA = "result_types"
SETUP = f"""
    DROP SCHEMA IF EXISTS {SCHEMA} CASCADE; CREATE SCHEMA {SCHEMA}; SET search_path = {SCHEMA}; SET TimeZone = 'UTC';
    CREATE DOMAIN code AS varchar(5) CHECK (VALUE <> ''); CREATE DOMAIN digit AS integer CHECK (VALUE < 10);
    CREATE TABLE "Odd name" (a integer);
    CREATE FUNCTION twice(a integer, b varchar) RETURNS varchar LANGUAGE sql AS 'SELECT b || b'
"""

# A value of each type. The OIDs in them are the same on both servers.
VALUES = {
    "text": "ab",
    "varchar": "ab",
    "varchar(5)": "ab",
    "char(4)": "ab",
    "name": "ab",
    '"char"': "a",
    "oid": "4294967295",
    "xid": "7",
    "xid8": "7",
    "pg_lsn": "1/A",
    "regclass": "pg_class",
    "regtype": "integer",
    "regnamespace": "pg_catalog",
    "int2vector": "1 2",
    "oidvector": "23 25",
    "integer": "3",
    "numeric(6,2)": "1.5",
    "timestamp(3)": "2024-01-02 03:04:05.678",
    "timestamptz(0)": "2024-01-02 03:04:05+00",
    "time(2)": "03:04:05.67",
    "bit(3)": "101",
    "code": "ab",
    "digit": "3",
    "varchar[]": "{a,b}",
    "varchar(5)[]": "{a,b}",
    "char(3)[]": "{a,b}",
    "name[]": "{a,b}",
    '"char"[]': "{a,b}",
    "oid[]": "{1,2}",
    "regtype[]": "{integer,text}",
    "numeric(6,2)[]": "{1.5}",
    "digit[]": "{1,2}",
}

# {t} is a table with the column c of the type {type}, and {value} is a literal of it.
FORMS = """
    SELECT c FROM {t}
    SELECT * FROM (SELECT c AS d FROM {t}) s
    WITH w AS (SELECT c FROM {t}) SELECT c FROM w
    SELECT {value}::{type}
    SELECT NULL::{type}
    SELECT c::text, c::varchar, c::name FROM {t}
    SELECT c::text::{type} FROM {t}
    SELECT pg_typeof(c)::text, pg_typeof(pg_typeof(c)) FROM {t}
    SELECT (SELECT c FROM {t})
    SELECT coalesce(c, c), coalesce(c, {value}) FROM {t}
    SELECT nullif(c, c) FROM {t}
    SELECT greatest(c, c) FROM {t}
    SELECT CASE WHEN id = 1 THEN c ELSE c END, CASE WHEN id = 1 THEN c END FROM {t}
    SELECT c FROM {t} UNION ALL SELECT c FROM {t}
    SELECT c FROM {t} UNION SELECT {value}
    VALUES ({value}::{type}), ({value}::{type})
    SELECT c, count(*) FROM {t} GROUP BY c
    SELECT DISTINCT c FROM {t} ORDER BY c
    SELECT max(c) FROM {t}
    SELECT array_agg(c) FROM {t}
    SELECT ARRAY[c, c] FROM {t}
    SELECT ARRAY(SELECT c FROM {t})
    SELECT first_value(c) OVER () FROM {t}
    SELECT c[1] FROM {t}
    SELECT unnest(c) FROM {t}
    SELECT c || c FROM {t}
    SELECT c = {value}, c IN ({value}, {value}), c IS DISTINCT FROM c FROM {t}
    SELECT id FROM {t} WHERE c = ANY (ARRAY[c])
    SELECT c FROM {t} a JOIN {t} b USING (c)
    SELECT b.c FROM {t} a LEFT JOIN {t} b ON false
    SELECT to_json(c), to_jsonb(c), row_to_json(r), json_build_object('c', c) FROM {t} r
    SELECT concat(c), format('%s', c), ROW(c)::text FROM {t}
    UPDATE {t} SET c = {value} RETURNING c, *
    INSERT INTO {t} VALUES (1, {value}) ON CONFLICT (id) DO UPDATE SET c = excluded.c RETURNING c
    SELECT c FROM {t}_view
    SELECT c FROM {t}_copy
    SELECT format_type(atttypid, atttypmod) FROM pg_attribute WHERE attname = 'c' AND attrelid IN ('{t}'::regclass, '{t}_view'::regclass, '{t}_copy'::regclass)
"""

PARAMETER_FORMS = """
    SELECT $1::{type}
    SELECT 1 FROM {t} WHERE c = $1
    SELECT 1 FROM {t} WHERE c IN ($1, $2)
    SELECT 1 FROM {t} WHERE c = ANY ($1)
    SELECT coalesce(c, $1) FROM {t}
    INSERT INTO {t} VALUES ($1, $2)
    UPDATE {t} SET c = $1
"""

PARAMETERS = """
    SELECT 1 FROM pg_class WHERE oid = $1 AND relname = $2 AND relkind = $3 AND relnamespace = ANY ($4)
    SELECT 1 FROM information_schema.columns WHERE table_name = $1 AND is_nullable = $2 AND ordinal_position = $3
    SELECT format_type($1, $2), pg_get_indexdef($3), col_description($4, $5), pg_get_userbyid($6)
    SELECT pg_table_is_visible($1), obj_description($2, 'pg_class'), pg_get_constraintdef($3, $4)
    SELECT twice($1, $2)
"""

INPUT = {
    "regclass": [
        "pg_class",
        "PG_CATALOG . pg_class",
        '"Odd name"',
        '{db}.result_types."Odd name"',
        "other.a.b",
        "a.b.c.d",
    ]
    + ["1259", "-", "0", "missing", "", "information_schema.tables"],
    "regtype": [
        "int",
        "int4[]",
        "character varying(3)",
        "timestamp(3) with time zone",
        '"char"',
        "char",
        "double precision",
    ]
    + [
        "pg_catalog.int8",
        "{db}.result_types.code",
        "code[]",
        "_int4",
        "float(10)",
        "xml",
        "money",
        "point[]",
        "missing",
    ]
    + ['"Odd name"', "pg_class", "interval day to second", "bit varying", "23", "-"],
    "regproc": ["twice", "result_types.twice", '"twice"', "{db}.result_types.twice", "missing", "-"],
    "regprocedure": [
        "twice(int, varchar)",
        'result_types."twice" ( int4 , character varying(3) )',
        "twice(int)",
        "twice",
    ],
    "regoperator": ["+(int4,int4)", "pg_catalog.=(text, text)", "-(NONE,integer)", "+(text,text)"],
    "regnamespace": ["pg_catalog", '"public"', "PUBLIC", "missing", "a.b"],
    "regcollation": ['"C"', 'pg_catalog."POSIX"', "missing"],
    "regconfig": ["english", "pg_catalog.simple"],
}

# Statements that are not asked, because they are known to differ.
KNOWN = re.compile(
    "|".join(
        [
            # Its column stxdexpr is an anyarray, since the rows of system tables have no array types.
            r"pg_statistic_ext_data",
            # PostgreSQL 15 reads a number as a name here. Later versions read it as NodeDB does.
            r"to_reg\w+\('[-\d]+'\)",
            # The result keeps its reg type. In PostgreSQL it is an oid.
            r"nullif.*/\* reg\w+ ",
            # PostgreSQL gives a vector of two dimensions, which it cannot print.
            r"array_agg.*vector \*/",
            # Arrays have no precision of seconds.
            r"SELECT ARRAY.*/\* time",
            # These parameters are arrays of text.
            r"c IN \(\$1.*\[\] \*/",
            # An array of a domain has the base type once something computes with it.
            r"(c = \$1|coalesce|CASE|UNION SELECT|max|\|\|).*digit\[\]",
            # An array of arrays from a subquery has no modifier or domain.
            r"ARRAY\(SELECT.*(\)|digit)\[\] \*/",
        ]
    ),
    re.DOTALL,
)

RELATIONS = """SELECT nspname || '.' || relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE nspname IN ('pg_catalog', 'information_schema') AND relkind IN ('r', 'v') ORDER BY 1"""
ATTRIBUTES = """SELECT attnum, attname, format_type(atttypid, atttypmod), attnotnull FROM pg_attribute
    WHERE attrelid = '{}'::regclass AND attnum > 0 ORDER BY 1"""
TYPES = "SELECT typname FROM pg_type WHERE oid < 10000 AND typtype <> 'c' AND typname !~ '^_' ORDER BY 1"
TYPE = """SELECT oid, typlen, typtype, typcategory, typelem, typarray, typdelim, oid::regtype FROM pg_type
    WHERE oid = 'pg_catalog."{}"'::regtype"""


def lines(text):
    return [line.strip() for line in text.strip().splitlines()]


class Server:
    def __init__(self, address):
        self.connection = psycopg.connect(address, autocommit=True)
        self.connection.execute(SETUP)
        self.raw, self.names = self.connection.pgconn, {}

    def column(self, sql):
        return [row[0] for row in self.connection.execute(sql)]

    def name(self, kind, oid):
        """The OID of a built-in object, or the name of another, since their OIDs differ."""
        if oid >= 10000 and (kind, oid) not in self.names:
            self.names[kind, oid] = self.column(f"SELECT {oid}::oid::{kind}::text")[0]
        return self.names.get((kind, oid), oid)

    def run(self, sql, form=0):
        """Returns the SQLSTATE of an error, or the descriptions of the columns and the rows."""
        result = self.raw.exec_params(sql.replace("{db}", self.connection.info.dbname).encode(), [], result_format=form)
        if result.status == pq.ExecStatus.FATAL_ERROR:
            return error(result)
        columns = range(result.nfields)
        described = [
            (result.fname(at), self.name("regtype", result.ftype(at)), result.fmod(at), result.fsize(at))
            + (self.name("regclass", result.ftable(at)), result.ftablecol(at))
            for at in columns
        ]
        # A binary array holds the OID of its elements.
        is_comparable = [not form or result.ftype(at) < 10000 for at in columns]
        return described, [
            [result.get_value(row, at) for at in columns if is_comparable[at]] for row in range(result.ntuples)
        ]

    def described(self, sql, form):
        answer = self.run(sql, form)
        return answer if isinstance(answer, str) else answer[0]

    def parameters(self, sql):
        result = self.raw.prepare(b"", sql.encode())
        if result.status == pq.ExecStatus.FATAL_ERROR:
            return error(result)
        result = self.raw.describe_prepared(b"")
        oids = [result.param_type(at) for at in range(result.nparams)]
        return [self.name("regtype", oid) for oid in oids]


def error(result):
    return result.error_field(pq.DiagnosticField.SQLSTATE).decode()


class Comparison:
    def __init__(self, options):
        self.reference, self.own = Server(options.ref), Server(options.dut)
        self.random, self.share = random.Random(options.seed), options.share
        self.passed = self.failed = 0

    def check(self, method, sql, *more, errors_too=False):
        if KNOWN.search(sql):
            return
        expected = method(self.reference, sql, *more)
        if isinstance(expected, str) and not errors_too:
            return
        found = method(self.own, sql, *more)
        if found == expected:
            self.passed += 1
            return
        self.failed += 1
        if method is Server.described and not isinstance(found, str):
            expected, found = [c for c in expected if c not in found], [c for c in found if c not in expected]
        print(f"{' '.join(sql.split())} {more or ''}\n  PostgreSQL: {expected!s:.400}\n  NodeDB:     {found!s:.400}")

    def catalogs(self):
        for name in self.reference.column(RELATIONS):
            self.check(Server.run, ATTRIBUTES.format(name))
            for form in (0, 1):
                self.check(Server.described, f"SELECT * FROM {name}", form)

    def names(self):
        for name in self.reference.column(TYPES):
            self.check(Server.run, TYPE.format(name))

    def tables(self):
        """Creates a table for each type, and yields what the forms need to know about it."""
        for number, (of, value) in enumerate(VALUES.items()):
            t = f"t{number}"
            for sql in (
                f"DROP TABLE IF EXISTS {t}, {t}_copy CASCADE",
                f"CREATE TABLE {t} (id integer PRIMARY KEY, c {of})",
                f"INSERT INTO {t} VALUES (1, '{value}')",
                f"CREATE VIEW {t}_view AS SELECT c FROM {t}",
                f"CREATE TABLE {t}_copy AS SELECT c FROM {t}",
            ):
                self.check(Server.run, sql)
            yield {"t": t, "type": of, "value": f"'{value}'"}

    def some(self, forms):
        return [form for form in lines(forms) if self.random.random() < self.share]

    def expressions(self):
        for table in self.tables():
            for form in self.some(FORMS):
                sql, failed = f"{form.format(**table)} /* {table['type']} */", self.failed
                self.check(Server.run, sql, 0)
                if failed == self.failed:
                    self.check(Server.run, sql, 1)

    def parameters(self):
        for table in self.tables():
            for form in self.some(PARAMETER_FORMS):
                self.check(Server.parameters, f"{form.format(**table)} /* {table['type']} */")
        for sql in lines(PARAMETERS):
            self.check(Server.parameters, sql)

    def input(self):
        for of, spellings in INPUT.items():
            for spelling in spellings:
                self.check(Server.run, f"SELECT '{spelling}'::{of}", errors_too=True)
                self.check(Server.run, f"SELECT to_{of}('{spelling}')")


def main():
    parts = ["catalogs", "names", "expressions", "parameters", "input"]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ref", required=True)
    parser.add_argument("--dut", required=True)
    parser.add_argument("--only", choices=parts)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--share", type=float, default=1, help="the share of the expressions and parameters to ask")
    options = parser.parse_args()
    comparison = Comparison(options)
    for part in [options.only] if options.only else parts:
        getattr(comparison, part)()
    for server in (comparison.reference, comparison.own):
        server.connection.execute(f"DROP SCHEMA {SCHEMA} CASCADE")
    print(f"oracle: {comparison.passed} passed {comparison.failed} failed")
    return bool(comparison.failed)


if __name__ == "__main__":
    sys.exit(main())
