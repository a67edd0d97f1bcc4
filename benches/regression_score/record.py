#!/usr/bin/env python3
"""Records what one server answers to PostgreSQL's regress files; compare.py compares two records.

  record.py --pg "host=.. port=.. user=postgres" --root REGRESS --list files.txt --out DIR [--full]
  record.py --ndb BINARY --ref PGDIR            --root REGRESS --list files.txt --out DIR [--full]

REGRESS is PostgreSQL's src/test/regress. Without --full, COPY and commands of psql are left out. With --full the shared tables of test_setup.sql
(tenk1, onek, int4_tbl ...) and COPY data are loaded too, and a refusal inside a transaction is undone by a savepoint.
Each file gets a new database (PostgreSQL) or a new server (NodeDB). Hangs are cut after --hang seconds.
"""

import argparse
import os
import pickle
import re
import select
import shutil
import sys
import tempfile
import threading
import time

import psycopg
from psycopg import pq

sys.path.append(os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "..", "oracles"))
from testbed.server import NotReady, Server

ap = argparse.ArgumentParser()
for o in "pg ndb ref root list out".split():
    ap.add_argument("--" + o)
ap.add_argument("--full", action="store_true")
ap.add_argument("--hang", type=float, default=15)
ap.add_argument("--only")
a = ap.parse_args()
os.makedirs(a.out, exist_ok=True)
OLD = re.compile(
    r"""--[^\n]*|/\*.*?\*/|\$(\w*)\$.*?\$\1\$|[eE]?'(?:[^'\\]|''|\\.)*'|"(?:[^"]|"")*"|;|\\[^\n]*|[^;'"$/\-\\eE]+|.""",
    re.S,
)
NEW = re.compile(
    r"""--[^\n]*|/\*.*?\*/|\$([A-Za-z_]\w*|)\$.*?\$\1\$|[eE]'(?:[^'\\]|''|\\.)*'|'(?:[^']|'')*'|"(?:[^"]|"")*"|;|\\[^\n]*|\w+|\s+|.""",
    re.S,
)
SKIP = r"(?i)(copy|vacuum|create database|drop database|create (role|user)|\\)"


def split(text):
    """(statement, COPY data or None)"""
    if not a.full:
        text = re.sub(r"(?im)^copy [^;]*from stdin[^;]*;.*?^\\\.$", "", text, flags=re.S)
    cur, at, name = [], 0, None
    while at < len(text):
        t = (NEW if a.full else OLD).match(text, at).group(0)
        at += len(t)
        if t.startswith(("--", "/*")):
            cur.append(" ")
        elif t.startswith("\\"):
            if re.match(r"\\(gset|g\b|gexec|gdesc|crosstabview)", t):
                cur = []
            if m := re.match(r"\\set filename :abs_srcdir '(.*)'", t):
                name = a.root + m[1]
        elif t != ";":
            cur.append(t)
        else:
            s, cur = "".join(cur).strip(), []
            if a.full and re.match(r"(?is)copy .*from :'filename'", s) and name and os.path.exists(name):
                yield s.replace(":'filename'", "stdin"), open(name, "rb").read()
            elif a.full and re.match(r"(?is)copy .*from stdin", s):
                m = re.compile(r"[^\n]*\n(.*?)^\\\.$", re.S | re.M).match(text, at)
                if m and not re.search(r"(?im)^(copy|select|create) ", m[1]):
                    at = m.end()
                    yield s, m[1].encode()
            elif s and not re.match(SKIP, s):
                yield s, None


class Hang(Exception):
    pass


def play(c, s, data=None):
    g, end, last = c.pgconn, time.time() + a.hang, None

    def flush():
        while g.flush():
            select.select([], [g.socket], [], 1)

    def wait():
        if time.time() > end:
            raise Hang
        select.select([g.socket], [], [], 1)
        g.consume_input()

    g.send_query(s.encode())
    flush()
    while True:
        while g.is_busy():
            wait()
        r = g.get_result()
        if r is None:
            break
        if r.status == pq.ExecStatus.COPY_IN:
            data and g.put_copy_data(data)
            g.put_copy_end()
            flush()
            continue
        if r.status == pq.ExecStatus.COPY_OUT:
            while (n := g.get_copy_data(1)[0]) >= 0:
                n or wait()
            continue
        last = r
    if g.status != pq.ConnStatus.OK:
        raise psycopg.OperationalError(last and last.error_message)
    r = last
    if r.status == pq.ExecStatus.TUPLES_OK:
        return (
            "rows",
            [[r.get_value(i, j) for j in range(r.nfields)] for i in range(r.ntuples)],
            [(r.fname(j), r.ftype(j)) for j in range(r.nfields)],
        )
    if r.status in (pq.ExecStatus.COMMAND_OK, pq.ExecStatus.EMPTY_QUERY):
        return "ok", None, (r.command_status or b"").decode()
    f = lambda x: (r.error_field(x) or b"").decode(errors="replace")
    return "error", f(pq.DiagnosticField.SQLSTATE), f(pq.DiagnosticField.MESSAGE_PRIMARY)


