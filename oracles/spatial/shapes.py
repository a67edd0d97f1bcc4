"""Spatial functions on random pairs of shapes, compared with PostGIS.

    python -m spatial.shapes --ndb PATH                          the pairs whose answers are recorded in shapes.json.gz
    python -m spatial.shapes --ndb PATH --ref DSN [--pairs 2000] [--seed 1] [--record]

A third of the pairs lie on a small grid of integers, where they often touch and overlap. A third have random
coordinates. In the rest the second shape is made from the vertices of the first. Some polygons are invalid.

Numbers must agree to nine digits, unless a question says otherwise. The results of overlays are compared by their kind,
area, length, perimeter, points, centroid and validity, since their vertices may come in another order. A difference
must fit one of the explanations in `explain`, which are counted. Rational arithmetic decides between different
relations and overlays. Spatial joins and indexes are also compared with
testing every pair, H3 cells with the package `h3` (needed with --ref), and hostile shapes must give an answer or an
error that is not internal. Use a PostgreSQL of your own: other seeds may find shapes that crash GEOS.

Exit code 0 when everything held. The last line says "shapes: N passed N failed".
"""

import argparse
import collections
import functools
import gzip
import json
import math
import os
import random
import re
import shutil
import sys
import tempfile

import psycopg

from testbed.server import Server

from .exact_shapes import OVERLAYS, Pair

RECORDED = os.path.join(os.path.dirname(os.path.abspath(__file__)), "shapes.json.gz")
NUMBER = re.compile(r"-?\d+\.?\d*(?:e[-+]?\d+)?")
RELATIONS = (
    "Intersects Disjoint Contains Within ContainsProperly Covers CoveredBy Equals Touches Crosses Overlaps".split()
)
JOINED_ROWS = 150


