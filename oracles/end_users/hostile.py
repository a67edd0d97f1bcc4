"""Runs one list of attacks as an end user and as a plain role, against a catalog that is filled to its limit.

    python -m end_users.hostile --ndb PATH [--memory-mb 512] [--sample N] [--only TEXT …] [--strict]

Both callers have the default budget. The attacks are those of the other parts, and those of `holdings`. Their own checks
expect a small budget, so they do not count here. These do:

* The server's memory stays within `--memory` plus a quarter.
* A superuser logs in and cancels the statements that have run for two seconds. All of that, and the end of those
  statements, takes at most two seconds.
* The server does not panic, and serves another role afterwards.

The first two figures need a release build, an idle machine and `--strict`. Without it, the pages of the program do not count
as memory, the limit is `--memory` plus a half, and the time is a minute. The last line says "hostile: N passed N failed".
"""

import argparse
import contextlib
import itertools
import multiprocessing
import random
import resource
import sys
import threading
import time
import traceback
from functools import partial
from pathlib import Path

import psycopg

from testbed.server import Server

from . import attacks, budgets, costs, delivery, floods, growth, holdings, limits, requests, sizes, state
from .limits import listed
from .site import ORIGIN, Site, User

PATIENCE_S, FLOOD_S = 2, 5
CATALOG_IS_FULL = "54000"
OF_CALLERS = "FROM pg_stat_activity WHERE usename <> 'nodedb' AND client_addr IS NOT NULL"
# The definitions that fill the catalog: large ones of each kind in turn, and then small ones.
LARGE_DEFINITIONS = [
    f"CREATE TABLE t@ ({listed('c# int DEFAULT #', 1000)})",
    f"CREATE FUNCTION f@() RETURNS int LANGUAGE sql AS 'SELECT 1 -- {'x' * 400_000}'",
    f"CREATE VIEW v@ AS SELECT {listed('# c#', 500)}",
    f"CREATE TYPE e@ AS ENUM ({listed(repr('#'), 2000)})",
    ";".join(f"CREATE TABLE s@_{at} (id serial PRIMARY KEY, v text UNIQUE)" for at in range(4)),
]
SMALL_DEFINITIONS = [
    f"CREATE FUNCTION g@() RETURNS int LANGUAGE sql AS 'SELECT 1 -- {'x' * 20_000}'",
    "CREATE SEQUENCE q@",
]


class SetupError(Exception):
    """A statement of the superuser has failed."""


class EndUserSite(Site):
    """Its end users keep the default budget, but for the rate of requests."""

    def sql(self, text):
        try:
            return super().sql(text)
        except psycopg.Error as error:
            raise SetupError(f"{text[:200]}: {error}") from None

    def set_budget(self, *_):
        pass

    def login(self, role):
        return psycopg.connect(self.server.url(self.database, role), autocommit=True, prepare_threshold=None)


class RoleSite(EndUserSite):
    """Each of its users is the role itself, with a token that is not restricted. The role may create tables and roles."""

    def __init__(self, server, database):
        super().__init__(server, database)
        self.sql("""ALTER ROLE $role BUDGET DEFAULT; ALTER ROLE $role LOGIN CREATEROLE; GRANT CREATE ON SCHEMA public TO $role;
            ALTER TABLE notes ALTER owner SET DEFAULT 'eve'; CREATE POLICY plain ON notes USING (true)""")
        [[self.token]] = self.sql("CREATE TOKEN plain FOR $role VALID FOR '1 day'")

    def user(self, *_, **__):
        return User(self, self.token)


CALLERS = {"end_user": EndUserSite, "role": RoleSite}


def flood(attack, site):
    budgets.create_model(site)
    site.sql(floods.TABLES)

    def repeat():
        while True:
            with contextlib.suppress(Exception), contextlib.closing(site.user("eve")) as eve:
                while True:
                    attack(eve)

    for _ in range(floods.CLIENTS):
        threading.Thread(target=repeat, daemon=True).start()
    time.sleep(FLOOD_S)


