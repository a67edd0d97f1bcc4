#!/bin/bash
# Kolibri: its migrations, a channel from a drive, a class with a lesson and a quiz, a learner's progress, and the coach's reports.
. "$(dirname "$0")/more.bash"
from_pypi kolibri==0.19.5 psycopg2-binary==2.9.13
from_apt jq
export KOLIBRI_HOME=$WORK/home HOME=$WORK KOLIBRI_DATABASE_ENGINE=postgres KOLIBRI_DATABASE_HOST=$1 KOLIBRI_DATABASE_PORT=$2 \
  KOLIBRI_DATABASE_USER=$3 KOLIBRI_DATABASE_NAME=$4 KOLIBRI_LISTEN_ADDRESS=127.0.0.1 KOLIBRI_ZEROCONF_ENABLED=false KOLIBRI_DISABLE_PING=true
kolibri manage provisiondevice --facility School --superusername ada --superuserpassword secret-word --preset formal --language_id en --noinput
has_tables 60

# A drive with one channel, in the form that Kolibri exports.
id() { printf '%032x' $((0xa0 + $1)); }
channel=$(id 0) root=$(id 1) document=$(id 2) exercise=$(id 3) question=$(id 4)
python - "$channel" "$root" "$document" "$exercise" "$question" <<'PY'
import hashlib, json, pathlib, sys
import kolibri.utils.env
kolibri.utils.env.set_env()
from kolibri.core.content.contentschema.versions.content_schema_5 import Base
from sqlalchemy import create_engine
channel, root, document, exercise, question = sys.argv[1:]
drive = pathlib.Path("drive/content")
(drive / "databases").mkdir(parents=True)
engine = create_engine(f"sqlite:///{drive}/databases/{channel}.sqlite3")
Base.metadata.create_all(engine)
def add(table, **row):
    engine.execute(Base.metadata.tables[f"content_{table}"].insert(), row)
def node(id, title, kind, left, right, parent=root):
    add("contentnode", id=id, content_id=id, channel_id=channel, title=title, kind=kind, parent_id=parent, lft=left, rght=right, tree_id=1,
        level=int(bool(parent)), description="", author="", license_owner="", available=True, coach_content=False, options="{}", lang_id="en")
add("language", id="en", lang_code="en", lang_name="English", lang_direction="ltr")
node(root, "Fruit", "topic", 1, 6, None)
node(document, "Green apples", "document", 2, 3)
node(exercise, "Counting pears", "exercise", 4, 5)
for owner, extension, preset in (document, "pdf", "document"), (exercise, "perseus", "exercise"):
    name = hashlib.md5(owner.encode()).hexdigest()
    folder = drive / "storage" / name[0] / name[1]
    folder.mkdir(parents=True, exist_ok=True)
    (folder / f"{name}.{extension}").write_text(owner)
    add("localfile", id=name, extension=extension, available=True, file_size=len(owner))
    add("file", id=name, local_file_id=name, contentnode_id=owner, preset=preset, supplementary=False, thumbnail=False, priority=1)
add("assessmentmetadata", id=exercise, contentnode_id=exercise, assessment_item_ids=json.dumps([question]), number_of_assessments=1,
    mastery_model='{"type": "do_all"}', randomize=False, is_manipulable=True)
add("channelmetadata", id=channel, name="Fruit", root_id=root, description="", author="", version=1, thumbnail="", min_schema_version="5")
PY
kolibri manage importchannel disk "$channel" "$WORK/drive"
kolibri manage importcontent disk "$channel" "$WORK/drive"

port=$(free_port)
kolibri start --foreground --port "$port" --zip-port "$(free_port)" &
await "http://127.0.0.1:$port/api/public/info/"
# call PATH [BODY] [OPTION...]
call() {
  curl --fail-with-body -sSL -o answer -b cookies -c cookies -H "X-CSRFToken: $(awk '$6 == "kolibri_csrftoken" {print $7}' cookies)" \
    "http://127.0.0.1:$port/$1" ${2:+--json "$2"} "${@:3}" || { echo "$1: $(head -c 2000 answer)" >&2; false; }
}
# get FILTER PATH [BODY]: a part of the answer.
get() { call "${@:2}" && jq -r "$1" answer; }
log_in() { : >cookies; call en/auth/; call api/auth/session/ "{\"username\": \"$1\", \"password\": \"secret-word\", \"facility\": \"$facility\"}"; }
: >cookies
facility=$(get '.[0].id' api/auth/facility/)
log_in ada
ada=$(jq -r .user_id answer)
same 2 "$(get '.[0].total_resource_count' 'api/content/channel/?available=true')"
same 2 "$(get '.children.results | length' "api/content/contentnode_tree/$root/")"
same 'Green apples' "$(get '.results[].title' 'api/content/contentnode/?keywords=apples&max_results=25')"
class=$(get .id api/auth/classroom/ "{\"name\": \"First\", \"parent\": \"$facility\"}")
for name in cy bob; do
  learner=$(get .id api/auth/facilityuser/ "{\"username\": \"$name\", \"full_name\": \"$name\", \"password\": \"secret-word\", \"facility\": \"$facility\"}")
  call api/auth/membership/ "{\"user\": \"$learner\", \"collection\": \"$class\"}"
