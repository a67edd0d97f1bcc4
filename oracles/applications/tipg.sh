#!/bin/bash
# tipg: finds tables, views and functions, and serves them as OGC features and vector tiles, also after the schema has changed.
. "$(dirname "$0")/common.bash"
from_pypi tipg==1.6.1 httpx==0.28.1 mapbox-vector-tile==2.2.0
sql <<'SQL'
CREATE EXTENSION IF NOT EXISTS postgis;
CREATE TABLE shops (id serial PRIMARY KEY, name text NOT NULL, sales numeric(10, 2), tags jsonb, opened timestamptz, geom geometry(Point, 4326));
CREATE INDEX ON shops USING gist (geom);
COMMENT ON TABLE shops IS 'All shops';
INSERT INTO shops (name, sales, tags, opened, geom)
SELECT 'shop ' || n, n * 1.5, jsonb_build_object('floor', n % 3), timestamptz '2020-01-01Z' + n * interval '1 day', ST_Point(13 + n % 10 / 10.0, 52 + n / 10 / 10.0, 4326)
FROM generate_series(0, 99) n;
CREATE TABLE districts (code text PRIMARY KEY, geom geometry(MultiPolygon, 25833));
INSERT INTO districts VALUES ('west', ST_Multi(ST_Transform(ST_MakeEnvelope(13, 52, 13.5, 53, 4326), 25833)));
CREATE VIEW best AS SELECT id, name, geom FROM shops WHERE sales > 140;
CREATE FUNCTION circles(IN radius float8 DEFAULT 0.01, OUT id int, OUT geom geometry) RETURNS SETOF record
LANGUAGE sql STABLE AS $$ SELECT id, ST_Buffer(geom, radius) FROM shops WHERE id <= 3 $$;
ANALYZE shops, districts;
SQL
cat >use.py <<'PY'
import sys, mapbox_vector_tile
from starlette.testclient import TestClient
from tipg.main import app
with TestClient(app) as client:
    def get(path, **parameters):
        reply = client.get("/collections" + path, params=parameters)
        assert reply.status_code == 200, (path, parameters, reply.text)
        return reply
    def items(name="shops", **parameters): return get(f"/public.{name}/items", **parameters).json()
    def tile(name): return mapbox_vector_tile.decode(get(f"/public.{name}/tiles/WebMercatorQuad/4/8/5").content)["default"]["features"]
    assert {"public.shops", "public.districts", "public.best", "public.circles"} <= {own["id"] for own in get("").json()["collections"]}
    shops = get("/public.shops").json()
    assert [round(c) for c in shops["extent"]["spatial"]["bbox"][0]] == [13, 52, 14, 53]
    assert shops["extent"]["temporal"]["interval"][0][0].startswith("2020-01-01")
    assert ("rating" in get("/public.shops/queryables").json()["properties"]) == (sys.argv[1] == "second")
    page = items(limit=7, offset=7)
    assert (page["numberMatched"], [own["id"] for own in page["features"]]) == (100, list(range(8, 15)))
    one = get("/public.shops/items/2").json()
    assert one["geometry"]["coordinates"] == [13.1, 52] and one["properties"]["tags"] == {"floor": 1}
    assert items(bbox="12.95,51.95,13.15,52.15")["numberMatched"] == 4
    assert items(datetime="2020-01-01T00:00:00Z/2020-01-05T12:00:00Z")["numberMatched"] == 5
    assert items(name="best")["numberMatched"] == 6 and items(name="shops", ids="1,2")["numberMatched"] == 2
    assert items(filter="sales < 6 AND name LIKE 'shop%'", **{"filter-lang": "cql2-text"})["numberMatched"] == 4
    assert items(sortby="-sales", properties="name", limit=1)["features"][0]["properties"]["name"] == "shop 99"
    assert items("districts", simplify=0.001, bbox="13,52,13.1,52.1")["features"][0]["id"] == "west"
    assert items("circles", radius=0.5, **{"bbox-only": True})["features"][0]["geometry"]["type"] == "Polygon"
    assert get("/public.shops/items", f="csv", limit=3).text.count("POINT") == 3
    assert (len(tile("shops")), len(tile("districts"))) == (100, 1)
PY
export DATABASE_URL=$URL
python use.py first
sql -c 'ALTER TABLE shops ADD COLUMN rating smallint DEFAULT 3' -c 'ALTER TABLE districts ALTER geom TYPE geometry(MultiPolygon, 3857) USING ST_Transform(geom, 3857)'
python use.py second
