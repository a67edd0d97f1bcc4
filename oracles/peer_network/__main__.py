"""Peers that are named by their key, in network namespaces with NATs, relays, mDNS and a DHT.

It needs root, iproute2, nftables, and a build with the feature `iroh`. No packet leaves the namespaces.
"""

import argparse
import os
import sys
import tempfile
import time
import traceback

from .network import use_hosts
from .trials import TRIALS
from .world import HOSTS, World, make_certificate


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ndb", required=True, type=os.path.abspath)
    parser.add_argument("--relay", required=True, type=os.path.abspath, help="the program iroh-relay")
    parser.add_argument("--library", required=True, type=os.path.abspath, help="libnodedb.so")
    parser.add_argument("--rows", type=int, default=1000, help="rows of the large pull")
    parser.add_argument("--memory", default="1GB", help="of each node")
    parser.add_argument("--only", nargs="+", choices=[trial.__name__ for trial in TRIALS])
    args, failed = parser.parse_args(), 0
    with tempfile.TemporaryDirectory(prefix="ndb-") as folder:
        use_hosts(folder, HOSTS)
        make_certificate(folder)
        for trial in TRIALS:
            if args.only and trial.__name__ not in args.only:
                continue
            started = time.monotonic()
            with World(args, folder) as world:
                try:
                    figures = trial(world)
                    print(f"ok {trial.__name__} ({time.monotonic() - started:.0f} s) {figures or ''}")
                except (Exception, SystemExit):
                    failed += 1
                    print(f"FAILED {trial.__name__}: {trial.__doc__}\n{traceback.format_exc()}")
                    print(*(node.tail() for node in world.nodes), sep="\n----\n")
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
