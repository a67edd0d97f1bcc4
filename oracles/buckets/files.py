"""Trials of Parquet files in a bucket. pyarrow writes and reads them too, and a table judges the pruned scans."""

import datetime
import decimal
import io
import itertools
import threading

import pyarrow as pa
import pyarrow.parquet as pq

from .trial import connect, refusal, wait

DAY = datetime.datetime(2026, 1, 1)
FLOATS = [float("-inf"), -1.5, -0.0, 0.0, 0.1, 2.5, float("inf"), float("nan")]
# Each column's type, values near its edges, and the forms in which a condition uses it.
COLUMNS = {
    "small": (pa.int16(), [-32768, -1, 0, 7, 10, 32767], ["{}::bigint", "{}::text", "-{}::int"]),
    "unsigned": (pa.uint32(), [0, 5, 2**31 - 1, 2**31, 2**32 - 1], []),
    "huge": (pa.uint64(), [0, 5, 2**63 - 1, 2**63, 2**64 - 1], []),
    "single": (pa.float32(), FLOATS, ["{}::float8"]),
    "wide": (pa.float64(), FLOATS, ["{}::float4"]),
    "price": (pa.decimal128(9, 2), [*map(decimal.Decimal, ["-9.5", "-0.01", "0", "1.49", "1"])], ["{}::numeric(9,0)"]),
    "word": (
        pa.string(),
        ["", "A", "B", "a", "a ", "z" * 90, "é"],
        ["{}::citext", '{} COLLATE "en-x-icu"', "{}::bpchar"],
    ),
    "flag": (pa.bool_(), [False, True], []),
    "born": (pa.date32(), [datetime.date(year, 1, 1) for year in (1900, 1970, 2026)], ["{}::timestamp"]),
    "seen": (pa.timestamp("ns"), [DAY + datetime.timedelta(hours=n) for n in (-(10**6), 0, 5, 30)], ["{}::date"]),
    "zoned": (pa.timestamp("ms", "UTC"), [DAY + datetime.timedelta(hours=n) for n in (0, 5, 30)], []),
    "clock": (pa.time64("us"), [datetime.time(1), datetime.time(1, 0, 0, 5), datetime.time(12)], []),
}


def upload(trial, name, table, **options):
    file = io.BytesIO()
    pq.write_table(table, file, **options)
    trial.store.put(f"{trial.name}/{name}", file.getvalue())
    return file.tell()


def session(trial, *options):
    trial.environment["NODEDB_TEST_THRESHOLDS"] = ""
    return trial.stack.enter_context(connect(trial.serve(*options)))


def condition(random, depth=2):
    if depth and random.random() < 0.4:
        form = random.choice(["({} AND {})", "({} OR {})", "NOT ({})"])
        return form.format(condition(random, depth - 1), condition(random, depth - 1))
    name = random.choice(list(COLUMNS))
    _, values, forms = COLUMNS[name]
    column, (a, b) = random.choice(["{}", *forms]).format(name), (f"'{own}'" for own in random.choices(values, k=2))
    op = random.choice(["=", "<>", "<", "<=", ">", ">="])
    tests = [f"{op} {a}"] * 4 + [f"IN ({a}, {b}, NULL)", f"BETWEEN {a} AND {b}", "IS NULL", "IS NOT NULL"]
    return random.choice([f"{a} {op} {column}", *(f"{column} {test}" for test in tests)])


