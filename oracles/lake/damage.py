"""Damaged files of a cold table give XX001, and never a wrong answer (H5)."""

import collections

import psycopg

FLIPS = 200
SETUP = """
CREATE TABLE t (n int PRIMARY KEY, price numeric(12,2), note text, ratio float8, tags int[], span interval, v vector(2));
INSERT INTO t SELECT n, n * 1.25, nullif(md5(n::text), md5('7')), 1.0 / n, ARRAY[n, NULL], n * interval '1 min', ARRAY[n, 1]::vector
FROM generate_series(1, 3200) n
"""
QUERIES = [
    "SELECT * FROM t",
    "SELECT sum(price), max(note) FROM t WHERE n BETWEEN 2850 AND 2950",
    "SELECT count(*) FROM t WHERE note IS NULL",
    "SELECT count(*) FROM t",
]


def answer(connection, query):
    try:
        return sorted(connection.execute(query).fetchall())
    except psycopg.Error as error:
        assert error.sqlstate == "XX001", (query, error.sqlstate, error)
        return None


def damage(lake):
    """Flips one bit at a time, and then cuts each file short. A debug build writes several files with many row groups."""
    lake.environment["NODEDB_TEST_THRESHOLDS"] = "low"
    connection = lake.session(in_bucket=not lake.options.short)
    connection.execute(SETUP)
    expected = [answer(connection, query) for query in QUERIES]
    connection.execute("ALTER TABLE t SET TABLESPACE lake")
    files, outcomes = {url: lake.read(url) for url in sorted(lake.files())}, collections.Counter()

    def is_noticed(url, damaged):
        lake.write(url, damaged)
        found = [answer(connection, query) for query in QUERIES]
        lake.write(url, files[url])
        assert all(own in (None, right) for own, right in zip(found, expected)), url
        return None in found

    def flipped(url):
        damaged = bytearray(files[url])
        damaged[lake.random.randrange(len(damaged))] ^= 1 << lake.random.randrange(8)
        return bytes(damaged)

    # A node caches lists and indexes once it has verified them. So these are damaged before any scan reads them.
    for url in sorted(files, key=lambda url: not url.endswith("/list")):
        if not url.endswith(".parquet"):
            lake.servers[-1].kill()
            connection = lake.connect(lake.serve(name="0"))
            assert all(is_noticed(url, flipped(url)) for _ in range(10)), url
            assert is_noticed(url, files[url][:-1]), url
    parquet = [url for url in files if url.endswith(".parquet")]
    for _ in range(FLIPS):
        url = lake.random.choice(parquet)
        outcomes[is_noticed(url, flipped(url))] += 1
    # The other bits are in footers, which only other engines read.
    assert outcomes[True] > FLIPS / 2, outcomes
    for url in parquet:
        assert is_noticed(url, files[url][: len(files[url]) // 2]), url
        assert is_noticed(url, files[url][:2]), url
    assert [answer(connection, query) for query in QUERIES] == expected
    return f"{len(files)} files; {outcomes[True]} of {FLIPS} flipped bits gave XX001, and the others the right rows"
