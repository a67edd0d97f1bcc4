"""Runs the parts, each in a database of its own."""

import argparse
import sys
import time

from testbed.server import Server

from . import __doc__ as about
from . import (
    attacks,
    budgets,
    costs,
    damage,
    definitions,
    delivery,
    exclusions,
    exhaustion,
    failures,
    floods,
    growth,
    hidden,
    jobs,
    lasting,
    limits,
    lists,
    lookups,
    pushes,
    requests,
    sizes,
    stalls,
    state,
    subjects,
    tokens,
    twins,
    views,
)
from .site import ORIGIN, Site

PARTS = {
    # First, because it needs a server on which nothing else runs.
    "attacks": attacks.run,
    "costs": costs.run,
    "limits": limits.run,
    "growth": growth.run,
    "requests": requests.run,
    "delivery": delivery.run,
    "definitions": definitions.run,
    "hidden": hidden.run,
    "failures": failures.run,
    "exclusions": exclusions.run,
    "damage": damage.run,
    "twins": twins.run,
    "exhaustion": exhaustion.run,
    "sizes": sizes.run,
    "tokens": tokens.run,
    "jobs": jobs.run,
    "pushes": pushes.run,
    "lookups": lookups.run,
    "lists": lists.run,
    "subjects": subjects.run,
    "budgets": budgets.run,
    "state": state.run,
    "crowds": state.crowds,
    "stalls": stalls.run,
    "views": views.run,
    "floods": floods.run,
    "lasting": lasting.run,
}

parser = argparse.ArgumentParser(description=about, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("--ndb", required=True)
parser.add_argument("--only", nargs="+", choices=PARTS, default=list(PARTS))
parser.add_argument("--seed", type=int, default=1)
parser.add_argument("--cores", type=int, default=2)
parser.add_argument("--requests", type=int, default=5000)
parser.add_argument("--detours", type=int, help="the ways in which each forbidden statement is tried; by default all")
parser.add_argument("--policies", type=int, help="the failing policies that are tried; by default all")
parser.add_argument("--growths", type=int, default=500, help="the cases of the part growth that are tried")
parser.add_argument("--flood-seconds", type=float, default=0, help="for each flood; 0 leaves them out")
parser.add_argument("--floods", nargs="+", choices=floods.FLOODS, default=list(floods.FLOODS))
options = parser.parse_args()
results = []
settings = ["--outbound-allow", "127.0.0.1", "--http-allow-origin", ORIGIN, "--rest-schemas", "public"]
with Server(options.ndb, cores=options.cores, options=settings) as server:
    for name in options.only:
        started, site = time.monotonic(), Site(server, name)
        PARTS[name](site, options)
        site.check("panicked" not in server.output(0), "the server has panicked")
        results += site.results
        print(f"{name} took {time.monotonic() - started:.1f} s for {len(site.results)} checks")
print(f"end_users: {results.count(True)} passed {results.count(False)} failed")
sys.exit(not all(results))
