"""One subject does not stall the background work of the others."""

import json
import os
import time

from events.embeddings import Endpoint, wrong_rows
from events.webhooks import Handler, Receiver
from testbed.server import Server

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


def naive_trigger(site, statement):
    """Creates an async trigger on `notes` that takes no precautions, or replaces its function."""
    site.sql(f"""CREATE OR REPLACE FUNCTION naive() RETURNS trigger LANGUAGE plpgsql AS
        $$ BEGIN {statement}; RETURN NULL; END $$;
        CREATE OR REPLACE TRIGGER naive AFTER INSERT ON notes FOR EACH ROW ASYNC EXECUTE FUNCTION naive()""")


def passes(site, consumer, what, seconds=20):
    """Checks that a consumer catches up, and returns the number of its dead letters."""
    (now,) = site.sql("SELECT (extract(epoch FROM clock_timestamp()) * 1000)::bigint << 16")[0]
    status = f"FROM ndb_consumers WHERE name = '{consumer}'"
    site.user("ada").http("INSERT INTO notes (id, body) VALUES (0, '0') ON CONFLICT (id) DO UPDATE SET body = '0'")
    is_done = until(lambda: site.sql(f"SELECT 1 {status} AND position > {now} AND state = 'waiting'"), seconds)
    site.check(is_done, f"{what}: {site.sql(f'SELECT state, last_error {status}')}")
    return site.sql(f"SELECT dead_letters {status}")[0][0]


def clear(site):
    site.sql("DROP TRIGGER IF EXISTS naive ON notes; DELETE FROM notes")


def awkward_letters(site):
    """Any event can become a dead letter, which counts as space and can be retried after a crash."""
    site.sql("ALTER TABLE notes ADD extra json[]; CREATE TABLE copies (id int, hash text)")
    naive_trigger(site, "PERFORM NEW.body::int")
    rows = """(1, repeat('é' || chr(1), 400000), NULL), (2, 'x', ARRAY[(repeat('[', 512) || repeat(']', 512))::json]),
        (3, 'x', array_fill('1e60000'::json, ARRAY[100])), (4, repeat('x', 600000), NULL)"""
    site.sql(f"INSERT INTO notes (id, body, extra, owner) SELECT *, 'eve' FROM (VALUES {rows}) v")
    site.same(passes(site, "notes.naive", "large events"), 4, "their dead letters")
    site.server.kill()
    site.server.start()
    site.connect()

    def size():
        return site.sql("SELECT pg_database_size(current_database())")[0][0]

    site.sql("DELETE FROM notes WHERE id = 4")
    site.check(until(lambda: size() > 3_800_000, 10), "dead letters count as space")
    site.sql("ALTER CONSUMER notes.naive RETRY DEAD LETTERS")
    (large,) = [row[0] for row in site.sql("SHOW DEAD LETTERS FOR notes.naive") if 'integer: "xxx' in row[5]] or [0]
    before = size()
    site.sql(f"ALTER CONSUMER notes.naive DISCARD DEAD LETTERS ({large})")
    site.check(size() < before - 500_000, "a discarded letter counts no longer")
    naive_trigger(site, "INSERT INTO copies VALUES (NEW.id, md5(NEW::text))")
    site.sql("ALTER CONSUMER notes.naive RETRY DEAD LETTERS")
    wanted = site.sql("SELECT id, md5(notes::text) FROM notes WHERE id > 0 ORDER BY 1")
    site.same(site.sql("TABLE copies ORDER BY 1"), wanted, "the retried events")
    site.same(site.sql("SHOW DEAD LETTERS FOR notes.naive"), [], "the letters after a retry")
    clear(site)


