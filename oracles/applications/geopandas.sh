#!/bin/bash
# GeoPandas: frames are written with to_postgis and read with read_postgis, and the server's analysis is compared with Shapely's.
. "$(dirname "$0")/common.bash"
from_pypi geoalchemy2==0.21.0 geopandas==1.2.1 psycopg2-binary==2.9.13
sql -c 'CREATE EXTENSION IF NOT EXISTS postgis' -c 'CREATE SCHEMA survey'
python - <<'PY'
import os, geopandas, pandas, shapely
from sqlalchemy import Numeric, create_engine, text
engine = create_engine("postgresql+psycopg2://" + os.environ["AT"])
def read(query, **options): return geopandas.read_postgis(query, engine, **options)
def run(*statements):
    with engine.begin() as connection:
        for statement in statements: connection.execute(text(statement))

shops = geopandas.GeoDataFrame(
    {"name": [f"shop {n}" for n in range(200)], "sales": [n * 1.25 for n in range(200)], "open": [n % 2 == 0 for n in range(200)],
     "since": pandas.date_range("2020-01-01", periods=200, tz="UTC")},
    geometry=geopandas.points_from_xy([13.005 + n % 20 / 50 for n in range(200)], [52.005 + n // 20 / 50 for n in range(200)]), crs=4326)
islands = shapely.MultiPolygon([shapely.box(13.2, 52, 13.3, 52.2), shapely.box(13.34, 52, 13.4, 52.1)])
districts = geopandas.GeoDataFrame({"district": ["west", "east", "unmapped"]}, geometry=[shapely.box(13, 52, 13.2, 52.2), islands, None], crs=4326)
shops.to_postgis("shops", engine, index=True, index_label="id", chunksize=64, dtype={"sales": Numeric(10, 2)})
districts.to_postgis("districts", engine, schema="survey")
back = read("SELECT * FROM shops ORDER BY id", geom_col="geometry", index_col="id")
assert back.crs == shops.crs and back.geom_equals(shops.geometry).all() and list(back.since) == list(shops.since) and back.sales.sum() == shops.sales.sum()
assert sum(len(part) for part in read("SELECT * FROM shops", geom_col="geometry", chunksize=70)) == 200
assert len(read("shops", geom_col="geometry")) == 200

joined = read("SELECT district, count(*) AS n, ST_Centroid(ST_Collect(s.geometry)) AS geom FROM shops s"
              " JOIN survey.districts d ON ST_Within(s.geometry, d.geometry) GROUP BY district")
assert dict(zip(joined.district, joined.n)) == shops.sjoin(districts, predicate="within").district.value_counts().to_dict()
near = read("SELECT name, geometry AS geom FROM shops WHERE ST_DWithin(geometry::geography, ST_GeomFromText(%(at)s, 4326)::geography, %(metres)s)"
            " ORDER BY geometry <-> ST_GeomFromText(%(at)s, 4326) LIMIT 3", params={"at": "POINT(13.004 52.004)", "metres": 5000})
assert near.name[0] == "shop 0" and len(near) == 3
whole = read("SELECT ST_Transform(ST_Union(geometry), 25833) AS geom FROM survey.districts")
assert whole.crs.to_epsg() == 25833 and abs(whole.area[0] / districts.dissolve().to_crs(25833).area[0] - 1) < 1e-6

# The second version of the data: more rows, a derived column, and a table that is replaced by one in another system.
shops.head(5).to_postgis("shops", engine, if_exists="append", index=True, index_label="id")
try: shops.to_crs(3857).to_postgis("shops", engine, if_exists="append"); assert False
except ValueError: pass
run("ALTER TABLE shops ADD COLUMN reach geometry(Polygon, 25833)", "UPDATE shops SET reach = ST_Buffer(ST_Transform(geometry, 25833), 100)",
    "CREATE INDEX ON shops USING gist (reach)", "ANALYZE shops")
assert read("SELECT reach FROM shops", geom_col="reach").area.between(31000, 31416).sum() == 205
districts.dropna().to_crs(3857).rename_geometry("geom").to_postgis("districts", engine, schema="survey", if_exists="replace")
assert read("SELECT * FROM survey.districts").crs.to_epsg() == 3857
listed = pandas.read_sql("SELECT f_table_name, f_geometry_column, srid, type FROM geometry_columns ORDER BY 1, 2", engine).values.tolist()
assert listed == [["districts", "geom", 3857, "GEOMETRY"], ["shops", "geometry", 4326, "POINT"], ["shops", "reach", 25833, "POLYGON"]], listed
run("ALTER TABLE shops DROP COLUMN reach")
PY
