"""Other engines read the tables of TPC-H through the catalog, while half of `lineitem` is cold. NodeDB is their judge."""

import datetime
import decimal
import os
import re
import subprocess
import sysconfig

import pyarrow.compute as pc

from testbed import outside_data

from . import readers

# The limits of the partitions of `lineitem`. About half of its rows were shipped before the fifth.
LIMITS = [
    "1992-01-01",
    "1993-01-01",
    "1994-01-01",
    "1995-01-01",
    "1995-07-01",
    "1997-01-01",
    "1998-01-01",
    "1999-01-01",
]
COLD_PARTITIONS = 4
# The columns whose sums are compared.
SUMS = {
    "lineitem": ["l_orderkey", "l_quantity", "l_extendedprice"],
    "orders": ["o_custkey", "o_totalprice"],
    "customer": ["c_acctbal"],
    "part": ["p_size", "p_retailprice"],
    "partsupp": ["ps_availqty", "ps_supplycost"],
    "supplier": ["s_acctbal"],
    "nation": ["n_regionkey"],
    "region": ["r_regionkey"],
}
# It excludes files by their bounds, and crosses from the cold partitions to the local ones.
SHIPPED = "l_shipdate >= {0}'1995-06-30' AND l_shipdate <= {0}'1995-07-01'"
TAGGED = "SELECT count(*) FROM ndb.nodedb.lineitem {} VERSION AS OF 'r1'"


def statements(path):
    """The statements of a sqllogictest file, up to its first query."""
    text = re.sub(r"--.*", "", path.read_text().split("\n----")[0])
    return [part.strip().rstrip(";") for part in re.split(r"^(?:statement|query) .*$", text, flags=re.M)[1:]]


def find_suite(lake):
    return outside_data.find(lake.options.data, "suites/risinglight/sql", "it has the schema and the queries of TPC-H")


def load(lake, suite, scale, in_bucket=True):
    """Generates, loads, moves and publishes the tables. Returns a connection, and the `totals` of the local rows."""
    connection = lake.session("--memory", "2GB", in_bucket=in_bucket)
    generator = os.path.join(sysconfig.get_path("scripts"), "tpchgen-cli")
    subprocess.run([generator, "csv", "--quiet", "-s", str(scale), "-o", f"{lake.folder}/tpch"], check=True)
    for create in statements(suite / "tpch/_create.slt"):
        # Iceberg has no texts that are compared without their padding.
        table, create = create.split()[2].lower(), re.sub(r"\bCHAR\(", "VARCHAR(", create)
        partitioning = "PARTITION BY RANGE (l_shipdate)" * (table == "lineitem")
        connection.execute(f"{create} {partitioning} WITH (engine = 'columnar')")
        for n, (start, end) in enumerate(zip(LIMITS, LIMITS[1:]) if partitioning else []):
            bounds = f"FOR VALUES FROM ('{start}') TO ('{end}')"
            connection.execute(f"CREATE TABLE lineitem_{n} PARTITION OF lineitem {bounds} WITH (engine = 'columnar')")
        command = f"COPY {table} FROM STDIN (FORMAT csv, HEADER true)"
        with open(f"{lake.folder}/tpch/{table}.csv", "rb") as file, connection.cursor().copy(command) as copy:
            while piece := file.read(1 << 20):
                copy.write(piece)
        connection.execute(f"ALTER TABLE {table} SET (iceberg = on)")
    local = totals(lambda query: connection.execute(query).fetchall())
    for n in range(COLD_PARTITIONS):
        connection.execute(f"ALTER TABLE lineitem_{n} SET TABLESPACE lake")
    assert totals(lambda query: connection.execute(query).fetchall()) == local
    [share] = connection.execute(
        f"SELECT avg((l_shipdate < '{LIMITS[COLD_PARTITIONS]}')::int) FROM lineitem"
    ).fetchone()
    assert 0.45 < share < 0.55, share
    connection.execute("ANALYZE")
    connection.execute("REFRESH ICEBERG")
    return connection, local


def totals(ask, prefix=""):
    """The count and the sums of each table, and the count of the rows of two days."""
    sums = lambda columns: ", ".join(f"sum({column})" for column in columns)
    queries = [f"SELECT count(*), {sums(columns)} FROM {prefix}{table}" for table, columns in SUMS.items()]
    queries.append(f"SELECT count(*) FROM {prefix}lineitem WHERE {SHIPPED.format('DATE ')}")
    return [tuple(ask(query)[0]) for query in queries]


