#!/usr/bin/env python3
"""Messages published, messages consumed, and runs of an async trigger, for each second of the server's processor time.

python3 benches/topics.py --ndb target/release/ndb [--batch 1000] [--batches 100] [--clients 4]
"""

import argparse
import tempfile

from peer_postgres import MeasuredServer, cpu_seconds, psql
from pgbench_postgres import pgbench

SCHEMA = "CREATE TOPIC t WITH (partitions = 8); CREATE CONSUMER GROUP g ON TOPIC t;"
PUBLISH = 'PUBLISH TO t SELECT n::text, \'{{"text": "a payload of some forty characters"}}\'::jsonb FROM generate_series(1, {}) n;'
CONSUME = "SELECT * FROM TOPIC t GROUP g LIMIT {};"
TRIGGER_RUNS = 50_000
TRIGGER = """
    CREATE TABLE source (id int PRIMARY KEY); CREATE TABLE copied (id int PRIMARY KEY);
    CREATE FUNCTION copy_row() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO copied VALUES (NEW.id); RETURN NULL; END $$;
    CREATE TRIGGER copying AFTER INSERT ON source FOR EACH ROW ASYNC EXECUTE FUNCTION copy_row()"""


def trigger_seconds(server, rows):
    """The time in which a trigger works off so many waiting events."""
    psql(server, TRIGGER)
    psql(server, "ALTER CONSUMER source.copying PAUSE")
    psql(server, f"INSERT INTO source SELECT generate_series(1, {rows})")
    before = cpu_seconds(server.pid)
    psql(server, "ALTER CONSUMER source.copying RESUME")
    psql(server, "WAIT FOR CONSUMERS")
    return cpu_seconds(server.pid) - before


def seconds_of(server, script, clients, batches):
    with tempfile.NamedTemporaryFile("w", suffix=".sql") as file:
        file.write(script)
        file.flush()
        before = cpu_seconds(server.pid)
        pgbench(server, "-n", "-M", "prepared", "-f", file.name, "-c", str(clients), "-t", str(batches))
    return cpu_seconds(server.pid) - before


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--batch", type=int, default=1000, help="messages in a transaction")
    parser.add_argument("--batches", type=int, default=100, help="of each client")
    parser.add_argument("--clients", type=int, default=4)
    args = parser.parse_args()
    server, messages = MeasuredServer(args.ndb), args.batch * args.batches * args.clients
    try:
        psql(server, SCHEMA)
        seconds = seconds_of(server, PUBLISH.format(args.batch), args.clients, args.batches)
        print(f"published: {messages / seconds:,.0f} per CPU second")
        # One member, so that no batch is short because another holds its partitions.
        seconds = seconds_of(server, CONSUME.format(args.batch), 1, args.batches * args.clients)
        print(f"consumed: {messages / seconds:,.0f} per CPU second")
        print(f"async trigger runs: {TRIGGER_RUNS / trigger_seconds(server, TRIGGER_RUNS):,.0f} per CPU second")
    finally:
        server.close()


if __name__ == "__main__":
    main()
