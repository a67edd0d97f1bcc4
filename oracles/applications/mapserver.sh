#!/bin/bash
# MapServer: draws PostGIS layers with map2img, and answers WMS and WFS requests, also after the schema has changed.
. "$(dirname "$0")/more.bash"
from_apt mapserver-bin cgi-mapserver gdal-bin
sql <<'SQL'
CREATE EXTENSION IF NOT EXISTS postgis;
CREATE TABLE districts (gid serial PRIMARY KEY, name varchar(40), people int, geom geometry(MultiPolygon, 4326));
INSERT INTO districts (name, people, geom) VALUES ('west', 900, ST_Multi(ST_MakeEnvelope(13, 52, 13.5, 53, 4326))), ('east', 100, ST_Multi(ST_MakeEnvelope(13.5, 52, 14, 53, 4326)));
CREATE TABLE shops (gid serial PRIMARY KEY, name text, sales numeric(8, 2), opened date, geom geometry(Point, 25833));
INSERT INTO shops (name, sales, opened, geom)
SELECT 'shop ' || n, n * 1.5, date '2020-01-01' + n, ST_Transform(ST_Point(13.05 + n % 10 / 10.0, 52.05 + n / 10 / 10.0, 4326), 25833) FROM generate_series(0, 99) n;
CREATE INDEX ON districts USING gist (geom);
CREATE INDEX ON shops USING gist (geom);
ANALYZE districts, shops;
SQL
layer() { echo "LAYER NAME '$1' TYPE $2 STATUS ON CONNECTIONTYPE POSTGIS CONNECTION '$URL' DATA \"$3\" PROJECTION 'init=epsg:$4' END TEMPLATE 'none'
  METADATA 'gml_include_items' 'all' 'gml_types' 'auto' 'gml_featureid' 'gid' 'wfs_getfeature_formatlist' 'geojson' END $5 END"; }
cat >city.map <<MAP
MAP NAME "city" EXTENT 13 52 14 53 SIZE 200 200 IMAGETYPE png PROJECTION "init=epsg:4326" END CONFIG "ON_MISSING_DATA" "FAIL"
OUTPUTFORMAT NAME "geojson" DRIVER "OGR/GEOJSON" MIMETYPE "application/json" FORMATOPTION "FORM=SIMPLE" FORMATOPTION "STORAGE=memory" END
WEB METADATA "ows_enable_request" "*" "ows_onlineresource" "http://localhost/" "ows_srs" "EPSG:4326 EPSG:3857" "wfs_compute_number_matched" "true" END END
$(layer districts POLYGON 'geom FROM districts' 4326 'CLASS EXPRESSION ([people] > 500) STYLE COLOR 255 0 0 END END CLASS STYLE COLOR 0 0 255 END END')
$(layer shops POINT 'geom FROM shops USING UNIQUE gid USING SRID=25833' 25833 'CLASS STYLE COLOR 0 0 0 END END')
$(layer centres POLYGON 'geom FROM (SELECT gid, ST_Buffer(ST_Centroid(geom), 0.03) AS geom FROM districts WHERE geom && !BOX!) AS q USING UNIQUE gid USING SRID=4326' 4326 'CLASS STYLE COLOR 0 255 0 END END')
END
MAP
echo 'CONFIG ENV MS_MAP_PATTERN "." END END' >mapserver.conf
export MAPSERVER_CONFIG_FILE=$PWD/mapserver.conf
colour() { gdallocationinfo -valonly city.png "$1" "$2" | head -3 | xargs; }
ask() { mapserv -nh "QUERY_STRING=map=$PWD/city.map&$1"; }
features() { ask "SERVICE=WFS&VERSION=2.0.0&REQUEST=GetFeature&TYPENAMES=shops&$1"; }
map2img -m city.map -o city.png
same '255 0 0, 0 0 255, 0 255 0' "$(colour 20 20), $(colour 180 20), $(colour 50 100)"
ask 'SERVICE=WMS&VERSION=1.3.0&REQUEST=GetCapabilities' >answer && grep -q '<southBoundLatitude>52\.0[0-9]*[1-9]' answer
ask 'SERVICE=WMS&VERSION=1.1.1&REQUEST=GetFeatureInfo&LAYERS=districts&QUERY_LAYERS=districts&STYLES=&SRS=EPSG:4326&BBOX=13,52,14,53&WIDTH=200&HEIGHT=200&X=180&Y=20&INFO_FORMAT=application/vnd.ogc.gml' | grep '<name>east<'
ask 'SERVICE=WFS&VERSION=2.0.0&REQUEST=DescribeFeatureType&TYPENAMES=shops' | grep 'name="sales".*type="double"'
features 'COUNT=5&STARTINDEX=5&SORTBY=sales%20DESC' >answer && grep -q 'numberMatched="100"' answer && grep -q '>shop 94<' answer
same 4 "$(features 'BBOX=52,13,52.2,13.2,urn:ogc:def:crs:EPSG::4326&OUTPUTFORMAT=geojson' | grep -c '"Feature"')"
same 11 "$(features 'FILTER=<Filter><PropertyIsLike wildCard="*" singleChar="." escapeChar="!"><ValueReference>name</ValueReference><Literal>shop 9*</Literal></PropertyIsLike></Filter>' | grep -c '<ms:name>')"
features 'RESOURCEID=shops.3' | grep '>shop 2<'

sql -c 'ALTER TABLE shops ADD COLUMN rating smallint DEFAULT 3' -c 'UPDATE districts SET people = 1000 - people'
map2img -m city.map -o city.png -l districts
same '0 0 255' "$(colour 20 20)"
features 'COUNT=1' | grep '<ms:rating>3<'
