"""Queries that indexes can answer. Each function returns SQL or a `Statement`."""

import re

from .connection import literal, quote
from .draw import Statement
from .schema import TYPES, VECTORS, WORDS, Column


def shown(draw, relation):
    return relation.select(draw.some(draw.columns(relation), 3))


def filtered(draw):
    relation = draw.pick(draw.schema.tables + draw.schema.views)
    return f"{shown(draw, relation)} WHERE {draw.condition(relation)}"


def by_index(draw):
    """Equality on the first items of an ordered index, then a range or the order of the next one."""
    table, index = draw.pick((t, index) for t in draw.schema.tables for index in t.indexes if index.method == "btree")
    # The type of an expression has no precision, and PostgreSQL indexes a name as a cstring.
    names = {re.sub(r"\(.*\)", "", name): name for name in TYPES} | {name: name for name in TYPES} | {"cstring": "name"}
    items = [(sql, Column(sql, names[type_.strip('"')])) for sql, type_ in index.items]
    *fixed, (last, column) = items[: draw.randint(1, len(items))]
    terms = [f"{sql} = {draw.value(item, 0)}" for sql, item in fixed] + [index.condition or "true"]
    if draw.chance(0.7):
        terms.append(f"{last} {draw.choice(['=', '<', '<=', '>', '>='])} {draw.value(column, 0)}")
    rows = f"FROM {table.sql} WHERE {' AND '.join(terms)}"
    return draw.choice(
        [
            f"SELECT count(*) {rows}",
            f"SELECT {draw.column(table).shown()} {rows}",
            f"SELECT ({last})::{column.type} AS shown {rows} ORDER BY {last}{draw.maybe(' DESC')} LIMIT 2",
        ]
    )


def by_keys(draw):
    """A subquery hands its keys to an ordered index, which may have all the columns that are read."""
    table, index = draw.pick((t, index) for t in draw.schema.tables for index in t.indexes if index.method == "btree")
    first, last = index.items[0][0], index.items[-1][0]
    keys = f"SELECT {first} FROM {table.sql} WHERE {draw.condition(table)}"
    among = draw.choice([f"IN ({keys})", f"IN ({keys} UNION ALL {keys})"])
    return f"SELECT count(*), count(DISTINCT {last}) FROM {table.sql} WHERE ({first}) {among} AND {index.condition or 'true'}"


def counted(draw):
    table = draw.table()
    return f"SELECT count(*) FROM {table.sql} WHERE {draw.condition(table)}"


def locked(draw):
    table = draw.table()
    strength = draw.choice(["UPDATE", "NO KEY UPDATE", "SHARE", "KEY SHARE"])
    return f"{shown(draw, table)} WHERE {draw.condition(table)} FOR {strength} OF {quote(table.name)}"


def sampled(draw):
    table = draw.table()
    return f"SELECT count(*) FROM {table.sql} TABLESAMPLE BERNOULLI (100) REPEATABLE (1) WHERE {draw.condition(table)}"


def first_rows(draw):
    table = draw.table()
    column = draw.column(table, ordered=True)
    order = draw.choice(["", " DESC", " NULLS FIRST"])
    return f"SELECT {column.shown()} AS shown FROM {table.sql} ORDER BY {column.sql}{order} LIMIT {draw.randint(1, 3)}"


def grouped(draw):
    table = draw.table()
    return f"SELECT {draw.column(table, ordered=True).shown()}, count(*) FROM {table.sql} GROUP BY 1"


def indexed(draw, method):
    """A table with exactly one index of a method, and that index's column as SQL."""
    found = [(t, [index for index in t.indexes if index.method == method]) for t in draw.schema.tables]
    table, (index,) = draw.pick((table, indexes) for table, indexes in found if len(indexes) == 1)
    return table, index.items[0][0]


def text_search(draw):
    table, column = indexed(draw, "fulltext")
    start, word = shown(draw, table), draw.choice(WORDS)
    name = quote(table.name)
    # A search names the whole row, so it needs the right to read every column.
    return Statement(
        f"{start} WHERE text_match({name}, '{word}')",
        f"{start} WHERE {column} ILIKE '%{word}%' AND to_jsonb({name}.*) IS NOT NULL",
    )


