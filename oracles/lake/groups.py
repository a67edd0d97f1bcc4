"""One report over 16 databases in two Raft groups, as in `docs/guides/scaling-out.md`. The engine knows only one node."""

import collections
import os

from testbed.suite import wait

from . import readers

DATABASES = [f"shop{n}" for n in range(16)]
ORDERS = " UNION ALL ".join(f"SELECT * FROM ndb.{name}.orders" for name in DATABASES)
REPORT = f"SELECT tenant, sum(total) FROM ({ORDERS}) AS orders GROUP BY tenant"


def load(lake):
    """Fills and publishes the databases. Returns the node of group 1, and the sum of each tenant's orders."""
    first_dir = f"{lake.folder}/first"
    lake.ndb("cluster", "init", "--data-dir", first_dir)
    first = lake.serve("--cluster-port", "0", name="first")
    lake.ndb("cluster", "group", "add", "--data-dir", first_dir)
    token = lake.ndb("cluster", "token", "--data-dir", first_dir).split()[0]
    second = lake.serve("--cluster-port", "0", "--join", first.fields["peer"], "--join-token", token, "--group", "1")
    admin, sums = lake.connect(first), collections.Counter()
    healthy = "SELECT FROM ndb_groups WHERE id = 1 AND problem IS NULL AND directory_version > 0"
    wait("group 1", lambda: admin.execute(healthy).fetchall())
    admin.execute("CREATE ROLE reader LOGIN")
    [lake.token] = admin.execute("CREATE TOKEN engines FOR reader VALID FOR '1 day'").fetchone()
    lake.location = f"file://{lake.folder}/lake"
    for n, name in enumerate(DATABASES):
        admin.execute(f"CREATE DATABASE {name} WITH raft_group = {n % 2}")
        os.makedirs(f"{lake.folder}/lake/{name}")
        shop = lake.connect([first, second][n % 2], database=name)
        shop.execute(f"CREATE TABLESPACE lake LOCATION '{lake.location}/{name}'")
        shop.execute("CREATE TABLE orders (tenant TEXT, id INT, total NUMERIC(12, 2), PRIMARY KEY (tenant, id))")
        rows = f"SELECT '{name}-' || id % 3, id, id * 0.25 + {n} FROM generate_series(1, {lake.random.randint(50, 500)}) id"
        shop.execute(f"INSERT INTO orders {rows}; GRANT SELECT ON orders TO reader")
        shop.execute("ALTER TABLE orders SET (iceberg = on)")
        shop.execute("REFRESH ICEBERG")
        sums.update(dict(shop.execute("SELECT tenant, sum(total) FROM orders GROUP BY 1").fetchall()))
    return second, dict(sums)


def report(lake):
    """DuckDB runs the report, and PyIceberg lists the databases of both groups."""
    node, expected = load(lake)
    assert sorted(readers.pyiceberg(lake, node).list_namespaces()) == sorted((name,) for name in DATABASES)
    assert dict(readers.duck(lake, node).execute(REPORT).fetchall()) == expected


def trino_report(lake):
    """Trino lists the databases of both groups, and runs the report."""
    node, expected = load(lake)
    trino = readers.Trino(lake, node)
    assert set(DATABASES) <= {name for (name,) in trino.rows("SHOW SCHEMAS FROM ndb")}
    assert dict(trino.rows(REPORT)) == expected
