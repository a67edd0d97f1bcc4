"""A large table with a vector, a text and a spatial index, a writer for it, and a query that uses all three."""

import contextlib
import random
import threading
import time

from testbed.suite import connect

DIMENSIONS, COPY_BYTES = 64, 16 << 20
SCHEMA = f"""
CREATE TABLE items (id int PRIMARY KEY, body text, place geometry, embedding vector({DIMENSIONS}), payload text);
CREATE INDEX ON items USING fulltext (body) WITH (analyzer = 'simple');
CREATE INDEX ON items USING rtree (place);
CREATE INDEX ON items USING hnsw (embedding vector_l2_ops)
"""
# No update changes its answer.
HYBRID = f"""SELECT id FROM items WHERE text_match(body, 'w3') AND ST_DWithin(place, ST_MakePoint(50, 50), 30)
ORDER BY embedding <-> '{[0.5] * DIMENSIONS}' LIMIT 10"""


def load(connection, rows, megabytes, draw):
    """The payloads have so many megabytes in all, and do not compress."""
    size = (megabytes << 20) // rows
    connection.execute(SCHEMA)
    for first in range(0, rows, step := max(1, COPY_BYTES // size)):
        with connection.cursor().copy("COPY items FROM STDIN") as copy:
            for key in range(first, min(rows, first + step)):
                place = f"POINT({draw.uniform(0, 100)} {draw.uniform(0, 100)})"
                vector = [round(draw.random(), 4) for _ in range(DIMENSIONS)]
                copy.write(f"{key}\tw{key % 20} new\t{place}\t{vector}\t{draw.randbytes(size // 2).hex()}\n")
    connection.execute("CHECKPOINT")


def update(first, last):
    """The statement that gives these rows another word, and rotates their payloads."""
    values = "body = 'w' || id % 20 || ' ' || left(payload, 3), payload = substr(payload, 2) || left(payload, 1)"
    return f"UPDATE items SET {values} WHERE id BETWEEN {first} AND {last}"


def exact_answer(connection):
    with connection.transaction():
        connection.execute("SET LOCAL vector_recall = 1")
        return connection.execute(HYBRID).fetchall()


@contextlib.contextmanager
def updating(url, rows, pause_s):
    """Updates random rows until the block ends. It gives a list that grows by the seconds of each commit."""
    seconds, errors, is_over = [], [], threading.Event()

    def write():
        try:
            with connect(url) as connection:
                while not is_over.wait(pause_s):
                    key, began = random.randrange(rows), time.monotonic()
                    connection.execute(update(key, key))
                    seconds.append(time.monotonic() - began)
        except Exception as error:
            errors.append(error)

    thread = threading.Thread(target=write, daemon=True)
    thread.start()
    try:
        yield seconds
    finally:
        is_over.set()
        thread.join()
    assert not errors, f"an update has failed: {errors}"
