"""A property graph over the tables of a round. Its patterns are compared with PostgreSQL's recursive queries.

The graph and a view of its paths stay, so the checks after a dump, a restore and a kill compare them too.
"""

from .connection import GUEST, OWNER, Difference, literal, quote
from .draw import NothingFits, Statement

GRAPH, KEYS, PATHS = (quote(name) for name in ('gra"ph', "graph keys", "graph paths"))
# What a copy of the database must have.
CATALOG = ["SELECT schema_name, name, owner, definition FROM ndb_property_graphs", f"SELECT * FROM {PATHS}"]


def choose(draw):
    """An edge table with its two columns, and a table and a column with the keys of vertices."""
    edges = draw.table()
    source = draw.column(edges, fields=False, ordered=True)
    tables = [(t, c) for t in draw.schema.tables for c in draw.columns(t, fields=False) if c.type == source.type]
    unique = [(table, column) for table, column in tables if [column] in table.keys()]
    return edges, source, draw.matching(source, edges), *draw.pick(unique or tables), bool(unique)


def same_from_graph(round_):
    node, draw = round_.node.connection, round_.draw
    try:
        edges, source, destination, table, key, is_unique = choose(draw)
    except NothingFits:
        return
    vertices = table.sql if is_unique else KEYS
    if not is_unique:
        round_.compare(
            Statement(
                f"CREATE VIEW {KEYS} AS SELECT DISTINCT {key.sql} FROM {table.sql}; GRANT SELECT ON {KEYS} TO PUBLIC"
            ),
            OWNER,
        )
    ends = [f"KEY ({column.sql}) REFERENCES v ({key.sql})" for column in (source, destination)]
    create = (
        f"CREATE PROPERTY GRAPH {GRAPH} VERTEX TABLES ({vertices} AS v KEY ({key.sql}) PROPERTIES ({key.sql} AS k)) "
        f"EDGE TABLES ({edges.sql} AS e SOURCE {ends[0]} DESTINATION {ends[1]} NO PROPERTIES)"
    )
    if round_.compare(Statement(create, ""), OWNER).code:
        return

    if draw.chance(0.5):
        round_.compare(Statement(f"ALTER TABLE {edges.sql} SET (shard_by = {literal(source.sql)})", ""), OWNER)

    def matches(hops):
        return f"GRAPH_TABLE ({GRAPH} MATCH (a)-[]->{hops}(b) COLUMNS (a.k AS first, b.k AS last))"

    # A pattern needs the privilege to read the key of its edges.
    edge_key = [f"e.{quote(name)}" for _, kind, names in edges.constraints if kind == "p" for name in names]
    reads_key = "".join(f" AND num_nulls({column}) = 0" for column in edge_key)
    for hops, low, high in [("", 1, 1), ("{0,2}", 0, 2), ("{2}", 2, 2)]:
        walks = (
            f"WITH RECURSIVE w (first, last, n) AS (SELECT {key.sql}, {key.sql}, 0 FROM {vertices} WHERE {key.sql} IS NOT NULL "
            f"UNION ALL SELECT w.first, v.{key.sql}, w.n + 1 FROM w JOIN {edges.sql} AS e ON e.{source.sql} = w.last "
            f"JOIN {vertices} AS v ON v.{key.sql} = e.{destination.sql} WHERE w.n < {high}{reads_key})"
        )
        shown = draw.choice(["first, last", "DISTINCT first, last", "count(DISTINCT last)"])
        statement = Statement(f"SELECT {shown} FROM {matches(hops)}", f"{walks} SELECT {shown} FROM w WHERE n >= {low}")
        round_.compare(statement, draw.choice([OWNER, GUEST]))
        # A pattern with given start vertices can run in the small executor.
        few = f"JOIN (SELECT {key.sql} FROM {vertices} ORDER BY 1 LIMIT {draw.choice([1, 3])}) AS s (k) ON first = s.k"
        own, theirs = (
            f"SELECT {shown} FROM {matches(hops)} {few}",
            f"{walks} SELECT {shown} FROM w {few} WHERE n >= {low}",
        )
        round_.compare(Statement(own, theirs), draw.choice([OWNER, GUEST]))
    created = node.run(f"CREATE VIEW {PATHS} AS SELECT * FROM {matches('{1,2}')}", OWNER)
    if created.code and "nondeterministic collations" not in created.message:
        raise Difference(f"a view of a graph pattern cannot be created: {created}")
