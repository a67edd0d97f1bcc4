"""PostGIS as tools use it: Z and M, formats, boxes, tiles, reference systems, metadata, and the list of its functions.

    python -m spatial.postgis --ndb PATH                         the answers that are recorded in postgis.json.gz
    python -m spatial.postgis --ndb PATH --ref DSN [--systems 40] [--record] [--write-absent]

Each call is made for shapes of all kinds with two, three and four coordinates. Numbers must agree to nine digits, and
two errors agree. Results whose vertices may come in another order are compared by their measures. Every signature of
PostGIS's functions and operators must exist, or be refused with 0A000; `--write-absent` lists the missing ones in the
server's source. A transformation is refused with 0A000, or it agrees to a millimetre; with a change of datum, to
DATUM_METRES, because PROJ chooses among more parameters.

Exit code 0 when everything held. The last line says "shapes: N passed N failed".
"""

import argparse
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

from .shapes import Tally, agree, ask, connect

FOLDER = os.path.dirname(os.path.abspath(__file__))
RECORDED = os.path.join(FOLDER, "postgis.json.gz")
ABSENT = os.path.join(FOLDER, "../../nodedb-control/expr/src/function/absent_postgis.txt")
DATUM_METRES = 10
# A place in the area of each of these systems.
DATUM_CHANGES = {2056: "8 47", 2154: "2 47", 2263: "-74 40.7", 23030: "-3.7 40.4", 27700: "-1 52", 28992: "5 52"}
DATUM_CHANGES |= {29903: "-7 53", 31370: "4.4 50.8", 31467: "9 50", 32633: "14 52"}
# Rare systems whose definition in the EPSG registry is not the one in their PROJ string.
REDEFINED = [26592]
TRANSFORM = "SELECT ST_X(p), ST_Y(p) FROM ST_Transform('{}'::geometry, {}) p"
COMMON_SYSTEMS = [2056, 2154, 2193, 2263, 3006, 3035, 3310, 3395, 3413, 3577, 3857, 4258, 4269, 5070, 6933, 25832]
COMMON_SYSTEMS += [26910, 27700, 28992, 31467, 32633, 32733]

SHAPES = [
    "POINT(1.25 2.5)",
    "POINT EMPTY",
    "LINESTRING(0 0,1.5 0.25,1.5 0.25,3 3.1,4.2 1,6 1.3)",
    "LINESTRING(0 0,4 4,4 0,0 3,0 0)",
    "POLYGON((0 0,5.2 0.1,5 2.4,5.5 5,2.6 4.9,0 5.3,0 0),(1 1,1.1 2,2 2.2,2.3 1,1 1))",
    "POLYGON EMPTY",
    "MULTIPOINT((3 1),(1 1.5),(3 1))",
    "MULTILINESTRING((0 0,1 1.2),(2.2 2,1 1.2),(5 5,6 7,8 7.1))",
    "MULTIPOLYGON(((0 0,0 2,2 2,2 0,0 0)),((3 3,6.1 3,4 5.4,3 3)))",
    "GEOMETRYCOLLECTION(POINT(7 7),LINESTRING(0 6,2 8.5),POLYGON((0 0,3 0,3 3,0 0)))",
]
INVALID = [
    "POLYGON((0 0,2 2,2 0,0 2,0 0))",
    "POLYGON((0 0,2 0,2 2,4 4,2 2,0 0))",
    "POLYGON((0 0,4 0,4 4,0 4,0 0),(3 1,6 1,6 2,3 2,3 1))",
    "MULTIPOLYGON(((0 0,2 0,2 2,0 2,0 0)),((1 1,3 1,3 3,1 3,1 1)))",
    "MULTIPOLYGON(((0 0,2 0,2 2,0 0)),((0 0,2 0,2 2,0 0)))",
    "MULTIPOLYGON(((0 0,2 0,2 2,0 2,0 0)),((2 0,4 0,4 2,2 2,2 0)))",
    "MULTILINESTRING((1 1,1 1),(0 0,2 1))",
]