class Shapes:
    """Draws shapes as (kind, parts), with coordinates between 0 and 8."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.on_grid, self.pool = True, []

    def point(self):
        if self.pool and self.random.random() < 0.7:
            return self.random.choice(self.pool)
        return self.placed(self.random.uniform(0, 8), self.random.uniform(0, 8))

    def placed(self, x, y):
        return (round(x), round(y)) if self.on_grid else (round(x, 6), round(y, 6))

    def line(self):
        if len(self.pool) > 3 and self.random.random() < 0.4:
            at = self.random.randrange(len(self.pool) - 2)
            points = self.pool[at : at + self.random.randint(2, 4)]
        else:
            points = [self.point() for _ in range(self.random.randint(2, 5))]
        return points + points[:1] if self.random.random() < 0.1 else points

    def ring(self, x, y, radius):
        if self.random.random() < 0.3:
            (x0, y0), (x1, y1) = self.placed(x - radius, y - radius * 0.8), self.placed(x + radius, y + radius * 0.8)
            points = [(x0, y0), (x1, y0), (x1, y1), (x0, y1)]
        else:
            count = self.random.choice([3, 4, 5, 6, 8, 12 if self.on_grid else 40])
            turns = [(at + self.random.random() * 0.8) * math.tau / count for at in range(count)]
            reaches = [radius * self.random.uniform(0.6, 1) for _ in turns]
            points = [self.placed(x + r * math.cos(t), y + r * math.sin(t)) for r, t in zip(reaches, turns)]
        points = points[:: self.random.choice([1, -1])]
        return points + points[:1]

    def polygon(self, x=None, radius=None):
        if x is None and self.random.random() < (0.5 if self.pool else 0.08):
            points = [self.point() for _ in range(self.random.choice([3, 3, 4]))]
            return [points + points[:1]]
        x, y, radius = x or self.random.uniform(3, 5), self.random.uniform(3, 5), radius or self.random.uniform(1.5, 4)
        holes = [self.ring(x, y, radius * 0.3)] if radius > 2.5 and self.random.random() < 0.5 else []
        return [self.ring(x, y, radius), *holes]

    def shape(self, depth=0):
        kinds = [
            "POINT",
            "LINESTRING",
            "POLYGON",
            "MULTIPOINT",
            "MULTILINESTRING",
            "MULTIPOLYGON",
            "GEOMETRYCOLLECTION",
        ]
        kind = self.random.choices(kinds, [2, 4, 8, 1, 2, 2, 0 if depth else 1])[0]
        if self.random.random() < 0.015:
            return kind, []
        some = range(self.random.randint(1, 3))
        return kind, {
            "POINT": lambda: [self.point()],
            "LINESTRING": self.line,
            "POLYGON": self.polygon,
            "MULTIPOINT": lambda: [[self.point()] for _ in some],
            "MULTILINESTRING": lambda: [self.line() for _ in some],
            "MULTIPOLYGON": lambda: [self.polygon(2, 2), self.polygon(6, 2)],
            "GEOMETRYCOLLECTION": lambda: [wkt(self.shape(1)) for _ in some],
        }[kind]()

    def pair(self, number):
        self.on_grid, self.pool = number % 3 == 0 or number % 6 == 2, []
        a = wkt(self.shape())
        if number % 3 == 2:
            numbers = [float(n) for n in NUMBER.findall(a)]
            self.pool = list(zip(numbers[::2], numbers[1::2]))
        return a, a if number % 50 == 2 else wkt(self.shape())


def wkt(shape):
    def text(part):
        if isinstance(part, list):
            return f"({','.join(map(text, part))})"
        return part if isinstance(part, str) else f"{part[0]} {part[1]}"

    kind, parts = shape
    return kind + (text(parts) if parts else " EMPTY")


def described(shape):
    """What two equal results have in common, whatever the order of their vertices."""
    measures = (
        "ST_Area(r), ST_Length(r), ST_Perimeter(r), ST_NPoints(ST_CollectionExtract(r, 1)), ST_AsText(ST_Centroid(r))"
    )
    return f"concat_ws(' ', ST_Dimension(r), {measures}, ST_IsValid(r))", shape


def questions():
    """Name, (value, the shape `r` in it), relative tolerance. `a` and `b` are geometries, `g` and `h` geographies."""
    text = lambda shape: ("ST_AsEWKT(r)", shape)
    plain = lambda value: (value, "a")
    all_ = [(f"ST_{name}", plain(f"ST_{name}(a, b)")) for name in RELATIONS + ["Relate", "Distance"]]
    all_ += [
        (f"ST_{name}", described(f"ST_{name}(a, b)")) for name in "Intersection Union Difference SymDifference".split()
    ]
    all_ += [
        (f"ST_{name}", plain(f"ST_{name}(a)"))
        for name in """IsValid Area Length Perimeter NPoints NumPoints NumGeometries NRings
        NumInteriorRings Dimension GeometryType IsEmpty IsClosed IsCollection XMin YMax""".split()
    ]
    all_ += [
        (f"ST_{name}", text(f"ST_{name}(a)"))
        for name in """Centroid Envelope ConvexHull Multi Reverse FlipCoordinates StartPoint
        EndPoint ExteriorRing CollectionExtract""".split()
    ]
    all_ += [
        (call, text(call))
        for call in [
            "ST_Simplify(a, 0.7)",
            "ST_Simplify(a, 3, true)",
            "ST_GeometryN(a, 2)",
            "ST_PointN(a, -2)",
            "ST_InteriorRingN(a, 1)",
            "ST_Expand(a, 0.5)",
            "ST_Collect(a, b)",
            "ST_Rotate(ST_Scale(ST_Translate(a, 1, 2), 2, 3), 1)",
            "ST_CollectionExtract(a, 2)",
            "ST_Transform(g::geometry, 3857)",
            "ST_Transform(ST_SetSRID(ST_Scale(a, 2e6, -1e6), 3857), 4326)",
            "ST_GeomFromWKB(ST_AsBinary(g), 3857)",
            "ST_GeomFromGeoHash(ST_GeoHash(g::geometry, 7))",
            "CASE ST_GeometryType(a) WHEN 'ST_LineString' THEN ST_LineInterpolatePoint(a, 0.3) END",
        ]
    ]
    all_ += [
        (value, plain(value))
        for value in [
            "a && b",
            "ST_DWithin(a, b, 1.25)",
            "ST_Relate(a, b, 'T*T***T**')",
            "ST_Length(ST_ShortestLine(a, b))",
            "box2d(a)",
            "ST_GeoHash(g::geometry)",
            "ST_GeoHash(g, 9)",
            "ST_Azimuth(ST_StartPoint(a), ST_StartPoint(b))",
            "ST_Length(g)",
            "ST_Perimeter(g)",
            "ST_Length(g, false)",
            "ST_Intersects(g, h)",
            "ST_DWithin(g, h, 9000)",
            "ST_AsText(ST_Project(ST_StartPoint(g::geometry), 5e5, 2))",
        ]
    ]
    # GEOS 3.11 crashes its process for a union with an empty point.
    union = "CASE WHEN ST_AsText(ST_Collect(a, b)) NOT LIKE '%EMPTY%' THEN ST_UnaryUnion(ST_Collect(a, b)) END"
    all_ += [("ST_Boundary", described("ST_Boundary(a)")), ("ST_UnaryUnion", described(union))]
    all_ = [(*question, 1e-9) for question in all_]
    # PostGIS drops shallow dents before it offsets a line, and not always the same ones.
    all_ += [
        (call, ("concat_ws(' ', ST_Area(r), ST_IsValid(r))", call), 2e-3)
        for call in [
            "ST_Buffer(a, 0.4)",
            "ST_Buffer(a, -0.3)",
            "ST_Buffer(a, 3, 2)",
            "ST_Buffer(a, 0)",
            "ST_Buffer(a, 0.1, 'endcap=square join=mitre')",
        ]
    ]
    all_ += [
        (value, plain(value), 1e-7)
        for value in ["ST_Area(g)", "ST_Distance(g, h)", "ST_DistanceSphere(g::geometry, h::geometry)"]
    ]
    # PostGIS computes these in a UTM zone, whose scale is off by up to 0.1 %. That is slow.
    all_ += [
        (value, plain(f"CASE id % 10 WHEN 1 THEN {value} END"), 5e-3)
        for value in ["ST_Area(ST_Buffer(g, 2000))", "ST_Area(ST_Intersection(g, h))"]
    ]
    return all_ + [("ST_Centroid(g)", ("ST_AsText(ST_Centroid(g))", "a"), 1e-6)]


def join_questions():
    """Statements with a place for a condition, and the conditions. Rows with invalid shapes or collections are left out."""
    conditions = [f"ST_{name}(l.a, r.b)" for name in RELATIONS if name != "Disjoint"]
    conditions += [
        "l.a && r.b",
        "ST_DWithin(r.b, l.a, 0.75)",
        "ST_DWithin(l.a, r.b, r.id / 99.0)",
        "ST_DWithin(l.g, r.h, 9000)",
    ]
    forms = [
        "SELECT count(*) || ' ' || sum(l.id * 997 + r.id) FROM joined l JOIN joined r ON {}",
        "SELECT count(*) || ' ' || count(l.id) || ' ' || count(r.id) FROM joined l FULL JOIN joined r ON {} AND l.id < r.id",
        "SELECT sum(l.id) FROM joined l WHERE NOT EXISTS (SELECT FROM joined r WHERE {} AND r.id < 9)",
        "SELECT count(*) FROM joined l JOIN joined r ON {} AND l.id % 3 = r.id % 3",
        "SELECT sum(id) FILTER (WHERE EXISTS (SELECT FROM joined r WHERE {})) FROM joined l",
        "SELECT sum(l.id) FROM joined l WHERE l.id < 9 AND EXISTS (SELECT FROM joined r WHERE {})",
    ]
    return [(forms[(at + turn) % len(forms)], condition) for at, condition in enumerate(conditions) for turn in (0, 3)]


AGGREGATES = [
    "SELECT string_agg(concat_ws(' ', ST_Area(u), ST_Perimeter(u), ST_IsValid(u)), ',' ORDER BY k) FROM "
    "(SELECT id % 7 AS k, ST_Union(a) AS u FROM joined WHERE ST_Area(a) > 0 GROUP BY 1) x",
    "SELECT ST_Extent(a)::text || ST_AsText(ST_Collect(b ORDER BY id)) FROM joined WHERE id < 20",
    "SELECT ST_AsText(ST_MakeLine(ST_StartPoint(a) ORDER BY id DESC)) FROM joined",
    "SELECT string_agg(d.path::text || ST_AsText(d.geom), ',' ORDER BY id, d.path::text) FROM pairs, ST_Dump(a) d WHERE id < 40",
]

HOSTILE = [
    "POLYGON((0 0,0 0,0 0,0 0))",
    "POLYGON((0 0,1 1,0 0,0 0))",
    "POLYGON((0 0,4 4,4 0,0 4,0 0),(9 9,9 8,8 8,9 9))",
    "LINESTRING(1 1,1 1)",
    "POLYGON((0 0,1e-320 0,0 1e-320,0 0))",
    "POLYGON((-1e139 0,1e139 1e-300,0 1e139,-1e139 0))",
    "LINESTRING(-1.7e308 0,1.7e308 1e308)",
    "POLYGON((1e15 0,1000000000000000.1 1,1000000000000000.2 0,1e15 0))",
    "LINESTRING(0 0,180 0,0 90,0 -90)",
    "MULTIPOINT(EMPTY,(-0 -0))",
    "GEOMETRYCOLLECTION(POLYGON EMPTY,GEOMETRYCOLLECTION(LINESTRING(0 0,0 0)),POLYGON((0 0,2 0,1 0,0 0)))",
    f"POLYGON(({'0 0,9 9,9 0,0 9,' * 6}0 0))",
]


def connect(dsn):
    return psycopg.connect(dsn, autocommit=True, prepare_threshold=None)


def load(connection, table, pairs, place):
    """`place`: makes a geography of a shape and its row's id."""
    connection.execute(f"CREATE TABLE {table} (id int PRIMARY KEY, a geometry, b geometry, g geography, h geography)")
    with connection.cursor().copy(f"COPY {table} (id, a, b) FROM STDIN") as copy:
        for number, pair in enumerate(pairs):
            copy.write_row((number, *pair))
    connection.execute(f"UPDATE {table} SET g = {place.format('a')}::geography, h = {place.format('b')}::geography")