def within_distance(draw):
    table, column = indexed(draw, "rtree")
    start, reach = shown(draw, table), draw.randint(1, 6)
    # The index answers the first, and gives candidates for the others.
    conditions = [
        f"ST_DWithin({column}, ST_Point(1, 1), {reach})",
        f"ST_CoveredBy({column}, ST_Buffer(ST_Point(1, 1), {reach}))",
        f"{column} && ST_MakeEnvelope(1, 1, {reach}, {reach})",
        f"{column} @ ST_MakeEnvelope(0, 0, {reach}, {reach})",
        f"{column} &&& ST_3DMakeBox('POINT(0 0 0)', ST_MakePoint(5, 5, {reach}))",
    ]
    return Statement(f"{start} WHERE {draw.choice(conditions)}", "")


def ranking(draw, table, index):
    """A distance or a text score that an index can rank by."""
    column, type_ = index.items[0]
    if index.method == "fulltext":
        return f"bm25_score({quote(table.name)}, '{draw.choice(WORDS)}')"
    values = TYPES[draw.pick(name for name in VECTORS if name in type_)].values
    return f"{quote(table.name)}.{column} <-> {literal(draw.choice(values))}"


def ranking_index(draw, *methods):
    return draw.pick((t, index) for t in draw.schema.tables for index in t.indexes if index.method in methods)


def nearest(draw):
    table, index = ranking_index(draw, "hnsw")
    distance = ranking(draw, table, index)
    return Statement(f"SELECT {distance} FROM {table.sql} ORDER BY {distance} LIMIT 2", "")


def ranked_text(draw):
    """The rows that have a word come first, and only they have a score above 0."""
    table, column = indexed(draw, "fulltext")
    name, word, rows = quote(table.name), draw.choice(WORDS), f"FROM {table.sql} WHERE {draw.condition(table)}"
    best = f"SELECT bm25_score({name}, '{word}') AS score {rows} ORDER BY 1 DESC LIMIT 3"
    return Statement(
        f"SELECT count(*) FROM ({best}) AS best WHERE score > 0",
        f"SELECT least(count(*), 3) {rows} AND {column} ILIKE '%{word}%' AND to_jsonb({name}.*) IS NOT NULL",
    )


def fused(draw):
    methods = "hnsw", "fulltext"
    table, first = ranking_index(draw, *methods)
    second = draw.pick(index for index in table.indexes if index.method in methods)
    rankings = ", ".join(ranking(draw, table, index) for index in (first, second)) + draw.maybe(", strength => false")
    # Scores depend on how ties are ranked, and a reload changes that in a table without a key.
    rows = table.sql + draw.maybe(", generate_series(1, 2) AS twice")
    return Statement(f"SELECT count(*) FROM (SELECT 1 FROM {rows} ORDER BY rrf({rankings}) DESC LIMIT 3) AS best", "")


def varied(draw):
    """`mmr` numbers the rows that have a vector, within each partition of its window."""
    table = draw.table()
    column, rows = draw.column(table, ordered=True), f"FROM {table.sql} WHERE {draw.condition(table)}"
    vector = f"CASE WHEN {column.sql} IS NOT NULL THEN '[1,2]'::vector END"
    window = f"OVER (PARTITION BY {column.sql})"
    return Statement(
        f"SELECT mmr({vector}, '[1,0]') {window} {rows}",
        f"SELECT CASE WHEN {column.sql} IS NOT NULL THEN row_number() {window} END {rows}",
    )


def chunked(draw):
    """Chunks without an overlap have all the characters of their text, except for white space."""
    table = draw.table()
    text = f"t.{draw.pick(c for c in draw.columns(table, fields=False) if c.type == 'text').sql}"
    length = "coalesce(sum(length(regexp_replace({}, '\\s', '', 'g'))), 0)"
    rows = f"FROM {table.sql} t"
    return Statement(
        f"SELECT {length.format('chunk')} {rows}, text_chunks({text}, {draw.randint(2, 9)}, 0) AS c (chunk)",
        f"SELECT {length.format(text)} {rows}",
    )


def faceted(draw):
    table = draw.table()
    column, rows = draw.column(table, ordered=True), f"FROM {table.sql} WHERE {draw.condition(table)}"
    value = f"{column.sql} IS NULL"
    return Statement(
        f"SELECT count(*) OVER (), (facet({value}, 1) OVER () -> 0 ->> 'count')::int8 {rows} LIMIT 1",
        f"SELECT sum(n)::int8, max(n) FROM (SELECT count(*) AS n {rows} GROUP BY {value}) AS groups HAVING count(*) > 0",
    )


