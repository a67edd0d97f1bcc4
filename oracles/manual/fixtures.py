"""Supplies the objects that an example assumes, and removes those that are in its way.

PostgreSQL's error says what is missing. `fixtures.sql` has a definition after each line `-- NAME…`. A name can have
several definitions, which are tried in turn. Roles, schemas and similar objects need no definition.
"""

import os
import re

PLAIN = {
    "role": "CREATE ROLE {}",
    "schema": "CREATE SCHEMA {}",
    "sequence": "CREATE SEQUENCE {}",
    "view": "CREATE VIEW {} AS SELECT 1 AS id",
    "materialized view": "CREATE MATERIALIZED VIEW {} AS SELECT 1 AS id",
    "collation": "CREATE COLLATION {} (provider = icu, locale = 'de')",
    "text search configuration": "CREATE TEXT SEARCH CONFIGURATION {} (COPY = english)",
}
KINDS = ("TABLE", "VIEW", "MATERIALIZED VIEW", "INDEX", "SEQUENCE", "TYPE")


def read_definitions():
    with open(os.path.join(os.path.dirname(__file__), "fixtures.sql"), encoding="utf-8") as file:
        entries = re.findall(r"^-- ([^\n]*)\n(.*?)(?=^--|\Z)", file.read(), re.S | re.M)
    definitions = {}
    for names, text in entries:
        for name in names.split():
            statements = text.replace("@", name).split(";\n")
            definitions.setdefault(name, []).append([statement for statement in statements if statement.strip()])
    return definitions


DEFINITIONS = read_definitions()


def drops(name):
    return [f"DROP {kind} IF EXISTS {name} CASCADE" for kind in KINDS]


def remedies(statement, code, message):
    """Lists of statements, each of which may let `statement` succeed after this error."""
    named = re.match(r'([a-z ]+?) (?:named )?"?([\w.$-]+)["( ]', message.removeprefix("could not find a "))
    kind, name = named.groups() if named else ("", "")
    if "already exists" in message:
        if kind in ("role", "collation", "schema"):
            yield [f"DROP {kind} {name}" + " CASCADE" * (kind == "schema")]
        elif kind in ("relation", "type"):
            yield drops(name)
        elif kind == "function":
            yield [f"DROP ROUTINE {name} CASCADE"]
    if code == "42501":
        yield ["RESET ROLE"]
    if code == "42P01" and statement.upper().startswith("ALTER INDEX"):
        # PostgreSQL would also rename a table.
        yield from (own for own in DEFINITIONS.get(name, []) if "CREATE INDEX" in own[-1])
    missing = re.match(r'(.*?) "([^"]+)" (?:for encoding "\w+" )?does not exist', message)
    if missing and missing[1] in PLAIN and missing[2] not in DEFINITIONS:
        yield [PLAIN[missing[1]].format(f'"{missing[2]}"')]
    if "does not exist" in message or "could not find" in message:
        for word in re.findall(r"[\w.]+", message):
            yield from DEFINITIONS.get(word, [])
    if code[:2] in ("42", "23", "22", "55") and not message.startswith("syntax error"):
        # An earlier example may have left an object of this name with another shape.
        for word in dict.fromkeys(re.findall(r"\w+", statement.lower())):
            for definition in DEFINITIONS.get(word, []):
                yield drops(word) + definition
