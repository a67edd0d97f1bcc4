#!/usr/bin/env python3
"""The statements of an application, beside PostgreSQL: server CPU per statement, prepared and as text.

    python3 benches/application.py FILE --ndb target/release/ndb [--scale 1] [--only NAME,...] [--keep DIR]

A ratio above 1 means that NodeDB needs more CPU. The answers of the reads are compared as text, so each read needs a
complete order. Needs PostgreSQL 15. FILE is TOML, such as workloads/parcels.toml:

    schema        the statements that run before the load
    indexes       the statements that run after it
    [rows]        for each table, the query that makes its rows. PostgreSQL runs it, and both servers load the result.
                  It can call random(), read earlier tables, and use the variable :scale.
    [parameters]  queries for the values of variables. Each column is a variable, and an execution takes one random row
                  of each query. So a value that is frequent in the result is frequent in the statements.
    [reads]       statements by name, with variables such as :customer
    [writes]      statements or transactions by name, divided by semicolons. The variable :n is a new key.
"""

import argparse
import collections
import contextlib
import itertools
import os
import random
import statistics
import sys
import tempfile
import tomllib

import steady
import wire
from harness import Postgres, Server

MODES = {"prepared": True, "simple": False}
# PostgreSQL plans the first five executions of a prepared statement.
WARM_UP_MIN = 8
# Longer than the pauses of the jobs that follow a load.
AFTER_LOAD_S = 3
POSTGRES_SETTINGS = ["shared_buffers=1GB", "random_page_cost=1.1", "jit=off", "max_wal_size=4GB"]

# `draw(rng)` returns the values of the variables of one execution.
Script = collections.namedtuple("Script", "name statements draw is_read")


def new_key(rng):
    return rng.randint(10**9, 9 * 10**14)


def argument_parser(description):
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", default="target/release/ndb")
    parser.add_argument("--ndb-args", default="", help="more arguments for ndb serve")
    parser.add_argument("--clients", type=int, default=8)
    parser.add_argument("--scale", type=float, default=1)
    parser.add_argument("--seconds", type=float, default=1, help="of the slower server, for each statement and mode")
    parser.add_argument("--only", type=lambda text: text.split(","), metavar="NAME,...")
    parser.add_argument("--keep", metavar="DIR", help="keep the data directories there, and use them again")
    return parser


@contextlib.contextmanager
def started(ndb, keep, options=()):
    """NodeDB and PostgreSQL, with their data in the folder `keep` or in a temporary one."""
    with contextlib.nullcontext(keep) if keep else tempfile.TemporaryDirectory() as folder:
        os.makedirs(folder, exist_ok=True)
        with (
            Server(ndb, f"{folder}/ndb", options=options) as nodedb,
            Postgres(f"{folder}/pg", POSTGRES_SETTINGS, ["-E", "UTF8", "--locale=C"]) as postgres,
        ):
            yield nodedb, postgres
            for server in [nodedb, postgres] if keep else []:
                server.stop()


def warm(nodedb, postgres):
    """Reads all tables and indexes into memory, and waits for the work that a load has left."""
    relations = "FROM pg_class WHERE relnamespace = 'public'::regnamespace AND relkind IN"
    with wire.Connection(postgres.url()) as connection:
        connection.query(f"CREATE EXTENSION IF NOT EXISTS pg_prewarm; SELECT pg_prewarm(oid) {relations} ('r', 'i')")
    with wire.Connection(nodedb.url()) as connection:
        for [table] in connection.query(f"SELECT oid::regclass::text {relations} ('r')"):
            if problems := connection.query(f"CHECK COLLECTION {table}"):
                raise SystemExit(f"{table} has problems: {problems[:3]}")
    steady.wait_until_idle([nodedb.pid, postgres.pid], AFTER_LOAD_S)


def has_same_answers(script, pools):
    """Compares both modes, and so many executions that the servers also use the plans that they keep."""
    rng = random.Random(0)
    for is_prepared, _ in itertools.product(MODES.values(), range(WARM_UP_MIN)):
        values = script.draw(rng)
        ours, theirs = ([pool.query(sql, values, is_prepared) for sql in script.statements] for pool in pools)
        if ours != theirs:
            return False
    return True


