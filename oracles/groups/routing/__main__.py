"""Tries real clients through nodes of other Raft groups. It needs root.

It runs in its own namespaces, where the addresses of 10.0.0.0/24 count as other machines. All nodes listen on the loopback
address. So a client that took on the address of a tunnel would be trusted.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
import traceback

from deployment.site import Site
from testbed.trials import Findings

from . import connections, faults, trust, web
from .world import World

# In this order: `passwords` sets the superuser's password, and the last two kill groups.
TRIALS = [
    trust.remote_clients,
    trust.passwords,
    trust.certificates,
    trust.proxies,
    connections.cancels,
    connections.large_transfers,
    connections.replication,
    web.two_databases,
    web.transactions,
    web.cancels,
    web.live_queries,
    web.rest,
    web.uploads_and_links,
    web.login_sessions,
    web.iceberg,
    faults.moved_name,
    faults.paused_nodes,
    faults.every_route_without_group_0,
    faults.every_route_without_its_group,
]
TIMEOUT_S = 1500


def run(arguments):
    findings = Findings("groups.routing")
    with Site(arguments, arguments.inside) as site:
        world = World(site)
        for trial in TRIALS:
            name, began = f"{trial.__module__.rsplit('.', 1)[1]}.{trial.__name__}", time.monotonic()
            if arguments.only and name not in [*arguments.only, "trust.passwords"]:
                continue
            findings.cases += 1
            try:
                trial(world)
            except Exception:
                findings.add(name, traceback.format_exc()[-2500:])
            print(f"{name}: {time.monotonic() - began:.0f} s", flush=True)
    return findings.finish()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ndb", required=True, type=os.path.abspath)
    parser.add_argument("--long", action="store_true", help="300,000 rows instead of 20,000, and idle connections")
    parser.add_argument("--only", nargs="+", help="names of trials, such as web.rest")
    parser.add_argument("--inside", help=argparse.SUPPRESS)
    parser.set_defaults(old=None)
    arguments = parser.parse_args()
    if arguments.inside:
        return run(arguments)
    isolated = ["timeout", "--signal=KILL", str(TIMEOUT_S), "unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
    with tempfile.TemporaryDirectory(prefix="ndb-") as folder:
        command = [*isolated, sys.executable, "-m", __package__, *sys.argv[1:], "--inside", folder]
        return subprocess.run(command).returncode


sys.exit(main())
