#!/bin/bash
# GeoAlchemy2 with Alembic: two migrations, reflection and queries. Then GeoPandas writes and reads a table.
. "$(dirname "$0")/common.bash"
from_pypi geoalchemy2==0.21.0 geopandas==1.2.1 alembic==1.20.1 psycopg2-binary==2.9.13
sql -c 'CREATE EXTENSION IF NOT EXISTS postgis'
cat >model.py <<'PY'
from geoalchemy2 import Geography, Geometry
from sqlalchemy import *
meta = MetaData()
lakes = Table("lakes", meta, Column("id", Integer, primary_key=True), Column("shore", Geometry("POLYGON")),
    Column("deepest", Geometry("POINTZ", srid=4326, dimension=3)), Column("town", Geography("POINT", srid=4326)))
PY
alembic init m >/dev/null
sed -i "s|^sqlalchemy.url.*|sqlalchemy.url = postgresql+psycopg2://$AT|" alembic.ini
sed -i 's/^target_metadata = None/from model import meta as target_metadata\nfrom geoalchemy2 import alembic_helpers as h/
    s/connection=connection,/&include_object=h.include_object, process_revision_directives=h.writer, render_item=h.render_item,/' m/env.py
step() { alembic revision --autogenerate && alembic upgrade head && alembic check; }
step
sed -i 's/Column("town"/Column("inflow", Geometry("LINESTRING", srid=3857)), &/' model.py
step
python - <<'PY'
import os, geopandas, shapely
from geoalchemy2 import WKTElement, functions
from geoalchemy2.shape import from_shape, to_shape
from sqlalchemy import *
engine, seen = create_engine("postgresql+psycopg2://" + os.environ["AT"]), MetaData()
lakes = Table("lakes", seen, autoload_with=engine)
assert (lakes.c.deepest.type.geometry_type, lakes.c.deepest.type.srid, lakes.c.deepest.type.spatial_index) == ("POINTZ", 4326, True)
with engine.begin() as c:
    c.execute(insert(lakes).values(id=1, shore=from_shape(shapely.box(0, 0, 2, 2)), deepest="SRID=4326;POINT(1 1 -30)", town="POINT(13 52)"))
    assert to_shape(c.scalar(select(lakes.c.deepest).where(lakes.c.shore.ST_Contains(WKTElement("POINT(1 1)"))))).z == -30
    assert c.scalar(select(lakes.c.shore.ST_Buffer(1).ST_Area()).where(lakes.c.shore.intersects("POINT(1 1)"))) > 15
    assert '"properties": {"id": 1}' in c.scalar(select(functions.ST_AsGeoJSON(select(lakes.c.id, lakes.c.shore).subquery())))
    assert len(c.execute(select(lakes.c.shore.ST_DumpPoints().geom)).all()) == 5
frame = geopandas.GeoDataFrame({"name": ["a", "b"]}, geometry=[shapely.Point(13, 52, 34), shapely.Point(14, 53, 8)], crs=4326).to_crs(25833)
for mode in ("fail", "append", "replace", "append"):
    frame.to_postgis("towns", engine, if_exists=mode)
back = geopandas.read_postgis("SELECT * FROM towns ORDER BY name", engine, geom_col="geometry")
assert back.crs.to_epsg() == 25833 and list(back.geometry.z) == [34, 34, 8, 8]
back = geopandas.read_postgis("SELECT ST_Transform(geometry, 4326) AS geom FROM towns ORDER BY name", engine)
assert abs(back.geometry.x[0] - 13) < 1e-8
PY
alembic downgrade base
