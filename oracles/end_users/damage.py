"""What one subject writes or commits leaves the rows, the dumps and the readers of the others intact."""

import struct
import time
from concurrent.futures import ThreadPoolExecutor

from .budgets import limit
from .site import DENIED, counted, until


def values_that_cannot_be_loaded(site):
    site.sql("""CREATE TABLE odd (at timetz, place geography); GRANT ALL ON odd TO $role;
        GRANT RESTRICTED ACCESS ON odd""")
    eve = site.user("eve")
    for zone in ("interval '-20 hours'", "interval '100 hours'", "'UTC+167'"):
        site.same(eve.http(f"INSERT INTO odd VALUES (timetz '10:00+00' AT TIME ZONE {zone})"), "22009", zone)
    for value in ("'10:00'", "now()", "time '10:00'"):
        site.same(eve.postgres(f"SET TIME ZONE 'UTC+167'; INSERT INTO odd VALUES ({value})"), "22009", value)
    box = "ST_Expand('BOX3D(0 0 0,1 1 1)'::box3d, 1.7976931348623157e308)::text::box3d IS NULL"
    site.same(
        [eve.http(f"SELECT {own}") for own in (box, "session_timetz(1.5, now(), 'UTC')")], [[[False]], "42804"], box
    )
    for srid, wanted in ((3857, "0A000"), (4326, [])):
        shape = b"\1" + struct.pack("<Iidd", 0x20000001, srid, 370, 1)
        request = b"\0" + counted("INSERT INTO odd (place) VALUES ($1)") + struct.pack("<IBI", 1, 18, len(shape))
        site.same(eve.channel.ask(request + shape), wanted, f"a native geography in {srid}")
    site.same(site.sql("SELECT ST_AsText(place) FROM odd"), [["POINT(10 1)"]], "its coordinates are normalised")
    eve.close()


