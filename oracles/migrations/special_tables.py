"""Plans on cold tables and on the tables of peers. The judge is a database with the same rows in ordinary tables."""

import argparse
import re

from combinations.node import ConnectedServer

from .database import Database, expect

# Only the database under test has the parts in `«»`.
SCHEMA = """«CREATE TABLESPACE lake LOCATION 'file://{folder}';»
CREATE TABLE events (day int NOT NULL, n int, gone text) PARTITION BY RANGE (day);
CREATE TABLE early PARTITION OF events FOR VALUES FROM (0) TO (10);
CREATE TABLE late PARTITION OF events FOR VALUES FROM (10) TO (20);
CREATE TABLE notes (id int PRIMARY KEY, likes bigint NOT NULL, gone text)« WITH (sync = 'peers', sync_counters = 'likes')»;
"""
ROWS = """INSERT INTO events SELECT i, i * 7, CASE WHEN i % 3 = 0 THEN 'x' END FROM generate_series(0, 19) i;
INSERT INTO notes SELECT i, i, CASE WHEN i % 2 = 0 THEN 'y' END FROM generate_series(1, 9) i"""
# Each is a replacement in the schema.
CHANGES = [
    ("", ""),
    ("n int,", "n int, added text DEFAULT 'a',"),
    ("n int,", "n bigint,"),
    ("n int,", "n int NOT NULL CHECK (n >= 0),"),
    ("n int, gone text", "n int"),
    ("CREATE TABLE notes", "CREATE INDEX ON events (n);\nCREATE TABLE notes"),
    ("FROM (0) TO (10)", "FROM (-5) TO (10)"),
    ("CREATE TABLE early PARTITION OF events FOR VALUES FROM (0) TO (10);", ""),
    ("NOT NULL, gone text)«", "NOT NULL, gone text, added int DEFAULT 3)«"),
    ("NOT NULL, gone text)«", "NOT NULL, gone varchar(5))«"),
    ("NOT NULL, gone text)«", "NOT NULL)«"),
    ("« WITH (sync = 'peers', sync_counters = 'likes')»", ""),
]


def text_for(database: Database, schema: str, is_special: bool) -> str:
    return re.sub("«(.*?)»", r"\1" if is_special else "", schema).format(folder=database.folder / "lake")


def rows(database: Database) -> list[list[tuple[str | None, ...]]]:
    return [database.must(f"SELECT to_jsonb(t) FROM {table} t ORDER BY 1") for table in ("events", "notes")]


def losses(steps: list[dict[str, object]]) -> set[tuple[object, object]]:
    return {(step["loss"], step["lost_rows"]) for step in steps if step["lost_rows"]}


def check(node: ConnectedServer, _: argparse.Namespace) -> None:
    for old, new in CHANGES:
        wanted, what = SCHEMA.replace(old, new), f"after replacing {old!r} by {new!r}"
        with Database(node) as special, Database(node) as ordinary:
            special.run_lines(text_for(special, SCHEMA, True) + ROWS)
            special.must("ALTER TABLE early SET TABLESPACE lake")
            ordinary.run_lines(text_for(ordinary, SCHEMA, False) + ROWS)
            expected = ordinary.schema("apply", text_for(ordinary, wanted, False), "--allow-loss")
            found = special.schema("apply", text_for(special, wanted, True), "--allow-loss")
            expect(rows(special), rows(ordinary), f"the rows {what}")
            expect(losses(found), losses(expected), f"the lost rows {what}")
            expect(special.schema("plan", text_for(special, wanted, True)), [], f"the second plan {what}")