done
call api/auth/role/ "{\"user\": \"$ada\", \"collection\": \"$class\", \"kind\": \"coach\"}"
same 2 "$(get '.[0].learner_count' api/auth/classroom/)"
same bob "$(get '.results[].username' "api/auth/facilityuser/?member_of=$facility&search=bo&page_size=30")"
resource() { echo "\"content_id\": \"$1\", \"channel_id\": \"$channel\""; }
assigned="\"collection\": \"$class\", \"assignments\": [\"$class\"], \"active\": true"
lesson=$(get .id api/lessons/lesson/ "{\"title\": \"Monday\", \"created_by\": \"$ada\", $assigned,
  \"resources\": [{$(resource "$document"), \"contentnode_id\": \"$document\"}, {$(resource "$exercise"), \"contentnode_id\": \"$exercise\"}]}")
quiz=$(get .id api/exams/exam/ "{\"title\": \"Friday\", \"draft\": false, $assigned,
  \"question_sources\": [{\"questions\": [{\"exercise_id\": \"$exercise\", \"question_id\": \"$question\", \"counter_in_exercise\": 1}]}]}")

log_in bob
same 'Monday Friday' "$(get '.[0] | (.assignments // .) | "\(.lessons[0].title) \(.exams[0].title)"' learn/api/learnerclassroom/)"
# work START PROGRESS
work() { call "api/logger/trackprogress/$(get .session_id api/logger/trackprogress/ "{$1}")/" "{$2, \"time_spent_delta\": 30}" -X PUT; }
answer() { echo "\"interactions\": [{\"item\": \"$1\", \"correct\": $2, \"complete\": true, \"time_spent\": 5, \"answer\": {\"value\": 3}}]"; }
work "\"node_id\": \"$document\", $(resource "$document"), \"kind\": \"document\", \"lesson_id\": \"$lesson\"" '"progress": 1'
work "\"node_id\": \"$exercise\", $(resource "$exercise"), \"kind\": \"exercise\", \"lesson_id\": \"$lesson\", \"mastery_model\": {\"type\": \"do_all\"}" \
  "\"progress\": 0.5, $(answer "$question" 0)"
work "\"quiz_id\": \"$quiz\"" "\"progress\": 1, $(answer "$exercise:$question" 1)"
call api/bookmarks/bookmarks/ "{\"contentnode_id\": \"$document\", \"user\": \"$learner\"}"
same 1.5 "$(get '[.[].progress] | add' "api/content/contentnodeprogress/?lesson=$lesson")"
same 'Counting pears' "$(get '.results[].title' 'api/content/usercontentnode/?resume=true&max_results=12')"

log_in ada
same '2 2 1' "$(get '[(.learners, .content_learner_status | length), .exam_learner_status[0].num_correct] | join(" ")' "coach/api/classsummary/$class/")"
same 1 "$(get '.[0].total' "coach/api/exercisedifficulties/$exercise/?classroom_id=$class")"
same 1 "$(get '.[0].correct' "coach/api/quizdifficulties/$quiz/")"
notified() { get 'any(.results[]; .object == "Quiz" and .event == "Completed")' "coach/api/notifications/?classroom_id=$class"; }
for _ in $(seq 60); do [ "$(notified)" = false ] || break; sleep 1; done
same true "$(notified)"
task=$(get .id api/tasks/tasks/ "{\"type\": \"kolibri.core.auth.tasks.exportuserstocsv\", \"locale\": \"en\", \"facility\": \"$facility\"}")
for _ in $(seq 120); do case $(get .status "api/tasks/tasks/$task/") in COMPLETED | FAILED) break; esac; sleep 1; done
same COMPLETED "$(jq -r .status answer)"
kill $!
wait $! || true
kolibri manage exportlogs --log-type summary --output-file summary.csv --start_date 2020-01-01T00:00:00 --end_date 2100-01-01T00:00:00
grep 'bob.*Green apples' summary.csv
kolibri manage deletechannel "$channel"
kolibri manage listchannels >answer
same 0 "$(grep -c Fruit answer)"
