"""The tables of the random requests: their columns, values, relationships and functions."""

import json
import re
from typing import NamedTuple

WORDS = [
    "red fox",
    "Red Dogs run",
    "a,b",
    "(x)",
    "it's",
    'say "hi"',
    "größe 😀",
    "50%",
    "a_b",
    "a*b",
    "c:\\d",
    "",
    " x ",
]
WORDS += ["null", "NULL", "x&y=z+1#", "{a}", "a.b", "two\nlines", "foxes jump over dogs", "';--"]
DOCUMENTS = [
    {"a": 1, "b": {"c": "x"}},
    {"a": 2, "l": [1, {"c": None}, "z"]},
    {"a": "red fox", "k y": True},
    {},
    [3, 4],
    7,
]
DOCUMENTS += [{"a": None, "b": {"c": "a,b"}, "l": []}, "text"]
# The values of each type, as a client sends them in JSON.
VALUES = {
    "int": [0, 1, 2, 3, 5, -7, 2147483647],
    "smallint": [0, 1, -3, 300],
    "bigint": [0, 4, -1, 5000000000, "9007199254740993"],
    "numeric(8, 2)": [0, 1.5, 9.99, 20, -3.25, "12.345"],
    "float8": [0, 0.5, -2.25, 1024, "NaN", "Infinity"],
    "boolean": [True, False],
    "text": WORDS,
    "varchar(20)": WORDS,
    "char(3)": ["a", "ab", "abc"],
    "date": ["2024-02-29", "1999-12-31", "2030-01-01", "infinity"],
    "timestamp": ["2024-02-29T12:00:00", "2001-01-01 00:00:00.123456"],
    "timestamptz": ["2024-06-01T12:00:00+02:00", "2024-01-01T00:00:00Z", "1990-05-05 05:05:05.5-07"],
    "time": ["00:00", "13:14:15.5"],
    "interval": ["1 day", "PT90M", "-2 years 3 seconds"],
    "uuid": ["00000000-0000-0000-0000-000000000001", "A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11"],
    "bytea": ["\\x", "\\x00ff", "abc"],
    "inet": ["10.0.0.1", "10.0.0.0/8", "::1"],
    "mood": ["sad", "so so", "glad"],
    "rating": [1, 3, 5],
    "jsonb": DOCUMENTS,
    "json": DOCUMENTS,
    "int[]": [[], [1], [1, 2], [2, 3, 5], [None, 1]],
    "text[]": [[], ["red"], ["red", "blue"], ["a,b", 'q"', "red"]],
    "int4range": ["[1,5)", "[5,9)", "(0,3]", "[7,)", "empty"],
    "daterange": ["[2024-01-01,2024-02-01)", "[2024-02-01,2024-03-01)", "(,2024-01-15]"],
    "tsvector": ["red:1 fox:2", "dog:1 run:2 red:3", "fox:1 jump:2"],
    "place": [{"city": "Oslo", "zip": 1}, {"city": "a,b", "zip": None}],
}
NUMBERS = {"int", "smallint", "bigint", "numeric(8, 2)", "rating"}
TEXTS = {"text", "varchar(20)"}
RANGES = {"int4range", "daterange"}
ARRAYS = {"int[]", "text[]"}
SCALARS = VALUES.keys() - {"json", "jsonb", "place", "tsvector"} - ARRAYS


def quote(name):
    return '"' + name.replace('"', '""') + '"'


def literal(text):
    return "NULL" if text is None else "'" + text.replace("'", "''") + "'"


def escaped(text):
    """A text in the double quotes of URLs, arrays and row values."""
    return '"' + re.sub(r'["\\]', r"\\\g<0>", text) + '"'


def spelled(name):
    """A name as a URL must have it."""
    return name if re.fullmatch(r"\w+(-\w+)*", name) and name not in ("select", "order", "or") else escaped(name)


def as_text(value, type_=None):
    """The input of a type for a JSON value."""
    if value is None:
        return None
    if type_ in ("json", "jsonb") or not isinstance(value, str | list | dict):
        return json.dumps(value, ensure_ascii=False, separators=(",", ":"))
    if isinstance(value, list):
        return "{" + ",".join("NULL" if own is None else escaped(as_text(own)) for own in value) + "}"
    if isinstance(value, dict):
        return "(" + ",".join("" if own is None else escaped(as_text(own)) for own in value.values()) + ")"
    return value


class Column(NamedTuple):
    name: str
    type: str
    clause: str = ""
    values: list | range | None = None

    def value(self, draw):
        return draw.choice(self.values or VALUES[self.type])


