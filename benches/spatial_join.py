#!/usr/bin/env python3
"""Points in polygons: NodeDB's spatial join beside PostGIS's, in turn.

    python3 benches/spatial_join.py --ndb target/release/ndb --points points.tsv --countries countries-50m.json [--rounds 5]

points.tsv has an id, a longitude and a latitude in each line: the 235,000 places of GeoNames, as `make_points.py`
writes them. The countries are a TopoJSON file of npm's `world-atlas` (Natural Earth). PostGIS gets GiST indexes
on both tables and fresh statistics, and runs without parallel workers and JIT, which only add CPU time. NodeDB needs no
index. CPU is that of all threads and processes of a server. The counts per country are compared.

Needs initdb and postgres of PostgreSQL 15 with PostGIS, and `pip install psycopg`.
"""

import argparse
import itertools
import json
import statistics
import time

import psycopg

from harness import Postgres
from peer_postgres import MeasuredServer, cpu_seconds, measured_postgres

QUESTIONS = {
    "`ST_Contains`, counted by country": "SELECT c.id, count(*) FROM countries c JOIN places p ON ST_Contains(c.outline, p.at) GROUP BY 1",
    "`ST_Intersects`, counted by country": "SELECT c.id, count(*) FROM places p JOIN countries c ON ST_Intersects(p.at, c.outline) GROUP BY 1",
}
# A row must hold a country. Larger ones are stored as several rows, polygon by polygon.
VERTICES_MAX = 25_000


def countries(path):
    """Multipolygons as EWKT."""
    with open(path) as file:
        topology = json.load(file)
    (sx, sy), (tx, ty) = topology["transform"]["scale"], topology["transform"]["translate"]
    summed = lambda arc: itertools.accumulate(arc, lambda a, b: (a[0] + b[0], a[1] + b[1]))
    arcs = [[f"{x * sx + tx} {y * sy + ty}" for x, y in summed(arc)] for arc in topology["arcs"]]

    def ring(numbers):
        parts = [arcs[n] if n >= 0 else arcs[~n][::-1] for n in numbers]
        return parts[0][:1] + [point for part in parts for point in part[1:]]

    for country in topology["objects"]["countries"]["geometries"]:
        rows, vertices = [[]], 0
        for polygon in [country["arcs"]] if country["type"] == "Polygon" else country["arcs"]:
            rings = [points for points in map(ring, polygon) if len(points) >= 4]
            vertices += sum(map(len, rings))
            if vertices > VERTICES_MAX and rows[-1]:
                rows, vertices = rows + [[]], sum(map(len, rings))
            rows[-1] += ["(" + ",".join(f"({','.join(points)})" for points in rings) + ")"] if rings else []
        yield from (f"SRID=4326;MULTIPOLYGON({','.join(row)})" for row in rows if row)


def load(server, points, outlines):
    connection = psycopg.connect(
        host="127.0.0.1", port=server.port, user=server.user, dbname=server.database, autocommit=True
    )
    connection.execute("CREATE EXTENSION postgis")
    for table, column, rows in [
        ("places", "at geometry(Point, 4326)", points),
        ("countries", "outline geometry(MultiPolygon, 4326)", outlines),
    ]:
        connection.execute(f"CREATE TABLE {table} (id int PRIMARY KEY, {column})")
        with connection.cursor().copy(f"COPY {table} FROM STDIN") as copy:
            for row in enumerate(rows):
                copy.write_row(row)
    if isinstance(server, Postgres):
        connection.execute("CREATE INDEX ON places USING gist (at); CREATE INDEX ON countries USING gist (outline)")
        connection.execute("VACUUM ANALYZE")
        connection.execute("SET max_parallel_workers_per_gather = 0; SET jit = off")
    connection.execute("CHECKPOINT")
    return connection


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--points", required=True)
    parser.add_argument("--countries", required=True)
    parser.add_argument("--rows", type=int, help="only so many points")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    with open(options.points, encoding="utf-8") as file:
        points = ["SRID=4326;POINT({1} {2})".format(*line.split("\t")) for line in itertools.islice(file, options.rows)]
    outlines = list(countries(options.countries))
    servers = []
    try:
        servers.append(MeasuredServer(options.ndb))
        servers.append(measured_postgres())
        connections = [load(server, points, outlines) for server in servers]
        time.sleep(2)
        print(
            f"{len(points):,} points, {len(outlines)} polygons with {sum(o.count(',') + 1 for o in outlines):,} vertices\n"
        )
        print("| question | NodeDB, CPU s | PostGIS, CPU s | ratio | counts that differ |\n|---|---|---|---|---|")
        for name, sql in QUESTIONS.items():
            seconds, rows = [[], []], [None, None]
            for _, at in itertools.product(range(options.rounds), (0, 1)):
                before = cpu_seconds(servers[at].pid)
                rows[at] = dict(connections[at].execute(sql).fetchall())
                seconds[at].append(cpu_seconds(servers[at].pid) - before)
            own, peer = map(statistics.median, seconds)
            differing = sum(rows[0].get(key) != rows[1].get(key) for key in rows[0] | rows[1])
            print(
                f"| {name} | {own:.2f} | {peer:.2f} | {own / max(peer, 0.01):.2f} | {differing} of {len(rows[1])} |",
                flush=True,
            )
    finally:
        for server in servers:
            server.close()


if __name__ == "__main__":
    main()
