#!/usr/bin/env python3
"""Plays PostgreSQL's regression files on both servers, and compares rows, SQLSTATEs and notices.

It prints each statement that NodeDB accepts with another outcome than PostgreSQL. `docs/reference/differences.md`
must have a reason for each of them. Use an empty database on both sides.

    python3 benches/regression_score/differences.py --ref DSN --dut DSN plpgsql.sql triggers.sql
"""

import argparse
import collections
import os
import re
import sys

sys.path.append(os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "..", "oracles"))
from testbed.playback import play

TOKEN = re.compile(
    r"""(?P<skipped>--[^\n]*|/\*.*?\*/|\\[^\n]*)|\$(?P<tag>\w*)\$.*?\$(?P=tag)\$"""
    r"""|'(?:[^'\\]|\\.)*'|"[^"]*"|\w+|.""",
    re.S,
)
COPY_DATA = re.compile(r"^copy [^;]*from stdin[^;]*;.*?^\\\.$", re.I | re.M | re.S)
# These need files, or would change the server beyond one database.
LEFT_OUT = re.compile(r"copy|vacuum|(create|drop) database|create (role|user)", re.I)


def statements(text):
    """The statements of a file, without comments and commands of psql."""
    parts = []
    for token in TOKEN.finditer(COPY_DATA.sub("", text)):
        if token[0] != ";":
            parts.append(" " if token["skipped"] else token[0])
            continue
        statement, parts = "".join(parts).strip(), []
        if statement and not LEFT_OUT.match(statement):
            yield statement


def kind(own, expected):
    if own == expected:
        return "same failure" if own[0] else "same"
    if own[0]:
        return "other failure" if expected[0] else "fails"
    if expected[0]:
        return "accepted"
    return "other notices" if own[1] == expected[1] else "other rows"


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--ref", required=True, help="the connection string of PostgreSQL")
    parser.add_argument("--dut", required=True, help="that of NodeDB")
    parser.add_argument("files", nargs="+")
    arguments = parser.parse_args()
    for path in arguments.files:
        with open(path, errors="replace") as file:
            texts = list(statements(file.read()))
        counts = collections.Counter()
        for text, own, expected in zip(texts, play(arguments.dut, texts), play(arguments.ref, texts)):
            counts[found := kind(own, expected)] += 1
            if found != "same" and not own[0]:
                print(
                    f"{found}: {' '.join(text.split()):.200}\n  NodeDB:     {own!s:.300}\n  PostgreSQL: {expected!s:.300}"
                )
        print(f"{path}: {dict(counts.most_common())}", flush=True)


if __name__ == "__main__":
    main()