BOX = "ST_MakeEnvelope(0.5, 0.5, 4, 4)"
SPHEROID = "'SPHEROID[\"Airy\",6377563.396,299.3249646]'"
VALUES = f"""a; ST_AsText(a); ST_AsText(a, 0); ST_AsEWKT(g); ST_AsBinary(g); ST_AsBinary(a, 'XDR'); ST_AsEWKB(g, 'XDR')
ST_AsHEXEWKB(g, 'NDR'); ST_AsGeoJSON(g); ST_AsGeoJSON(g, 1, 4); ST_AsGeoJSON(g, 8, 0); ST_AsGeoJSON(g::geography, 3, 3)
g::json; a::jsonb; to_jsonb(ARRAY[g]); json_build_object('g', g); (SELECT ST_AsGeoJSON(f.*) FROM (SELECT id, g, b) f)
ST_AsGML(g); ST_AsGML(3, g, 2, 1); ST_AsGML(3, g, 5, 22, ''); ST_AsKML(g, 3); ST_AsSVG(a); ST_AsSVG(a, 1, 1)
ST_AsEncodedPolyline(g); GeometryType(a); ST_NDims(a); ST_Zmflag(a); ST_Z(a); ST_M(a); ST_ZMin(a); ST_ZMax(a); box3d(a)
a::box3d::box2d; ST_Expand(box2d(a), 1); ST_Expand(box3d(a), 1, 2, 3); ST_YMax(box3d(a)); ST_IsClosed(a); ST_IsSimple(a)
ST_IsRing(a); ST_IsPolygonCW(a); ST_IsPolygonCCW(a); ST_3DLength(a); ST_3DPerimeter(a); ST_MaxDistance(a, b)
ST_HausdorffDistance(a, b); ST_FrechetDistance(a, b); ST_DFullyWithin(a, b, 7); ST_LengthSpheroid(g, {SPHEROID})
ST_DistanceSpheroid(ST_StartPoint(g), 'SRID=4326;POINT(9 50)', {SPHEROID}); ST_InterpolatePoint(a, 'POINT(3 2)')
ST_3DDistance(ST_Boundary(a), 'LINESTRING(0 3 1,5 0 9)'); (ST_MinimumBoundingRadius(a)).radius; (ST_IsValidDetail(a)).valid
ST_Area(ST_MinimumBoundingCircle(a)); a ~ b; a @ b; a ~= b; a << b; a >> b; a <<| b; a |>> b; a &< b; a &> b; a &<| b
a |&> b; a &&& b; a &&& ST_3DMakeBox('POINT(0 0 0)', 'POINT(9 9 3)'); g::geography && ST_Translate(b, 2, 3)::geography
ST_Covers('POLYGON((-1 -1,6 -1,6 6,-1 6,-1 -1))'::geography, g::geography); ST_NPoints(a::text)
ST_DWithin(g::geography, 'POINT(7 2)', 2e5, false); ST_NRings(a::bytea); ST_Angle(ST_PointN(a, 1), ST_PointN(a, 2), ST_PointN(a, 4))
(SELECT string_agg(path::text || ST_AsText(geom), ' ') FROM ST_Dump(a))
(SELECT string_agg(path::text || ST_AsText(geom), ' ') FROM ST_DumpPoints(a))
(SELECT string_agg(path::text || ST_AsText(geom), ' ') FROM ST_DumpSegments(a))
(SELECT string_agg(path::text || ST_AsText(geom), ' ') FROM ST_DumpRings(a))
(SELECT concat(sum(ST_Area(p)), ' ', sum(ST_Length(p)), ' ', max(ST_NPoints(p)) <= 6) FROM ST_Subdivide(a, 6) p)
(SELECT string_agg(concat(i, ' ', j, ST_AsText(geom)), ' ' ORDER BY i, j) FROM ST_HexagonGrid(2.5, a))
(SELECT string_agg(concat(i, ' ', j, ST_AsText(geom)), ' ' ORDER BY i, j) FROM ST_SquareGrid(4.5, a))
a <#> b; _ST_Intersects(a, b); ST_IsValid(a, 0); ST_NumGeometries(ST_GeneratePoints(a, 9, 1))
(SELECT cardinality(ST_ClusterWithin(geom, 1.5)) FROM ST_DumpPoints(a))
(SELECT round(sum(ST_Distance(geom, ST_GeometricMedian(ST_Points(ST_Force2D(a)))))::numeric, 2) FROM ST_DumpPoints(a))
(SELECT ST_3DExtent(x) FROM (VALUES (a), (b)) v (x))
(SELECT ST_AsMVT(f, 'l', 64, 'a', 'id') FROM (SELECT id, ST_SnapToGrid(a, 1) a, -id n, 0.5::float8 x, 'é' s, '{{"k": true}}'::jsonb j
WHERE ST_NDims(a) = 2 AND GeometryType(a) <> 'GEOMETRYCOLLECTION' AND NOT ST_IsEmpty(a)) f)""".replace(
    "\nWHERE", " WHERE"
)
SAME_SHAPES = """ST_GeomFromText(ST_AsText(a)); ST_GeomFromEWKT(ST_AsEWKT(g)); ST_GeomFromWKB(ST_AsBinary(a, 'XDR'), 3857)
ST_GeomFromGeoJSON(ST_AsGeoJSON(a)); g::json::text::geometry; g::geography::geometry; ST_MPolyFromText(ST_AsText(a))
ST_Force2D(a); ST_Force3D(a); ST_Force3DM(a, 7); ST_Force4D(a, 1, 2); ST_ForceCollection(a); ST_Multi(a); ST_Reverse(a)
ST_ForcePolygonCW(a); ST_ForcePolygonCCW(a); ST_CollectionHomogenize(a); ST_CollectionExtract(a, 2); ST_GeometryN(a, 2)
ST_StartPoint(a); ST_EndPoint(a); ST_PointN(a, 2); ST_ExteriorRing(a); ST_InteriorRingN(a, 1); ST_Points(a); ST_Envelope(a)
ST_Expand(a, 1); ST_BoundingDiagonal(a, true); ST_Centroid(a); ST_PointOnSurface(a); ST_ConvexHull(a); ST_Collect(a, b)
ST_MakeLine(ST_StartPoint(a), 'POINT(9 9)'); ST_MakePolygon(ST_ExteriorRing(a)); ST_LineFromMultiPoint(a); ST_SetSRID(a, 2154)
ST_Translate(a, 1, 2, 3); ST_Scale(a, 2, 3, 4); ST_Scale(a, 'POINT(2 3 4 5)'::geometry); ST_Rotate(a, 1, 2, 3); ST_RotateX(a, 1)
ST_RotateY(a, 1); ST_TransScale(a, 1, 2, 3, 4); ST_Affine(a, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12); ST_FlipCoordinates(a)
ST_SwapOrdinates(a, 'xm'); ST_ShiftLongitude(ST_Translate(a, -3, 0)); ST_SnapToGrid(a, 2); ST_SnapToGrid(a, 0.1, 0.2, 1, 3)
ST_Transform(g, 3857); ST_Transform(g, 32631); ST_Transform(g, '+proj=laea +lat_0=5 +lon_0=3 +datum=WGS84')
ST_AddPoint(a, 'POINT(9 9 9)', 1); ST_SetPoint(a, -1, 'POINT(9 9)'); ST_RemovePoint(a, 1); ST_RemoveRepeatedPoints(a)
ST_Segmentize(a, 2); ST_Segmentize(g::geography, 3e5)::geometry; ST_Simplify(a, 0.6); ST_SimplifyVW(a, 1); ST_ChaikinSmoothing(a)
ST_LineInterpolatePoint(a, 0.4); ST_LineInterpolatePoints(a, 0.3); ST_LineSubstring(a, 0.2, 0.7); ST_AddMeasure(a, 1, 5)
ST_LocateAlong(ST_AddMeasure(a, 0, 9), 4, 0.5); ST_LineFromEncodedPolyline(ST_AsEncodedPolyline(g)); ST_MakeValid(a)
ST_TileEnvelope(id % 4 + 2, 1, 3, margin => 0.25); ST_Normalize(ST_Force2D(a)); ST_Scroll(ST_Force2D(a), 'POINT(4 0)')
ST_Snap(ST_Force2D(a), 'LINESTRING(0.1 0.1,2.5 0.2,4 5.2)', 0.4); ST_LocateBetween(ST_AddMeasure(a, 0, 9), 2, 7)
ST_GeomFromKML(ST_AsKML(g)); ST_GeomFromGML(ST_AsGML(g)); ST_GeomFromGML(ST_AsGML(3, g, 9, 17))"""
SIMILAR_SHAPES = f"""ST_Boundary(a); ST_Buffer(a, 0); ST_Intersection(a, {BOX}); ST_Difference(a, {BOX}); ST_UnaryUnion(a)
ST_Union(a, ST_Translate(a, 0.3, 9)); ST_LineMerge(a); ST_Node(a); ST_BuildArea(ST_Node(ST_Boundary(a)))
ST_Polygonize(ARRAY[ST_Node(a)]); ST_Split(a, 'LINESTRING(-1 1.4,9 1.7)'); ST_ClipByBox2D(a, {BOX}); ST_ReducePrecision(a, 0.5)
ST_SimplifyPreserveTopology(a, 0.6); ST_AsMVTGeom(ST_Force2D(a), ST_MakeEnvelope(-1, -1, 9, 9), 100)
ST_AsMVTGeom(ST_Force2D(a), ST_MakeEnvelope(0, 0, 2, 2), 20, 0); ST_OrientedEnvelope(ST_Force2D(a))
ST_DelaunayTriangles(a, 0, 1); ST_VoronoiLines(a); ST_CollectionExtract(ST_VoronoiPolygons(a, 0, NULL), 3)
ST_ConcaveHull(ST_Points(ST_Force2D(a)), 0.3); ST_OffsetCurve(ST_Force2D(ST_GeometryN(a, 1)), 0.2)"""

