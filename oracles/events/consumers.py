"""Consumers across kill -9: each effect must happen exactly once.

Writers change tables at random while consumers keep counters of these changes. The server is killed at a random moment,
and starts again with another number of cores, and with one or two tasks for each consumer. Two tasks stand for a
failover in which the old node still runs. From time to time, and at the end, every counter must equal a query of its source.

A counter is a class in COUNTERS, with:

* setup(connection): creates its objects
* work(connection, random): one step of a client, called in a loop on its own threads
* check(connection): waits for its consumer, and returns a list of differences
"""

import argparse
import logging
import random
import shutil
import sys
import tempfile
import threading
import time

import psycopg

from testbed.server import Server

from .groups import GroupCounter


def connect(server):
    return psycopg.connect(server.url(), autocommit=True)


def differences(connection, what, kept, truth):
    """Compares the rows of two queries."""
    kept, truth = (set(connection.execute(query).fetchall()) for query in (kept, truth))
    return [f"{what}: has {sorted(kept - truth)[:5]}, expected {sorted(truth - kept)[:5]}"] if kept != truth else []


class TriggerCounter:
    """Sums by group, kept from differences. A second trigger follows the first. Each row's versions must come in order."""

    def setup(self, connection):
        connection.execute("""
            CREATE TABLE items (id bigint PRIMARY KEY, grp int, amount bigint, version int DEFAULT 1, pad text);
            CREATE TABLE totals (grp int PRIMARY KEY, n bigint, amount bigint);
            CREATE TABLE grand (n bigint, amount bigint);
            CREATE TABLE versions (id bigint PRIMARY KEY, version int);
            CREATE TABLE disorder (id bigint);
            INSERT INTO totals SELECT g, 0, 0 FROM generate_series(0, 7) g;
            INSERT INTO grand VALUES (0, 0);
            CREATE FUNCTION count_item() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                IF TG_OP <> 'INSERT' THEN
                    UPDATE totals SET n = n - 1, amount = amount - OLD.amount WHERE grp = OLD.grp;
                    DELETE FROM versions WHERE id = OLD.id AND version = OLD.version;
                    IF NOT FOUND THEN INSERT INTO disorder VALUES (OLD.id); END IF;
                END IF;
                IF TG_OP <> 'DELETE' THEN
                    UPDATE totals SET n = n + 1, amount = amount + NEW.amount WHERE grp = NEW.grp;
                    INSERT INTO versions VALUES (NEW.id, NEW.version);
                END IF;
                RETURN NULL;
            END $$;
            CREATE FUNCTION count_total() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                UPDATE grand SET n = n + NEW.n - OLD.n, amount = amount + NEW.amount - OLD.amount;
                RETURN NULL;
            END $$;
            CREATE TRIGGER counting AFTER INSERT OR UPDATE OR DELETE ON items FOR EACH ROW ASYNC EXECUTE FUNCTION count_item();
            CREATE TRIGGER counting AFTER UPDATE ON totals FOR EACH ROW ASYNC EXECUTE FUNCTION count_total()""")

    def work(self, connection, rng):
        key, kind = rng.randrange(300), rng.random()
        upsert = """INSERT INTO items (id, grp, amount) SELECT g, g %% 8, %s FROM generate_series(%s::int, %s::int) g
                    ON CONFLICT (id) DO UPDATE SET amount = excluded.amount, version = items.version + 1"""
        if kind < 0.005:
            # A commit that takes several batches.
            connection.execute(upsert, (rng.randrange(1000), 0, 150))
        elif kind < 0.01:
            connection.execute("ALTER TABLE items ADD extra int; ALTER TABLE items DROP extra")
        elif kind < 0.02:
            connection.execute("CHECKPOINT")
        elif kind < 0.5:
            connection.execute(upsert, (rng.randrange(1000), key, key + rng.randrange(3)))
        elif kind < 0.65:
            connection.execute("DELETE FROM items WHERE id = %s", (key,))
        else:
            with connection.transaction(force_rollback=rng.random() < 0.2):
                for key in sorted(rng.sample(range(300), 2)):
                    move = "UPDATE items SET grp = %s, version = version + 1 WHERE id = %s"
                    connection.execute(move, (rng.randrange(8), key))

    def check(self, connection):
        connection.execute("WAIT FOR CONSUMER items.counting")
        connection.execute("WAIT FOR CONSUMER totals.counting")
        sums = "count(*), coalesce(sum(amount), 0)::bigint FROM items"
        return [
            *differences(
                connection,
                "totals",
                "SELECT * FROM totals WHERE (n, amount) <> (0, 0)",
                f"SELECT grp, {sums} GROUP BY grp",
            ),
            *differences(connection, "grand total", "SELECT * FROM grand", f"SELECT {sums}"),
            *differences(connection, "versions", "SELECT * FROM versions", "SELECT id, version FROM items"),
            *differences(connection, "out of order", "SELECT * FROM disorder", "SELECT 1 WHERE false"),
        ]