def prepare(connection, pairs):
    # Some 50 km across, anywhere but at the poles.
    load(
        connection,
        "pairs",
        pairs,
        "ST_Translate(ST_Scale({}, 0.05, 0.05), id * 37 % 350 - 175.3, id * 13 % 140 - 70.3)",
    )
    spread = "ST_Translate({0}, id % 4 * 5, id % 3 * 5) AS {0}"
    near = "ST_Translate(ST_Scale({}, 0.05, 0.05), 179.9 + id % 5 * 0.3, 60)::geography"
    connection.execute(
        f"CREATE TABLE joined AS SELECT id, {spread.format('a')}, {spread.format('b')}, {near.format('ST_StartPoint(a)')} AS g, "
        f"{near.format('b')} AS h FROM pairs WHERE id < {JOINED_ROWS} AND ST_IsValid(a) AND ST_IsValid(b) "
        "AND 'ST_GeometryCollection' NOT IN (ST_GeometryType(a), ST_GeometryType(b))"
    )


def ask(connection, table, question, first, end):
    """The answers for some rows. A row that fails has its SQLSTATE after an exclamation mark."""
    value, shape = question
    rows = f"SELECT *, {shape} AS r FROM {table} WHERE id >= {first} AND id < {end} OFFSET 0"
    try:
        return [answer for (answer,) in connection.execute(f"SELECT ({value})::text FROM ({rows}) x ORDER BY id")]
    except psycopg.Error as error:
        if error.sqlstate is None or error.sqlstate.startswith("42"):
            raise
        if end - first == 1:
            return [f"!{error.sqlstate} {error.diag.message_primary}"[:70]]
        step = 25 if end - first > 25 else 1
        return [
            answer
            for at in range(first, end, step)
            for answer in ask(connection, table, question, at, min(at + step, end))
        ]


