"""Runs the parts, each on a server of its own."""

import argparse
import sys
import time

from testbed.server import Server

from . import __doc__ as about
from . import attack, comparison, conformance, lasting, python_client
from .site import SETTINGS, RestSite

PARTS = {
    "requests": comparison.run,
    "conformance": conformance.run,
    "python": python_client.run,
    "attack": attack.run,
    "lasting": lasting.run,
    "large": lasting.large,
}

parser = argparse.ArgumentParser(description=about, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("--ndb", required=True)
parser.add_argument("--only", nargs="+", choices=PARTS, default=list(PARTS))
parser.add_argument("--seed", type=int, default=1)
parser.add_argument("--cores", type=int, default=2)
parser.add_argument("--requests", type=int, default=2000, help="more follow until each method and option was used")
options = parser.parse_args()
results = []
for name in options.only:
    with Server(options.ndb, cores=options.cores, options=SETTINGS) as server:
        started, site = time.monotonic(), RestSite(server, name)
        PARTS[name](site, options)
        site.check("panicked" not in server.output(0), "the server has panicked")
        results += site.results
        print(f"{name} took {time.monotonic() - started:.1f} s for {len(site.results)} checks")
print(f"rest: {results.count(True)} passed {results.count(False)} failed")
sys.exit(not all(results))
