"""The folders that a run uses, and the environment of its steps."""

import os
from pathlib import Path


class Places:
    """Build output, the record and the logs are outside of the clone, so that a new clone finds them."""

    def __init__(self, root, environment):
        folder = lambda name, default: Path(os.path.abspath(environment.get(name) or default))
        home_cache = Path.home() / ".cache"
        self.root = root
        self.table = root / ".ci/steps.toml"
        self.test_data = folder("NODEDB_TEST_DATA", root.parent / "shared")
        self.target = folder("NODEDB_CI_TARGET", home_cache / "nodedb-ci-target")
        self.record = self.target / "ci/record.json"
        self.logs = self.target / "ci/logs"
        self.variables = {
            "ndb": self.target / "debug/ndb",
            "release": self.target / "release/ndb",
            "venv": folder("NODEDB_CI_VENV", home_cache / "nodedb-ci-venv"),
            "modules": folder("NODEDB_CI_MODULES", home_cache / "nodedb-ci-modules"),
            "cache": folder("XDG_CACHE_HOME", home_cache),
        }

    def export(self, environment):
        # A target folder that is shared with everyday builds has incremental ones. The other mode would compile
        # everything again.
        is_incremental = any(self.target.glob("debug/incremental/nodedb_*"))
        environment.update(
            CI="true",
            NODEDB_TEST_LEVEL="full",
            NODEDB_TEST_DATA=str(self.test_data),
            CARGO_TARGET_DIR=str(self.target),
            CARGO_INCREMENTAL="1" if is_incremental else "0",
            CARGO_TERM_COLOR="never",
            RUST_BACKTRACE="1",
        )
        # The server warns about variables that it does not know.
        for name in ("NODEDB_CI_TARGET", "NODEDB_CI_VENV", "NODEDB_CI_MODULES"):
            environment.pop(name, None)