def stamps_of_a_hidden_row(site):
    site.sql("""CREATE TABLE options (owner text, id text, body text, PRIMARY KEY (owner, id)) WITH (sync = true);
        ALTER TABLE options ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON options USING (owner = auth.uid());
        CREATE FUNCTION own() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.owner := auth.uid(); RETURN NEW; END';
        CREATE TRIGGER own BEFORE INSERT ON options FOR EACH ROW EXECUTE FUNCTION own(); GRANT ALL ON options TO $role""")

    def push(user, number, op, key, body, ahead_us=0):
        change = {"number": number, "table": "options", "op": op, "key": {"owner": "ada", "id": key}}
        change |= {"time_us": time.time_ns() // 1000 + ahead_us, "set": {"body": body}}
        return user.request("POST", "/v1/sync/push", {"replica": "r", "changes": [change]})["refused"]

    eve, ada = site.user("eve"), site.user("ada")
    push(ada, 1, "insert", "old", "one")
    for number, key in enumerate(("old", "new"), 1):
        site.same(push(eve, number, "insert", key, "evil", 290_000_000), [], "a trigger moves the row")
    push(ada, 2, "insert", "new", "one")
    site.same([push(ada, 3, "update", "old", "two"), push(ada, 4, "update", "new", "two")], [[], []], "later edits")
    site.same(ada.http("SELECT body FROM options"), [["two"], ["two"]], "their values")


def slow_validation(site):
    """Readers wait while a commit tests its conditions on new rows, so a slow test must end as a conflict."""
    eve = site.user("eve")
    eve.postgres("BEGIN ISOLATION LEVEL SERIALIZABLE")
    for number in range(20):
        eve.postgres(f"SELECT id FROM notes WHERE md5(repeat(body, 20000)) = '{number}'")
    eve.postgres("INSERT INTO notes (id, body) SELECT g, '' FROM generate_series(10, 20) g")
    eve.http("INSERT INTO notes (id, body) SELECT g, 'abcdefghij' FROM generate_series(100, 600) g")
    site.same(eve.postgres("COMMIT"), "40001", "a slow validation")
    eve.close()


def unchecked_rows(site):
    """A row that violates a constraint grants nothing before its check, but a push can still exchange unique values."""
    site.sql("""CREATE TABLE profiles (id text PRIMARY KEY, handle text UNIQUE) WITH (sync = true);
        CREATE TABLE pages (id int PRIMARY KEY, handle text, rank int UNIQUE, body text) WITH (sync = true);
        ALTER TABLE profiles ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON profiles USING (id = auth.uid());
        ALTER TABLE pages ENABLE ROW LEVEL SECURITY; GRANT ALL ON profiles, pages TO $role;
        CREATE POLICY own ON pages USING (EXISTS (SELECT FROM profiles p WHERE p.handle = pages.handle));
        INSERT INTO profiles VALUES ('ada', 'ada'), ('eve', 'eve');
        INSERT INTO pages VALUES (1, 'ada', 1, 'kept'), (2, 'eve', 2, ''), (3, 'eve', 3, '')""")
    eve = site.user("eve")

    def push(replica, *updates):
        common = {"until": len(updates), "op": "update", "time_us": time.time_ns() // 1000}
        changes = [
            {**common, "number": number, "table": table, "key": {"id": key}, "set": values}
            for number, (table, key, values) in enumerate(updates, 1)
        ]
        return eve.request("POST", "/v1/sync/push", {"replica": replica, "changes": changes})["refused"]

    forged, restored = (("profiles", "eve", {"handle": own}) for own in ("ada", "eve"))
    site.check(push("a", forged, ("pages", 1, {"body": "defaced"}), restored), "a forged handle is refused")
    site.same(push("b", ("pages", 2, {"rank": 3}), ("pages", 3, {"rank": 2})), [], "an exchange")
    site.same(site.sql("SELECT rank, body FROM pages ORDER BY id"), [[1, "kept"], [3, ""], [2, ""]], "the pages")
    for call in ("ts_stat('SELECT null::tsvector')", "ts_rewrite('a', 'SELECT null::tsquery, null::tsquery')"):
        site.same(eve.http(f"SELECT * FROM {call}"), DENIED, call)


def forged_references(site):
    """A policy's volatile function does not see a row before its foreign key is checked."""
    site.sql("""CREATE TABLE diaries (id int PRIMARY KEY, owner text, body text, UNIQUE (id, owner));
        CREATE TABLE shares (diary int, owner text DEFAULT auth.uid(), FOREIGN KEY (diary, owner) REFERENCES diaries (id, owner));
        CREATE FUNCTION is_shared(d int) RETURNS bool SECURITY DEFINER LANGUAGE sql AS 'SELECT count(*) > 0 FROM shares WHERE diary = d';
        ALTER TABLE diaries ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON diaries USING (is_shared(id));
        INSERT INTO diaries VALUES (1, 'ada', 'secret'), (2, 'eve', '7');
        GRANT ALL ON diaries, shares TO $role; GRANT RESTRICTED ACCESS ON shares""")
    eve, read = site.user("eve"), "(SELECT max(body)::int FROM diaries)"
    for statement in [
        f"INSERT INTO shares VALUES (1) RETURNING {read}",
        f"WITH forged AS (INSERT INTO shares VALUES (1) RETURNING 1) SELECT {read} FROM forged",
        "INSERT INTO shares SELECT g FROM generate_series(1, 2) g RETURNING (SELECT body::int FROM diaries WHERE id = diary)",
    ]:
        site.check(eve.http(statement) and "secret" not in eve.heard, f"{statement}: {eve.heard}")
        site.same(site.sql("TABLE shares"), [], "the forged rows")


def hidden_values(site):
    """A push does not compare a guess with a hidden value, and a trigger does not lift a mask."""
    site.sql("""INSERT INTO notes VALUES (7, 'ada', repeat('x', 3000));
        CREATE TABLE shifts (author text, phone text, note text, a date, b date, PERIOD FOR valid (a, b));
        INSERT INTO shifts VALUES ('ada', 'secret', '', '2020-01-01', '2030-01-01');
        CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.author := auth.uid(); RETURN NEW; END';
        CREATE TRIGGER stamp BEFORE INSERT ON shifts FOR EACH ROW EXECUTE FUNCTION stamp();
        ALTER TABLE shifts ALTER phone SET MASK (CASE WHEN author = auth.uid() THEN phone END);
        CREATE TABLE points (time timestamptz NOT NULL, n int) WITH (engine = 'timeseries', time_column = 'time', merge_points = true);
        GRANT SELECT, INSERT, UPDATE (note) ON shifts TO $role; GRANT ALL ON points TO $role; GRANT RESTRICTED ACCESS ON shifts, points""")
    eve, _ = limit(site, "system_bytes_per_day = '2500'")
    guesses = [eve.push("r", number, "update", 7, time_us=1, body=own * 3000) for number, own in enumerate("xy", 1)]
    site.same(guesses[0], guesses[1], "a right and a wrong guess")
    portion = "UPDATE shifts FOR PORTION OF valid FROM '2021-01-01' TO '2021-01-02' SET note = 'x'"
    row, merge = "(time, _point_id) VALUES (now(), NULL)", "MERGE INTO points USING (SELECT) s ON true WHEN"
    merges = [f"{merge} NOT MATCHED THEN INSERT {row}", f"{merge} MATCHED THEN UPDATE SET _point_id = _point_id"]
    for statement in (portion, f"INSERT INTO points {row}", *merges):
        site.same(eve.http(statement), DENIED, statement)


def waiting_commit(site):
    """A commit whose deferred check waits for a lock does not hold the partitions of its topics."""
    site.sql("CREATE TOPIC news WITH (partitions = 1)")
    site.sql("""CREATE TABLE parents (id int PRIMARY KEY); INSERT INTO parents VALUES (1);
        CREATE TABLE children (id int REFERENCES parents DEFERRABLE INITIALLY DEFERRED);
        GRANT ALL ON parents, children, news TO $role; GRANT RESTRICTED ACCESS ON parents, children, news""")
    holder, eve, ada = site.user("eve"), site.user("eve"), site.user("ada")
    holder.postgres("BEGIN; DELETE FROM parents")
    with ThreadPoolExecutor() as pool:
        commit = pool.submit(eve.postgres, "BEGIN; INSERT INTO children VALUES (1); PUBLISH TO news VALUE '1'; COMMIT")
        until(lambda: site.sql("SELECT 1 FROM pg_stat_activity WHERE cardinality(pg_blocking_pids(pid)) > 0"))
        site.check(not isinstance(ada.http("PUBLISH TO news VALUE '2'"), str) and not commit.done(), ada.heard)
        holder.close()
    eve.close()


def run(site, _):
    for check in (
        values_that_cannot_be_loaded,
        stamps_of_a_hidden_row,
        slow_validation,
        unchecked_rows,
        forged_references,
        waiting_commit,
        hidden_values,
    ):
        check(site)
