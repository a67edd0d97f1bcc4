#!/bin/bash
# MLflow's tracking store and model registry: its migrations, runs with metrics, a search and a model.
. "$(dirname "$0")/common.bash"
from_pypi mlflow-skinny==2.19.0 sqlalchemy==2.0.36 alembic==1.14.0 psycopg2-binary==2.9.10 pandas==2.2.3 'setuptools<80'
python - <<'PY'
import os, mlflow
mlflow.set_tracking_uri(os.environ["URL"])
mlflow.set_experiment("rates")
for rate in (1, 2, 3):
    with mlflow.start_run():
        mlflow.log_param("rate", rate)
        for step in range(3):
            mlflow.log_metric("loss", 1 / (rate + step), step)
client = mlflow.MlflowClient()
experiment = client.get_experiment_by_name("rates").experiment_id
runs = client.search_runs([experiment], "metrics.loss < 0.3", order_by=["metrics.loss"])
assert [run.data.params["rate"] for run in runs] == ["3", "2"]
client.create_registered_model("best")
client.create_model_version("best", "s3://models/1", runs[0].info.run_id)
client.rename_registered_model("best", "chosen")
assert [version.name for version in client.search_model_versions("name ILIKE 'CH%'")] == ["chosen"]
client.delete_experiment(experiment)
PY
has_tables 15