def one(connection, sql):
    return connection.execute(f"SELECT ({sql})::text").fetchone()[0]


def answers(connection, count):
    found = {name: ask(connection, "pairs", question, 0, count) for name, question, _ in questions()}
    found["valid"] = ask(connection, "pairs", ("ST_IsValid(a) AND ST_IsValid(b)", "a"), 0, count)
    found["ST_Centroid(g::geometry)"] = ask(connection, "pairs", ("ST_AsText(r)", "ST_Centroid(g::geometry)"), 0, count)
    found["aggregates"] = [one(connection, sql) for sql in AGGREGATES]
    return found


def cell_points(seed, count):
    draw = random.Random(seed)
    return [
        (round(draw.uniform(-180, 180), 5), round(draw.uniform(-90, 90), 5), draw.randint(1, 15)) for _ in range(count)
    ]


def reference_cells(points):
    import h3

    found = []
    for x, y, resolution in points:
        cell = h3.latlng_to_cell(y, x, resolution)
        ring = [f"{x} {y}" for y, x in h3.cell_to_boundary(cell)]
        found.append(
            [
                f"{cell} {h3.cell_to_parent(cell)} {','.join(sorted(h3.grid_disk(cell, 1)))} {','.join(sorted(h3.cell_to_children(cell)))}"
                if resolution < 15
                else cell,
                f"POLYGON(({','.join(ring + ring[:1])}))",
            ]
        )
    return found


