#!/bin/bash
# pygeoapi: serves a PostGIS table as OGC API Features, with filters and transactions, also after the schema has changed.
. "$(dirname "$0")/common.bash"
from_pypi pygeoapi==0.21.0 geoalchemy2==0.17.1 psycopg2-binary==2.9.13
sql <<'SQL'
CREATE EXTENSION IF NOT EXISTS postgis;
CREATE SCHEMA city;
CREATE TABLE city.shops (id serial PRIMARY KEY, name varchar(40) NOT NULL, sales numeric(10, 2), open boolean, since timestamptz, geom geometry(Point, 4326));
CREATE INDEX ON city.shops USING gist (geom);
INSERT INTO city.shops (name, sales, open, since, geom)
SELECT 'shop ' || n, n * 1.5, n % 2 = 0, timestamptz '2020-01-01Z' + n * interval '1 day', ST_Point(13 + n % 10 / 10.0, 52 + n / 10 / 10.0, 4326) FROM generate_series(0, 99) n;
SQL
cat >config.yml <<YAML
server: {bind: {host: 127.0.0.1, port: 5000}, url: "http://localhost", mimetype: application/json, encoding: utf-8, languages: [en-US],
  limits: {default_items: 10, max_items: 200}, map: {url: "http://localhost", attribution: none}}
logging: {level: ERROR}
metadata:
  identification: {title: City, description: City, keywords: [city], keywords_type: theme, terms_of_service: none, url: "http://localhost"}
  license: {name: none, url: "http://localhost"}
  provider: {name: City, url: "http://localhost"}
  contact: {name: Ada, position: none, address: none, city: none, stateorprovince: none, postalcode: "0", country: none, phone: "0", fax: "0",
    email: ada@example.org, url: "http://localhost", hours: none, instructions: none, role: pointOfContact}
resources:
  shops: &shops
    {type: collection, title: Shops, description: Shops, keywords: [shops], extents: {spatial: {bbox: [13, 52, 14, 53]}},
     providers: [&table {type: feature, name: PostgreSQL, table: shops, id_field: id, geom_field: geom, time_field: since,
       data: {host: $1, port: $2, user: $3, password: none, dbname: $4, search_path: [city, public]}}]}
  edits: {<<: *shops, providers: [{<<: *table, editable: true, storage_crs: "http://www.opengis.net/def/crs/EPSG/0/4326"}]}
YAML
export PYGEOAPI_CONFIG=config.yml PYGEOAPI_OPENAPI=openapi.yml
cat >use.py <<'PY'
import json, sys
from pygeoapi.flask_app import APP
client, ITEMS = APP.test_client(), "/collections/shops/items"
def get(path, **parameters):
    reply = client.get(path, query_string={"f": "json", **parameters})
    assert reply.status_code == 200, (path, parameters, reply.text)
    return json.loads(reply.text)
def matched(**parameters): return get(ITEMS, **parameters)["numberMatched"]
fields = get("/collections/shops/queryables")["properties"]
assert fields["sales"]["type"] == "number" and ("rating" in fields) == (sys.argv[1] == "second")
assert [own["id"] for own in get(ITEMS, limit=3, offset=3, sortby="-sales")["features"]] == [97, 96, 95]
assert get(ITEMS + "/2")["geometry"]["coordinates"] == [13.1, 52]
assert (matched(resulttype="hits"), matched(bbox="12.95,51.95,13.15,52.15"), matched(name="shop 7")) == (100, 4, 1)
assert matched(datetime="2020-01-01T00:00:00Z/2020-01-05T12:00:00Z") == 5
assert matched(filter="sales BETWEEN 3 AND 6 AND name ILIKE 'SHOP%'") == 3
assert matched(filter="INTERSECTS(geom, POLYGON((12.9 51.9, 13.05 51.9, 13.05 52.25, 12.9 52.25, 12.9 51.9)))") == 3
feature = {"type": "Feature", "id": 500, "geometry": {"type": "Point", "coordinates": [14.5, 52]}, "properties": {"id": 500, "name": "new", "sales": 1}}
send = lambda method, path: client.open(path, method=method, data=json.dumps(feature), content_type="application/geo+json").status_code
EDITS = "/collections/edits/items"
assert send("POST", EDITS) == 201
feature["properties"]["name"] = "renamed"
assert send("PUT", EDITS + "/500") == 204 and get(ITEMS + "/500")["properties"]["name"] == "renamed"
assert client.delete(EDITS + "/500").status_code == 200 and matched() == 100
PY
pygeoapi openapi generate config.yml --output-file openapi.yml
python use.py first
sql -c 'ALTER TABLE city.shops ADD COLUMN rating smallint DEFAULT 3'
python use.py second
