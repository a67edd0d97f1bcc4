#!/bin/bash
# Label Studio, a tool to label data: its migrations, a project, tasks, predictions, annotations, filters and an export.
. "$(dirname "$0")/common.bash"
from_pypi label-studio==1.23.2
port=$(free_port)
export DJANGO_DB=default POSTGRE_HOST=$1 POSTGRE_PORT=$2 POSTGRE_USER=$3 POSTGRE_NAME=$4 HOME=$WORK SITE=http://127.0.0.1:$port
export SENTRY_DSN= FRONTEND_SENTRY_DSN= COLLECT_ANALYTICS=false LATEST_VERSION_CHECK=false
account=(--data-dir "$WORK" --username ada@example.com --password secret-word --user-token a-token --enable-legacy-api-token)
label-studio init "${account[@]}"
has_tables 50
label-studio start "${account[@]}" --no-browser --internal-host 127.0.0.1 --port "$port" &
await "$SITE/health/"
python - <<'PY'
import os, requests

site = os.environ["SITE"]

def ask(method, path, body=None):
    answer = requests.request(method, f"{site}/api/{path}", json=body, headers={"Authorization": "Token a-token"})
    assert answer.ok, (path, answer.text[:2000])
    return answer.json() if answer.text else None

def choice(name):
    return [{"from_name": "mood", "to_name": "text", "type": "choices", "value": {"choices": [name]}}]

def view(conditions=(), ordering=("tasks:id",)):
    items = [dict(zip(["filter", "operator", "type", "value"], ["filter:tasks:" + column, *rest])) for column, *rest in conditions]
    tab = ask("POST", "dm/views/", {"project": project, "data": {"filters": {"conjunction": "and", "items": items}, "ordering": ordering}})
    return [task["data"]["text"] for task in ask("GET", f"tasks/?project={project}&view={tab['id']}")["tasks"]]

config = '<View><Text name="text" value="$text"/><Choices name="mood" toName="text"><Choice value="Good"/><Choice value="Bad"/></Choices></View>'
project = ask("POST", "projects/", {"title": "Reviews of films", "label_config": config})["id"]
texts = ["A fine film", "Too long", "Fine music", "No plot"]
tasks = ask("POST", f"projects/{project}/import?return_task_ids=true", [{"text": text, "stars": stars} for text, stars in zip(texts, [5, 2, 4, 1])])["task_ids"]
for task, score in zip(tasks, [0.9, 0.4]):
    ask("POST", "predictions/", {"task": task, "result": choice("Good"), "score": score, "model_version": "first"})
ask("PATCH", f"projects/{project}/", {"model_version": "first"})
for name in ["Good", "Good"]:
    task = ask("GET", f"projects/{project}/next/")["id"]
    ask("POST", f"tasks/{task}/drafts", {"result": choice(name)})
    annotation = ask("POST", f"tasks/{task}/annotations/", {"result": choice(name), "lead_time": 2.5})["id"]
ask("PATCH", f"annotations/{annotation}/", {"result": choice("Bad")})
assert len(ask("GET", f"dm/columns/?project={project}")["columns"]) > 10
assert ask("GET", f"dm/project/?project={project}")["task_count"] == 4
assert view() == texts
assert view([("data.text", "contains", "String", "fine")]) == ["A fine film", "Fine music"]
assert view([("data.stars", "greater", "Number", 1)], ["-tasks:data.stars"]) == ["A fine film", "Fine music", "Too long"]
assert view([("total_annotations", "equal", "Number", 0)]) == texts[2:]
assert view([("completed_at", "empty", "Datetime", False)]) == texts[:2]
assert view([("annotations_results", "contains", "String", "Bad")]) == ["Too long"]
assert view([("predictions_score", "less", "Number", 0.5)]) == ["Too long"]
assert len(ask("GET", f"tasks/?project={project}&fields=all")["tasks"][0]["annotations"]) == 1
[listed] = ask("GET", "projects/?search=films")["results"]
assert (listed["task_number"], listed["finished_task_number"], listed["total_predictions_number"]) == (4, 2, 2)
assert [task["mood"] for task in ask("GET", f"projects/{project}/export?exportType=JSON_MIN")] == ["Good", "Bad"]
ask("PATCH", f"projects/{project}/", {"maximum_annotations": 2, "description": "Twice each"})
ask("POST", f"dm/actions/?project={project}&id=delete_tasks", {"selectedItems": {"all": False, "included": tasks[1:3]}})
assert view() == ["A fine film", "No plot"]

browser = requests.Session()
browser.get(site + "/user/signup/")
form = {"email": "bob@example.com", "password": "another-secret-word", "how_find_us": "Other", "elaborate": "", "csrfmiddlewaretoken": browser.cookies["csrftoken"]}
assert browser.post(site + "/user/signup/", form).ok
assert browser.get(f"{site}/projects/{project}/data/").ok
organization = browser.get(site + "/api/current-user/whoami").json()["active_organization"]
assert ask("GET", f"organizations/{organization}/memberships?contributed_to_projects=1")["count"] == 2
ask("DELETE", f"projects/{project}/")
assert ask("GET", "projects/")["count"] == 0
PY
