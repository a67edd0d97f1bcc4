#!/bin/bash
# PostGIS's loaders: a shapefile with Z goes in with shp2pgsql, reprojected too, and out with pgsql2shp.
. "$(dirname "$0")/more.bash"
from_apt gdal-bin postgis
sql -c 'CREATE EXTENSION IF NOT EXISTS postgis'
printf '%s\n' 'WKT,name' '"LINESTRING Z (13 52 30,14 53 45)",north' '"LINESTRING Z (12 48 500,13 49 420)",south' >roads.csv
ogr2ogr roads.shp roads.csv -oo KEEP_GEOM_COLUMNS=NO -a_srs EPSG:4326 -nlt LINESTRINGZ
shp2pgsql -s 4326 -I -D roads.shp roads | sql
shp2pgsql -s 4326 -d -I roads.shp roads | sql
shp2pgsql -s 4326:25833 -t 2D roads.shp projected | sql
shp2pgsql -G -I roads.shp globe | sql
same '362705' "$(sql -c "SELECT floor(ST_X(ST_StartPoint(geom))) FROM projected WHERE name = 'north'")"
pgsql2shp -f out "$4" roads
pgsql2shp -f query "$4" "SELECT name, geom FROM roads WHERE name = 'south'"
ogrinfo -al out.shp | grep '(13 52 30.*,14 53 45'
grep -q WGS query.prj
