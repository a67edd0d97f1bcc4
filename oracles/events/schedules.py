"""Schedules under a simulated clock: their runs over a year must be those that `cronsim` expects.

The server runs under libfaketime, with a wall clock that stands still. The clock jumps forward at random, often to a
moment near a change of daylight saving time, and sometimes back. The server is killed now and then, also while it runs
schedules, and the clock moves on while it is down. Each schedule inserts its due time into a table.

* `missed = 'all'` must give every time that cronsim lists, once.
* `missed = 'once'` must give the last of these in each jump.
* `missed = 'skip'` must give that one only if it is less than a minute old.
"""

import argparse
import glob
import os
import random
import sys
import time
from collections import Counter
from datetime import UTC, datetime, timedelta
from itertools import takewhile
from zoneinfo import ZoneInfo

import psycopg
from cronsim import CronSim, CronSimError

from testbed.server import Server

# Both hemispheres, a change at midnight, one of half an hour, and none.
ZONES = ["Europe/Berlin", "America/New_York", "Australia/Lord_Howe", "America/Santiago", "Asia/Kolkata", "UTC"]
# Times in and around the hours that the clocks skip or repeat, on the days of the changes.
TRICKY = ["30 2 * * 0", "*/30 1-2 * 3,4,9-11 0", "15,45 0-2 * 3,4,9-11 0", "30 23 * * 6", "0 0 L * *", "0 12 13 * 5"]
START = datetime(2025, 1, 1, 0, 0, 5, tzinfo=UTC)