def many_letters(site):
    """Many failing events neither stop a trigger nor undo the events between them."""
    count = 10500 if os.environ.get("NODEDB_TEST_ALL_CASES") else 500
    site.sql("CREATE TABLE seen (id int PRIMARY KEY)")
    naive_trigger(site, "IF NEW.id % 50 < 2 THEN INSERT INTO seen VALUES (NEW.id); END IF; PERFORM NEW.body::int")
    body = "CASE WHEN g % 50 = 0 THEN '1' ELSE 'x' END"
    site.user("eve").http(f"INSERT INTO notes (id, body) SELECT g, {body} FROM generate_series(1, {count}) g")
    site.same(
        passes(site, "notes.naive", "many failing events", 20 + count / 100), count // 50 * 49, "their dead letters"
    )
    site.same(site.sql("SELECT count(*), max(id % 50) FROM seen"), [[count // 50 + 1, 0]], "the effects")
    site.sql("ALTER CONSUMER notes.naive DISCARD DEAD LETTERS")
    site.same(site.sql("SHOW DEAD LETTERS FOR notes.naive"), [], "the letters after DISCARD")
    clear(site)


def greedy_event(site):
    """An event that exhausts the memory of the trigger's owner by itself is not retried for ever."""
    site.sql("""CREATE ROLE frugal; ALTER ROLE frugal BUDGET (memory = '8MB'); ALTER TABLE notes OWNER TO frugal;
        CREATE TABLE copied (body text); GRANT ALL ON copied TO frugal""")
    naive_trigger(site, "FOR i IN 1..NEW.id LOOP INSERT INTO copied VALUES (repeat(NEW.body, 200000)); END LOOP")
    site.user("eve").http("INSERT INTO notes (id, body) VALUES (100, 'x')")
    site.same(passes(site, "notes.naive", "an event that needs too much memory"), 1, "its dead letter")
    clear(site)
    site.sql("ALTER TABLE notes OWNER TO nodedb")


def held_locks(site):
    """A short transaction may block a job. A long one ends its session, and the next one of its subject at once."""
    naive_trigger(site, "UPDATE notes SET body = 'done' WHERE id = NEW.id")

    def hold(subject, number):
        user = site.user(subject)
        site.sql("ALTER CONSUMER notes.naive PAUSE")
        user.http(f"INSERT INTO notes (id) VALUES ({number})")
        user.postgres(f"BEGIN; SELECT FROM notes WHERE id = {number} FOR UPDATE")
        site.sql("ALTER CONSUMER notes.naive RESUME")
        return user

    bob = hold("bob", 1)
    time.sleep(0.2)
    site.same(bob.postgres("COMMIT"), [], "a short transaction")
    began = time.monotonic()
    for number in range(2, 12):
        eve = hold("eve", number)
        if passes(site, "notes.naive", "a locked row", 10) or eve.postgres("COMMIT") != "57P01":
            break
    site.check("blocked background work" in eve.heard, f"the holder's error: {eve.heard}")
    site.check(time.monotonic() - began < 9, "later locks of the subject get no new budget")
    site.same(site.sql("SELECT count(*) FROM notes WHERE body = 'done' AND id > 0"), [[11]], "the effects")

    eve = site.user("eve")
    eve.postgres("BEGIN; SELECT FROM notes WHERE id = 2 FOR SHARE")
    site.sql("CREATE SCHEDULE s EVERY '1 second' AS UPDATE notes SET body = 'run' WHERE id = 2")
    site.check(until(lambda: site.sql("SELECT 1 FROM notes WHERE body = 'run'"), 10), "a schedule gets the lock")
    eve.postgres("ROLLBACK")
    site.sql("DROP SCHEDULE s")
    clear(site)


class Picky(Handler):
    """Refuses some requests for their content, and all of them while `is_down`."""

    def do_POST(self):
        receiver, length = self.server.receiver, int(self.headers["content-length"])
        if length > 1 << 20:
            self.close_connection = True
            return
        events = [event["after"] for event in json.loads(self.rfile.read(length))]
        status = 503 if receiver.is_down else 422 if any(row["body"] == "x" for row in events) else 200
        receiver.requests.append(status)
        receiver.events[status] += [row["id"] for row in events]
        self.send_response(status)
        self.send_header("content-length", "0")
        self.end_headers()


def refused_events(site):
    """A webhook isolates the events that its receiver refuses, but waits for a receiver that is down."""
    receiver = Receiver()
    receiver.listener.RequestHandlerClass, receiver.is_down = Picky, True
    site.sql("CREATE CHANGE STREAM changes ON notes")
    site.sql(f"CREATE WEBHOOK picky ON STREAM changes {receiver.clauses('/')}")
    eve, body = site.user("eve"), "CASE WHEN g % 4 = 0 THEN 'x' ELSE '' END"
    eve.http(f"INSERT INTO notes (id, body) SELECT g, {body} FROM generate_series(1, 40) g")
    site.check(until(lambda: len(receiver.requests) > 3, 20), "further attempts")
    site.same(site.sql("SHOW DEAD LETTERS FOR picky"), [], "dead letters while the receiver is down")
    receiver.is_down = False
    eve.http("INSERT INTO notes (id, body) VALUES (41, repeat('y', 1500000))")
    site.same(passes(site, "picky", "refused events"), 11, "their dead letters")
    site.same(sorted(receiver.events[200]), [0] + [g for g in range(41) if g % 4], "the other events")
    site.sql("DROP WEBHOOK picky")
    site.sql("DROP CHANGE STREAM changes")
    receiver.stop()
    clear(site)


def run(site, options):
    many_letters(site)
    greedy_event(site)
    held_locks(site)
    refused_events(site)
    with Server(options.ndb, cores=options.cores, options=["--outbound-allow", "127.0.0.1"]) as server:
        killed = Site(server, "killed")
        awkward_letters(killed)
        locked_vectors(killed)
    site.results += killed.results
