#!/bin/bash
# LAVA: its migrations, a worker and a device, a test job from submission to results, its pages and a saved query.
. "$(dirname "$0")/more.bash"
from_apt jq lavacli python3-{aiohttp,celery,defusedxml,docutils,eventlet,jinja2,junit.xml,psycopg2,requests,simplejson,tap,tz,voluptuous,whitenoise,yaml,zmq} \
  python3-django{,-allauth,-auth-ldap,-environ,-filters,-tables2} python3-djangorestframework{,-extensions,-filters}
from_debian lava-server lava-common
mkdir devices checks media static dispatchers
export PYTHONPATH=$HOME_OF_APP/usr/lib/python3/dist-packages DATABASE_URL=$URL SECRET_KEY=only-for-this-test HOME=$WORK
LAVA_JSON_SETTINGS=$(base64 -w0 <<JSON
{"MEDIA_ROOT": "$WORK/media", "STATIC_ROOT": "$WORK/static", "DJANGO_LOGFILE": "/dev/stderr", "DEVICES_PATH": "$WORK/devices",
 "HEALTH_CHECKS_PATH": "$WORK/checks", "DISPATCHER_CONFIG_PATH": "$WORK/dispatchers",
 "DEVICE_TYPES_PATHS": ["$HOME_OF_APP/usr/share/lava-server/device-types"], "SESSION_COOKIE_SECURE": false, "CSRF_COOKIE_SECURE": false}
JSON
)
export LAVA_JSON_SETTINGS
manage() { lava-server manage "$@"; }
manage migrate --noinput --fake-initial
manage drop_materialized_views
manage refresh_queries --all
has_tables 40
manage users add ada --email ada@example.com --passwd secret-word --staff --superuser
token=$(manage tokens add --user ada)
port=$(free_port)
site=http://127.0.0.1:$port
lava-server manage runserver --noreload "127.0.0.1:$port" &
await "$site/api/v0.2/system/version/"
cli() { lavacli --uri "http://ada:$token@127.0.0.1:$port/RPC2/" "$@"; }
api() { curl -fsS -H "Authorization: Token $token" "$site/api/v0.2/$1"; }
cli workers add bench
cli device-types add qemu
cli devices add --type qemu --worker bench qemu-1
cli tags add fast
cli devices tags add qemu-1 fast
printf '%s\n' "{% extends 'qemu.jinja2' %}" "{% set mac_addr = '52:54:00:12:34:59' %}" "{% set memory = 512 %}" >device
cli devices dict set qemu-1 device
cli devices update --health GOOD qemu-1
cat >job.yaml <<'YAML'
job_name: green apples
device_type: qemu
tags: [fast]
visibility: public
priority: medium
context: {arch: amd64}
metadata: {build: "17"}
timeouts: {job: {minutes: 5}, action: {minutes: 2}}
actions:
- deploy: {to: tmpfs, images: {rootfs: {url: "file:///rootfs.img", image_arg: "-drive file={rootfs}"}}}
- boot: {method: qemu, media: tmpfs, prompts: ["login:"]}
YAML
job=$(cli jobs submit job.yaml)
cli jobs cancel "$(cli jobs resubmit "$job")"
same 1 "$(cli jobs queue --json | jq length)"

# The script plays the worker, through the protocol that lava-worker uses.
secret=$(cli workers show --json bench | jq -r .token)
version=$(api system/version/ | jq -r .version)
worker() { curl -fsS -H "LAVA-Token: $secret" "$site/scheduler/internal/v1/$1" "${@:2}"; }
worker "workers/bench/?version=$version"
lava-server manage lava-scheduler --log-file - --user "$(id -un)" --group "$(id -gn)" --event-url "ipc://$WORK/events" &
for _ in $(seq 240); do worker "workers/bench/?version=$version" >orders; jq -e '.start[0]' orders && break; kill -0 $!; sleep 1; done
same "$job" "$(jq '.start[0].id' orders)"
secret=$(jq -r '.start[0].token' orders)
worker "jobs/$job/" | grep -c 52:54:00:12:34:59
worker "jobs/$job/" -d state=RUNNING
result() { echo "- {\"dt\": \"2024-01-01T00:00:00\", \"lvl\": \"results\", \"msg\": {\"definition\": \"$1\", \"case\": \"$2\", \"result\": \"$3\"${4:-}}}"; }
{ result 0_smoke boots pass; result 0_smoke network fail; result 0_smoke speed pass ', "measurement": 12.5, "units": "s"'; result lava job pass; } >lines
worker "jobs/$job/logs/" -d index=0 --data-urlencode lines@lines
worker "jobs/$job/" -d state=FINISHED -d result=pass
same 'Finished Complete qemu-1' "$(cli jobs show --json "$job" | jq -r '"\(.state) \(.health) \(.device)"')"
cli results "$job" | grep 'network \[fail\]'
same 12.5 "$(api "jobs/$job/tests/?name=speed" | jq '.results[0].measurement | tonumber + 0')"
same 1 "$(api 'jobs/?health=Canceled&description__contains=apples' | jq .count)"
api "jobs/$job/junit/" | grep -c 'failures="1"'

page() { curl -fsSL -b cookies -c cookies "$site/$1" "${@:2}"; }
form() { page "$@" -H "X-CSRFToken: $(awk '$6 == "csrftoken" {print $7}' cookies)"; }
page accounts/login/ >/dev/null
form accounts/login/ -d 'username=ada&password=secret-word' >/dev/null
for path in scheduler/alljobs 'scheduler/alljobs?search=apples' scheduler/myjobs "scheduler/job/$job" scheduler/device/qemu-1 \
  scheduler/device_type/qemu admin/lava_scheduler_app/testjob/"$job"/change/; do page "$path" | grep -c 'green apples'; done
for path in scheduler/ scheduler/alldevices scheduler/labhealth/ scheduler/worker/bench; do page "$path" | grep -c qemu; done
for path in results/ "results/$job" "results/$job/0_smoke" "results/$job/csv"; do page "$path" | grep -c 0_smoke; done
page scheduler/reports >/dev/null
# A saved query is a materialized view.
page results/query/+add | tr -d '\n' >answer
option() { grep -oiP "<option value=\"\K\d+(?=\"[^>]*>[^<]*test ?job<)" answer | sed -n 1p; }
owner=$(grep -oP 'name="owner" value="\K\d+' answer)
form results/query/+add -d "name=jobs&owner=$owner&limit=200&content_type=$(option)" >/dev/null
same true "$(form results/query/~ada/jobs/+refresh -d '' | jq '.[0]')"
page results/query/~ada/jobs/+export | grep -c 'green apples'
manage refresh_queries --all
page results/query/~ada/jobs | grep -c "scheduler/job/$job"
manage jobs rm --submitter ada
same 0 "$(api jobs/ | jq .count)"