def own_cells(connection, points):
    listed = "(SELECT string_agg(d::text, ',' ORDER BY d) FROM {}(c) d)"
    related = f"concat_ws(' ', c, h3_cell_to_parent(c), {listed.format('h3_grid_disk')}, {listed.format('h3_cell_to_children')})"
    return [
        connection.execute(
            f"SELECT {related if resolution < 15 else 'c::text'}, ST_AsText(h3_cell_to_boundary_geometry(c)) "
            f"FROM h3_latlng_to_cell(ST_Point({x}, {y}), {resolution}) c"
        ).fetchone()
        for x, y, resolution in points
    ]


def reference(dsn, seed, pairs):
    with connect(dsn) as connection:
        connection.execute("CREATE EXTENSION IF NOT EXISTS postgis")
        connection.execute(
            "DROP SCHEMA IF EXISTS shapes CASCADE; CREATE SCHEMA shapes; SET search_path = shapes, public"
        )
        connection.execute("SET client_min_messages = error; SET jit = off")
        prepare(connection, pairs)
        found = answers(connection, len(pairs))
        connection.execute("DROP SCHEMA shapes CASCADE")
    return {
        "seed": seed,
        "pairs": pairs,
        "answers": found,
        "cells": reference_cells(cell_points(seed, len(pairs) // 4)),
    }


def agree(own, other, tolerance):
    if own is None or other is None or own == other:
        return own == other
    if own.startswith("!") or other.startswith("!"):
        return own.startswith("!") and other.startswith("!")
    # Matrices and geohashes are not numbers.
    if NUMBER.sub("#", own) != NUMBER.sub("#", other) or re.fullmatch(r"[F012]{9}|\w*[a-z]\w*", own):
        return False
    numbers = zip(NUMBER.findall(own), NUMBER.findall(other))
    return all(math.isclose(float(a), float(b), rel_tol=tolerance, abs_tol=tolerance) for a, b in numbers)


exact = functools.lru_cache(maxsize=None)(Pair)


def explain(name, pair, own, other, answer):
    """Why an answer may differ from that of PostGIS 3.3 with GEOS 3.11; None if it may not. `answer` gives our other ones."""
    if own is None or own.startswith("!"):
        return None
    if answer("valid") == "false" and name != "ST_IsValid":
        return "a shape is invalid, so the answer is not defined"
    fails = bool(other) and other.startswith("!")
    confirmed = f"PostGIS {'fails' if fails else 'is wrong'}; rational arithmetic confirms our answer"
    if name == "ST_Relate":
        return own == exact(*pair).matrix() and confirmed
    if name in OVERLAYS:
        measures = exact(*pair).measures(name)
        fits = lambda answer: agree(" ".join(answer.split()[1:5]), "{:.12f} {:.12f} {:.12f} {}".format(*measures), 1e-8)
        if fits(own) and own.endswith("t") and (fails or not fits(other)):
            return confirmed
    if name in OVERLAYS or name in ("ST_Boundary", "ST_CollectionExtract"):
        return "EMPTY" in own and "EMPTY" in other and "an empty result is of another kind"
    if name.removeprefix("ST_") in RELATIONS or name.startswith("ST_Relate"):
        return own == str(exact(*pair).holds(name)).lower() and confirmed
    if fails:
        return "PostGIS fails for valid shapes on the globe"
    if re.search(r"COLLECTION\(.*EMPTY", "".join(pair)) and re.search("Distance|DWithin|Shortest|Azimuth|WKB", name):
        return "PostGIS stops at an empty member of a collection, or drops it"
    if name == "ST_Area(ST_Intersection(g, h))" and other is None and own == "0":
        return "PostGIS finds no projection for empty shapes"
    if name == "ST_Buffer(a, -0.3)" and "COLLECTION" in pair[0]:
        return "PostGIS shrinks the overlapping polygons of a collection one by one"
    if name == "ST_Buffer(a, 3, 2)" and agree(own, other, 1e-2):
        return "coarse arcs are divided otherwise after a dent was dropped, within 1 %"
    if "mitre" in name and re.search(r"[(,]([^,()]+),[^,()]+,\1[,)]", pair[0]):
        return "a line turns back on itself, where a mitre is not defined"
    if name.startswith(("ST_Length(g", "ST_Perimeter(g")) and "COLLECTION" in pair[0]:
        return "PostGIS adds up lines and rings in a collection on the globe"
    if name == "ST_Centroid(g)" and "POLYGON" in pair[0] and agree(own, answer("ST_Centroid(g::geometry)"), 1e-4):
        return "PostGIS weighs a polygon on the globe by unsigned triangles; ours is near the planar centroid"
    return None


class Tally:
    def __init__(self, show):
        self.passed, self.failed, self.explained, self.show = 0, collections.Counter(), collections.Counter(), show

    def check(self, holds, name, *details):
        self.passed += holds
        if not holds:
            self.failed[name] += 1
            if self.failed[name] <= self.show:
                print(f"FAILED {name}", *details, sep="\n    ")


def compare(connection, expected, tally):
    pairs, theirs = expected["pairs"], expected["answers"]
    ours = answers(connection, len(pairs))
    for name, _, tolerance in questions():
        for at, (pair, own, other) in enumerate(zip(pairs, ours[name], theirs[name], strict=True)):
            holds = agree(own, other, tolerance)
            why = not holds and explain(name, pair, own, other, lambda question: ours[question][at])
            if why:
                tally.explained[why] += 1
            else:
                tally.check(holds, name, *pair, f"ours    {own}", f"PostGIS {other}")
    for sql, own, other in zip(AGGREGATES, ours["aggregates"], theirs["aggregates"], strict=True):
        tally.check(agree(own, other, 1e-9), sql, own, other)
    points = cell_points(expected["seed"], len(expected["cells"]))
    for point, own, other in zip(points, own_cells(connection, points), expected["cells"]):
        tally.check(own[0] == other[0] and agree(own[1], other[1], 1e-9), "H3", point, own, other)


def compare_with_every_pair(connection, tally):
    """`coalesce` hides a condition from the tree of a join, and from an index."""
    for form, condition in join_questions():
        quick, slow = (one(connection, form.format(c)) for c in (condition, f"coalesce({condition}, false)"))
        tally.check(quick == slow, "join", form.format(condition), quick, slow)
    connection.execute(
        "CREATE INDEX ON joined USING gist (a); CREATE INDEX ON joined USING gist (g); CREATE INDEX ON joined USING gist (h)"
    )
    shapes = connection.execute(
        "SELECT b::text, h::text, g::text FROM joined WHERE g IS NOT NULL ORDER BY id LIMIT 12"
    ).fetchall()
    for at, (b, h, g) in enumerate(shapes):
        conditions = [f"ST_{name}(a, '{b}')" for name in RELATIONS[at % 3 :: 3]]
        conditions += [
            f"'{b}' && a",
            f"NOT ST_DWithin(a, '{b}', 2)",
            f"ST_Intersects(g, '{h}')",
            f"ST_DWithin(h, '{g}', 5000)",
        ]
        for condition in conditions:
            quick, slow = (
                one(connection, f"SELECT sum(id) FROM joined WHERE {c}")
                for c in (condition, f"coalesce({condition}, false)")
            )
            tally.check(quick == slow, "index", condition, quick, slow)


def attack(connection, tally, is_full):
    others = lambda at: HOSTILE if is_full else HOSTILE[at + 1 : at + 2] * (at in (0, 1, 2, 3, 10))
    pairs = [(a, b) for at, a in enumerate(HOSTILE) for b in others(at)]
    load(connection, "hostile", pairs, "{}")
    connection.execute("SET statement_timeout = '60s'")
    for name, question, _ in questions():
        for pair, answer in zip(pairs, ask(connection, "hostile", question, 0, len(pairs))):
            tally.check(not (answer or "").startswith(("!XX", "!57", "!22P")), f"hostile {name}", *pair, answer)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--ref", help="a database of a PostgreSQL that has PostGIS")
    parser.add_argument("--pairs", type=int, default=2000)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--cores", type=int, default=2)
    parser.add_argument("--record", action="store_true", help="keep the answers of PostGIS for runs without it")
    parser.add_argument("--show", type=int, default=2, help="failures that are printed for each question")
    options = parser.parse_args()
    if options.ref:
        shapes = Shapes(options.seed)
        expected = reference(options.ref, options.seed, [shapes.pair(number) for number in range(options.pairs)])
    else:
        with gzip.open(RECORDED) as file:
            expected = json.load(file)
    if options.record:
        with open(RECORDED, "wb") as file:
            file.write(gzip.compress(json.dumps(expected).encode(), mtime=0))
    folder, tally = tempfile.mkdtemp(prefix="shapes-"), Tally(options.show)
    server = Server(options.ndb, os.path.join(folder, "data"), options.cores)
    try:
        with connect(server.url()) as connection:
            prepare(connection, expected["pairs"])
            compare(connection, expected, tally)
            print(f"{len(expected['pairs'])} pairs, {len(questions())} questions: {tally.passed} answers agree")
            compare_with_every_pair(connection, tally)
            attack(connection, tally, bool(options.ref))
    finally:
        server.stop()
        shutil.rmtree(folder, ignore_errors=True)
    for why, count in tally.explained.most_common():
        print(f"{count:6} explained: {why}")
    for name, count in tally.failed.most_common():
        print(f"{count:6} failed: {name}")
    print(f"shapes: {tally.passed} passed {tally.failed.total()} failed")
    return 1 if tally.failed else 0


if __name__ == "__main__":
    sys.exit(main())
