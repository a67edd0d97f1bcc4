"""Async triggers on the tables of a round. PostgreSQL has none, so they write nothing: they must only keep up.

Their function decodes every row, whatever has happened to the table since the event.
"""

from .connection import OWNER, Difference, quote

FUNCTION = """CREATE FUNCTION public.read_async() RETURNS trigger LANGUAGE plpgsql AS
    $$ BEGIN PERFORM OLD::text, NEW::text; RETURN NULL; END $$"""
TRIGGER = "CREATE TRIGGER reading AFTER INSERT OR UPDATE OR DELETE ON {} FOR EACH ROW ASYNC EXECUTE FUNCTION public.read_async()"


def create(round_):
    for sql in [FUNCTION] + [TRIGGER.format(table.sql) for table in round_.schema.tables if not table.is_partitioned]:
        round_.log(sql)
        round_.node.connection.must(sql, OWNER)


def check(round_):
    node = round_.node.connection
    node.must("WAIT FOR CONSUMERS")
    for consumer, name in node.must("SELECT id, name FROM ndb_consumers WHERE kind = 'trigger' AND dead_letters > 0"):
        # An old value may not fit the type that its column has now.
        if letters := [row for row in node.must(f"SHOW DEAD LETTERS FOR {consumer}") if not row[4].startswith("22")]:
            raise Difference(f"the async trigger {quote(name)} has dead letters: {letters}")
