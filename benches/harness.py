"""The servers of `oracles/testbed/server.py`, for the benchmarks."""

import os
import sys

# At the end of the path, because some benchmarks have the name of an oracle.
sys.path.append(os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "oracles"))
from testbed.server import LocalCluster, Postgres, Redis, Server, cpu_seconds, pg_tool

__all__ = ["LocalCluster", "Postgres", "Redis", "Server", "cpu_seconds", "pg_tool"]
