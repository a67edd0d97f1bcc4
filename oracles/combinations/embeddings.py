"""Embeddings and `rerank` on the tables of a round. PostgreSQL has neither, so the endpoint's functions judge.

A model and a table in the vault stay, so the attacks and the checks after a dump, a restore and a kill cover them too.
"""

import functools

from events.embeddings import Endpoint, score_of, wrong_rows

from . import writes
from .connection import OWNER, Difference
from .schema import SECRET
from .statements import attempt

# What a copy of the database must have.
CATALOG = [
    "SHOW MODELS WITH SECRETS",
    "SELECT schema_name, table_name, column_name, source_column, model FROM ndb_embeddings",
    "SELECT * FROM vault.embedded",
]
WRITES = [writes.insert, writes.update, writes.update, writes.delete] * 3


@functools.cache
def endpoint():
    return Endpoint()


def create(round_):
    node, url = round_.node.connection, f"http://127.0.0.1:{endpoint().server_port}/{SECRET}"
    node.must(f"""CREATE MODEL IF NOT EXISTS "a""b" WITH (url = '{url}', dimensions = 3, api_key = '{SECRET}')""")
    options = f"task = 'rerank', provider = 'cohere', url = '{url}', api_key = '{SECRET}'"
    node.must(f'CREATE MODEL IF NOT EXISTS "order" WITH ({options})')
    node.must('GRANT USAGE ON MODEL "a""b" TO PUBLIC')
    node.must(
        'CREATE TABLE IF NOT EXISTS vault.embedded (id serial PRIMARY KEY, "user" text, "select" vector(3) EMBED ("user") USING "a""b")'
    )
    node.must('INSERT INTO vault.embedded ("user") VALUES (random())')
    node.must('WAIT FOR CONSUMER vault.embedded."select"')


def check_rerank(node, table, text):
    """Each row gets the score of its own text."""
    sql = f"SELECT {text}, rerank('order', 'red', {text}) FROM {table.sql}"
    for own, score in node.must(sql):
        expected = score_of("red", own) if own else {None: None, "": 0}[own]
        if (score and float(score)) != expected:
            raise Difference(f"{sql}\n  has the score {score} for {own!r}")


def check(round_):
    """Embeds a text of each table, and writes at random. No vector is ever outdated, and in the end none is missing."""
    node, pairs = round_.node.connection, []
    for table in round_.schema.tables:
        if texts := [column for column in table.columns if column.type == "text" and not column.is_field]:
            text = round_.draw.choice(texts).sql
            check_rerank(node, table, text)
            sql = f'ALTER TABLE {table.sql} ADD embedded vector(3) EMBED ({text}) USING "a""b"'
            answer = node.run(sql, OWNER)
            round_.log(sql, answer.code)
            # A partition takes no columns of its own.
            if answer.code and answer.code not in ("0A000", "42809"):
                raise Difference(f"{sql}\n  fails: {answer}")
            pairs += [] if answer.code else [f"SELECT {text}, embedded::text FROM {table.sql}"]

    def compare(is_complete):
        if is_complete:
            for (number,) in node.must("SELECT consumer_id FROM ndb_embeddings"):
                node.must(f"WAIT FOR CONSUMER {number}")
        # A row that violates a constraint which is NOT VALID cannot be updated.
        letters = "SELECT id FROM ndb_consumers WHERE kind = 'embedding' AND dead_letters > 0"
        codes = {row[4] for (number,) in node.must(letters) for row in node.must(f"SHOW DEAD LETTERS FOR {number}")}
        for sql in pairs:
            if wrong := wrong_rows(node.must(sql), is_complete and codes != {"23514"}):
                raise Difference(f"{sql}\n  has wrong vectors: {wrong}, and dead letters with {codes}")

    if pairs:
        compare(True)
        for write in filter(None, (attempt(round_.draw, make) for make in WRITES)):
            round_.log(write.sql, node.run(write.sql, OWNER).code)
            compare(False)
        compare(True)
