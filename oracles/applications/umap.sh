#!/bin/bash
# uMap, an editor of maps: its migrations, then maps with layers, a team, stars, search, the admin pages and the trash.
. "$(dirname "$0")/more.bash"
APPS_INSTALL_ONLY= from_apt gdal-bin
from_pypi umap-project==3.7.3 requests
port=$(free_port)
export DATABASE_URL=postgis://$AT SECRET_KEY=a-secret SITE_URL=http://127.0.0.1:$port ENABLE_ACCOUNT_LOGIN=1
export STATIC_ROOT=$WORK/static MEDIA_ROOT=$WORK/uploads UMAP_SETTINGS=$WORK/local.py
echo 'DEBUG, SESSION_COOKIE_SECURE, CSRF_COOKIE_SECURE = True, False, False' >local.py
admin -c 'CREATE EXTENSION postgis'
umap migrate
has_tables 20
for name in ada bob; do DJANGO_SUPERUSER_PASSWORD=secret-word umap createsuperuser --no-input --username $name --email $name@example.com; done
umap runserver --noreload "127.0.0.1:$port" &
await "$SITE_URL/en/about/"
python - <<'PY'
import json, os, re, uuid, requests

def login(name):
    browser = requests.Session()
    def ask(path, data=None, files=None, status=200):
        headers = {"X-CSRFToken": browser.cookies.get("csrftoken", "")}
        answer = browser.request("GET" if data is None else "POST", os.environ["SITE_URL"] + path, data=data, files=files, headers=headers)
        assert answer.status_code == status, (path, answer.status_code, answer.text[:500])
        return answer.json() if "json" in answer.headers["Content-Type"] else answer.text
    ask("/en/login/")
    ask("/en/login/?next=/en/me", {"username": name, "password": "secret-word"})
    return ask

def settings(name, tags):
    center = {"type": "Point", "coordinates": [13.4, 52.5]}
    feature = {"type": "Feature", "geometry": center, "properties": {"name": name, "zoom": 12}}
    return {"name": name, "center": json.dumps(center), "settings": json.dumps(feature), "tags": tags}

def save_layer(action, count):
    points = [{"type": "Feature", "properties": {"name": str(i)}, "geometry": {"type": "Point", "coordinates": [13 + i / 10, 52]}} for i in range(count)]
    files = {"geojson": ("layer.json", json.dumps({"type": "FeatureCollection", "features": points}))}
    ada(f"/en/map/{cycling}/datalayer/{action}/{layer}/", {"name": "Stops", "rank": 0, "display_on_load": "true", "settings": '{"color": "red"}'}, files)

def found(query):
    page = bob("/en/search/?" + query)
    return [name for name in ["Cycling in Berlin", "Bakeries of Berlin"] if name in page]

ada, bob = login("ada"), login("bob")
cycling = ada("/en/map/create/", settings("Cycling", "cycling"))["id"]
bakeries = ada("/en/map/create/", settings("Bakeries of Berlin", "business"))["id"]
ada(f"/en/map/{cycling}/update/settings/", settings("Cycling in Berlin", "cycling,travel"))
layer = uuid.uuid4()
save_layer("create", 2)
save_layer("update", 3)
assert len(ada(f"/en/datalayer/{cycling}/{layer}/")["features"]) == 3
assert len(ada(f"/en/datalayer/{cycling}/{layer}/versions/")["versions"]) == 2
assert ada(f"/en/map/{cycling}/geojson/")["geometry"]["coordinates"] == [13.4, 52.5]
assert found("q=berlin") == []
[team] = set(re.findall(r"/team/(\d+)/", ada("/en/team/create/", {"name": "Riders", "members": [1, 2]})))
ada(f"/en/map/{cycling}/update/permissions/", {"edit_status": 2, "share_status": 1, "owner": 1, "editors": [2], "team": team})
ada(f"/en/map/{bakeries}/update/permissions/", {"edit_status": 3, "share_status": 1, "owner": 1})
assert len(found("q=berlin")) == 2
assert found("q=berlin -bakeries") == found("tags=travel") == ["Cycling in Berlin"]
assert bob(f"/en/map/{cycling}/star/", {})["starred"]
for path in ["/en/", "/en/me", "/en/me?q=cycling", "/en/user/ada/", "/en/user/bob/stars/", f"/en/team/{team}/", f"/en/map/cycling_{cycling}", "/admin/umap/map/?q=cycling"]:
    assert "Cycling in Berlin" in bob(path), path
assert "bob" in json.dumps(ada("/agnocomplete/AutocompleteUser/?q=bob"))
bob(f"/en/map/{bakeries}/update/delete/", {}, status=403)
bob(f"/en/map/{cycling}/update/clone/", {})
assert "Clone of Cycling" in bob("/en/me")
assert len(ada(f"/map/{cycling}/download/")["layers"]) == 1
assert ada("/stats/")["maps_count"] == 3
for path in ["", "auth/user/", "auth/user/1/change/", "umap/team/", "umap/tilelayer/", f"umap/map/{cycling}/change/"]:
    ada("/admin/" + path)
ada(f"/en/map/{cycling}/datalayer/delete/{layer}/", {})
ada(f"/en/map/{bakeries}/update/delete/", {})
assert found("q=bakeries") == []
PY
umap empty_trash --days=-1
same 2 "$(sql -c 'SELECT count(*) FROM umap_map')"
umap clearsessions
