#!/bin/bash
# Dagster, a data orchestrator: its schema and migrations, two runs of a job, and their events.
. "$(dirname "$0")/common.bash"
from_pypi dagster==1.9.6 dagster-postgres==0.25.6 six 'sqlalchemy<2.1' 'pydantic<2.11' 'setuptools<80'
export DAGSTER_HOME=$WORK
printf 'storage:\n  postgres:\n    postgres_url: %s\ntelemetry:\n  enabled: false\n' "$URL" >dagster.yaml
dagster instance migrate
has_tables 15
python - <<'PY'
from dagster import AssetKey, DagsterInstance, asset, materialize

@asset
def numbers():
    return [1, 2, 3]

@asset
def total(numbers):
    return sum(numbers)

with DagsterInstance.get() as instance:
    runs = [materialize([numbers, total], instance=instance, tags={"round": str(n)}).run_id for n in range(2)]
    assert [run.is_success for run in instance.get_runs()] == [True, True]
    assert sorted(key.to_user_string() for key in instance.get_asset_keys()) == ["numbers", "total"]
    assert instance.get_latest_materialization_event(AssetKey("total")).run_id == runs[1]
    assert instance.get_run_tags(["round"]) == [("round", {"0", "1"})]
    instance.delete_run(runs[0])
    assert len(instance.get_runs()) == 1
PY
