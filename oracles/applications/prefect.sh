#!/bin/bash
# Prefect, a workflow server: its migrations, and a flow whose runs it records.
. "$(dirname "$0")/common.bash"
from_pypi prefect==3.1.11 'pydantic<2.11' 'fastapi<0.116' 'click<8.2' 'sqlalchemy<2.1' importlib-metadata
export PREFECT_HOME=$WORK PREFECT_API_DATABASE_CONNECTION_URL="postgresql+asyncpg://$AT" PREFECT_SERVER_ANALYTICS_ENABLED=false
export PREFECT_SERVER_ALLOW_EPHEMERAL_MODE=true PREFECT_SERVER_EPHEMERAL_STARTUP_TIMEOUT_SECONDS=300 PREFECT_API_DATABASE_TIMEOUT=120
prefect server database upgrade -y
has_tables 30
cat >use.py <<'PY'
from prefect import flow, get_client, task
from prefect.variables import Variable

@task
def twice(number):
    return 2 * number

@flow
def total():
    return sum(twice(number) for number in range(3))

assert total() == 6
Variable.set("limit", {"rows": 5})
assert Variable.get("limit") == {"rows": 5}
with get_client(sync_client=True) as client:
    assert [run.state.is_completed() for run in client.read_flow_runs()] == [True]
PY
python use.py