def compare(servers, scripts, args):
    """Prints the table. Returns the geometric mean of each mode, and the names of wrong or refused reads."""
    if unknown := set(args.only or []) - {script.name for script in scripts}:
        raise SystemExit(f"there is no statement {min(unknown)!r}")
    warm(*servers)
    ratios, wrong = {mode: {} for mode in MODES}, []
    print(
        f"{'µs of CPU':28}" + "".join(f"{title:>10}{'PostgreSQL':>11}{'ratio':>7}" for title in ("prepared", "as text"))
    )
    with wire.Clients(servers[0].url(), args.clients) as own, wire.Clients(servers[1].url(), args.clients) as peer:
        # The writes of an earlier run leave different rows in kept data directories.
        is_comparable = peer.connections[0].query("SELECT to_regclass('written')") == [(None,)]
        for script in (script for script in scripts if not args.only or script.name in args.only):
            if not script.is_read:
                peer.connections[0].query("CREATE OR REPLACE VIEW written AS SELECT 1")
            try:
                if script.is_read and is_comparable and not has_same_answers(script, [own, peer]):
                    wrong.append(script.name)
            except wire.Refused as error:
                print(f"{script.name:28}refused: {error}", flush=True)
                wrong.append(script.name)
                continue
            line = f"{script.name:28}"
            for mode, is_prepared in MODES.items():
                runs = (pool.runner(script.statements, script.draw, is_prepared) for pool in (own, peer))
                sides = [steady.Side(server.pid, run) for server, run in zip(servers, runs)]
                ours, theirs = steady.measure(sides, args.seconds, args.clients, WARM_UP_MIN if is_prepared else 1)
                ratio = ratios[mode][script.name] = ours.cpu_s / theirs.cpu_s
                line += f"{ours.cpu_s * 1e6:10.0f}{theirs.cpu_s * 1e6:11.0f}{ratio:7.2f}"
            print(line, flush=True)
    for mode in MODES:
        print(f"{mode}: {steady.summary(ratios[mode])}")
    if not is_comparable:
        print("The answers were not compared, because an earlier run has written to the kept data.")
    if wrong:
        print(f"WRONG: {', '.join(wrong)}")
    return {mode: statistics.geometric_mean(ratios[mode].values()) for mode in MODES}, wrong


def read_workload(path):
    with open(path, "rb") as file:
        return tomllib.load(file)


def load(workload, scale, connections):
    """Creates and fills the tables, unless a kept data directory has them. The last connection makes the rows."""
    source = connections[-1]
    if source.query("SELECT to_regclass('loaded')") != [(None,)]:
        return
    source.query("SELECT setseed(0)")
    for connection in connections:
        connection.query(workload["schema"])
    for table, query in workload["rows"].items():
        csv = source.export(wire.with_literals(query, {"scale": scale}))
        for connection in connections:
            connection.load(table, csv)
    for connection in connections:
        for sql in workload.get("indexes", ""), "VACUUM ANALYZE", "CREATE VIEW loaded AS SELECT 1":
            connection.query(sql)


def scripts_of(workload, connection):
    """The reads and then the writes of a workload. `connection` runs the queries for their parameters."""
    populations = []
    for query in workload.get("parameters", {}).values():
        # JSON gives the names of the columns.
        first = f"SELECT to_json(s) FROM ({query}) s LIMIT 1"
        names = [name for [name] in connection.query(f"SELECT json_object_keys(({first}))")]
        populations.append((names, sorted(connection.query(query), key=repr)))

    def script(name, text, is_read):
        used = [(names, rows) for names, rows in populations if set(names) & set(wire.VARIABLE.findall(text))]

        def draw(rng):
            return {"n": new_key(rng), **{n: v for names, rows in used for n, v in zip(names, rng.choice(rows))}}

        return Script(name, [sql.strip() for sql in text.split(";") if sql.strip()], draw, is_read)

    return [script(*item, part == "reads") for part in ("reads", "writes") for item in workload.get(part, {}).items()]


def main():
    parser = argument_parser(__doc__)
    parser.add_argument("file")
    args = parser.parse_args()
    workload = read_workload(args.file)
    with started(args.ndb, args.keep, args.ndb_args.split()) as servers:
        with wire.Connection(servers[0].url()) as own, wire.Connection(servers[1].url()) as peer:
            load(workload, args.scale, [own, peer])
            scripts = scripts_of(workload, peer)
        _, wrong = compare(servers, scripts, args)
    return bool(wrong)


if __name__ == "__main__":
    sys.exit(main())