# Calls that may differ for some kinds of shapes, with the reason. A pattern is matched against the shape's text.
EXPLAINED = [
    ("MakeValid|PreserveTopology|Chaikin|MPolyFromText", " Z?M ", "PostGIS loses M, or the whole shape"),
    ("ClipByBox|MakeValid|PreserveTopology|BuildArea", " ZM? ", "PostGIS drops Z"),
    ("ClipByBox|AsMVTGeom.*20", r"^LINESTRING.*,4 4", "PostGIS drops a segment that lies on the edge of the box"),
    ("AsMVTGeom.*20", "^POLYGON", "a crossing is rounded to the other of two equally near cells"),
    ("ForcePolygonCCW", "LINESTRING", "PostGIS also reverses lines"),
    ("Normalize", r"^LINESTRING.*,4 4", "a ring that crosses itself has no direction"),
    ("OffsetCurve", r"^LINESTRING.*,4 4", "PostGIS returns only the longest piece of the curve"),
    (r"ST_Snap\(", "^POLYGON.*EMPTY", "PostGIS returns an empty shape of the other operand's kind"),
    ("MaxDistance", r"^(POLYGON|MULTIPOINT)\D*\(", "PostGIS finds no greatest distance to these points"),
    ("DFullyWithin", r"^LINESTRING.*,1\.5", "PostGIS says true, although its ST_MaxDistance is greater"),
    ("ST_Covers", "^POLYGON", "PostGIS does not find a polygon with a hole covered"),
    ("geography &&", "^MULTIPOLYGON M", "PostGIS gives another answer than without M"),
    ("BoundingDiagonal", "EMPTY", "PostGIS returns a line at the origin for an empty shape"),
    ("LineMerge", r"^(MULTI)?(POINT|POLYGON) ZM? ", "the empty result of PostGIS has no Z"),
    ("Split|BuildArea", "EMPTY|COLLECTION", "PostGIS fails for this kind of shape"),
]