def short_forms(draw):
    table = draw.table()
    column = draw.column(table, ordered=True)
    rows = f"(SELECT {column.sql} IS NULL AS a, 2 AS b FROM {table.sql} WHERE {draw.condition(table)}) AS t"
    return draw.choice(
        [
            Statement(
                f"SELECT * EXCLUDE b, count(*), median(b) FROM {rows} GROUP BY ALL",
                f"SELECT a, count(*), percentile_cont(0.5) WITHIN GROUP (ORDER BY b) FROM {rows} GROUP BY a",
            ),
            Statement(
                f"SELECT count, max FROM (SUMMARIZE SELECT a FROM {rows})",
                f"SELECT count(*), bool_or(a)::text FROM {rows}",
            ),
        ]
    )


def grouping_sets(draw):
    table = draw.table()
    column = draw.column(table, ordered=True)
    return f"SELECT GROUPING({column.sql}), count(*) FROM {table.sql} GROUP BY ROLLUP ({column.sql})"


def described(draw):
    """The functions that describe a relation agree with PostgreSQL's, whatever was done to it."""
    relation = draw.pick(draw.schema.tables + draw.schema.views)
    oid = f"{literal(relation.sql)}::regclass"
    return draw.choice(
        [
            f"SELECT type, identity FROM pg_identify_object('pg_class'::regclass, {oid}, 0)",
            f"SELECT pg_relation_is_updatable({oid}, true), row_security_active({oid})",
            f"SELECT relid::text, isleaf, level FROM pg_partition_tree({oid})",
        ]
    )


def by_hash(draw):
    table, name = indexed(draw, "hash")
    column = draw.pick(c for c in table.columns if name in (c.sql, c.name))
    return f"{shown(draw, table)} WHERE {column.sql} IN ({draw.value(column)}, {draw.value(column)})"


def array_of(draw, table):
    """An array from the row `t`, which is a column or is made of one, and the type of its elements."""
    column = draw.pick(
        c for c in draw.columns(table, fields=False) if TYPES[c.type].is_ordered or c.type.endswith("[]")
    )
    array = f"t.{column.sql}" if column.type.endswith("[]") else f"ARRAY[t.{column.sql}, NULL]"
    return array, column.type.removesuffix("[]")


def unnested(draw):
    table = draw.table()
    array, type_ = array_of(draw, table)
    return (
        f"SELECT u.element::{type_}, u.place FROM {table.sql} t {draw.maybe('LEFT ')}JOIN LATERAL unnest({array}) "
        f"WITH ORDINALITY u (element, place) ON {draw.condition(table, 't.', fields=False)}"
    )


def rows_from(draw):
    table = draw.table()
    array, type_ = array_of(draw, table)
    return (
        f"SELECT u.element::{type_}, u.place FROM {table.sql} t, "
        f"ROWS FROM (unnest({array}), generate_series(1, {draw.randint(0, 3)})) u (element, place)"
    )


def recursive(draw):
    """Walks from one column's value to that of another, until a value repeats."""
    table = draw.table()
    source = draw.column(table, fields=False, ordered=True)
    edges = f"SELECT DISTINCT {source.sql}, {draw.matching(source, table).sql} FROM {table.sql}"
    return (
        f"WITH RECURSIVE edges (tail, head) AS ({edges}), walk (node, steps) AS (SELECT head, 0 FROM edges UNION ALL "
        "SELECT head, steps + 1 FROM walk JOIN edges ON tail = node WHERE steps < 3) "
        f"{draw.maybe('SEARCH DEPTH FIRST BY node SET place ')}CYCLE node SET is_cycle USING trail "
        "SELECT steps, is_cycle FROM walk"
    )


def typed(draw):
    relation = draw.pick(draw.schema.tables + draw.schema.views)
    return f"SELECT DISTINCT pg_typeof({draw.column(relation, fields=False, ordered=True).sql}) FROM {relation.sql}"


def without_index(draw):
    """Every round runs all of QUERIES with and without indexes. One of these is enough for that."""
    return draw.choice([unnested, rows_from, recursive, typed, described, sampled, varied, chunked])(draw)


QUERIES = [
    by_hash,
    without_index,
    fused,
    faceted,
    short_forms,
    grouping_sets,
    filtered,
    *[by_index] * 4,
    by_keys,
    counted,
    locked,
    first_rows,
    grouped,
    text_search,
    ranked_text,
    within_distance,
    nearest,
]


def query(draw):
    return draw.choice(QUERIES)(draw)
