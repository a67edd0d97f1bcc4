"""A time series outgrows its data directory. What its queries and refreshes cost, and what works without the store."""

import concurrent.futures
import contextlib
import datetime
import os
import threading

from buckets.trial import refusal, wait

MEMORY_MB = 512
PEAK_BYTES_MAX = 400 << 20
# The defaults of these two depend on the size of the machine.
SMALL_DISK = ["--checkpoint-log", "16MB", "--disk-reserve", "16MB"]
SENSORS = 20
CREATE = """
    CREATE TABLE readings (at timestamptz NOT NULL, sensor int, value bigint, payload text) PARTITION BY RANGE (at)
        WITH (period = '1 day', cold_after = '{} days')"""
DAILY = "SELECT time_bucket('1 day', at) AS day, sensor, count(*) AS n, sum(value) AS total FROM readings GROUP BY 1, 2"
TOTAL = "SELECT count(*), sum(value), sum(length(payload)) FROM readings"


def midnight(days_ago):
    today = datetime.datetime.now(datetime.UTC).replace(hour=0, minute=0, second=0, microsecond=0)
    return today - datetime.timedelta(days=days_ago)


class Series:
    """The table `readings`, and the answer that `TOTAL` must have. Each row has 400 random hexadecimal digits."""

    def __init__(self, lake, connection, cold_after_days):
        self.random, self.connection, self.total = lake.random, connection, (0, 0, 0)
        connection.execute(CREATE.format(cold_after_days))

    def load(self, first, days, rows_a_day):
        """Creates and fills the partitions of so many days."""
        self.connection.execute(
            f"CREATE PARTITIONS OF readings FROM ('{first}') TO ('{first + datetime.timedelta(days=days)}')"
        )
        count, step, values = days * rows_a_day, datetime.timedelta(days=1) / rows_a_day, 0
        with self.connection.cursor().copy("COPY readings FROM STDIN") as copy:
            for n in range(count):
                at = first + datetime.timedelta(days=n // rows_a_day) + n % rows_a_day * step
                values += (value := self.random.randrange(10**6))
                copy.write(f"{at}\t{n % SENSORS}\t{value}\t{self.random.randbytes(200).hex()}\n")
        self.total = tuple(map(sum, zip(self.total, (count, values, count * 400))))

    def maintain(self):
        self.connection.execute("MAINTAIN PARTITIONS OF readings")

    def check(self):
        assert self.connection.execute(TOTAL).fetchone() == self.total


def disk_bytes(folder):
    """What `du` counts. Files may disappear meanwhile."""
    total = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                total += os.lstat(f"{parent}/{name}").st_blocks * 512
    return total


class Peak:
    """The largest size of a folder, which is measured twenty times a second."""

    def __init__(self, lake, folder):
        self.bytes, is_over = 0, threading.Event()
        lake.stack.callback(is_over.set)

        def watch():
            while not is_over.wait(0.05):
                self.bytes = max(self.bytes, disk_bytes(folder))

        threading.Thread(target=watch, daemon=True).start()


def grow(lake, has_aggregate):
    """Loads one day after another, until the table has `--gigabytes` and ten times the peak of the data directory."""
    is_short = lake.options.short
    connection = lake.session("--memory", f"{MEMORY_MB}MB", *SMALL_DISK, in_bucket=not is_short)
    server, series = lake.servers[0], Series(lake, connection, 1)
    if has_aggregate:
        connection.execute(f"CREATE MATERIALIZED VIEW daily WITH (incremental) AS {DAILY}")
    peak, local, day = Peak(lake, server.data_dir), 0, midnight(3650)
    while local < (2**20 if is_short else max(lake.options.gigabytes * 2**30, 10 * peak.bytes)):
        assert peak.bytes < PEAK_BYTES_MAX, f"the data directory grows with the table: {peak.bytes} of {local} bytes"
        series.load(day, 1, 600 if is_short else 30_000)
        connection.execute("CHECKPOINT")
        local += connection.execute(f"SELECT pg_total_relation_size('readings_{day:%Y%m%d}')").fetchone()[0]
        series.maintain()
        connection.execute("WAIT FOR CONSUMERS")
        day += datetime.timedelta(days=1)
    series.load(midnight(0), 1, 100)
    series.check()
    if has_aggregate:
        connection.execute("WAIT FOR CONSUMERS")
        assert sorted(connection.execute("TABLE daily")) == sorted(connection.execute(DAILY))
    memory, stored = server.status("VmHWM") >> 10, sum(lake.files().values())
    note = (
        f"{series.total[0]} rows, {local >> 20} MB as local bytes and {stored >> 20} MB in the tablespace; "
        f"the data directory had at most {peak.bytes >> 20} MB, and the process {memory} of {MEMORY_MB} MB"
    )
    assert stored > series.total[2] / 2 * 0.9, f"the rows have not moved: {note}"
    assert memory <= MEMORY_MB * 1.1, note
    # An empty data directory is larger than the table of the short form.
    assert is_short or local >= 10 * peak.bytes, note
    return note


def growth(lake):
    """The table outgrows the data directory, within the memory."""
    return grow(lake, has_aggregate=False)


def aggregate(lake):
    """The same with a continuous aggregate, which equals its query."""
    return grow(lake, has_aggregate=True)


def year(lake):
    """Of 365 partitions, one day fetches under 1 % and the newest rows nothing. A refresh after a change writes under 3 %.

    The short form has fewer partitions, and limits that are larger in proportion.
    """
    days = 24 if lake.options.short else 365
    connection, allowance = lake.session(in_bucket=True), 365 / days
    series = Series(lake, connection, days // 6)
    series.load(midnight(days - 1), days, 100 if lake.options.short else 500)
    day = midnight(days // 2)
    one_day = f"SELECT * FROM readings WHERE at >= '{day}' AND at < '{day + datetime.timedelta(days=1)}' ORDER BY at"
    newest = ["SELECT * FROM readings ORDER BY at DESC LIMIT 10", "SELECT max(at) FROM readings"]
    oldest = "SELECT min(at) FROM readings"
    local = {query: connection.execute(query).fetchall() for query in [one_day, oldest, *newest]}
    series.maintain()
    cold, shares = sum(lake.files().values()), {}
    for query, expected in local.items():
        # Nothing may be left in a cache.
        lake.servers[0].restart()
        connection = series.connection = lake.connect()
        rows, fetched = lake.fetched(connection, query)
        assert rows == expected, query
        shares[query] = fetched / cold
        assert fetched == 0 if query in newest else 0 < shares[query] < 0.01 * allowance, (query, fetched, cold)
    series.check()

    connection.execute("ALTER TABLE readings SET (iceberg = on)")
    connection.execute("REFRESH ICEBERG")
    before = lake.files()
    assert sum(before.values()) < cold * 1.5, "the cold rows are stored twice"
    assert connection.execute(f"UPDATE readings SET value = 0 WHERE at = '{midnight(1)}'").rowcount == 1
    connection.execute("REFRESH ICEBERG")
    written = sum(size for url, size in lake.files().items() if url not in before) / sum(before.values())
    assert 0 < written < 0.03 * allowance, written
    return f"of {days} partitions, one day fetches {shares[one_day]:.2%}; a refresh after a change writes {written:.2%}"


def outage(lake):
    """While the store hangs or drops requests, commits and local queries go on. The rest fails, and loses nothing."""
    connection = lake.session(in_bucket=True)
    series = Series(lake, connection, 3)
    series.load(midnight(5), 6, 20)
    series.maintain()
    connection.execute("CREATE TABLE notes (n int); ALTER TABLE readings SET (iceberg = on)")
    needing_store = [
        TOTAL,
        f"ALTER TABLE readings_{midnight(1):%Y%m%d} SET TABLESPACE lake",
        f"ALTER TABLE readings_{midnight(5):%Y%m%d} SET TABLESPACE pg_default",
        "REFRESH ICEBERG",
    ]
    today = f"SELECT count(*) FROM readings WHERE at >= '{midnight(0)}'"
    lake.proxy.faults, added = ["lost request"], 0
    for statement in needing_store[: 1 if lake.options.short else None]:
        lake.proxy.is_running.clear()
        lake.proxy.share, requests = 1, lake.proxy.injected.total()
        with concurrent.futures.ThreadPoolExecutor() as pool:
            code = pool.submit(refusal, lake.connect(), statement)
            try:
                wait("a request", lambda: lake.proxy.injected.total() > requests)
                for _ in range(20):
                    connection.execute(
                        f"INSERT INTO notes VALUES (1); INSERT INTO readings VALUES ('{midnight(0)}', 0, 0, '')"
                    )
                    added += 1
                    assert connection.execute(today).fetchone() == (20 + added,)
                assert not code.done(), f"the commits have waited for {statement}"
            finally:
                lake.proxy.is_running.set()
            assert code.result() == "58030", (statement, code.result())
    lake.proxy.share, series.total = 0, (series.total[0] + added, *series.total[1:])
    for statement in needing_store:
        connection.execute(statement)
        series.check()
