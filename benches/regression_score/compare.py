#!/usr/bin/env python3
"""Compares two records of record.py: compare.py PGDIR NDBDIR OUT.json. A statement counts where PostgreSQL succeeds.
A difference on an object that an earlier difference has touched is a follow-up and is charged to that first cause (a heuristic by names)."""

import collections
import glob
import json
import os
import pickle
import re
import sys

C = collections.Counter


def near(x, y):
    if x == y:
        return True
    if x is None or y is None:
        return False
    try:
        return abs(float(x) - float(y)) <= 1e-9 * max(1, abs(float(x)))
    except ValueError:
        return False


def same(x, y, sort):
    if sort:
        k = lambda r: [(v is None, v or b"") for v in r]
        x, y = sorted(x, key=k), sorted(y, key=k)
    return len(x) == len(y) and all(len(p) == len(q) and all(map(near, p, q)) for p, q in zip(x, y))


N = r'(?:"[^"]+"|\w+)'
Q = rf"(?:{N}\.)?({N})"
TARGET = re.compile(
    r"(?is)\b(?:(?:create|alter|drop)\s+(?:or\s+replace\s+)?(?:(?:temp|temporary|unlogged|global|local|unique|recursive|materialized|constraint|foreign)\s+)*"
    r"(?:table|view|index|sequence|type|domain|function|procedure|aggregate|schema|collation|trigger|rule|operator\s+class|text\s+search\s+\w+)\s+(?:concurrently\s+)?(?:if\s+(?:not\s+)?exists\s+)?(?:only\s+)?"
    r"|(?:insert|merge)\s+into\s+|(?<!for )(?<!do )(?<!on )(?<!then )update\s+(?:only\s+)?|delete\s+from\s+(?:only\s+)?|truncate\s+(?:table\s+)?(?:only\s+)?|^copy\s+|^prepare\s+|^declare\s+|rename\s+to\s+|partition\s+of\s+|attach\s+partition\s+|inherits?\s*\(?|into\s+(?:temp\s+)?(?:table\s+)?)"
    + Q
)
KEY = set("on set from select values as table all only is not null if default".split())


def targets(s):
    t = {m.strip('"').lower() for m in TARGET.findall(s)}
    if m := re.match(
        rf"(?is)create\s+(?:unique\s+|or\s+replace\s+|constraint\s+)*(?:index|trigger).*?\bon\s+(?:only\s+)?{Q}|create\s+(?:or\s+replace\s+)?rule.*?\bto\s+{Q}",
        s,
    ):
        if not re.match(r"(?i)create\s+index", s):
            t.add((m[1] or m[2]).strip('"').lower())
    if m := re.match(r"(?is)(?:drop\s+\w+|truncate)\s+(.*)", s):
        t |= {x.lower() for x in re.findall(r",\s*(\w+)", m[1])}
    if m := re.match(r"(?is)(?:fetch|move)\b.*?(\w+)$", s):
        t.add(m[1].lower())
    return t - KEY


def cause(s, D):
    code, msg = D[1], D[2]
    head = " ".join(s.upper().split())
    for pat, name in [
        (r"^CREATE (OR REPLACE )?(FUNCTION|PROCEDURE)", "CREATE FUNCTION/PROCEDURE"),
        (r"^DO\b", "DO"),
        (r"^CREATE (OR REPLACE )?(CONSTRAINT )?TRIGGER", "CREATE TRIGGER"),
        (r"^CREATE (OR REPLACE )?RULE", "CREATE RULE"),
        (r"^CREATE DOMAIN", "CREATE DOMAIN"),
        (r"^CREATE TYPE \S+ AS ENUM", "CREATE TYPE AS ENUM"),
        (r"^CREATE TYPE \S+ AS RANGE", "CREATE TYPE AS RANGE"),
        (r"^CREATE TYPE \S+ AS", "CREATE TYPE AS (composite)"),
        (r"^CREATE (OR REPLACE )?AGGREGATE", "CREATE AGGREGATE"),
        (r"^CREATE MATERIALIZED", "CREATE MATERIALIZED VIEW"),
        (r"^CREATE (\w+ )?TABLE .*(PARTITION BY (RANGE|LIST|HASH)|PARTITION OF)|TACH PARTITION", "partitioned tables"),
        (r"^CREATE (\w+ )?TABLE .*INHERITS|^ALTER TABLE .* INHERIT\b", "INHERITS"),
    ]:
        if re.search(pat, head):
            return name
    if m := re.search(r'function ([\w.]+)\(.* does not exist|function "?([\w.]+)"? does not exist', msg):
        return "function " + (m[1] or m[2])
    if m := re.search(r'type "?([^"]+?)"? (does not exist|is not supported)', msg):
        return "type " + m[1].lower().rstrip("[]")
    if code == "42601" and "syntax" in msg.lower():
        return "syntax: " + " ".join(
            re.findall(r"[A-Z]+", head)[
                : 1 if head.startswith(("SELECT", "WITH", "INSERT", "UPDATE", "DELETE", "EXPLAIN", "MERGE")) else 2
            ]
        )
    if not re.search(r'parameter|"pg_|operator|cast', msg):
        msg = re.sub(r'"[^"]*"', '"…"', msg)
    return code + " " + re.sub(r"(?<![a-z])\d+", "N", msg)[:90]


