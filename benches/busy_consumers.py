#!/usr/bin/env python3
"""Point selects beside an async trigger that keeps one processor busy.

    python3 benches/busy_consumers.py --ndb target/release/ndb [--runs 5]

Each run times the point selects of one pgbench connection twice: while the trigger is paused, and while it works
through a backlog. Printed are the median 99th percentiles of both, and the processors that the event workers used
meanwhile. Needs pgbench and psql.
"""

import argparse
import glob
import statistics

from under_load import LoadedServer, selects

SCHEMA = [
    "CREATE TABLE work (n INT)",
    """CREATE FUNCTION spin() RETURNS trigger LANGUAGE plpgsql AS $$
       DECLARE total BIGINT := 0;
       BEGIN
         FOR i IN 1..20000 LOOP total := total + i; END LOOP;
         RETURN NULL;
       END $$""",
    "CREATE TRIGGER spin AFTER INSERT ON work FOR EACH ROW ASYNC EXECUTE FUNCTION spin()",
    "ALTER CONSUMER work.spin PAUSE",
    "INSERT INTO work SELECT generate_series(1, 200000)",
]


def event_worker_seconds(pid):
    """The CPU time of a server's event workers."""
    total = 0
    for thread in glob.glob(f"/proc/{pid}/task/*"):
        try:
            with open(f"{thread}/comm") as name, open(f"{thread}/schedstat") as numbers:
                total += int(numbers.read().split()[0]) if name.read().startswith("ndb-services") else 0
        except OSError:
            continue
    return total / 1e9


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=5)
    options = parser.parse_args()
    alone, beside, processors = [], [], []
    with LoadedServer(options.ndb) as server:
        server.load_payloads()
        server.sql(*SCHEMA)
        for _ in range(options.runs):
            alone.append(selects(server, server.folder, options.seconds))
            server.sql("ALTER CONSUMER work.spin RESUME")
            before = event_worker_seconds(server.pid)
            beside.append(selects(server, server.folder, options.seconds))
            processors.append((event_worker_seconds(server.pid) - before) / options.seconds)
            server.sql("ALTER CONSUMER work.spin PAUSE")
    alone, beside, processors = map(statistics.median, (alone, beside, processors))
    print(
        f"p99 of point selects: {alone:.3f} ms alone, {beside:.3f} ms beside the trigger ({beside / alone:.2f} times)"
    )
    print(f"the event workers used {processors:.2f} processors")


if __name__ == "__main__":
    main()
