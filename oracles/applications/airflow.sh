#!/bin/bash
# Apache Airflow: its migrations, then the scheduler runs two DAGs that an asset links; the API, the pages' data and a cleanup.
. "$(dirname "$0")/common.bash"
from_pypi apache-airflow-core==3.3.2 apache-airflow==3.3.2 apache-airflow-providers-postgres
port=$(free_port)
export AIRFLOW_HOME=$WORK AIRFLOW__DATABASE__SQL_ALCHEMY_CONN=postgresql+psycopg2://$AT AIRFLOW__CORE__LOAD_EXAMPLES=false
export AIRFLOW__API__HOST=127.0.0.1 AIRFLOW__API__PORT=$port AIRFLOW__API__BASE_URL=http://127.0.0.1:$port
export AIRFLOW__CORE__SIMPLE_AUTH_MANAGER_ALL_ADMINS=true AIRFLOW__CORE__PARALLELISM=2
# A busy machine must not look like a failure.
export AIRFLOW__CORE__DAGBAG_IMPORT_TIMEOUT=300 AIRFLOW__DAG_PROCESSOR__DAG_FILE_PROCESSOR_TIMEOUT=300 AIRFLOW__WORKERS__EXECUTION_API_TIMEOUT=300
mkdir dags
cat >dags/shop.py <<'PY'
from airflow.sdk import Asset, Variable, dag, task

totals = Asset("totals")

@dag(schedule=None, tags=["shop"])
def collect():
    @task
    def numbers():
        return list(range(1, int(Variable.get("count")) + 1))

    @task(pool="small")
    def twice(number):
        return 2 * number

    @task(outlets=[totals])
    def total(values):
        return {"sum": sum(values)}

    total(twice.expand(number=numbers()))

@dag(schedule=[totals])
def report():
    @task
    def send():
        assert Variable.get("ready") == "yes"

    send()

collect(), report()
PY
airflow db migrate
has_tables 40
airflow dags reserialize
airflow api-server &
await "$AIRFLOW__API__BASE_URL/api/v2/version"
airflow scheduler --skip-serve-logs &
airflow dag-processor &
python - <<'PY'
import os, time, httpx

client = httpx.Client(base_url=os.environ["AIRFLOW__API__BASE_URL"], timeout=600, trust_env=False, limits=httpx.Limits(max_keepalive_connections=0))
client.headers["Authorization"] = "Bearer " + client.get("/auth/token").json()["access_token"]

def ask(method, path, **body):
    answer = client.request(method, path if path.startswith("/") else "/api/v2/" + path, json=body or None)
    assert answer.is_success, (path, answer.text)
    return answer.json() if answer.text else None

def finished(dag):
    for _ in range(400):
        runs = ask("GET", f"dags/{dag}/dagRuns")["dag_runs"]
        if runs and runs[0]["state"] in ("success", "failed"):
            return runs[0]
        time.sleep(2)
    raise TimeoutError(runs)

ask("POST", "variables", key="count", value="2")
ask("POST", "variables", key="ready", value="no")
ask("POST", "pools", name="small", slots=1)
ask("POST", "connections", connection_id="shop", conn_type="http", host="localhost", password="secret-word")
assert [dag["dag_id"] for dag in ask("GET", "dags?tags=shop")["dags"]] == ["collect"]
for dag in ["collect", "report"]:
    ask("PATCH", "dags/" + dag, is_paused=False)
ask("POST", "dags/collect/dagRuns", dag_run_id="first", logical_date="2024-03-01T00:00:00Z", conf={"by": "ada"}, note="By hand")
assert finished("collect")["state"] == "success"
assert ask("GET", "dags/collect/dagRuns/first/taskInstances")["total_entries"] == 4
assert ask("GET", "dags/collect/dagRuns/first/taskInstances/total/xcomEntries/return_value")["value"] == {"sum": 6}
assert ask("GET", "dags/collect/dagRuns/first/taskInstances/total/logs/1")["content"]
run = finished("report")
assert (run["state"], run["run_type"]) == ("failed", "asset_triggered")
ask("PATCH", "variables/ready", key="ready", value="yes")
ask("POST", "dags/report/clearTaskInstances", dry_run=False, only_failed=True, dag_run_id=run["dag_run_id"])
assert finished("report")["state"] == "success"
assert ask("GET", f"dags/report/dagRuns/{run['dag_run_id']}/taskInstances/send/tries")["total_entries"] == 2
assert ask("GET", "assets")["total_entries"] == ask("GET", "assets/events")["total_entries"] == 1
assert ask("GET", "importErrors")["total_entries"] == 0
assert ask("GET", "monitor/health")["metadatabase"]["status"] == "healthy"
assert len(ask("GET", "/ui/dags?dag_runs_limit=5")["dags"]) == 2
assert ask("GET", "/ui/dashboard/dag_stats")["active_dag_count"] == 2
assert ask("GET", "/ui/dashboard/historical_metrics_data?start_date=2020-01-01T00:00:00Z")["dag_run_states"]["success"] == 2
for path in ["/ui/grid/structure/collect", "/ui/grid/runs/collect", "/ui/calendar/collect", "/ui/next_run_assets/report", "/ui/dependencies",
             "dags/collect/details", "dagStats?dag_ids=collect", "dagTags", "dagWarnings", "eventLogs", "pools", "connections", "jobs"]:
    ask("GET", path)
ask("DELETE", "dags/report")
PY
kill $(jobs -p) && wait
airflow dags list-runs collect -o plain | grep -c 'first .*success'
airflow db clean --yes --clean-before-timestamp 2100-01-01 --tables log,xcom,job
[ "$(sql -c 'SELECT count(*) FROM xcom')" = 0 ]
airflow db drop-archived --yes