class Link(NamedTuple):
    """A relationship. `names` are the ways to write it, and `join` is a condition on `{0}` and its target `{1}`."""

    target: str
    is_to_one: bool
    names: list
    join: str


class Table:
    def __init__(self, name, key, columns, clause="", *, schema="public", view=None, rows=16):
        self.name, self.columns, self.clause, self.schema = name, [Column(*own) for own in columns], clause, schema
        self.key, self.view, self.rows, self.links = self.columns[:key], view, rows, []
        self.sql = f"{schema}.{quote(name)}"

    def definition(self):
        if self.view:
            return f"CREATE VIEW {self.sql} WITH (security_invoker) AS {self.view}"
        columns = ", ".join(f"{quote(own.name)} {own.type} {own.clause}" for own in self.columns)
        return f"CREATE TABLE {self.sql} ({columns}, PRIMARY KEY ({listed(self.key)})) {self.clause}"


def listed(columns, prefix=""):
    return ", ".join(prefix + quote(own.name) for own in columns)


def reference(name, target, action="SET NULL"):
    return name, "int", f"REFERENCES {target} ON DELETE {action}", range(1, 11)


ID = ("id", "int", "", range(1, 31))
# A name with a double quote cannot be in the parameter `columns`, which supabase-js sends for an array of rows.
QUOTED_NAME = 'q"u\\o"te'
TABLES = [
    Table("authors", 1, [
        ID, ("name", "text", "DEFAULT 'nobody'"), reference("mentor_id", "authors"), ("born", "date"),
        ("mood", "mood", "DEFAULT 'glad'"), ("home", "place"), ("is_alive", "boolean"), ("skills", "text[]"),
    ]),
    Table("profiles", 1, [
        reference("author_id", "authors", "CASCADE"), ("bio", "text"), ("seen", "timestamptz"), ("ip", "inet"),
        ("token", "uuid"), ("photo", "bytea"), ("settings", "json"),
    ], rows=6),
    Table("shelves", 2, [("room", "text", "", ["a,b", "it's", "x"]), ("slot", "int", "", [1, 2]), ("span", "int4range")], rows=40),
    Table("books", 1, [
        ID, ("title", "text"), reference("author_id", "authors"), reference("editor_id", "authors"),
        ("room", "text", "", ["a,b", "it's", "x"]), ("slot", "int", "", [1, 2]),
        ("price", "numeric(8, 2)", "DEFAULT 5 CHECK (price <> 20 OR id < 25)"), ("data", "jsonb", "DEFAULT '{\"a\": 0}'"),
        ("pages", "int[]"), ("words", "tsvector"), ("on_sale", "daterange"),
    ]),
    Table("tags", 1, [ID, ("label", "varchar(20)", "UNIQUE"), ("weight", "float8", "DEFAULT 0.5"), ("code", "char(3)")]),
    Table("book_tags", 2, [reference("book_id", "books", "CASCADE"), reference("tag_id", "tags", "CASCADE"), ("rank", "smallint")], rows=25),
    Table("reviews", 1, [
        ID, reference("book_id", "books", "CASCADE"), ("stars", "rating", "NOT NULL DEFAULT 3"), ("at", "timestamp"),
        ("took", "interval"),
    ], "PARTITION BY RANGE (id)", rows=22),
    Table("Odd Things", 1, [
        ID, reference("book id", "books"), ("select", "text"), ("order", "bigint"), ("a.b", "boolean", "DEFAULT true"),
        ("größe", "time"), ("with-dash", "int4range"), ("x,(y):z", "jsonb"), ("Upper", "int"), (QUOTED_NAME, "int"),
    ]),
    Table("cheap_books", 1, [ID, ("heading", "text"), ("writer", "int", "", range(1, 11)), ("price", "numeric(8, 2)")],
        view="SELECT id, title AS heading, author_id AS writer, price FROM books WHERE price < 10"),
    Table("books", 1, [ID, ("isbn", "text"), ("copies", "int", "DEFAULT 1")], schema="other"),
]  # fmt: skip
BY_NAME = {table.name: table for table in TABLES if table.schema == "public"}


def relate(child, parent, up, down, join, is_unique=False):
    """Adds a foreign key in both directions. In `join`, `{0}` is the child."""
    BY_NAME[child].links.append(Link(parent, True, up, join))
    BY_NAME[parent].links.append(Link(child, is_unique, down, join.format("{1}", "{0}")))


def relate_through(one, other, join):
    BY_NAME[one].links.append(Link(other, False, [other, f"{other}!book_tags"], join))
    BY_NAME[other].links.append(Link(one, False, [one, f"{one}!book_tags"], join.format("{1}", "{0}")))