STATEMENTS = """CREATE TABLE t (id int, a geometry, b geometry(PointM, 4326), c geography, d geography(LineStringZ),
 e geometry(GeometryZM), f geometry(MULTIPOLYGON, -1), h geography(Geometry, 4326))
CREATE VIEW v AS SELECT b, ST_Centroid(a) AS middle, a::geometry(Point, 3857) AS cast FROM t
SELECT AddGeometryColumn('t', 'x', 4326, 'POINT', 3), AddGeometryColumn('', 't', 'y', '3857', 'LINESTRINGM', 3, false)
SELECT public.AddGeometryColumn('tools', 't', 'z', 0, 'GEOMETRY', 2)
SELECT AddGeometryColumn('t', 'w', 4326, 'POINT', 5)
SELECT AddGeometryColumn('nothing', 'w', 4326, 'POINT', 2)
SELECT f_table_name, f_geometry_column, coord_dimension, srid, type FROM geometry_columns WHERE f_table_schema = 'tools' ORDER BY 1, 2
SELECT f_table_name, f_geography_column, coord_dimension, srid, type FROM public.geography_columns WHERE f_table_schema = 'tools' ORDER BY 2
SELECT attname, format_type(atttypid, atttypmod), postgis_typmod_type(atttypmod), postgis_typmod_srid(atttypmod)
 FROM pg_attribute WHERE attrelid = 't'::regclass AND attnum > 1 ORDER BY attnum
INSERT INTO t (id, a, b, x) VALUES (1, 'POINT(1 2)'::text, 'POINTM(1 2 3)', ST_AsEWKB('SRID=4326;POINT(4 5 6)'::geometry))
INSERT INTO t (b) VALUES ('POINT(1 2 3)')
INSERT INTO t (x) VALUES ('POINT(1 2)')
INSERT INTO t (h) VALUES ('POINT(1 2 3)')
INSERT INTO t (y) VALUES ('SRID=3857;POINTM(1 2 3)')
SELECT UpdateGeometrySRID('t', 'x', 3857), UpdateGeometrySRID('tools', 't', 'y', 4326)
SELECT Find_SRID('tools', 't', 'x'), Find_SRID('tools', 't', 'y'), ST_AsEWKT(x) FROM t
SELECT Find_SRID('tools', 't', 'id')
SELECT DropGeometryColumn('t', 'z'), ST_FindExtent('t', 'x')
CREATE INDEX i1 ON t USING gist (a)
CREATE INDEX i2 ON t USING gist (x gist_geometry_ops_nd) WITH (fillfactor = 100)
CREATE INDEX i3 ON t USING spgist (b)
CREATE INDEX i4 ON t USING brin (f)
CREATE INDEX i5 ON t USING gist (c gist_geography_ops)
CREATE INDEX i6 ON t USING gist (c gist_geometry_ops_2d)
SELECT c.relname, amname, opcname, regexp_replace(pg_get_indexdef(c.oid), 'public[.]', '') FROM pg_index i JOIN pg_class c ON c.oid = indexrelid
 JOIN pg_am a ON a.oid = relam JOIN pg_opclass o ON o.oid = indclass[0] WHERE indrelid = 't'::regclass ORDER BY 1
CREATE TABLE u AS SELECT 'SRID=2154;POINT(1 2 3)'::geometry AS g
SELECT Populate_Geometry_Columns('u'::regclass)
SELECT coord_dimension, srid, type FROM geometry_columns WHERE f_table_name = 'u'
SELECT DropGeometryTable('tools', 'u')
SELECT srid, auth_name, auth_srid, srtext, trim(proj4text) FROM spatial_ref_sys WHERE srid IN (4326, 32633) ORDER BY 1
SELECT count(*) > 6000 FROM public.spatial_ref_sys
SELECT table_name FROM information_schema.tables WHERE table_name ~ '^(spatial_ref_sys|geo.*_columns)$' ORDER BY 1
SELECT has_table_privilege('spatial_ref_sys', 'select'), 'public.geometry_columns'::regclass = 'geometry_columns'::regclass
SELECT postgis_version(), public.postgis_lib_version(), postgis_type_name('pointm', 3), postgis_typmod_dims(6)
SELECT ST_AsMVT(f) FROM (SELECT a FROM t WHERE false) f
SELECT ST_AsText(ST_SetSRID('BOX3D(0 1,2 3)'::box3d, 3857)), 'SRID=4326;0101000000000000000000F03F0000000000000040'::geometry
SELECT count(*) FROM (SELECT a FROM t ORDER BY a) sorted""".replace("\n ", " ").splitlines()

