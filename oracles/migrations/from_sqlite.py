"""`ndb import` of an SQLite file as applications leave it.

Each statement must answer as it does in SQLite, unless the import has named its table as not taken over.
"""

import contextlib
import re
import sqlite3

import psycopg

from .database import Database, expect

# For each table, which `@` stands for: the statements that make it, and those that are asked afterwards.
STORIES = {
    "numbers_used_before": (
        "CREATE TABLE @ (id INTEGER PRIMARY KEY AUTOINCREMENT, v); INSERT INTO @ (v) VALUES (1), (2), (3); DELETE FROM @ WHERE id > 1",
        "INSERT INTO @ (v) VALUES (4) RETURNING id",
    ),
    "never_filled": (
        "CREATE TABLE @ (id INTEGER NOT NULL, v TEXT, PRIMARY KEY (id AUTOINCREMENT))",
        "INSERT INTO @ (v) VALUES ('a') RETURNING id",
    ),
    "keys_below_one": (
        "CREATE TABLE @ (id INTEGER PRIMARY KEY, v TEXT); INSERT INTO @ VALUES (-5, 'a'), (0, 'b')",
        "INSERT INTO @ (v) VALUES ('c') RETURNING id",
    ),
    "computed": (
        "CREATE TABLE @ (a INT, b INT AS (a + 1), c TEXT AS (a || 'x') STORED, d INT); INSERT INTO @ VALUES (1, 9)",
        "INSERT INTO @ (a, d) VALUES (2, 8); SELECT a, b, c, d FROM @ ORDER BY a",
    ),
    "sloppy_defaults": (
        """CREATE TABLE @ (n INTEGER UNSIGNED, a TEXT DEFAULT "", b TEXT DEFAULT word, c INT DEFAULT '7', d BOOLEAN DEFAULT 'f', e TEXT DEFAULT 0, f DATETIME DEFAULT CURRENT_DATE, g INT DEFAULT 0x10)""",
        "INSERT INTO @ (n) VALUES (1); SELECT a, b, c, e, length(CAST(f AS TEXT)) >= 10, g FROM @",
    ),
    "now_as_text": (
        "CREATE TABLE @ (n INT, at TEXT DEFAULT CURRENT_TIMESTAMP)",
        "INSERT INTO @ (n) VALUES (1); SELECT length(at) FROM @",
    ),
    "milliseconds": (
        "CREATE TABLE @ (n INT, at DATETIME NOT NULL DEFAULT CURRENT_TIMESTAMP); INSERT INTO @ VALUES (1, 1729850000123)",
        "SELECT at FROM @",
    ),
    "nanoseconds": (
        "CREATE TABLE @ (at DATETIME UNIQUE); INSERT INTO @ VALUES ('2024-01-01 10:00:00.123456701'), ('2024-01-01 10:00:00.123456702')",
        "SELECT count(DISTINCT at) FROM @",
    ),
    "odd_dates": (
        "CREATE TABLE @ (a DATE, b DATETIME, c TIME, d DATE); INSERT INTO @ VALUES ('01/02/2024', 'now', '24:00', 'epoch')",
        "SELECT CAST(a AS TEXT), CAST(b AS TEXT), substr(CAST(c AS TEXT), 1, 5), CAST(d AS TEXT) FROM @",
    ),
    "mixed": (
        "CREATE TABLE @ (n INT, v, r REAL, d DECIMAL(4, 1), s VARCHAR(2)); INSERT INTO @ VALUES (1, 9007199254740993, 0.1 + 0.2, 12345.678, 'longer'), (2, 0.5, 1e999, NULL, x'41')",
        "SELECT CAST(v AS TEXT), r = 0.30000000000000004, CAST(d AS TEXT), length(s) FROM @ WHERE n = 1",
    ),
    "documents": (
        """CREATE TABLE @ (j JSON); INSERT INTO @ VALUES ('{"a": "\\u0000"}'), ('{}')""",
        "SELECT count(*) FROM @",
    ),
    "zero_in_text": (
        "CREATE TABLE @ (s TEXT); INSERT INTO @ VALUES ('a' || char(0) || 'b'), ('a' || char(0) || 'c'), (CAST(x'ff' AS TEXT))",
        "SELECT count(DISTINCT s) FROM @",
    ),
    "added_later": (
        "CREATE TABLE @ (v TEXT, k TEXT, n INT, PRIMARY KEY (n DESC, k)) WITHOUT ROWID; INSERT INTO @ VALUES ('v', 'k', 1); ALTER TABLE @ ADD w REAL DEFAULT 2",
        "SELECT v, k, n, w FROM @",
    ),
    "no_case": (
        "CREATE TABLE @ (mail TEXT, gone INT); CREATE UNIQUE INDEX @_i ON @ (mail COLLATE NOCASE) WHERE gone = 0; INSERT INTO @ VALUES ('É.x', 0), ('é.x', 0), ('a.x', 0)",
        "INSERT INTO @ VALUES ('A.x', 0); SELECT count(*) FROM @",
    ),
    "no_case_column": (
        "CREATE TABLE @ (name TEXT COLLATE NOCASE PRIMARY KEY); INSERT INTO @ VALUES ('Émile'), ('émile')",
        "SELECT count(*) FROM @",
    ),
    "flags": (
        "CREATE TABLE @ (n INT, ok BOOLEAN CHECK (ok IN (0, 1))); CREATE UNIQUE INDEX @_i ON @ (n) WHERE ok = 1; INSERT INTO @ VALUES (1, 1), (1, 0)",
        "INSERT INTO @ VALUES (1, true); SELECT count(*) FROM @",
    ),
    "share": (
        "CREATE TABLE @_t (a INT, b INT, s TEXT); INSERT INTO @_t VALUES (1, 0, 'a_c'); CREATE VIEW @ AS SELECT a / b AS q FROM @_t",
        "SELECT * FROM @",
    ),
    "backslash": (
        "CREATE TABLE @_t (s TEXT); INSERT INTO @_t VALUES ('c:\\tmp'); CREATE VIEW @ AS SELECT count(*) AS n FROM @_t WHERE s LIKE 'C:\\t%'",
        "SELECT * FROM @",
    ),
    "last_letters": (
        "CREATE TABLE @_t (s TEXT); INSERT INTO @_t VALUES ('photo.png'); CREATE VIEW @ AS SELECT substr(s, -3) AS ending FROM @_t",
        "SELECT * FROM @",
    ),
    "ending_check": (
        "CREATE TABLE @ (s TEXT, ending TEXT AS (substr(s, -3)) STORED); INSERT INTO @ VALUES ('photo.png')",
        "SELECT ending FROM @",
    ),
    "rounded": (
        "CREATE TABLE @ (price REAL, whole INT AS (CAST(price AS INTEGER)) STORED); INSERT INTO @ VALUES (2.75)",
        "SELECT whole FROM @",
    ),
    "joined": (
        "CREATE TABLE @ (a INT, b INT, label TEXT AS ('no. ' || a + b) STORED); INSERT INTO @ VALUES (1, 2)",
        "SELECT label FROM @",
    ),
    "floats_among_texts": (
        "CREATE TABLE @ (n INT, v REAL); INSERT INTO @ VALUES (1, 0.1 + 0.2), (2, 'n/a')",
        "SELECT CAST(v AS DOUBLE PRECISION) FROM @ WHERE n = 1",
    ),
    "bytes_among_texts": (
        "CREATE TABLE @ (n INT, v TEXT); INSERT INTO @ VALUES (1, 'a\\\\b'), (2, x'00ff')",
        "SELECT length(v) FROM @ ORDER BY n",
    ),
    "two_spellings": (
        "CREATE TABLE @ (at DATETIME PRIMARY KEY); INSERT INTO @ VALUES ('2024-01-01 10:00:00'), ('2024-01-01T11:00:00+01:00')",
        "SELECT count(*) FROM @",
    ),
    "uuids": (
        "CREATE TABLE @ (id UUID PRIMARY KEY); CREATE TABLE @_c (p TEXT REFERENCES @); INSERT INTO @ VALUES ('0A0B0C0D0E0F40118213141516171819'); INSERT INTO @_c SELECT * FROM @",
        "SELECT count(*) FROM @, @_c WHERE CAST(id AS TEXT) = p",
    ),
    "by_rowid": (
        "CREATE TABLE @ (s TEXT); INSERT INTO @ (rowid, s) VALUES (7, 'a'); CREATE TABLE @_c (p INT); INSERT INTO @_c VALUES (7); CREATE VIEW @_v AS SELECT s FROM @ JOIN @_c ON p = @.rowid",
        "SELECT * FROM @_v",
    ),
}


def answers(connection, questions):
    found = []
    for sql in questions.split("; "):
        try:
            cursor = connection.execute(sql)
            found.append(cursor.fetchall() if cursor.description else "done")
        except (psycopg.Error, sqlite3.Error):
            found.append("refused")
    return found


def check(node, _):
    database = Database(node)
    with (
        contextlib.closing(sqlite3.connect(database.folder / "app.db", isolation_level=None)) as source,
        psycopg.connect(database.url, autocommit=True, prepare_threshold=None) as target,
    ):
        # The file stays open, so its rows are only in SQLite's log.
        source.execute("PRAGMA journal_mode = WAL")
        for name, (statements, _) in STORIES.items():
            source.executescript(statements.replace("@", name))
        left_out = database.ndb("import", "app.db", status=3).partition("Not taken over")[2]
        for name, (_, questions) in STORIES.items():
            if not re.search(rf"\b{name}(_\w)?\b", left_out):
                expect(*(answers(own, questions.replace("@", name)) for own in (target, source)), name)
