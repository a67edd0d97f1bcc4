"""Runs the checks of deployments. It needs root.

Each check runs in its own namespaces for the network, mounts and processes. So it can use the default ports and addresses
that count as other machines, reaches nothing outside, and leaves no process behind.
"""

import argparse
import concurrent.futures
import os
import subprocess
import sys
import tempfile
import time

from . import commands, kubernetes, proxies, replicas, upgrades
from .site import Site

CHECKS = {
    "upgrade": upgrades.check,
    "release": upgrades.check_release,
    "kubernetes": kubernetes.check,
    "kubernetes_groups": kubernetes.check_groups,
    "replicas": replicas.check,
    "nginx": proxies.check_nginx,
    "relay": proxies.check_relay,
    "urls": commands.check_urls,
    "volumes": commands.check_volumes,
}
CHECK_TIMEOUT_S = 600


def run_isolated(name):
    """Runs one check in a process of its own, and returns whether it has passed."""
    began = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="ndb-") as folder:
        command = [
            "timeout",
            "--signal=KILL",
            str(CHECK_TIMEOUT_S),
            "unshare",
            "--net",
            "--pid",
            "--mount-proc",
            "--kill-child",
        ]
        command += [sys.executable, "-m", __package__, *sys.argv[1:], "--inside", name, folder]
        done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    outcome = "has failed" if done.returncode else "has passed"
    print(f"{name} {outcome} in {time.monotonic() - began:.0f} s\n{done.stdout}", end="", flush=True)
    return done.returncode == 0


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ndb", required=True, type=os.path.abspath)
    parser.add_argument("--old", type=os.path.abspath, help="the binary of a release, for the check `release`")
    parser.add_argument("--long", action="store_true", help="more commits and restarts, and the console in Chromium")
    parser.add_argument("--only", choices=CHECKS, nargs="+")
    parser.add_argument("--jobs", type=int, default=3)
    parser.add_argument("--inside", nargs=2, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.inside:
        name, folder = arguments.inside
        with Site(arguments, folder) as site:
            return CHECKS[name](site)
    chosen = arguments.only or [name for name in CHECKS if name != "release" or arguments.old]
    if "release" in chosen and not arguments.old:
        parser.error("the check `release` needs --old")
    with concurrent.futures.ThreadPoolExecutor(arguments.jobs) as pool:
        passed = list(pool.map(run_isolated, chosen))
    print(f"deployment: {passed.count(True)} passed {passed.count(False)} failed")
    sys.exit(0 if all(passed) else 1)


main()