SIGNATURES = """SELECT proname, prokind, pronargdefaults, ARRAY(SELECT format_type(t, NULL) FROM unnest(proargtypes) t) FROM pg_proc p
JOIN pg_depend d ON d.objid = p.oid AND d.classid = 'pg_proc'::regclass
JOIN pg_extension e ON e.oid = d.refobjid AND extname = 'postgis'
UNION ALL SELECT oprname, 'o', 0, ARRAY[oprleft::regtype::text, oprright::regtype::text] FROM pg_operator
WHERE oprleft = oprright AND oprleft IN ('geometry'::regtype, 'geography'::regtype) ORDER BY 1, 4"""
# PostgreSQL has functions of these names too.
SHARED_NAMES = {"box", "bytea", "json", "jsonb", "path", "point", "polygon", "text"}
# What stands for a type that NodeDB lacks.
STAND_INS = {"spheroid": "NULL", "cstring": "NULL", "record": "ROW(1)", "anyelement": "ROW(1)"}
TYPES = re.compile(
    r"(geo(metry|graphy)|box[23]d|text|character varying|jsonb?|bytea|boolean|oid|double precision|integer|bigint)(\[\])?"
)


def with_dimensions(text, mark):
    """Adds coordinates that depend on x and y, so that rings stay closed."""

    def longer(found):
        x, y = map(float, found.groups())
        return " ".join([found[0], *[f"{x + 2 * y + 1:g}", f"{x * y:g}"][: len(mark)]])

    return re.sub(r"([A-Z]{5,})(?=[( ])", rf"\1 {mark} ", re.sub(r"([\d.]+) ([\d.]+)", longer, text))


