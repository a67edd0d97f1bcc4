#!/usr/bin/env python3
"""Times the catalog queries of SQLAlchemy's reflection over 1,000 tables, on NodeDB and on PostgreSQL in turn.

    catalog.py NODEDB_URL POSTGRES_URL

Both URLs name empty databases. Needs SQLAlchemy and psycopg. Only the time inside of the driver is counted.
"""

import statistics
import sys
import time

from sqlalchemy import create_engine, event, inspect, text

TABLES = 1000
ROUNDS = 5
QUERIES = {
    "table names": lambda look: look.get_table_names(),
    "columns of all": lambda look: look.get_multi_columns(),
    "keys of all": lambda look: look.get_multi_foreign_keys(),
    "indexes of all": lambda look: look.get_multi_indexes(),
    "columns of one": lambda look: look.get_columns("t500"),
    "keys of one": lambda look: look.get_foreign_keys("t500"),
    "indexes of one": lambda look: look.get_indexes("t500"),
}


class TimedConnection:
    def __init__(self, url):
        self.engine = create_engine(url.replace("postgres://", "postgresql+psycopg://"), isolation_level="AUTOCOMMIT")
        self.seconds = 0
        event.listen(self.engine, "before_cursor_execute", lambda *_: self._add(-time.perf_counter()))
        event.listen(self.engine, "after_cursor_execute", lambda *_: self._add(time.perf_counter()))
        self.connection = self.engine.connect()

    def _add(self, seconds):
        self.seconds += seconds

    def fill(self):
        for n in range(len(inspect(self.connection).get_table_names()), TABLES):
            self.connection.execute(
                text(
                    f"CREATE TABLE t{n} (id serial PRIMARY KEY, other int REFERENCES t{n // 2}, name varchar(40) NOT NULL UNIQUE, "
                    "at timestamptz DEFAULT now(), price numeric(8, 2) CHECK (price > 0), tags text[], more jsonb, done boolean)"
                )
            )
        self.connection.execute(text("ANALYZE"))

    def milliseconds(self, query):
        self.seconds = 0
        query(inspect(self.connection))
        return 1000 * self.seconds


def main():
    servers = [TimedConnection(url) for url in sys.argv[1:3]]
    for server in servers:
        server.fill()
    print(f"{'':16}{'first':>8}{'NodeDB':>8}{'PostgreSQL':>12}{'ratio':>7}")
    for name, query in QUERIES.items():
        own, theirs = zip(*([server.milliseconds(query) for server in servers] for _ in range(ROUNDS)))
        ours, peer = statistics.median(own), statistics.median(theirs)
        print(f"{name:16}{own[0]:8.1f}{ours:8.1f}{peer:12.1f}{ours / peer:7.1f}", flush=True)


if __name__ == "__main__":
    main()
