"""The log that triggers write. After each statement both servers must have logged the same firings, in any order."""

import json
from collections import Counter

from .connection import ANY_ROLE, OWNER, Difference, quote
from .schema import SECRET_COLUMN, VECTORS

CREATE_LOG = f"""
    CREATE TABLE firings (nspname text, relname text, event text, old_row jsonb, new_row jsonb);
    ALTER TABLE firings OWNER TO {quote(OWNER)};
    GRANT ALL ON firings TO PUBLIC
"""
TAKE = "DELETE FROM public.firings RETURNING *"


def logged(old, new, source=""):
    """A PL/pgSQL statement that logs a firing with two rows, which may be NULL."""
    # PostgreSQL 15 runs these triggers as the role that is current when they fire, not when they are caused.
    role = "CASE WHEN TG_WHEN <> 'AFTER' AND TG_OP <> 'TRUNCATE' OR TG_OP = 'INSERT' AND TG_LEVEL = 'STATEMENT' THEN current_user END"
    event = f"concat_ws(' ', TG_NAME, TG_WHEN, TG_LEVEL, TG_OP, TG_ARGV[0], {role})"
    rows = ", ".join(f"to_jsonb({row}) - '{SECRET_COLUMN}'" if row else "NULL::jsonb" for row in (old, new))
    return f"INSERT INTO public.firings SELECT TG_TABLE_SCHEMA, TG_TABLE_NAME, {event}, {rows}{source};"


def comparable(text, relation, has_fields):
    """A logged row without what differs between NodeDB and its model."""
    if text is None:
        return None
    row = json.loads(text, parse_int=float)
    row.update(row.pop("document", None) or {})
    for column in relation.columns:
        if column.is_field and not has_fields:
            row.pop(column.name, None)
        elif (column.is_volatile or column.type in ("geometry", *VECTORS)) and row.get(column.name) is not None:
            row[column.name] = "a value"
    return json.dumps({name: value for name, value in row.items() if value is not None}, sort_keys=True)


def with_documents(rows):
    """The tables whose triggers have seen a column `document`. The others do not see the fields."""
    return {row[:2] for row in rows if any(text and "document" in json.loads(text) for text in row[3:])}


def counted(schema, rows, documents=()):
    relations = {(r.schema, r.name): r for r in schema.tables + schema.views}
    return Counter(
        (*row[:3], *(comparable(text, relations[row[:2]], row[:2] in documents) for text in row[3:])) for row in rows
    )


def take(connection, schema):
    """Empties the log of one server and returns its firings."""
    return counted(schema, connection.must(TAKE, ANY_ROLE))


def compare(round_, sql):
    """Empties both logs. It runs right after `sql`, so a rollback undoes both or neither."""
    if not round_.schema.triggers:
        return
    logs = [connection.must(TAKE, ANY_ROLE) for connection in (round_.node.connection, round_.reference)]
    found, expected = (counted(round_.schema, rows, with_documents(logs[0])) for rows in logs)
    if found != expected:
        raise Difference(
            f"{sql}\n  fires only in NodeDB: {dict(found - expected)}\n  only in PostgreSQL: {dict(expected - found)}"
        )
    round_.firings += found.total()
