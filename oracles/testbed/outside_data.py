"""Finds the test data that is kept outside of the repository. The README lists it under "Test data"."""

import os
import sys
from pathlib import Path

DEMO = Path(__file__).resolve().parents[2] / "nodedb-cli/data"


def find(data, name, reason):
    """The folder `name` below `data`. If it is missing, records a skip for the summary of `.ci/run` and returns None."""
    if data and (Path(data) / name).is_dir():
        return Path(data) / name
    reason += "; see oracles/README.md#test-data"
    print(f"skipped: {name}: {reason}", file=sys.stderr)
    if path := os.environ.get("NODEDB_TEST_SKIPS"):
        with open(path, "a") as skips:
            skips.write(f"{name}\t{reason}\n")
    return None


def atlas_file(data, table):
    """The Parquet file of the atlas's `packages`, `depends` or `queries`. Without the atlas, that of the demo's extract."""
    if folder := find(data, "data/atlas", "the demo's extract of 2,000 packages is used instead"):
        return folder / f"{table}.parquet"
    return DEMO / ("atlas-2000.parquet" if table == "packages" else f"{table}.parquet")
