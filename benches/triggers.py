#!/usr/bin/env python3
"""Writes under triggers, and a loop in PL/pgSQL: NodeDB and PostgreSQL in turn, driven by pgbench.

Both servers run on this machine with fsync on. The figures are operations for each second of a server's
processor time.

    python3 benches/triggers.py --ndb target/release/ndb [--pairs 5] [--seconds 5] [--only audit]

Needs initdb, postgres and pgbench of PostgreSQL 15.
"""

import argparse
import re
import statistics
import tempfile
import time

from peer_postgres import MeasuredServer, cpu_seconds, measured_postgres, psql
from pgbench_postgres import pgbench

ROWS = 100_000

SCHEMA = f"""
CREATE TABLE accounts (id bigint PRIMARY KEY, balance int NOT NULL, updated_at timestamptz);
INSERT INTO accounts SELECT n, 0 FROM generate_series(1, {ROWS}) n;
CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN NEW.updated_at := now(); RETURN NEW; END $$;
CREATE TRIGGER touch BEFORE UPDATE ON accounts FOR EACH ROW EXECUTE FUNCTION touch();

CREATE TABLE orders (id bigint PRIMARY KEY, payload text NOT NULL);
CREATE TABLE trail (id bigserial PRIMARY KEY, at timestamptz NOT NULL, operation text NOT NULL, new_row jsonb);
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN INSERT INTO trail (at, operation, new_row) VALUES (now(), TG_OP, to_jsonb(NEW)); RETURN NULL; END $$;
CREATE TRIGGER audit AFTER INSERT ON orders FOR EACH ROW EXECUTE FUNCTION audit();

CREATE FUNCTION sum_to(n int) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE total bigint := 0;
BEGIN
  FOR i IN 1..n LOOP
    IF i % 3 = 0 THEN total := total + i; ELSE total := total - 1; END IF;
  END LOOP;
  RETURN total;
END $$;
"""

# For each workload: its clients and its script.
WORKLOADS = {
    "updated_at": (16, f"\\set id random(1, {ROWS})\nUPDATE accounts SET balance = balance + 1 WHERE id = :id;\n"),
    "audit": (
        16,
        "\\set id random(1, 9000000000000000)\n"
        "INSERT INTO orders VALUES (:id, 'a payload of some forty characters in all');\n",
    ),
    "loop": (1, "SELECT sum_to(100000);\n"),
}


def run(server, clients, script, seconds):
    """Transactions for each second of the server's processor time."""
    with tempfile.NamedTemporaryFile("w", suffix=".sql") as file:
        file.write(script)
        file.flush()
        before = cpu_seconds(server.pid)
        out = pgbench(server, "-n", "-M", "prepared", "-f", file.name, "-c", str(clients), "-T", str(seconds))
    # A process of PostgreSQL that is just ending may be counted twice or not at all.
    time.sleep(0.2)
    return int(re.search(r"actually processed: (\d+)", out).group(1)) / (cpu_seconds(server.pid) - before)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=5)
    parser.add_argument("--only", choices=WORKLOADS)
    args = parser.parse_args()
    servers = [MeasuredServer(args.ndb), measured_postgres()]
    try:
        for server in servers:
            psql(server, SCHEMA)
        print("| workload | NodeDB per CPU second | PostgreSQL | ratio |")
        print("|---|---|---|---|")
        for name in [args.only] if args.only else WORKLOADS:
            pairs = [[run(server, *WORKLOADS[name], args.seconds) for server in servers] for _ in range(args.pairs)]
            own, other = (statistics.median(figures) for figures in zip(*pairs))
            ratio = statistics.median(a / b for a, b in pairs)
            print(f"| {name} | {own:,.0f} | {other:,.0f} | {ratio:.2f} × |", flush=True)
    finally:
        for server in servers:
            server.close()


if __name__ == "__main__":
    main()
