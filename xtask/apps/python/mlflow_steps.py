"""The steps for which MLflow has no command."""

import os

import alembic.command
import mlflow
import sqlalchemy
from mlflow.store.db.utils import _get_alembic_config
from mlflow.store.tracking.dbmodels.initial_models import Base


def create_schema(revision: str) -> None:
    url = os.environ["SQLALCHEMY_URL"]
    Base.metadata.create_all(sqlalchemy.create_engine(url))
    alembic.command.upgrade(_get_alembic_config(url), revision)


def track() -> None:
    client = mlflow.MlflowClient()
    run = client.create_run(client.create_experiment("upgraded")).info.run_id
    client.log_param(run, "rate", 0.01)
    for step in range(10):
        client.log_metric(run, "loss", 1 / (step + 1), step=step)
    client.set_terminated(run)

    client.rename_registered_model("model1", "renamed")
    client.set_registered_model_alias("model2", "champion", "1")
    client.delete_registered_model("model3")
