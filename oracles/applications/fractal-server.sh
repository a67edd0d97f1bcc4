#!/bin/bash
# Fractal: its migrations, then users, a shared project, a workflow that runs, its history, and the administrator's lists.
. "$(dirname "$0")/more.bash"
# It needs a newer Python than Debian's.
_install() { _conda "$1" pip && "$HOME_OF_APP/env/bin/pip" install -q "$2"; }
once _install python=3.13 fractal-server==2.26.0
from_apt jq
PATH=$HOME_OF_APP/env/bin:$PATH
export POSTGRES_HOST=$1 POSTGRES_PORT=$2 POSTGRES_USER=$3 POSTGRES_DB=$4
export JWT_SECRET_KEY=a-key-that-is-only-for-this-test-run JWT_EXPIRE_SECONDS=3600 FRACTAL_DEFAULT_GROUP_NAME=All
fractalctl set-db
has_tables 20
fractalctl init-db-data --resource default --profile default --admin-email ada@example.org --admin-pwd secret-word --admin-project-dir "$WORK/ada"
port=$(free_port)
fractalctl start --port "$port" &
await "http://127.0.0.1:$port/api/alive/"
log_in() { token=$(curl -fsS "http://127.0.0.1:$port/auth/token/login/" -d "username=$1@example.org&password=secret-word" | jq -r .access_token); }
# call METHOD PATH [BODY]
call() { curl --fail-with-body -sS -X "$1" -H "Authorization: Bearer $token" "http://127.0.0.1:$port/$2" ${3:+--json "$3"}; }
log_in ada
bob=$(call POST auth/register/ "{\"email\": \"bob@example.org\", \"password\": \"secret-word\", \"project_dirs\": [\"$WORK/bob\"]}" | jq .id)
call PATCH "auth/users/$bob/" '{"is_verified": true, "profile_id": 1}'
group=$(call POST auth/group/ '{"name": "microscopy"}' | jq .id)
call POST "auth/group/$group/add-user/$bob/"
same 2 "$(call GET "auth/users/$bob/" | jq '.group_ids_names | length')"

cat >task.py <<'PY'
import json, sys
given = json.load(open(sys.argv[2]))
if "zarr_url" in given:
    images = [{"zarr_url": given["zarr_url"], "attributes": {"cells": given["cells"]}}]
else:
    images = [{"zarr_url": f"{given['zarr_dir']}/{well}", "attributes": {"well": well}} for well in ("A1", "A2", "B1")]
json.dump({"image_list_updates": images}, open(sys.argv[4], "w"))
PY
convert=$(call POST api/v2/task/ "{\"name\": \"convert\", \"version\": \"1.0\", \"type\": \"converter_non_parallel\", \"command_non_parallel\": \"python $WORK/task.py\"}" | jq .id)
measure=$(call POST api/v2/task/ "{\"name\": \"measure\", \"version\": \"1.0\", \"type\": \"parallel\", \"command_parallel\": \"python $WORK/task.py\", \"tags\": [\"cells\"]}" | jq .id)
same 2 "$(call GET api/v2/task-group/ | jq length)"
project=api/v2/project/$(call POST api/v2/project/ '{"name": "plates"}' | jq .id)
dataset=$(call POST "$project/dataset/" '{"name": "monday"}' | jq .id)
workflow=$(call POST "$project/workflow/" '{"name": "count"}' | jq .id)
call POST "$project/workflow/$workflow/wftask/" "[{\"task_id\": $convert}, {\"task_id\": $measure, \"args_parallel\": {\"cells\": 42}}]"
step=$(call GET "$project/workflow/$workflow/" | jq '.task_list[1].id')
job=$(call POST "$project/job/submit/?workflow_id=$workflow&dataset_id=$dataset" '{}' | jq .id)
status() { call GET "$project/job/$job/" | jq -r .status; }
for _ in $(seq 240); do [ "$(status)" = submitted ] || break; sleep 1; done
same done "$(status)"
same 42 "$(call POST "$project/dataset/$dataset/images/query/" '{"attribute_filters": {"well": ["A2"]}}' | jq '.items[].attributes.cells')"
call GET "$project/latest-job/?workflow_id=$workflow&dataset_id=$dataset" >answer
same 3 "$(jq ".task_statuses[\"$step\"].num_done_images" answer)"
which="dataset_id=$dataset&workflowtask_id=$step"
call GET "$project/status/run/?$which" >answer
same 3 "$(jq '.[0].num_done_units' answer)"
same 3 "$(call GET "$project/status/run/$(jq '.[0].id' answer)/units/?$which" | jq .total_count)"
same 3 "$(call POST "$project/status/images/?$which" '{}' | jq .total_count)"

call POST "$project/workflow/import/" "$(call GET "$project/workflow/$workflow/export/" | jq '.name = "copy"')"
same 2 "$(call GET "$project/workflow/" | jq length)"
call POST "api/v2/workflow-template/?workflow_id=$workflow" '{"name": "counting", "version": 1}'
same 1 "$(call GET 'api/v2/workflow-template/?name=count' | jq .total_count)"
call POST "$project/guest/?email=bob@example.org" '{"permissions": "r"}'
log_in bob
same plates "$(call GET api/v2/project/invitation/ | jq -r '.[].project_name')"
call POST "$project/access/accept/"
same monday "$(call GET "$project/dataset/" | jq -r '.[].name')"
log_in ada
same 1 "$(call GET api/v2/dataset/ | jq .total_count)"
for list in job:1 project:1 task:2 task-group:2 linkuserproject:2; do same "${list#*:}" "$(call GET "admin/v2/${list%:*}/" | jq .total_count)"; done
same 2 "$(call POST admin/v2/accounting/ '{}' | jq .total_count)"
call GET admin/v2/users-csv/ | grep bob@example.org
fractalctl recent | grep 'current status: done'
call DELETE "$project/"
same 0 "$(call GET api/v2/project/ | jq length)"
