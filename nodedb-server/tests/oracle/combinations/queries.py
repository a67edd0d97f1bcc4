"""Queries that indexes can answer. Each function returns SQL or a `Statement`."""

from .connection import literal, quote
from .draw import Statement
from .schema import TYPES, WORDS


def shown(draw, relation):
    return relation.select(draw.some(draw.columns(relation), 3))


def filtered(draw):
    relation = draw.pick(draw.schema.tables + draw.schema.views)
    return f"{shown(draw, relation)} WHERE {draw.condition(relation)}"


def by_index(draw):
    table = draw.table()
    column = table.column(draw.pick(first for _, first in table.indexes if first))
    return f"{shown(draw, table)} WHERE {draw.comparison(column)}"


def counted(draw):
    table = draw.table()
    return f"SELECT count(*) FROM {table.sql} WHERE {draw.condition(table)}"


def first_rows(draw):
    table = draw.table()
    column = draw.column(table, ordered=True)
    order = draw.choice(["", " DESC", " NULLS FIRST"])
    return f"SELECT {column.shown()} AS shown FROM {table.sql} ORDER BY {column.sql}{order} LIMIT {draw.randint(1, 3)}"


def grouped(draw):
    table = draw.table()
    return f"SELECT {draw.column(table, ordered=True).shown()}, count(*) FROM {table.sql} GROUP BY 1"


def indexed(draw, method):
    """A table with exactly one index of a method, and that index's column."""
    found = [(t, [first for name, first in t.indexes if name.startswith(method)]) for t in draw.schema.tables]
    table, (name,) = draw.pick((table, names) for table, names in found if len(names) == 1)
    return table, table.column(name)


def text_search(draw):
    table, column = indexed(draw, "fulltext")
    start, word = shown(draw, table), draw.choice(WORDS)
    name = quote(table.name)
    # A search names the whole row, so it needs the right to read every column.
    return Statement(f"{start} WHERE text_match({name}, '{word}')",
                     f"{start} WHERE {column.sql} ILIKE '%{word}%' AND to_jsonb({name}.*) IS NOT NULL")


def within_distance(draw):
    table, column = indexed(draw, "rtree")
    return Statement(f"{shown(draw, table)} WHERE ST_DWithin({column.sql}, ST_Point(1, 1), {draw.randint(1, 6)})", "")


def nearest(draw):
    table, column = indexed(draw, "hnsw")
    distance = f"{column.sql} <-> {literal(draw.choice(TYPES[column.type].values))}"
    return Statement(f"SELECT {distance} FROM {table.sql} ORDER BY {distance} LIMIT 2", "")


QUERIES = [filtered, by_index, by_index, counted, first_rows, grouped, text_search, within_distance, nearest]


def query(draw):
    return draw.choice(QUERIES)(draw)
