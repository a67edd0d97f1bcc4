"""Plays the examples of PostgreSQL's manual on PostgreSQL and on NodeDB, and counts how many agree."""

import argparse
import collections
import os
import re
import sys

from testbed.server import Postgres, Server

from . import examples, play

FAULTS = ("differs", "left out without 0A000", "fixture fails")


def arguments():
    parser = argparse.ArgumentParser(prog="python -m manual", description=__doc__)
    parser.add_argument("--ndb", required=True, help="the binary")
    parser.add_argument(
        "--manual", default="/usr/share/doc/postgresql-doc-15/html", help="the folder of the HTML pages"
    )
    parser.add_argument("--pages", default="", help="only the pages whose name or chapter matches this expression")
    parser.add_argument("--every", type=int, default=1, help="only every n-th page")
    parser.add_argument("--percent", type=float, default=98, help="the share of the examples that must agree")
    parser.add_argument("--show-unplayed", action="store_true", help="also print the examples that fail on PostgreSQL")
    return parser.parse_args()


def show(page, verdict, step, got):
    print(f"{page.name}: {verdict}: {' '.join(step.statement.split())[:400]}")
    if step.is_example and (got is None or not got.code):
        print(f"    PostgreSQL: {step.answer}")
    if got:
        print(f"    NodeDB: {got}")


def main():
    options = arguments()
    if not os.path.isdir(options.manual):
        raise SystemExit(f"{options.manual} is missing: install postgresql-doc-15")
    is_chosen = lambda page: re.search(options.pages, page.name) or re.fullmatch(options.pages, page.chapter)
    pages = [page for page in examples.pages(options.manual) if is_chosen(page)][:: options.every]
    counts = collections.Counter()
    # The examples change roles and databases, so both servers are new ones.
    postgres = Postgres(settings=["fsync=off"], initdb_options=["--no-sync", "--locale=C.UTF-8", "--encoding=UTF8"])
    with postgres, Server(options.ndb, cores=2) as server:
        session = play.Session(server.url())
        session.send("CREATE ROLE postgres SUPERUSER LOGIN")
        session.send("CREATE DATABASE postgres OWNER postgres")
        session.close()
        own = server.url("postgres", "postgres")
        for page in pages:
            for verdict, step, got in play.replay(play.record(page, postgres.url()), own):
                counts[verdict] += 1
                if verdict in FAULTS or (got is None and options.show_unplayed):
                    show(page, verdict, step, got)
    judged = counts["agrees"] + counts["differs"]
    left_out = counts["left out"] + counts["left out without 0A000"]
    percent = 100 * counts["agrees"] / max(judged, 1)
    print(f"{judged + left_out + counts['fails on PostgreSQL']} examples of {len(pages)} pages ran")
    print(f"{judged + left_out} succeed on PostgreSQL")
    print(f"{left_out} of them use what is left out; {counts['left out without 0A000']} of these do not give 0A000")
    print(f"{counts['agrees']} of the other {judged} agree ({percent:.1f} %)")
    failed = counts["left out without 0A000"] + counts["fixture fails"] + (percent < options.percent)
    print(f"manual: {counts['agrees']} passed {failed} failed")
    sys.exit(failed > 0)


main()
