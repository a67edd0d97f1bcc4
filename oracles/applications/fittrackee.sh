#!/bin/bash
# FitTrackee, a tracker of workouts: its migrations, users, GPX files, statistics, followers, comments and moderation.
. "$(dirname "$0")/common.bash"
from_pypi fittrackee==1.3.6
port=$(free_port) tiles=$(free_port)
export DATABASE_URL=$URL PORT=$port UI_URL=http://127.0.0.1:$port UPLOAD_FOLDER=$WORK STATICMAP_CACHE_DIR=$WORK/cache APP_TIMEOUT=300
export HOME=$WORK APP_SECRET_KEY=a-secret-key-of-more-than-thirty-two-bytes REDIS_URL=redis://127.0.0.1:1
# It draws a map of each track, so it gets a tile server with one blank tile.
export TILE_SERVER_URL="http://127.0.0.1:$tiles/tile.png?{z}/{x}/{y}"
python -c 'from PIL import Image; Image.new("RGB", (256, 256)).save("tile.png")'
python -m http.server -b 127.0.0.1 "$tiles" 2>/dev/null &
admin -c 'CREATE EXTENSION postgis'
ftcli db upgrade
has_tables 20
ftcli users create ada --email ada@example.com --password secret-word --role owner
ftcli users create bob --email bob@example.com --password secret-word
fittrackee &
await "$UI_URL/api/check-db"
python - <<'PY'
import json, os, requests

def login(name):
    api = os.environ["UI_URL"] + "/api/"
    cookies = requests.post(api + "auth/login", json={"email": name + "@example.com", "password": "secret-word"}).cookies.get_dict()
    def ask(method, path, form={}, **body):
        answer = requests.request(method, api + path, json=body or None, cookies=cookies, headers={"X-CSRF-TOKEN": cookies["csrf_access_token"]}, **form)
        assert answer.ok, (path, answer.text)
        return answer.json() if "json" in answer.headers.get("Content-Type", "") and answer.text else answer.text
    ask("POST", "auth/account/privacy-policy", accepted_policy=True)
    return ask

def upload(title, day, longitude, step):
    points = "".join(f'<trkpt lat="{45 + step * i}" lon="{longitude}"><ele>{200 + i}</ele><time>2024-03-{day}T10:{i:02}:00Z</time></trkpt>' for i in range(30))
    gpx = f'<?xml version="1.0"?><gpx version="1.1" xmlns="http://www.topografix.com/GPX/1/1"><trk><name>{title}</name><trkseg>{points}</trkseg></trk></gpx>'
    data = {"sport_id": 1, "equipment_ids": [bike], "workout_visibility": "public", "analysis_visibility": "public", "map_visibility": "public"}
    return ada("POST", "workouts", {"files": {"file": ("ride.gpx", gpx)}, "data": {"data": json.dumps(data)}})["data"]["workouts"][0]["id"]

def titles(query):
    return [workout["title"] for workout in ada("GET", "workouts?" + query)["data"]["workouts"]]

ada, bob = login("ada"), login("bob")
ada("PATCH", "config", max_users=10)
assert len(ada("GET", "sports")["data"]["sports"]) > 10
[kind] = [kind["id"] for kind in ada("GET", "equipment-types")["data"]["equipment_types"] if kind["label"] == "Bike"]
bike = ada("POST", "equipments", label="Red bike", equipment_type_id=kind, default_for_sport_ids=[1])["data"]["equipments"][0]["id"]
river, hills = upload("River", "04", 5, 0.002), upload("Hills", "12", 7, 0.003)
ada("POST", "workouts/no_gpx", sport_id=5, duration=3600, distance=10, workout_date="2024-04-02 08:00", title="Park", notes="light rain")
assert titles("") == ["Park", "Hills", "River"]
assert titles("order_by=distance&order=asc&with_statistics=true") == ["River", "Hills", "Park"]
assert titles("title=riv") == titles("coordinates=45.01,5.01&radius=10") == titles("to=2024-03-10") == ["River"]
assert titles("notes=RAIN") == titles("duration_from=00:45") == titles("equipment_id=none") == ["Park"]
assert len(ada("GET", f"workouts/{river}/chart_data")["data"]["chart_data"]) == 30
assert len(ada("GET", f"workouts/{river}/geojson")["data"]["geojson"]["coordinates"]) in (1, 30)
for path in ["workouts/collection", "workouts/global-map"]:
    assert len(ada("GET", path)["data"]["features"]) == 2
assert {record["workout_id"] for record in ada("GET", "records")["data"]["records"] if (record["sport_id"], record["record_type"]) == (1, "FD")} == {hills}
assert ada("GET", "stats/ada/by_time?time=month")["data"]["statistics"]["2024-03"]["1"]["total_workouts"] == 2
assert len(ada("GET", "stats/ada/by_time?time=week&type=average")["data"]["statistics"]) == 3
assert ada("GET", "stats/ada/by_sport")["data"]["statistics"]["5"]["total_distance"] == 10
assert ada("GET", "stats/all")["data"]["workouts"] == 3
assert ada("GET", f"equipments/{bike}")["data"]["equipments"][0]["workouts_count"] == 2
ada("PATCH", f"workouts/{river}", title="Along the river", description="Flat")

bob("POST", "users/ada/follow")
ada("POST", "follow-requests/bob/accept")
assert [user["username"] for user in ada("GET", "users/ada/followers")["data"]["followers"]] == ["bob"]
assert [workout["title"] for workout in bob("GET", "timeline")["data"]["workouts"]] == ["Hills", "Along the river"]
bob("POST", f"workouts/{river}/like")
comment = bob("POST", f"workouts/{river}/comments", text="Too slow, @ada", text_visibility="public")["comment"]["id"]
assert len(ada("GET", f"workouts/{river}/comments")["data"]["comments"]) == 1
assert {"workout_like", "workout_comment"} <= {note["type"] for note in ada("GET", "notifications")["notifications"]}
ada("POST", "notifications/mark-all-as-read", type=None)
assert not ada("GET", "notifications/unread")["unread"]
ada("POST", "reports", object_type="comment", object_id=comment, note="Rude")
[report] = ada("GET", "reports")["reports"]
ada("POST", f"reports/{report['id']}/actions", action_type="comment_suspension", comment_id=comment, reason="Rude")
assert ada("PATCH", f"reports/{report['id']}", comment="Hidden", resolved=True)["report"]["resolved"]
assert [user["username"] for user in ada("GET", "users?order_by=workouts_count&order=desc&with_hidden=true")["data"]["users"]] == ["ada", "bob"]

ada("DELETE", f"workouts/{hills}")
assert {record["workout_id"] for record in ada("GET", "records")["data"]["records"] if record["sport_id"] == 1} == {river}
ada("DELETE", "users/bob")
assert ada("GET", "auth/profile")["data"]["followers"] == 0
ada("POST", "auth/logout")
PY
ftcli users clean_tokens --days 1