COUNTERS = [TriggerCounter, GroupCounter]


def client(server, counter, seed, pause, killed, results):
    """Works until the server is killed."""
    rng = random.Random(seed)
    try:
        with connect(server) as connection:
            while True:
                try:
                    counter.work(connection, rng)
                    results.append(1)
                except (psycopg.errors.DeadlockDetected, psycopg.errors.SerializationFailure):
                    pass
                time.sleep(pause)
    except psycopg.Error as error:
        if not killed.is_set() or error.sqlstate:
            results.append(f"{type(counter).__name__}: {error}")


def check(server, counters):
    with connect(server) as connection:
        connection.execute("SET statement_timeout = '10min'")
        found = [difference for counter in counters for difference in counter.check(connection)]
        letters = "SELECT name, last_error FROM ndb_consumers WHERE dead_letters > 0"
        return found + differences(connection, "dead letters", letters, "SELECT 1 WHERE false")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 30))
    parser.add_argument("--kills", type=int, default=200)
    parser.add_argument("--steps", type=int, default=40, help="mean steps of each counter between a start and its kill")
    parser.add_argument("--pause", type=float, default=0.005, help="seconds between two steps of a client")
    parser.add_argument("--only", default="", help="run the counters whose class name contains this")
    options = parser.parse_args()
    # It reports each rollback that a kill interrupts.
    logging.getLogger("psycopg").setLevel(logging.ERROR)
    rng, folder = random.Random(options.seed), tempfile.mkdtemp(prefix="consumers-")
    counters = [kind() for kind in COUNTERS if options.only in kind.__name__]
    problems, steps, checks, doubled = [], 0, 0, 0
    for run in range(options.kills + 1):
        runners = 1 + run % 2
        extra = ["--shards", "4", "--consumer-runners", str(runners)]
        server = Server(options.ndb, f"{folder}/data", rng.choice([1, 2, 4]), extra)
        killed, results, threads = threading.Event(), [], []
        try:
            if run == 0:
                with connect(server) as connection:
                    for counter in counters:
                        counter.setup(connection)
            elif run % 25 == 0 or run == options.kills:
                problems += check(server, counters)
                checks += 1
            if run == options.kills or problems:
                break
            for counter in counters * 2:
                arguments = (server, counter, rng.random(), options.pause, killed, results)
                threads.append(threading.Thread(target=client, args=arguments))
                threads[-1].start()
            wanted = rng.uniform(0.1, 1.9) * options.steps * len(counters)
            while len(results) < wanted and any(thread.is_alive() for thread in threads):
                time.sleep(0.003)
            doubled += runners > 1
        finally:
            killed.set()
            server.kill()
            for thread in threads:
                thread.join()
        steps += sum(result for result in results if isinstance(result, int))
        problems += [result for result in results if isinstance(result, str)]
    print(*problems, sep="\n")
    print(f"seed {options.seed}: {run} kills, {doubled} with two tasks per consumer, {steps} steps of clients")
    print(f"consumers: {0 if problems else checks * len(counters)} passed {len(problems)} failed")
    if problems:
        sys.exit(f"the data is in {folder}")
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
