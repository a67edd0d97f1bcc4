"""Trials in which the archive, the data directory or the clock is no longer as the last backup has left it."""

import time

from .archive import leader_of
from .trial import connect


def execute(server, *statements):
    with connect(server) as connection:
        for statement in statements:
            connection.execute(statement)


def new_cluster(trial):
    """The archive of a new cluster covers no time before the cluster."""
    trial.url, began = f"{trial.folder}/archive", time.time()
    trial.ndb("cluster", "init", "--data-dir", f"{trial.folder}/first")
    execute(leader_of([trial.archiving(3600, "--cluster-port", "0", name="first")]), f"BACKUP TO '{trial.url}'")
    [(since, _)] = trial.periods()
    assert since >> 16 >= began * 1000, since