def all_shapes():
    return SHAPES + [with_dimensions(text, mark) for mark in ("Z", "M", "ZM") for text in SHAPES]


def questions():
    """Name, and (value, the shape `r` in it). `a` and `b` are geometries, and `g` is `a` in WGS 84."""
    calls = lambda text: re.split(r"; |\n", text)
    measures = "ST_Zmflag(r), ST_IsEmpty(r), ST_Area(r), ST_Length(r), ST_Perimeter(r), box2d(r), ST_IsValid(r)"
    described = f"concat_ws(' ', {measures})"
    found = [(call, (call, "a")) for call in calls(VALUES)]
    found += [(call, ("concat(ST_SRID(r), ' ', ST_AsText(r))", call)) for call in calls(SAME_SHAPES)]
    return found + [(call, (described, call)) for call in calls(SIMILAR_SHAPES)]


def attempt(connection, sql):
    try:
        cursor = connection.execute(sql)
        return str(cursor.fetchall()) if cursor.description else "done"
    except psycopg.Error as error:
        return f"!{error.sqlstate} {error.diag.message_primary}"


def answers(connection):
    connection.execute("CREATE EXTENSION IF NOT EXISTS postgis")
    connection.execute("SET client_min_messages = error")
    connection.execute("DROP SCHEMA IF EXISTS tools CASCADE; CREATE SCHEMA tools; SET search_path = tools, public")
    found = {"statements": [attempt(connection, sql) for sql in STATEMENTS]}
    connection.execute("CREATE TABLE shapes (id int PRIMARY KEY, a geometry, b geometry, g geometry)")
    shapes = all_shapes()
    with connection.cursor().copy("COPY shapes FROM STDIN") as copy:
        for at, shape in enumerate(shapes):
            copy.write_row((at, shape, shapes[at - at % len(SHAPES) + (at + 2) % len(SHAPES)], f"SRID=4326;{shape}"))
    for name, question in questions():
        found[name] = ask(connection, "shapes", question, 0, len(shapes))
    repaired = "SELECT ST_GeometryType(r), ST_Area(r), ST_Length(r), ST_IsValid(r) FROM ST_MakeValid('{}'::geometry) r"
    found["repairs"] = [attempt(connection, repaired.format(shape)) for shape in INVALID]
    rebuilt = repaired.replace("::geometry", "::geometry, 'method=structure'")
    found["rebuilds"] = [attempt(connection, rebuilt.format(shape)) for shape in INVALID]
    connection.execute("DROP SCHEMA tools CASCADE")
    return found


def transformations(connection, count):
    """The SRID of a target, a place, that place in the target's coordinates, and the tolerance in its units."""
    rows = connection.execute("SELECT srid, proj4text, srtext FROM spatial_ref_sys WHERE auth_name = 'EPSG' ORDER BY 1")
    rows = [row for row in rows if re.search(r"\+(zone|lon_0)=", row[1] or "") and row[2].startswith("PROJCS")]
    cases = [(srid, f"SRID=4326;POINT({place})", DATUM_METRES) for srid, place in DATUM_CHANGES.items()]
    for srid, text, wkt in [row for row in rows if row[0] in COMMON_SYSTEMS] + random.Random(1).sample(rows, count):
        given = {name: float(value) for name, value in re.findall(r"\+(\w+)=(-?[\d.]+)(?= |$)", text)}
        x = given["zone"] * 6 - 183 if "zone" in given else given.get("lon_0", 0)
        y = given.get("lat_1") or given.get("lat_0") or (-30 if "+south" in text else 45)
        # The longitudes and latitudes of the system's own datum.
        if own := re.search(r'"(\d+)"]],PROJECTION', wkt):
            cases.append((srid, f"SRID={own[1]};POINT({x + 0.25} {y * 0.99})", 1e-3))
    found = [(case, attempt(connection, TRANSFORM.format(case[1], case[0]))) for case in cases]
    return [[srid, place, numbers(point), limit] for (srid, place, limit), point in found if point[0] != "!"]


def numbers(text):
    return [float(number) for number in text.strip("[()]").split(",")]


