"""Writers must not notice consumers that are slow, dead or failing, and the consumers must resume by themselves.

Rounds with and without such consumers take turns. The median ratio of the writers' rates must be at least 85 %, and the
server must stay within its memory. Then the causes are removed, and every consumer must get every event. The rates need a
release build and a quiet machine.
"""

import argparse
import os
import shutil
import statistics
import sys
import tempfile
import threading
import time

from testbed.server import Server

from .consumers import connect
from .webhooks import ALLOW, Receiver, expect, run

MEMORY_MB = 512
SETUP = """
    CREATE TABLE mode (is_healthy bool); INSERT INTO mode VALUES (false);
    CREATE TABLE counts (name text PRIMARY KEY, n bigint); INSERT INTO counts VALUES ('slow', 0), ('failing', 0), ('locked', 0);
    CREATE FUNCTION react() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        IF NOT (SELECT is_healthy FROM mode) THEN
            IF TG_NAME = 'slow' THEN PERFORM pg_sleep(1); END IF;
            IF TG_NAME = 'failing' THEN RAISE 'out of order'; END IF;
        END IF;
        UPDATE counts SET n = n + 1 WHERE name = TG_NAME;
        RETURN NULL;
    END $$"""
TRIGGERS = ("slow", "failing", "locked")


def rate(server, table, options):
    """Rows per second of all writers."""
    end, counts = time.monotonic() + options.seconds, []

    def write():
        with connect(server) as connection:
            count = 0
            while time.monotonic() < end:
                connection.execute(f"INSERT INTO {table} (body) VALUES (%s)", ("x" * options.bytes,), prepare=True)
                count += 1
        counts.append(count)

    threads = [threading.Thread(target=write) for _ in range(options.writers)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return sum(counts) / options.seconds


def cpu_seconds(server):
    with open(f"/proc/{server.pid}/stat") as file:
        return sum(map(int, file.read().split()[13:15])) / os.sysconf("SC_CLK_TCK")


def peak_mb(server):
    return server.status("VmHWM") // 1024


def measure(plain, loaded, options):
    healthy = threading.Event()
    slow = Receiver(lambda path: (healthy.wait(2), (200, {}, True))[1])
    failing = Receiver(lambda path: (200, {}, True) if healthy.is_set() else (500, {}, False))
    receivers = {"slow_hook": slow, "failing_hook": failing, "dead_hook": Receiver()}
    receivers["dead_hook"].stop()
    for server in (plain, loaded):
        run(server, "CREATE TABLE t (id bigserial PRIMARY KEY, body text)")
    run(
        loaded,
        SETUP,
        "CREATE CHANGE STREAM s ON t",
        *(f"CREATE TRIGGER {name} AFTER INSERT ON t FOR EACH ROW ASYNC EXECUTE FUNCTION react()" for name in TRIGGERS),
        *(f"CREATE WEBHOOK {name} ON STREAM s {receiver.clauses('/')}" for name, receiver in receivers.items()),
    )
    with connect(loaded) as holder, holder.transaction():
        holder.execute("SELECT FROM counts WHERE name = 'locked' FOR UPDATE")
        pairs = [(rate(plain, "t", options), rate(loaded, "t", options)) for _ in range(options.rounds)]
        print(*run(loaded, "SELECT name, state, lag, last_error FROM ndb_consumers"), sep="\n")
    ratio = statistics.median(b / a for a, b in pairs)
    print(
        "rows per second without and with consumers:",
        [(round(a), round(b)) for a, b in pairs],
        f"median ratio {ratio:.2f}",
    )
    print(
        f"CPU seconds {cpu_seconds(plain):.1f} and {cpu_seconds(loaded):.1f}; peak memory {peak_mb(plain)} and {peak_mb(loaded)} MB"
    )
    healthy.set()
    receivers["dead_hook"].start()
    ((rows,),) = run(loaded, "UPDATE mode SET is_healthy = true", "WAIT FOR CONSUMERS", "SELECT count(*) FROM t")
    counts = dict(run(loaded, "ALTER CONSUMER t.failing RETRY DEAD LETTERS", "TABLE counts"))
    counts |= {
        name: len({event["key"]["id"] for event in receiver.events["/"]}) for name, receiver in receivers.items()
    }
    print(f"after resuming: {rows} rows, {counts}; peak memory {peak_mb(loaded)} MB")
    return (
        expect("events", counts, dict.fromkeys(counts, rows))
        + expect("the rate is kept", ratio >= 0.85, True)
        + expect("memory is within the limit", peak_mb(loaded) <= MEMORY_MB, True)
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=5)
    parser.add_argument("--writers", type=int, default=4)
    parser.add_argument("--bytes", type=int, default=1000, help="of a row")
    options = parser.parse_args()
    folder, servers = tempfile.mkdtemp(prefix="stalled-"), []
    try:
        for name in ("plain", "loaded"):
            servers.append(Server(options.ndb, f"{folder}/{name}", 2, ["--memory", f"{MEMORY_MB}MB", *ALLOW]))
        problems = measure(*servers, options)
    finally:
        for server in servers:
            server.kill()
        shutil.rmtree(folder)
    sys.exit("\n".join(problems) or None)


if __name__ == "__main__":
    main()
