#!/bin/bash
# GeoDjango: two migrations, inspectdb, and every lookup, function and aggregate of its PostGIS backend.
. "$(dirname "$0")/more.bash"
APPS_INSTALL_ONLY= from_apt gdal-bin
from_pypi django==5.2.20 'psycopg[binary]==3.3.11'
mkdir -p app/migrations && touch app/__init__.py app/migrations/__init__.py
export DJANGO_SETTINGS_MODULE=settings PYTHONPATH=.
cat >settings.py <<PY
SECRET_KEY, INSTALLED_APPS, DEFAULT_AUTO_FIELD = "x", ["django.contrib.gis", "app"], "django.db.models.AutoField"
DATABASES = {"default": {"ENGINE": "django.contrib.gis.db.backends.postgis", "NAME": "$4"}}
PY
cat >app/models.py <<'PY'
from django.contrib.gis.db import models
class Place(models.Model):
    point = models.PointField()
    globe = models.PointField(geography=True)
    peak = models.PointField(dim=3)
    line = models.LineStringField()
    area = models.MultiPolygonField(srid=25833)
PY
step() { django-admin makemigrations app && django-admin migrate; }
step
sed -i 's/line = models.LineStringField()/line = models.LineStringField(dim=3)\n    any = models.GeometryField(null=True, spatial_index=False)/' app/models.py
step
django-admin inspectdb app_place | tee inspected
grep -q 'area = models.MultiPolygonField(srid=25833)' inspected
cat >use.py <<'PY'
import django; django.setup()
from django.contrib.gis.db.models import Collect, Extent, Extent3D, MakeLine, Union, functions as f
from django.contrib.gis.geos import GEOSGeometry, LineString, MultiPolygon, Point, Polygon
from django.contrib.gis.measure import D
from app.models import Place
def box(*corners):
    shape = Polygon.from_bbox(corners); shape.srid = 4326
    return shape
for x in (13, 14, 15):
    here = Point(x, 52, srid=4326)
    Place.objects.create(point=here, globe=here, peak=Point(x, 52, x * 10, srid=4326), line=LineString((x, 52, 1), (x + 0.5, 53, 9), srid=4326),
                         area=MultiPolygon(box(x, 52, x + 0.5, 52.5), srid=4326))
places, near, window = Place.objects.order_by("id"), Point(13.1, 52.1, srid=4326), box(12.5, 51.5, 14.2, 52.7)
for name in """bbcontains bboverlaps contained contains contains_properly coveredby covers crosses disjoint equals exact same_as intersects
    overlaps touches within left right overlaps_left overlaps_right overlaps_above overlaps_below strictly_above strictly_below""".split():
    print(name, [places.filter(**{f"{column}__{name}": window}).count() for column in ("point", "line", "area")])
for name in "bboverlaps coveredby intersects".split():
    assert places.filter(**{f"globe__{name}": window}).count() == 2, name
assert places.filter(area__relate=(window, "T********"), area__isvalid=True, line__isempty=False).count() == 2
for column in ("point", "globe", "area"):
    assert places.filter(**{f"{column}__distance_lte": (near, D(km=20))}).count() == 1
    assert places.filter(**{f"{column}__distance_gt": (near, D(km=20), "spheroid")}).count() == 2
assert places.filter(globe__dwithin=(near, D(km=20))).count() == places.filter(point__dwithin=(near, 0.2)).count() == 1
calls = [getattr(f, name)("area") for name in "Area BoundingCircle Centroid Envelope ForcePolygonCW IsValid IsEmpty MakeValid NumGeometries NumPoints Perimeter PointOnSurface".split()]
calls += [getattr(f, name)("line") for name in "AsGeoJSON AsGML AsKML AsSVG AsWKT GeoHash Length Reverse".split()]
calls += [getattr(f, name)("line", window) for name in "ClosestPoint Difference GeometryDistance Intersection SymDifference Union".split()]
calls += [f.Area(f.Transform("area", 3035)), f.AsGeoJSON("point", bbox=True, crs=True, precision=2), f.AsGML("point", version=3), f.Azimuth("point", near),
    f.Distance("point", near), f.Distance("point", near, spheroid=True), f.Distance("globe", near), f.FromWKB(f.AsWKB("peak")), f.FromWKT(f.AsWKT("peak")),
    f.Length("line", spheroid=False), f.LineLocatePoint("line", near), f.Scale("peak", 2, 3, 4), f.SnapToGrid("line", 0.4), f.Translate("peak", 1, 2, 3)]
for call in calls:
    value = places.annotate(value=call).first().value
    print(type(call).__name__, (value.geom_type, value.hasz, [round(c, 1) for c in value.extent]) if isinstance(value, GEOSGeometry) else str(value)[:150])
assert places.annotate(size=f.MemSize("point")).first().size > 20
found = places.aggregate(Collect("point"), Extent("point"), Extent3D("peak"), Union("area"), line=MakeLine("peak"))
assert found["peak__extent3d"] == (13, 52, 130, 15, 52, 150) and found["line"].hasz and len(found["area__union"]) == 3
assert django.db.connection.ops.spatial_ref_sys().objects.get(srid=25833).projected
PY
python use.py
django-admin migrate app zero