def random_expression(rng):
    def field(low, high, star):
        a, b = sorted(rng.randint(low, high) for _ in range(2))
        step = rng.randint(2, max(2, high // 2))
        return (
            "*"
            if rng.random() < star
            else rng.choice([f"{a}", f"{a}", f"{a},{b}", f"{a}-{b}", f"{a}-{b}/{step}", f"*/{step}"])
        )

    weekday = rng.choice([field(0, 7, 0.5), field(0, 7, 0.5), "SUN", "MON-FRI", "0L", "0#1"])
    day = rng.choice([field(1, 31, 0.6), field(1, 31, 0.6), "L"])
    return " ".join([field(0, 59, 0.05), field(0, rng.choice([3, 23]), 0.1), day, field(1, 12, 0.6), weekday])


def after_skipped_midnight(expression, zone):
    """The times in the first hour of a day that begins at 01:00. cronsim can step over these, so it is asked without a zone."""
    days = (datetime(START.year, 1, 1) + timedelta(days=number) for number in range(365))
    times = set()
    for day in days:
        if datetime.fromtimestamp(day.replace(tzinfo=zone).timestamp(), zone).hour == 1:
            later = CronSim(expression, day + timedelta(minutes=59))
            hour = takewhile(lambda due: due < day + timedelta(hours=2), later)
            times |= {int(due.replace(tzinfo=zone).timestamp()) for due in hour}
    return times


def due_times(expression, zone, end, most):
    """Up to `end`, in seconds since 1970. None if there are more than `most`, or cronsim has no answer."""
    times = set()
    try:
        for due in CronSim(expression, START.astimezone(ZoneInfo(zone))):
            if due.timestamp() > end:
                return sorted(times | after_skipped_midnight(expression, ZoneInfo(zone)))
            times.add(int(due.timestamp()))
            if len(times) > most:
                break
    except CronSimError:
        pass
    return None


def draw_schedules(rng, options, end):
    schedules = []
    while len(schedules) < options.schedules:
        number = len(schedules)
        is_tricky = number < min(options.schedules // 2, 3 * len(TRICKY) * len(ZONES))
        expression = TRICKY[number % len(TRICKY)] if is_tricky else random_expression(rng)
        zone = ZONES[number // len(TRICKY) % len(ZONES)] if is_tricky else rng.choice(ZONES)
        missed = "all" if is_tricky else rng.choice(["all", "once", "skip"])
        times = due_times(expression, zone, end, options.runs if missed == "all" and not is_tricky else 5000)
        if times:
            schedules.append((expression, zone, missed, times))
    return schedules


def draw_stops(rng, count, schedules, end):
    """Where the clock stands: 5 seconds into a minute, so no run is about to be due."""
    hours = [int(START.timestamp()) - 5 + 3600 * n for n in range(365 * 24)]
    offset = lambda zone, at: datetime.fromtimestamp(at, ZoneInfo(zone)).utcoffset()
    changes = [at for zone in ZONES for at in hours if offset(zone, at) != offset(zone, at + 3600)]
    kinds = [
        lambda: rng.choice(changes) + 60 * rng.randrange(-60, 150),
        lambda: rng.choice(rng.choice(schedules)[3]),
        lambda: rng.choice(hours) + 60 * rng.randrange(60),
    ]
    return sorted({min(rng.choice(kinds)() + 5, end) for _ in range(count - 1)} | {end})


def expected_runs(missed, times, stops):
    if missed == "all":
        return times
    runs = []
    for before, now in zip([START.timestamp(), *stops], stops):
        latest = max((due for due in times if before < due <= now), default=None)
        if latest and (missed == "once" or now - latest < 60):
            runs.append(latest)
    return runs


class FakeClockServer(Server):
    """A server whose wall clock is set from outside, with a connection. The constructor does not start it."""

    def __init__(self, ndb):
        libraries = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1") + glob.glob(
            "/usr/lib*/faketime/libfaketimeMT.so.1"
        )
        if not libraries:
            raise SystemExit("libfaketime is not installed")
        super().__init__(ndb, is_started=False)
        self.connection = None
        self.environment = {
            "LD_PRELOAD": libraries[0],
            "FAKETIME_TIMESTAMP_FILE": f"{self.folder}/clock",
            "FAKETIME_NO_CACHE": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            "FAKETIME_FORCE_MONOTONIC_FIX": "0",
            "TZ": "UTC",
        }

    def set_clock(self, seconds):
        with open(f"{self.folder}/next", "w") as file:
            file.write(f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%d %H:%M:%S}")
        os.replace(f"{self.folder}/next", f"{self.folder}/clock")

    def start(self, cores=None):
        super().start(cores)
        self.connection = psycopg.connect(self.url(), autocommit=True)

    def kill(self):
        super().kill()
        if self.connection:
            self.connection.close()

    def settle(self):
        """Waits until no schedule is due."""
        deadline = time.monotonic() + 600
        while self.connection.execute("SELECT count(*) FROM ndb_schedules WHERE next_run <= now()").fetchone()[0]:
            if time.monotonic() > deadline:
                raise SystemExit(f"schedules stay due\n{self.tail()}")
            time.sleep(0.2)


def simulate(node, rng, schedules, stops):
    """Returns the number of kills."""
    node.set_clock(START.timestamp())
    node.start(2)
    node.connection.execute("CREATE TABLE runs (schedule int, due timestamptz)")
    for number, (expression, zone, missed, _) in enumerate(schedules):
        insert = f"INSERT INTO runs VALUES ({number}, current_setting('schedule.scheduled_at')::timestamptz)"
        statement = rng.choice(
            [insert, insert, f"DO $$ BEGIN {insert}; END $$", f"DO $$ BEGIN ROLLBACK; {insert}; COMMIT; END $$"]
        )
        node.connection.execute(
            f"CREATE SCHEDULE s{number} CRON '{expression}' TIME ZONE '{zone}' "
            f"WITH (missed = '{missed}', history = 3) AS {statement}"
        )
    kills = 0
    for number, now in enumerate(stops):
        if number % 3 == 1:
            # Down during the jump, and killed again while it catches up.
            node.kill()
            node.set_clock(now)
            node.start(rng.choice([1, 2, 4]))
            time.sleep(rng.random() / 10)
            node.restart(2)
            kills += 2
        node.set_clock(now)
        node.settle()
        if number % 10 == 4:
            node.kill()
            node.set_clock(now - 86400 * 3)
            node.start(2)
            node.settle()
            kills += 1
    return kills


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--schedules", type=int, default=120)
    parser.add_argument("--jumps", type=int, default=60, help="of the clock; each takes about a second")
    parser.add_argument("--runs", type=int, default=400, help="the most that one random schedule has")
    options = parser.parse_args()
    rng, end = random.Random(options.seed), int((START + timedelta(days=365)).timestamp())
    schedules = draw_schedules(rng, options, end)
    stops = draw_stops(rng, options.jumps, schedules, end)
    with FakeClockServer(options.ndb) as node:
        kills = simulate(node, rng, schedules, stops)
        rows = node.connection.execute("SELECT schedule, extract(epoch FROM due)::bigint FROM runs").fetchall()
    failed = 0
    for number, (expression, zone, missed, times) in enumerate(schedules):
        found = Counter(due for schedule, due in rows if schedule == number)
        expected = Counter(expected_runs(missed, times, stops))
        if found != expected:
            failed += 1
            shown = lambda dues: [datetime.fromtimestamp(due, ZoneInfo(zone)).isoformat() for due in sorted(dues)[:4]]
            print(
                f"'{expression}' in {zone}, missed = {missed}: extra {shown(found - expected)}, lacking {shown(expected - found)}"
            )
    print(f"{len(rows)} runs in a year, {len(stops)} jumps, {kills} kills")
    print(f"schedules: {len(schedules) - failed} passed {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