for role in ("author", "editor"):
    hints = [f"{role}_id", f"books_{role}_id_fkey"]
    up, down = [*hints, *(f"authors!{hint}" for hint in hints)], [f"books!{hint}" for hint in hints]
    relate("books", "authors", up, down, f"{{0}}.{role}_id = {{1}}.id")
relate("authors", "authors", ["mentor_id"], ["authors", "authors!mentor_id"], "{0}.mentor_id = {1}.id")
relate("profiles", "authors", ["authors"], ["profiles", "profiles!author_id"], "{0}.author_id = {1}.id", True)
relate("books", "shelves", ["shelves", "shelves!on_shelf"], ["books"], "({0}.room, {0}.slot) = ({1}.room, {1}.slot)")
relate("book_tags", "books", ["books", "book_id"], ["book_tags"], "{0}.book_id = {1}.id")
relate("book_tags", "tags", ["tags"], ["book_tags"], "{0}.tag_id = {1}.id")
relate("reviews", "books", ["books"], ["reviews", "reviews!book_id"], "{0}.book_id = {1}.id")
relate("Odd Things", "books", ["books", 'books!"book id"'], ['"Odd Things"'], '{0}."book id" = {1}.id')
relate("cheap_books", "authors", ["authors", "authors!writer"], ["cheap_books"], "{0}.writer = {1}.id")
relate("reviews", "cheap_books", ["cheap_books"], ["reviews"], "{0}.book_id = {1}.id")
for name in ("books", "cheap_books"):
    relate_through(name, "tags", "EXISTS (SELECT FROM book_tags j WHERE j.book_id = {0}.id AND j.tag_id = {1}.id)")
BY_NAME["authors"].links += [
    Link("books", True, ["first_book"], "{1}.id = (SELECT min(b.id) FROM books b WHERE b.author_id = {0}.id)"),
    Link("books", False, ["all_work"], "{0}.id IN ({1}.author_id, {1}.editor_id)"),
]
# The functions that count as columns, with their types and their SQL.
COMPUTED = {"authors": [("name_size", "int", "length({0}.name)")], "tags": [("twice", "int", "({0}.id * 2)")]}

BEFORE = """
CREATE TYPE mood AS ENUM ('sad', 'so so', 'glad'); CREATE TYPE place AS (city text, zip int);
CREATE DOMAIN rating AS int CHECK (VALUE BETWEEN 1 AND 5)
"""
AFTER = """
CREATE TABLE early_reviews PARTITION OF reviews FOR VALUES FROM (MINVALUE) TO (9);
CREATE TABLE late_reviews PARTITION OF reviews DEFAULT;
ALTER TABLE books ADD CONSTRAINT on_shelf FOREIGN KEY (room, slot) REFERENCES shelves ON DELETE SET NULL;
CREATE INDEX ON books (author_id);
ALTER TABLE books ENABLE ROW LEVEL SECURITY; CREATE POLICY most ON books USING (id NOT IN (4, 13, 22));
ALTER TABLE book_tags ENABLE ROW LEVEL SECURITY; CREATE POLICY most ON book_tags USING (book_id <> tag_id);
GRANT ALL ON ALL TABLES IN SCHEMA public, other TO member;
CREATE FUNCTION name_size(authors) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT length($1.name)';
CREATE FUNCTION twice(tags) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1.id * 2';
CREATE FUNCTION first_book(authors) RETURNS SETOF books ROWS 1 STABLE LANGUAGE sql
    AS 'SELECT * FROM books WHERE author_id = $1.id ORDER BY id LIMIT 1';
CREATE FUNCTION all_work(authors) RETURNS SETOF books STABLE LANGUAGE sql
    AS 'SELECT * FROM books WHERE $1.id IN (author_id, editor_id)';
CREATE FUNCTION books_above(low numeric DEFAULT 0) RETURNS SETOF books STABLE LANGUAGE sql
    AS 'SELECT * FROM books WHERE price > low';
CREATE FUNCTION authors_in(ids int[]) RETURNS SETOF authors STABLE LANGUAGE plpgsql
    AS 'BEGIN RETURN QUERY SELECT * FROM authors WHERE id <> ALL (ids); END';
CREATE FUNCTION one_tag(wanted int) RETURNS tags STABLE LANGUAGE sql AS 'SELECT * FROM tags WHERE id = wanted';
CREATE FUNCTION sizes(prefix text, upto int DEFAULT 4) RETURNS TABLE (n int, word text) IMMUTABLE LANGUAGE sql
    AS 'SELECT g, prefix || g FROM generate_series(1, upto) g';
CREATE FUNCTION halves(whole int, OUT low int, OUT high int) IMMUTABLE LANGUAGE sql AS 'SELECT whole / 2, whole - whole / 2';
CREATE FUNCTION add_up(a int, b int DEFAULT 10) RETURNS bigint IMMUTABLE LANGUAGE sql AS 'SELECT a::bigint + b';
CREATE FUNCTION add_up(word text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT word || word';
CREATE FUNCTION squares(upto int) RETURNS SETOF int IMMUTABLE LANGUAGE sql AS 'SELECT g * g FROM generate_series(1, upto) g';
CREATE FUNCTION "Wrap It"(doc jsonb, "the day" date, feel mood) RETURNS jsonb STABLE LANGUAGE sql
    AS 'SELECT jsonb_build_array(doc, "the day", feel)';
CREATE FUNCTION retitle(upto int, new_title text) RETURNS SETOF books LANGUAGE sql
    AS 'UPDATE books SET title = new_title WHERE id <= upto RETURNING *';
CREATE FUNCTION reweigh(tag int) RETURNS void LANGUAGE sql AS 'UPDATE tags SET weight = 7 WHERE id = tag'
"""
DEFINITIONS = "; ".join([BEFORE, *(table.definition() for table in TABLES), AFTER])
OPENED = ", ".join(
    own.sql for own in TABLES if not own.view and own.sql not in ('public."books"', 'public."book_tags"')
)
# PostgreSQL has only the coordinates, so it needs no PostGIS.
SPOTS = "SELECT g AS id, 'spot ' || g AS name, g * 1.5 AS x, -g AS y FROM generate_series(1, 5) g"
ONLY_NODEDB = f"""
GRANT RESTRICTED ACCESS ON {OPENED}; CREATE EXTENSION postgis;
CREATE TABLE spots AS SELECT id, name, ST_MakePoint(x, y) AS shape FROM ({SPOTS}) s;
GRANT SELECT ON spots TO member; GRANT RESTRICTED ACCESS ON spots
"""