def pruning(trial):
    """Pruning changes no answer, and one day of a year takes less than 2 % of the bytes."""
    connection, random = session(trial), trial.random
    for number, options in enumerate([{}, {"write_statistics": ["word"]}, {"use_dictionary": False}]):
        columns = {name: pa.array(random.choices([*own, None], k=24), kind) for name, (kind, own, _) in COLUMNS.items()}
        table = pa.table({"id": range(number * 24, number * 24 + 24), **columns})
        table = table.select(random.sample(table.column_names, table.num_columns))
        upload(trial, f"edges/{number}.parquet", table, row_group_size=2, **options)
        pq.write_table(table, f"{trial.folder}/{number}.parquet", row_group_size=2, **options)
    local, remote = f"'{trial.folder}/*.parquet'", f"'{trial.url}/edges/*.parquet'"
    connection.execute("CREATE EXTENSION citext; SET timezone = 'Asia/Kolkata'")
    connection.execute(f"CREATE TABLE edges AS SELECT * FROM {local}")
    for number in range(25 if trial.options.short else 250):
        # Such small row groups take many requests, and local files are pruned by the same code.
        test, edges = condition(random), local if number % 50 else remote
        pruned, whole = (sorted(connection.execute(f"SELECT id FROM {rows} WHERE {test}")) for rows in (edges, "edges"))
        assert pruned == whole, test

    size = 0
    for month in range(12):
        ids = range(month * 6000, month * 6000 + 6000)
        times = [DAY + datetime.timedelta(days=n // 200) for n in ids]
        columns = {"id": ids, "day": [at.date() for at in times], "at": pa.array(times, pa.timestamp("us", "UTC"))}
        table = pa.table(columns | {"body": [random.randbytes(300) for _ in ids]})
        size += upload(trial, f"year/{month}.parquet", table, row_group_size=600, write_statistics=list(columns))
    shares = []
    for counted, test, parameters, rows, share_max in [
        ("body", "day = '2026-07-01'", None, 200, 0.02),
        ("body", "at >= '2026-07-01' AND at < '2026-07-02'", None, 200, 0.02),
        ("body", "id BETWEEN %s AND %s", [700, 709], 10, 0.02),
        ("day", "id % 2 = 0 AND id < 6000", None, 3000, 0.01),
    ]:
        trial.proxy.requests.clear()
        query = f"SELECT count({counted}) FROM '{trial.url}/year/*.parquet' WHERE {test}"
        assert connection.execute(query, parameters).fetchone() == (rows,), test
        shares.append(sum(sent for _, _, sent in trial.proxy.requests) / size)
        assert shares[-1] < share_max, (test, shares)
    return f"one day of a year fetches {shares[0]:.1%} of the bytes"


def statements(trial):
    """`COPY` in both directions, privileges, files that change, and a store that hangs."""
    connection, url = session(trial), trial.url
    connection.execute(r"""
        CREATE TABLE t (id int PRIMARY KEY, note text, key uuid, tags text[], price numeric, at timestamptz,
                        span interval, doc jsonb, raw bytea, ratio float8, point vector(2));
        INSERT INTO t VALUES (1, E'a\tb\\N\n\\.\né', gen_random_uuid(), '{a,NULL,"b c"}', 1.50, now(), '1 mon 2 s',
                              '{"a": [1]}', '\x005c', 0.1::float8 + 0.2, '[1,2]'),
                             (2, '', NULL, '{}', 'NaN', 'infinity', NULL, 'null', '', 'NaN', NULL);
        CREATE TABLE u (LIKE t INCLUDING ALL); CREATE ROLE guest LOGIN; GRANT ALL ON t, u TO guest""")
    for file in [f"'file://{trial.folder}/t.parquet'", f"'{url}/t.parquet'"]:
        connection.execute(f"COPY t TO {file}; DELETE FROM u")
        with connection.transaction(force_rollback=True):
            assert connection.execute(f"COPY u FROM {file} (FORMAT parquet) WHERE id = 2").rowcount == 1
        assert connection.execute(f"COPY u FROM {file}", prepare=True).rowcount == 2
        assert not connection.execute("SELECT t::text FROM t EXCEPT SELECT u::text FROM u").fetchall()
    assert pq.read_table(pa.BufferReader(trial.store.get(f"{trial.name}/t.parquet"))).num_rows == 2
    trial.store.put(f"{trial.name}/a b.csv", b"n\n1\n2\n")
    trial.store.put(f"{trial.name}/broken.parquet", b"x" * 100)
    assert connection.execute(f"SELECT sum(n) FROM '{url}/*.csv'").fetchone() == (3,)
    for statement, code in [
        (f"COPY u FROM {file}", "23505"),
        (f"COPY u (id) FROM {file}", "22P04"),
        (f"COPY u FROM '{url}/a b.csv'", "0A000"),
        (f"COPY (SELECT 1 / (id - 2) FROM t) TO '{url}/none.parquet'", "22012"),
        (f"SELECT * FROM '{url}/none.parquet'", "58P01"),
        (f"CREATE VIEW nothing AS SELECT * FROM '{url}/none*.parquet'", "58P01"),
        (f"SELECT * FROM '{url}/broken.parquet'", "XX001"),
    ]:
        assert refusal(connection, statement) == code, statement
    reading = [f"SELECT * FROM {file}", f"COPY u FROM {file}", f"CREATE TEMP VIEW w AS SELECT * FROM {file}"]
    with connect(trial.servers[0], role="guest") as guest:
        assert {refusal(guest, statement) for statement in [*reading, f"COPY t TO {file}"]} == {"42501"}

    total = f"SELECT sum(n) FROM '{url}/parts/*.parquet' WHERE n > 1"
    for name, n, expected in [("a", 1, None), ("a", 2, 2), ("b", 3, 5)]:
        upload(trial, f"parts/{name}.parquet", pa.table({"n": [n]}))
        assert connection.execute(total, prepare=True).fetchone() == (expected,)
    connection.execute(f"CREATE VIEW v AS {total}; CREATE MATERIALIZED VIEW m AS SELECT * FROM v")
    assert connection.execute(f"CREATE TABLE c AS SELECT * FROM {file}").rowcount == 2
    assert connection.execute("SELECT * FROM m").fetchall() == [(5,)]
    trial.proxy.requests.clear()
    with connect(trial.servers[0], role="guest") as guest:
        for form in ["SELECT * FROM v", "EXPLAIN TABLE v", "CREATE TEMP TABLE w AS TABLE v"]:
            assert refusal(guest, form) == "42501", form
    assert refusal(connection, "COPY u FROM STDIN WHERE id IN (SELECT * FROM v)") == "0A000"
    assert not [path for _, path, _ in trial.proxy.requests if "parts" in path]
    connection.execute("GRANT SELECT (sum) ON v TO guest")
    with connect(trial.servers[0], role="guest") as guest:
        assert guest.execute("SELECT sum FROM v").fetchall() == [(5,)]

    other = trial.stack.enter_context(connect(trial.servers[0]))
    trial.proxy.is_running.clear()
    for statement in [*reading, total, "REFRESH MATERIALIZED VIEW m", f"COPY t TO {file}"]:
        requests, codes = trial.proxy.injected.total(), []
        thread = threading.Thread(target=lambda sql, to: to.append(refusal(connection, sql)), args=[statement, codes])
        thread.start()
        wait("a request", lambda before=requests: trial.proxy.injected.total() > before)
        other.execute("UPDATE t SET ratio = 1")
        other.execute("SELECT pg_cancel_backend(%s)", [connection.info.backend_pid])
        thread.join()
        assert codes == ["57014"], (statement, codes)


def other_writers(trial):
    """Columns as pandas, Spark and other programs write them keep their values."""
    connection, numbers = session(trial), itertools.count()

    def read(*columns, select="x", **options):
        """The sorted texts of `select` over one file for each of these values of the column x."""
        start = f"{trial.folder}/{next(numbers)}"
        for n, column in enumerate(columns):
            pq.write_table(pa.table({"x": column}), f"{start}-{n}.parquet", row_group_size=2, **options)
        found = connection.execute(f"SELECT coalesce(({select})::text, 'NULL') FROM '{start}-*.parquet'")
        return sorted(text for (text,) in found)

    far = [datetime.datetime(1500, 1, 1), datetime.datetime(9999, 12, 31)]
    as_spark = {"use_deprecated_int96_timestamps": True, "store_schema": False}
    widest = "9" * 36 + ".99"
    for found, expected in [
        *((read([1], compression=codec), ["1"]) for codec in ("snappy", "gzip", "zstd", "lz4", "brotli")),
        (read(far, select="x::timestamp", **as_spark), ["1500-01-01 00:00:00", "9999-12-31 00:00:00"]),
        (read(pa.array([1700000000123456000], pa.timestamp("ns"))), ["2023-11-14 22:13:20.123456"]),
        (read(pa.array([0], pa.timestamp("ms", "Asia/Tokyo"))), ["1970-01-01 00:00:00+00"]),
        (read(pa.array([2**32 - 1], pa.uint32())), ["4294967295"]),
        (read(pa.array(map(decimal.Decimal, ["-0.10", widest]), pa.decimal128(38, 2))), ["-0.10", widest]),
        (read(pa.array(["b", None, "a", "b"]).dictionary_encode()), ["NULL", "a", "b", "b"]),
        (read(pa.nulls(1)), ["NULL"]),
        (read(pa.array([b"ab"], pa.binary(2))), ["\\x6162"]),
        (read(pa.array([[1, 2], [], None, [3, None]], pa.list_(pa.int32())), select="count(x)"), ["3"]),
        (read([["a", "b"]], select="count(x)"), ["1"]),
        (read(pa.array([], pa.int64()), select="count(*)"), ["0"]),
        (
            read(pa.array([1000], pa.timestamp("ms")), pa.array([2000000], pa.timestamp("us"))),
            ["1970-01-01 00:00:01", "1970-01-01 00:00:02"],
        ),
    ]:
        assert found == expected, (found, expected)


def large_file(trial):
    """A file of several parts and windows goes through a store that fails."""
    connection = session(trial)
    table = pa.table({"id": range(5000), "body": [trial.random.randbytes(4000) for _ in range(5000)]})
    upload(trial, "in.parquet", table, write_batch_size=100)
    trial.proxy.faults, trial.proxy.share = ["500", "lost request", "damaged request"], 0.2
    connection.execute(f"COPY (SELECT * FROM '{trial.url}/in.parquet') TO '{trial.url}/out.parquet'")
    assert pq.read_table(pa.BufferReader(trial.store.get(f"{trial.name}/out.parquet"))).to_pydict() == table.to_pydict()
    assert any("partNumber=3" in path for _, path, _ in trial.proxy.requests)