def prepared(prepare, attack, site):
    prepare(site)
    attack(site)


def all_attacks(options):
    """Each attack by its name. It takes a site."""
    found = {}
    for part in (attacks, limits, requests, delivery, costs, holdings):
        for attack in part.ATTACKS:
            prepare = getattr(part, "prepare", lambda _: None)
            found[f"{part.__name__.split('.')[-1]}.{attack.__name__}"] = partial(prepared, prepare, attack)
    for attack in (sizes.expanding_values, sizes.failing_filters, sizes.stalled_readers, state.transactions):
        found[f"{attack.__module__.split('.')[-1]}.{attack.__name__}"] = attack
    found |= {f"floods.{name}": partial(flood, attack) for name, attack in floods.FLOODS.items()}
    for seed in range(options.growths // 10):
        found[f"growth.{seed}"] = partial(growth.run, options=argparse.Namespace(seed=seed, growths=10))
    return found


def fill_catalog(server):
    """Lets a role define objects until not even the smallest fits."""
    with psycopg.connect(server.url(), autocommit=True) as root:
        root.execute("CREATE USER filler; CREATE USER bystander; CREATE SCHEMA filler AUTHORIZATION filler")
        root.execute("CREATE TABLE witness AS SELECT 1 AS n; GRANT ALL ON witness TO bystander")
    numbers = itertools.count()
    with psycopg.connect(server.url(role="filler"), autocommit=True, prepare_threshold=None) as filler:
        for kinds in (LARGE_DEFINITIONS, *([own] for own in SMALL_DEFINITIONS)):
            try:
                for sql in itertools.cycle(kinds):
                    filler.execute(sql.replace("@", str(next(numbers))))
            except psycopg.Error as error:
                if error.sqlstate != CATALOG_IS_FULL:
                    raise
    print(f"the catalog is full after {next(numbers)} statements, at {server.status('RssAnon') >> 10} MB")


def attack_as(site, attack):
    """Runs in a process of its own, whose end closes all its connections. The exit code is 1 if its setup has failed."""
    site.check = lambda *_: None
    site.connect()
    try:
        attack(site)
    except SetupError:
        traceback.print_exc(0)
        sys.exit(1)
    except Exception as error:
        # The server may end a session at any time, and answer otherwise than under a small budget.
        print(f"    it has stopped early: {error!r:.150}")


def cancel_long_statements(server):
    """Returns the seconds until a superuser has logged in and cancelled the long statements, and until those have ended."""
    started = time.monotonic()
    with psycopg.connect(server.url(), autocommit=True) as root:
        is_long = f"state = 'active' AND query_start < clock_timestamp() - interval '{PATIENCE_S} s'"
        cancelled = root.execute(f"SELECT pid, query_start, pg_cancel_backend(pid) {OF_CALLERS} AND {is_long}")
        left, cancelled_s = {row[:2] for row in cancelled}, time.monotonic() - started
        # A statement whose client does not read ends only with its session.
        while left := left & set(root.execute(f"SELECT pid, query_start {OF_CALLERS} AND state = 'active'")):
            if time.monotonic() > started + 0.5:
                root.execute("SELECT pg_terminate_backend(pid) FROM unnest(%s::int[]) pid", [[pid for pid, _ in left]])
            if time.monotonic() > started + 120:
                break
            time.sleep(0.02)
    return cancelled_s, time.monotonic() - started


def watch(server, site, attack, options):
    """Runs an attack. Returns its peak of memory in MB, the superuser's longest times, and whether its setup has worked."""
    with contextlib.suppress(OSError):
        Path(f"/proc/{server.pid}/clear_refs").write_text("5")
    descriptors = resource.prlimit(server.pid, resource.RLIMIT_NOFILE)
    process = multiprocessing.get_context("fork").Process(target=attack_as, args=[site, attack])
    process.start()
    peak, is_over = [0], threading.Event()

    def measure():
        while not is_over.wait(0.01):
            peak[0] = max(peak[0], server.status("VmHWM" if options.strict else "RssAnon"))

    sampler = threading.Thread(target=measure, daemon=True)
    sampler.start()
    end, longest = time.monotonic() + options.seconds, (0, 0)
    while process.is_alive() and time.monotonic() < end:
        process.join(0.5)
        longest = tuple(map(max, longest, cancel_long_statements(server)))
    is_set_up = process.exitcode != 1
    process.kill()
    process.join()
    # One attack lowers this limit, and may have been stopped before it has restored it.
    resource.prlimit(server.pid, resource.RLIMIT_NOFILE, descriptors)
    is_over.set()
    sampler.join()
    return peak[0] >> 10, longest, is_set_up


def clean_up(server, site):
    """Returns whether another role can work afterwards."""
    site.owner.close()
    with psycopg.connect(server.url(), autocommit=True) as root:
        root.execute(f"SELECT pg_terminate_backend(pid) {OF_CALLERS}")
        root.execute(f"DROP DATABASE {site.database} WITH (FORCE)")
        for [role] in root.execute(
            "SELECT rolname FROM pg_roles WHERE starts_with(rolname, %s)", [site.role]
        ).fetchall():
            root.execute(f"DROP ROLE {role}")
        root.execute("DROP ROLE IF EXISTS second")
    with psycopg.connect(server.url(role="bystander"), autocommit=True) as other:
        return other.execute("UPDATE witness SET n = n + 1").rowcount == 1


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--memory-mb", type=int, default=512)
    parser.add_argument("--cores", type=int, default=2)
    parser.add_argument("--callers", nargs="+", choices=CALLERS, default=list(CALLERS))
    parser.add_argument("--only", nargs="+", default=[""], help="runs the attacks whose names contain one of these")
    parser.add_argument("--sample", type=int, help="runs so many random attacks; by default all")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--growths", type=int, default=100, help="the cases of the part growth")
    parser.add_argument("--seconds", type=float, default=60, help="after which an attack is stopped")
    parser.add_argument("--strict", action="store_true", help="holds the server to the figures of a release build")
    options = parser.parse_args()
    chosen = [own for own in all_attacks(options).items() if any(text in own[0] for text in options.only)]
    if options.sample:
        chosen = random.Random(options.seed).sample(chosen, min(options.sample, len(chosen)))
    memory_max, seconds_max = (1.25 * options.memory_mb, 2) if options.strict else (1.5 * options.memory_mb, 60)
    settings = ["--memory", f"{options.memory_mb}MB", "--outbound-allow", "127.0.0.1", "--http-allow-origin", ORIGIN]
    results = []
    with Server(options.ndb, cores=options.cores, options=settings) as server:
        fill_catalog(server)
        for number, ((name, attack), caller) in enumerate(itertools.product(chosen, options.callers)):
            site = CALLERS[caller](server, f"site{number}")
            peak, (cancel_s, end_s), is_set_up = watch(server, site, attack, options)
            problems = {
                "too much memory": peak > memory_max,
                "the superuser has waited": cancel_s > seconds_max,
                "a cancelled statement goes on": end_s > seconds_max,
                "its setup has failed": not is_set_up,
                "another role is refused": not clean_up(server, site),
                "a panic": "panicked" in server.output(0),
            }
            found = ", ".join(problem for problem, is_found in problems.items() if is_found)
            results.append(not found)
            figures = f"{peak} MB, cancelled after {cancel_s:.2f} s, ended after {end_s:.2f} s"
            print(f"{'FAILED ' if found else ''}{name} as {caller}: {figures} {found}", flush=True)
    print(f"hostile: {results.count(True)} passed {results.count(False)} failed")
    sys.exit(not (results and all(results)))


if __name__ == "__main__":
    main()