class Function(NamedTuple):
    """`result` is a table for rows, or None for values. `optional` is the number of parameters with defaults."""

    name: str
    parameters: list
    result: Table | None
    is_set: bool
    optional: int = 0
    writes: bool = False


SMALL = [0, 1, 3, 6]
FUNCTIONS = [
    Function("books_above", [Column("low", "numeric(8, 2)", "", [0, 1.5, -9])], BY_NAME["books"], True, 1),
    Function("authors_in", [Column("ids", "int[]", "", [[], [1], [2, 3]])], BY_NAME["authors"], True),
    Function("one_tag", [Column("wanted", "int", "", range(1, 9))], BY_NAME["tags"], False),
    Function("sizes", [Column("prefix", "text"), Column("upto", "int", "", SMALL)], Table("sizes", 1, [("n", "int"), ("word", "text")]), True, 1),
    Function("halves", [Column("whole", "int")], Table("halves", 1, [("low", "int"), ("high", "int")]), False),
    Function("add_up", [Column("a", "int"), Column("b", "int")], None, False, 1),
    Function("add_up", [Column("word", "text")], None, False),
    Function("squares", [Column("upto", "int", "", SMALL)], None, True),
    Function("Wrap It", [Column("doc", "jsonb"), Column("the day", "date"), Column("feel", "mood")], None, False),
    Function("retitle", [Column("upto", "int", "", SMALL), Column("new_title", "text")], BY_NAME["books"], True, writes=True),
    Function("reweigh", [Column("tag", "int", "", SMALL)], None, False, writes=True),
]  # fmt: skip


def new_rows(draw):
    """Statements that replace the rows of all tables. Each row that a reference can name exists."""
    tables = [table for table in TABLES if not table.view]
    statements = [f"DELETE FROM {table.sql}" for table in reversed(tables)]
    for table in tables:
        rows, labels = {}, draw.sample(WORDS, len(WORDS))
        for number in range(1, table.rows + 1):
            row = {own.name: own.value(draw) for own in table.columns}
            row |= {own.name: None for own in table.columns[len(table.key) :] if draw.random() < 0.2}
            fixed = {"id": number, "label": labels[number % len(labels)], "stars": draw.randint(1, 5)}
            if table.name == "shelves":
                fixed = {"room": table.columns[0].values[number % 3], "slot": number % 2 + 1}
            row |= {name: value for name, value in fixed.items() if name in row}
            values = ", ".join(literal(as_text(row[own.name], own.type)) for own in table.columns)
            rows[tuple(row[own.name] for own in table.key)] = f"({values})"
        statements.append(f"INSERT INTO {table.sql} VALUES {', '.join(rows.values())}")
    return "; ".join(statements)
