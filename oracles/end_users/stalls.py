"""One subject does not stall the background work of the others."""

from embeddings import Endpoint, wrong_rows
from server import Server

from .site import Site, until


def locked_vectors(site):
    """Locked rows are skipped. They get their vectors later, also after a crash."""
    endpoint, eve, other, ada = Endpoint(), site.user("eve"), site.user("eve"), site.user("ada")
    site.sql(endpoint.model("m", ", batch_size = 2"))
    site.sql("ALTER TABLE notes ADD v vector(3) EMBED (body) USING m")
    site.sql("WAIT FOR CONSUMER notes.v")
    site.sql("ALTER CONSUMER notes.v PAUSE")
    eve.http("INSERT INTO notes (id, body) SELECT g, g::text FROM generate_series(1, 4) g")
    eve.postgres("BEGIN; SELECT FROM notes WHERE id < 4 FOR UPDATE; UPDATE notes SET body = 'new' WHERE id = 2")
    other.postgres("BEGIN; SELECT FROM notes WHERE id = 4 FOR SHARE")
    site.sql("ALTER CONSUMER notes.v RESUME")

    def are_pending(ids, what):
        query = "SELECT array_agg(id ORDER BY id) FROM notes WHERE v IS NULL"
        site.check(until(lambda: site.sql(query) == [[ids]], 20), f"{what}: {site.sql(query)} are pending")

    ada.http("INSERT INTO notes (id, body) VALUES (5, '5')")
    are_pending([1, 2, 3, 4], "a row behind locked rows")
    eve.postgres("DELETE FROM notes WHERE id = 3; COMMIT")
    are_pending([4], "rows that were unlocked")
    sent = sorted(text for *_, request in endpoint.requests for text in request["input"])
    site.same(sent, [*"12345", "new"], "each text is sent once")
    status = "SELECT state, lag > 0 FROM ndb_consumers WHERE name = 'notes.v'"
    site.same(site.sql(status), [["running", True]], "a locked row counts as lag")
    site.server.kill()
    site.server.start()
    site.connect()
    are_pending(None, "a row that was locked at a crash")
    site.same(wrong_rows(site.sql("SELECT body, v::text FROM notes"), True), [], "the vectors")


def guarded_trigger(site):
    """A function that follows the guide passes a locked row and a large failing event, and records both."""
    site.sql("""CREATE TABLE failed (note int, code text);
        CREATE FUNCTION doubled() RETURNS trigger LANGUAGE plpgsql SET lock_timeout = '10ms' AS $$
        BEGIN UPDATE notes SET body = body::int * 2 WHERE id = NEW.id; RETURN NULL;
        EXCEPTION WHEN OTHERS THEN INSERT INTO failed VALUES (NEW.id, SQLSTATE); RETURN NULL; END $$;
        CREATE TRIGGER doubled AFTER INSERT ON notes FOR EACH ROW ASYNC EXECUTE FUNCTION doubled()""")
    site.sql("ALTER CONSUMER notes.doubled PAUSE")
    eve, ada = site.user("eve"), site.user("ada")
    eve.http("INSERT INTO notes (id, body) VALUES (1, '1'), (2, repeat('x', 600000))")
    eve.postgres("BEGIN; SELECT FROM notes WHERE id = 1 FOR UPDATE")
    ada.http("INSERT INTO notes (id, body) VALUES (3, '3')")
    site.sql("ALTER CONSUMER notes.doubled RESUME")
    site.check(until(lambda: ada.http("SELECT body FROM notes") == [["6"]], 20), "the event of another subject")
    site.same(site.sql("TABLE failed ORDER BY 1"), [[1, "55P03"], [2, "22P02"]], "the recorded failures")
    eve.postgres("ROLLBACK")
    site.sql("DROP TRIGGER doubled ON notes")


def run(site, options):
    guarded_trigger(site)
    with Server(options.ndb, cores=options.cores, options=["--outbound-allow", "127.0.0.1"]) as server:
        killed = Site(server, "killed")
        locked_vectors(killed)
    site.results += killed.results
