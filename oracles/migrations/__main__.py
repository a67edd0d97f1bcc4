"""The command line. Run it in the parent directory: python -m migrations --ndb BINARY --ref ADDRESS [PART…]"""

import argparse
import os
import signal
import sys
import tempfile
import time

import migrations
from combinations.connection import Difference
from combinations.node import ConnectedServer

from . import (
    backfills,
    changes,
    conversions,
    from_sqlite,
    losses,
    online,
    pairs,
    plans,
    runners,
    special_tables,
    templates,
)

PARTS = {
    "ledger": runners.check_ledger,
    "session": runners.check_session,
    "kills": runners.check_kills,
    "templates": templates.check,
    "sqlite": from_sqlite.check,
    "plans": plans.check,
    "losses": losses.check,
    "owner": plans.check_owner,
    "changes": changes.check,
    "indirect": changes.check_indirect,
    "special": special_tables.check,
    "objects": plans.check_objects,
    "writers": plans.check_writers,
    "pairs": pairs.check,
    "keys": backfills.check_keys,
    "ranges": backfills.check_ranges,
    "backfill": backfills.check_kills,
    "phases": online.check_phases,
    "obstacles": online.check_obstacles,
    "meanwhile": online.check_meanwhile,
    "saved": online.check_saved,
    "order": online.check_order,
    "stale": online.check_stale,
    "replica": online.check_replica,
    "rights": online.check_rights,
    "conversions": conversions.check,
}


def main():
    parser = argparse.ArgumentParser(
        prog="python -m migrations",
        description=migrations.__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("parts", nargs="*", default=list(PARTS), metavar="PART", help="default: all")
    parser.add_argument("--ndb", required=True, type=os.path.abspath, help="the binary")
    parser.add_argument("--ref", help="for pairs: a superuser's connection string for PostgreSQL 15, locale C.UTF-8")
    parser.add_argument("--seed", type=int, default=int(time.time()), help="default: a new one")
    parser.add_argument("--first", type=int, default=0, help="the number of the first round")
    parser.add_argument("--pairs", type=int, default=500)
    parser.add_argument("--seconds", type=float, default=float("inf"), help="start no pair after this time")
    parser.add_argument("--kills", type=int, default=100)
    parser.add_argument("--rows", type=int, default=200_000, help="in the table of the writers")
    parser.add_argument("--conversions", type=int, help="the number of converted columns; default: one for each cast")
    parser.add_argument("--busy", action="store_true", help="let writers wait longer if the machine is overloaded")
    arguments, failed = parser.parse_args(), 0
    # The server and the reference database go with this process.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with (
        tempfile.TemporaryDirectory(prefix="migrations-") as folder,
        ConnectedServer(arguments.ndb, f"{folder}/node", 2) as node,
    ):
        node.plant_secrets()
        for part in arguments.parts:
            began = time.monotonic()
            try:
                PARTS[part](node, arguments)
            except Difference as difference:
                failed += 1
                print(f"{part} fails with seed {arguments.seed}: {difference}")
            print(f"{part}: {time.monotonic() - began:.0f} s", flush=True)
    print(f"migrations: {len(arguments.parts) - failed} passed {failed} failed")
    return failed > 0


sys.exit(main())
