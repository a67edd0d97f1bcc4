#!/usr/bin/env python3
"""compare.py PG.jsonl OURS.jsonl [N]: passes among the tests that PostgreSQL passed, and the N commonest causes."""

import collections
import json
import re
import sys


def load(f):
    o = {}
    for line in open(f):
        d = json.loads(line)
        k = re.sub(r"_postgresql\+\w+", "", d["id"])
        if k not in o or o[k]["outcome"] == "passed":
            o[k] = d
    return o


A, B = load(sys.argv[1]), load(sys.argv[2])
M = [k for k in A if A[k]["outcome"] == "passed"]
print("PostgreSQL", len(M), dict(collections.Counter(B[k]["outcome"] if k in B else "not reached" for k in M)))
why = collections.defaultdict(list)
for k in M:
    d = B.get(k)
    if not d or d["outcome"] == "passed":
        continue
    m = d.get("msg", "")
    if g := re.search(r"'C': '(\w+)', 'M': (['\"])(.*?)\2[,}]", m):
        m = g[1] + " " + g[3]
    m = re.sub(r"^\(\S+\) ", "", m.split("\n")[0])
    if d.get("exc") in ("AssertionError", "Failed"):
        m = "assertion in " + re.sub(r"\[.*", "", k.split("/")[-1]).replace("_async", "")
    why[
        ("SKIP " if d["outcome"] == "skipped" else "")
        + (d.get("state") or "")
        + " "
        + re.sub(r"(?<![a-zA-Z\d])\d+(?![A-Z\d])", "N", m)[:110]
    ].append(d)
for w, L in sorted(why.items(), key=lambda x: -len(x[1]))[: int(sys.argv[3]) if sys.argv[3:] else 40]:
    d = L[0]
    print(
        len(L),
        w,
        "|",
        d["msg"][:130].replace("\n", " ") + " @" + d.get("at", "")[:110]
        if "assertion" in w
        else d["id"].split("::")[-1][:50],
    )