def check_transformations(connection, expected, tally):
    for srid, place, point, limit in expected:
        own = attempt(connection, TRANSFORM.format(place, srid))
        if srid in REDEFINED:
            tally.explained["a reference system is defined otherwise"] += 1
            continue
        if own.startswith(("!0A000", "!22023 Cannot find")) and srid not in [*COMMON_SYSTEMS, *DATUM_CHANGES]:
            tally.explained["a reference system is missing, or needs a grid"] += 1
            continue
        holds = not own.startswith("!") and math.dist(numbers(own), point) <= limit
        tally.check(holds, "ST_Transform", srid, place, f"ours    {own}", f"PostGIS {point}")


def missing(connection, signatures):
    """Yields the name and the number of arguments of each call that fails, with its error."""
    for name, kind, defaults, types in signatures:
        arguments = [f"NULL::{own}" if TYPES.fullmatch(own) else STAND_INS.get(own) for own in types]
        for count in range(len(types) - defaults, len(types) + 1):
            given = [argument or "NULL" for argument in arguments[:count]]
            call = f" {name} ".join(given) if kind == "o" else f"{name}({', '.join(given)})"
            answer = attempt(connection, f"SELECT {call}{' OVER ()' * (kind == 'w')} WHERE false")
            # Of a function with a type that NodeDB lacks, only the name matters.
            is_comparable = None not in arguments[:count] or answer.startswith(("!42883", "!0A000"))
            yield name, count, answer if answer.startswith("!") and is_comparable else None


def check_signatures(connection, signatures, tally, writes):
    calls = list(missing(connection, [own for own in signatures if own[0] not in SHARED_NAMES]))
    if writes:
        present = {name for name, _, error in calls if not error or not name[-1].isalnum()}
        absent = {f"{name}/{count}" if name in present else name for name, count, error in calls if error}
        with open(ABSENT, "w") as file:
            file.writelines(f"{name}\n" for name in sorted(absent))
    for name, count, error in calls:
        tally.check(not error or error.startswith("!0A000"), "signature", f"{name}/{count}", error)
    names = {name for name, _, _ in calls if name.startswith("st_")}
    print(f"{len({name for name, _, error in calls if not error} & names)} of {len(names)} functions ST_* exist")


def compare(ours, theirs, tally):
    for name, cases in [("statements", STATEMENTS), ("repairs", INVALID), ("rebuilds", INVALID)]:
        for case, own, other in zip(cases, ours[name], theirs[name], strict=True):
            tally.check(agree(own, other, 1e-9), name, case, f"ours    {own}", f"PostGIS {other}")
    for name, _ in questions():
        for shape, own, other in zip(all_shapes(), ours[name], theirs[name], strict=True):
            holds = agree(own, other, 1e-9) and not (own or "").startswith("!XX")
            reasons = [why for call, kind, why in EXPLAINED if re.search(call, name) and re.search(kind, shape)]
            if not holds and reasons:
                tally.explained[reasons[0]] += 1
            else:
                tally.check(holds, name, shape, f"ours    {own}", f"PostGIS {other}")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--ref", help="a database of a PostgreSQL that has PostGIS")
    parser.add_argument("--systems", type=int, default=40, help="how many reference systems are drawn")
    parser.add_argument("--record", action="store_true", help="keep the answers of PostGIS for runs without it")
    parser.add_argument("--write-absent", action="store_true", help="list what is missing in the server's source")
    parser.add_argument("--show", type=int, default=2, help="failures that are printed for each question")
    options = parser.parse_args()
    if options.ref:
        with connect(options.ref) as connection:
            expected = answers(connection)
            expected["signatures"] = connection.execute(SIGNATURES).fetchall()
            expected["transformations"] = transformations(connection, options.systems)
    else:
        with gzip.open(RECORDED) as file:
            expected = json.load(file)
    if options.record:
        with open(RECORDED, "wb") as file:
            file.write(gzip.compress(json.dumps(expected).encode(), mtime=0))
    folder, tally = tempfile.mkdtemp(prefix="postgis-"), Tally(options.show)
    server = Server(options.ndb, os.path.join(folder, "data"), 2)
    try:
        with connect(server.url()) as connection:
            compare(answers(connection), expected, tally)
            check_transformations(connection, expected["transformations"], tally)
            check_signatures(connection, expected["signatures"], tally, options.write_absent)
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