def check_libraries(lake, expected):
    duck = readers.duck(lake)
    found = totals(lambda query: duck.execute(query).fetchall(), "ndb.nodedb.")
    assert found == expected, ("DuckDB", found, expected)
    catalog, found = readers.pyiceberg(lake), []
    for table, columns in SUMS.items():
        rows = catalog.load_table(f"nodedb.{table}").scan(selected_fields=columns).to_arrow()
        found.append((len(rows), *(pc.sum(rows[column]).as_py() for column in columns)))
    found.append((len(catalog.load_table("nodedb.lineitem").scan(SHIPPED.format("")).to_arrow()),))
    assert found == expected, ("PyIceberg", found, expected)


def libraries(lake):
    """DuckDB and PyIceberg return the counts and sums of NodeDB."""
    if not (suite := find_suite(lake)):
        return "skipped"
    _, expected = load(lake, suite, 0.001 if lake.options.short else 0.01, not lake.options.short)
    check_libraries(lake, expected)


def tpch_query(suite, number):
    """One text for both engines. The catalog is read-only, so the view of query 15 becomes a WITH query."""
    *views, text = statements(suite / f"tpch-full/_q{number}.slt")
    for view in views:
        head, body = re.fullmatch(r"create view (.*?) as\s(.*)", view, re.S).groups()
        text = f"with {head} as ({body}) {text}"
    # Trino rounds an average to the scale of its argument, which would change the rows that queries 17 and 22 choose.
    return re.sub(r"avg\((\w+)\)", r"avg(cast(\1 as decimal(24, 12)))", text)


def is_same(own, other):
    """Trino rounds a quotient to the scale of its operands, so a decimal is compared at the scale that Trino shows."""
    if isinstance(other, decimal.Decimal) and own is not None:
        return abs(own - other) * 2 <= decimal.Decimal(1).scaleb(other.as_tuple().exponent)
    return (own.isoformat() if isinstance(own, datetime.date) else own) == other


def work_of(lake, connection):
    """The scans of NodeDB's tables, and its requests for Parquet files."""
    scans = connection.execute("SELECT sum(seq_scan), sum(idx_scan) FROM pg_stat_user_tables").fetchone()
    return scans, sum(".parquet" in path for _, path, _ in lake.proxy.requests)


def check_trino(lake, connection, suite, expected):
    queries = {number: tpch_query(suite, number) for number in range(1, 23)}
    cluster = readers.Trino(lake, workers=2)
    idle = work_of(lake, connection)
    assert totals(cluster.rows) == expected
    assert cluster.rows(TAGGED.format("FOR")) == [expected[0][:1]]
    answers = {number: cluster.rows(query) for number, query in queries.items()}
    assert work_of(lake, connection) == idle, "NodeDB has read tables for Trino"
    for number, query in queries.items():
        own, other = connection.execute(query).fetchall(), answers[number]
        # The order of query 11 has ties.
        own, other = (sorted(own), sorted(other)) if number == 11 else (own, other)
        assert len(own) == len(other), (number, len(own), len(other))
        for pair in zip(own, other):
            assert all(map(is_same, *pair)), (number, pair)
    busy = work_of(lake, connection)
    assert busy[0] != idle[0] and busy[1] > idle[1], "the counters do not show NodeDB's own queries"
    read = [sum(size for _, path, size in node.proxy.requests if ".parquet" in path) for node in cluster.workers]
    assert all(read), f"a worker has read no file: {read}"
    return f"{sum(map(bool, answers.values()))} of 22 answers have rows; the workers read {read[0] >> 20} and {read[1] >> 20} MB"


def trino(lake):
    """Trino with two workers answers the 22 queries. DuckDB and PyIceberg return the counts and sums."""
    if not (suite := find_suite(lake)):
        return "skipped"
    connection, expected = load(lake, suite, lake.options.scale)
    check_libraries(lake, expected)
    note = check_trino(lake, connection, suite, expected)
    return f"{expected[0][0]} rows in lineitem; {note}"


def spark(lake):
    """Spark returns the counts and sums of NodeDB."""
    if not (suite := find_suite(lake)):
        return "skipped"
    _, expected = load(lake, suite, lake.options.scale, in_bucket=False)
    session = readers.spark(lake)
    found = totals(lambda query: session.sql(query).collect(), "ndb.nodedb.")
    assert found == expected, (found, expected)
    assert session.sql(TAGGED.format("")).collect()[0][0] == expected[0][0]