class GuardedServer(Server):
    """A server that is killed when it takes 5 GB of memory."""

    def __init__(self, log):
        super().__init__(a.ndb, tempfile.mkdtemp(prefix="d-", dir=a.out), options=["--memory", "2GB"], is_started=False)
        self.log = log
        self.start()

    def launch(self, *arguments):
        super().launch(*arguments)
        threading.Thread(target=self.guard, args=(self.process,), daemon=True).start()

    @staticmethod
    def guard(p):
        while p.poll() is None:
            try:
                if int(open(f"/proc/{p.pid}/statm").read().split()[1]) * 4096 > 5e9:
                    print("  KILLED at 5 GB", flush=True)
                    p.kill()
            except OSError:
                return
            time.sleep(0.2)


def connect(dsn, first):
    c = psycopg.connect(dsn, autocommit=True, connect_timeout=20)
    for q in ([] if a.full else ["CREATE SCHEMA dx"] * first + ["SET search_path TO dx, public"]) + [
        "SET statement_timeout TO 3000"
    ]:
        play(c, q)
    return c


read = lambda n: open(f"{a.root}/sql/{n}.sql", errors="replace").read()
setup = (
    [
        x
        for x in split(read("test_setup"))
        if not re.search(r"(?i)tablespace|regresslib|synchronous_commit|^grant", x[0])
    ]
    if a.full
    else []
)
setup = [(re.sub(r"(?<=\t)name\b(?=,|\n)", "text", s), d) for s, d in setup]  # NodeDB has no columns of type name
for n in a.only.split(",") if a.only else open(a.list).read().split():
    t0, body = time.time(), list(split(read(n)))
    words = set(re.findall(r"\w+", read(n).lower()))
    if "tenk2" in words or "onek2" in words:
        words |= {"tenk1", "onek"}
    big = {"onek", "onek2", "tenk1", "tenk2", "road", "ihighway", "shighway"} - words
    pre = [x for x in setup if not big & set(re.findall(r"\w+", x[0].lower()))]
    ref = pickle.load(open(f"{a.ref}/{n}.pkl", "rb"))["rec"] if a.ref else None
    if a.pg:
        db = "r_" + os.path.basename(a.out)
        with psycopg.connect(a.pg, dbname="postgres", autocommit=True) as c:
            c.execute(f"drop database if exists {db} with (force)")
            c.execute(f"create database {db}")
        dsn = a.pg + " dbname=" + db
    else:
        srv = GuardedServer(f"{a.out}/{n}.log")
        dsn = srv.url()
    c, rec = connect(dsn, 1), []
    for i, (s, data) in enumerate(pre + body):
        t, guarded = time.time(), False
        try:
            guarded = (
                a.full
                and ref
                and ref[i][1][0] != "error"
                and c.pgconn.transaction_status == pq.TransactionStatus.INTRANS
                and not re.match(
                    r"(?i)(savepoint|release|rollback|commit|end|abort|begin|start|set |prepare transaction)", s
                )
            )
            if guarded:
                play(c, "SAVEPOINT record_guard")
            R = play(c, s, data)
            if guarded:
                play(c, ("ROLLBACK TO record_guard; " if R[0] == "error" else "") + "RELEASE record_guard")
        except (Hang, psycopg.Error) as e:
            R = ("hang" if isinstance(e, Hang) else "lost", str(e), None if a.pg else srv.process.poll())
            print(" ", n, R, s[:200], flush=True)
            c.close()
            try:
                if not a.pg:
                    srv.restart()
                    dsn = srv.url()
                c = connect(dsn, 0)
            except (NotReady, Exception) as e:
                print("  NO RESTART", n, e, flush=True)
                rec.append((s, R, 0, 0))
                break
        rec.append((s, R, time.time() - t, int(c.pgconn.transaction_status)))
    c.close()
    if not a.pg:
        srv.kill()
        shutil.rmtree(srv.data_dir)
    pickle.dump(dict(rec=rec, setup=len(pre)), open(f"{a.out}/{n}.pkl", "wb"))
    print(n, len(body), sum(r[1][0] in ("ok", "rows") for r in rec[len(pre) :]), f"{time.time() - t0:.1f}s", flush=True)