tot, per, rows, direct, follow = C(), {}, [], C(), C()
for f in sorted(glob.glob(sys.argv[2] + "/*.pkl")):
    n = os.path.basename(f)[:-4]
    A, B = pickle.load(open(f"{sys.argv[1]}/{n}.pkl", "rb")), pickle.load(open(f, "rb"))
    taint, failed_tx, tx_writes, setting, c = {}, None, set(), {}, C()
    for i, (s, R, _, rt) in enumerate(A["rec"]):
        _, D, secs, dt = B["rec"][i] if i < len(B["rec"]) else (s, ("lost", "", ""), 0, 0)
        words = [w.lower() for w in re.findall(r"\w+", s)]
        T = targets(s)
        ref_ok = R[0] in ("ok", "rows")
        root = next((taint[w] for w in words if w in taint), None)
        why = None
        if D[0] in ("hang", "lost"):
            k = why = D[0]
        elif D[0] == "error" and D[1].startswith("XX"):
            k = why = "XX000"
        elif not ref_ok:
            k = (
                ("both refuse, same code" if R[1] == D[1] else "both refuse, other code")
                if D[0] == "error"
                else "accepts (follow-up)"
                if root or R[1] == "25P02"
                else "ACCEPTS"
            )
        elif D[0] == "error":
            if D[1] == "25P02" and failed_tx:
                k, why = "follow-up", failed_tx
            elif root:
                k, why = "follow-up", root
            else:
                why = cause(s, D)
                k = {"0A000": "refused 0A000", "42883": "refused function/operator", "42601": "refused syntax"}.get(
                    D[1], "refused type" if why.startswith("type ") else "refused other"
                )
        elif R[0] == D[0] and (R[0] == "ok" or same(R[1], D[1], "order by" not in s.lower())):
            k = "agree"
        elif words[0] == "explain":
            k = why = "EXPLAIN text"
        elif root:
            k, why = "follow-up", root
        elif R[0] == D[0] and same(R[1], D[1], True):
            k = why = "order differs"
        elif setting and re.search(
            r"(?i)date|time|interval|float|bytea",
            s
            + str(R[2]).replace("1082", "date").replace("1114", "date").replace("1184", "date").replace("1186", "date"),
        ):
            k, why = "follow-up", list(setting.values())[-1]
        else:
            k = why = "WRONG"
        if k == "ACCEPTS":
            why = "accepted what PostgreSQL refuses"
        if k == "accepts (follow-up)":
            why = root
        if ref_ok != (D[0] in ("ok", "rows")):
            for t in T:
                taint.setdefault(t, why)
            if ref_ok and words[0] == "set" and re.search("(?i)style|zone|float_digits|bytea", s):
                setting[words[1]] = why
        elif ref_ok and words[0] in ("set", "reset"):
            setting.pop(words[1] if len(words) > 1 else "", None)
        elif ref_ok and R[0] == "ok":
            if re.match(r"(?i)(drop|create) (temp\w* )?(table|view|sequence)", s):
                for t in T:
                    taint.pop(t, None)
            if words[0] != "drop" and (r := next((taint[w] for w in words if w in taint), None)):
                for t in T:
                    taint.setdefault(t, r)
        if rt == 2 and ref_ok:
            tx_writes |= T
        if dt == 3 and rt != 3 and not failed_tx:
            failed_tx = why
        if dt != 3 and rt == 0:
            if failed_tx and words[0] in ("commit", "end"):
                [taint.setdefault(t, failed_tx) for t in tx_writes]
            tx_writes = set()
        if dt != 3:
            failed_tx = None
        if i < A["setup"]:
            continue
        c[k] += 1
        c["countable"] += ref_ok
        c["queries"] += R[0] == "rows"
        c["queries agree"] += R[0] == "rows" and k == "agree"
        if ref_ok and k != "agree":
            (follow if k == "follow-up" else direct)[why] += 1
        shape = k == "agree" and R[2] != D[2]
        if k not in ("agree", "both refuse, same code") or shape:
            show = lambda X: (
                [
                    X[0],
                    [[v if v is None else v.decode(errors="replace") for v in r] for r in X[1][:60]],
                    X[2] and [[x.decode(errors="replace"), t] for x, t in X[2]],
                    len(X[1]),
                ]
                if X[0] == "rows"
                else X
            )
            rows.append(
                dict(
                    file=n,
                    i=i,
                    kind="shape" if shape else k,
                    why=why,
                    tainted=bool(root),
                    sql=s,
                    pg=show(R),
                    ndb=show(D),
                    s=round(secs, 2),
                )
            )
    per[n] = dict(c)
    tot.update(c)
print(dict(tot.most_common()), f"{100 * tot['agree'] / tot['countable']:.1f} %")
rank = [(w, direct[w], follow[w]) for w, _ in (direct + follow).most_common()]
json.dump(dict(total=tot, files=per, rank=rank, rows=rows), open(sys.argv[3], "w"))
