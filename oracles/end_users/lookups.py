"""Trusted code looks up or changes the row that a new row refers to. A client gains nothing by a forged reference."""

import itertools
import math

from .site import DENIED, counted

SCHEMA = """
CREATE TABLE accounts (id int PRIMARY KEY, owner text, balance int, UNIQUE (owner, id));
INSERT INTO accounts VALUES (1, 'eve', 5), (7, 'ada', 4711); GRANT SELECT ON accounts TO $role;
ALTER TABLE accounts ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON accounts USING (owner = auth.uid());
CREATE FUNCTION balance_of(a int) RETURNS int STABLE SECURITY DEFINER RETURN (SELECT balance FROM accounts WHERE id = a);
CREATE FUNCTION fill() RETURNS trigger SECURITY DEFINER LANGUAGE plpgsql
    AS 'BEGIN NEW.rest := balance_of(NEW.account) - NEW.amount; RETURN NEW; END';
CREATE FUNCTION book() RETURNS trigger SECURITY DEFINER LANGUAGE plpgsql AS 'BEGIN
    UPDATE accounts SET balance = balance - NEW.amount WHERE id = NEW.account RETURNING balance INTO NEW.rest; RETURN NEW; END'
"""
PAYMENTS = """CREATE TABLE payments (id int PRIMARY KEY, account int, amount int, name text UNIQUE, span int4range, rest int,
    owner text DEFAULT auth.uid(), UNIQUE (owner, id)); GRANT ALL ON payments TO $role; GRANT RESTRICTED ACCESS ON payments;
    INSERT INTO payments VALUES (1, 1, 0, 'a', '[1,2)', 0, 'eve')"""
# What decides whether a client may refer to an account, with its error.
GATES = {
    "ALTER TABLE payments ADD FOREIGN KEY (owner, account) REFERENCES accounts (owner, id)": "23503",
    """ALTER TABLE payments ADD payer int GENERATED ALWAYS AS (account + 0) STORED,
        ADD FOREIGN KEY (owner, payer) REFERENCES accounts (owner, id)""": "23503",
    """ALTER TABLE payments ADD payer int GENERATED ALWAYS AS (account + 0) STORED, ENABLE ROW LEVEL SECURITY;
        CREATE POLICY own ON payments USING (payer IN (SELECT id FROM accounts))""": DENIED,
    """ALTER TABLE payments ENABLE ROW LEVEL SECURITY;
        CREATE POLICY own ON payments USING (account IN (SELECT id FROM accounts))""": DENIED,
}


def trigger(name, events="INSERT"):
    return f"CREATE TRIGGER own BEFORE {events} ON payments FOR EACH ROW EXECUTE FUNCTION {name}()"


def constraints(site):
    """The error does not tell whether the amount exceeds the balance."""
    rules = [
        f"ALTER TABLE payments ADD CHECK (rest >= 0); {trigger('fill', 'INSERT OR UPDATE')}",
        "ALTER TABLE payments ADD CHECK (amount <= balance_of(account))",
    ]
    writes = [
        "INSERT INTO payments VALUES (2, {}, {})",
        "UPDATE payments SET account = {}, amount = {}",
        "INSERT INTO payments VALUES (1, 1, 0) ON CONFLICT (id) DO UPDATE SET account = {}, amount = {}",
        "MERGE INTO payments USING (SELECT 2 AS n) s ON id = n WHEN NOT MATCHED THEN INSERT VALUES (n, {}, {})",
    ]
    eve = site.user("eve")
    for (gate, refusal), rule in itertools.product(GATES.items(), rules):
        site.sql(f"{PAYMENTS}; {gate}; {rule}")
        for sql in writes:
            answers = [eve.postgres(sql.format(*values)) for values in [(7, 1), (7, 9999), (1, 9999)]]
            site.same(answers, [refusal, refusal, "23514"], f"{gate}; {rule}: {sql}")
        answers = [eve.postgres(f"INSERT INTO payments VALUES (1, 7, {amount})") for amount in (1, 9999)]
        site.same(answers, [refusal] * 2, f"{gate}; {rule}: a duplicate key")
        site.sql("DROP TABLE payments")


def conflicts(site):
    """A row that meets a conflict is never written, but its trigger has run."""
    eve, update = site.user("eve"), "DO UPDATE SET rest = excluded.rest"
    for gate, refusal in GATES.items():
        site.sql(f"{PAYMENTS}; {gate}; {trigger('book')}; ALTER TABLE payments ADD EXCLUDE USING gist (span WITH &&)")
        for row, clause in [
            ("1, 7, 9", "DO NOTHING"),
            ("2, 7, 9, 'a'", "(name) DO NOTHING"),
            ("2, 7, 9, 'b', '[1,2)'", "DO NOTHING"),
            ("1, 7, 9", f"(id) {update}"),
            ("2, 7, 9, 'a'", f"(name) {update}"),
        ]:
            sql = f"INSERT INTO payments VALUES ({row}) ON CONFLICT {clause}"
            site.same(eve.postgres(sql), refusal, sql)
            site.same(eve.postgres(sql.replace("7, 9", "1, 0")), [], f"{sql}, with her own account")
        site.sql("DROP TABLE payments")
    site.sql(f"{PAYMENTS}; ALTER TABLE payments ADD FOREIGN KEY (owner, account) REFERENCES payments (owner, id)")
    site.sql(trigger("fill"))
    for row, wanted in [("7, 7, 0, 'a'", "23503"), ("2, 2, 0, 'b'", [])]:
        sql = f"INSERT INTO payments VALUES ({row}) ON CONFLICT (name) {update}"
        site.same(eve.postgres(sql), wanted, f"a row that refers to itself: {sql}")


def signatures(site):
    site.sql("""CREATE EXTENSION pgcrypto; CREATE TABLE files (id int PRIMARY KEY, owner text DEFAULT auth.uid(), slug text UNIQUE);
        INSERT INTO files VALUES (1, 'eve', 'a'), (7, 'ada', 'b');
        CREATE VIEW links AS SELECT id, slug, encode(hmac(id::text, 'key', 'sha256'), 'hex') AS link FROM files
            WHERE owner = auth.uid() WITH CHECK OPTION; GRANT ALL ON links TO $role; GRANT RESTRICTED ACCESS ON links""")
    for sql, wanted in [
        ("INSERT INTO links VALUES (7, 'z') RETURNING link::int", "23505"),
        ("UPDATE links SET id = 7 RETURNING link::int", "23505"),
        ("INSERT INTO links VALUES (7, 'a') ON CONFLICT (slug) DO UPDATE SET slug = excluded.link", DENIED),
    ]:
        site.same(site.user("eve").postgres(sql), wanted, sql)


def views_above_views(site):
    """A write's condition does not see the looked-up columns of the rows that a view below leaves out."""
    site.sql("""CREATE TABLE cards (account int PRIMARY KEY, name text); INSERT INTO cards VALUES (1), (7);
        ALTER TABLE cards ENABLE ROW LEVEL SECURITY; CREATE POLICY open ON cards USING (true);
        CREATE VIEW own_cards WITH (security_invoker) AS SELECT * FROM cards WHERE account IN (SELECT id FROM accounts);
        CREATE VIEW balances AS SELECT *, balance_of(account) FROM own_cards;
        CREATE VIEW stored AS SELECT *, tableoid > 0 AS is_stored FROM cards;
        GRANT ALL ON cards, own_cards, balances, stored TO $role; GRANT RESTRICTED ACCESS ON balances, stored""")
    for start in ("UPDATE balances SET name = ''", "DELETE FROM balances"):
        site.same(site.user("eve").postgres(f"{start} WHERE 1 / (balance_of - 4711) = 9"), [], start)
    for row in ("stored", "excluded"):
        sql = f"INSERT INTO stored VALUES (7) ON CONFLICT (account) DO UPDATE SET name = {row}.is_stored"
        site.same(site.user("eve").postgres(sql), "0A000", sql)


def refused_rows(site):
    """No error quotes what a default or a view gives a row that a key refuses. Nor does `excluded` show a masked default."""
    site.sql("""CREATE DOMAIN pin AS text DEFAULT 'secret';
        CREATE FUNCTION voucher() RETURNS text SECURITY DEFINER LANGUAGE plpgsql AS $$BEGIN RETURN 'secret'; END$$;
        CREATE TABLE orders (id int PRIMARY KEY, paid int REFERENCES accounts, code text DEFAULT voucher(), pin pin);
        INSERT INTO orders VALUES (1); ALTER TABLE orders ALTER pin SET MASK ('*');
        CREATE VIEW delivered AS SELECT id, paid, CASE WHEN paid IS NOT NULL THEN code END AS code FROM orders;
        GRANT SELECT, INSERT, UPDATE ON orders, delivered TO $role; GRANT RESTRICTED ACCESS ON orders, delivered""")
    for sql, wanted in [
        ("INSERT INTO orders VALUES (2, 99) RETURNING code::int", "23503"),
        ("INSERT INTO orders VALUES (1) RETURNING code::int", "23505"),
        ("UPDATE delivered SET paid = 99 RETURNING code::int", "23503"),
        ("WITH own AS (UPDATE delivered SET paid = 99 RETURNING code) SELECT code::int FROM own", "23503"),
        ("INSERT INTO orders VALUES (1) ON CONFLICT (id) DO UPDATE SET code = excluded.pin", DENIED),
    ]:
        site.same(site.user("eve").postgres(sql), wanted, sql)


def random_defaults(site):
    """No two parts of a statement draw the same random number, which may be a hidden default."""
    site.sql("""CREATE TABLE codes (id int, code float8 DEFAULT random());
        GRANT INSERT (id), SELECT (id) ON codes TO $role; GRANT RESTRICTED ACCESS ON codes""")
    insert = "INSERT INTO codes (id) VALUES (1)"
    for sql in [
        f"{insert} RETURNING random()",
        f"WITH own AS ({insert} RETURNING id) SELECT random() FROM own",
        f"WITH own AS ({insert}) {insert} RETURNING random()",
    ]:
        drawn = site.user("eve").http(sql) + site.sql("DELETE FROM codes RETURNING code")
        site.same(len({own for [own] in drawn}), len(drawn), sql)


def late_checks(site):
    """A row that is refused only at the end of its statement grants no access until then."""
    site.sql("""CREATE FUNCTION invited() RETURNS trigger LANGUAGE plpgsql
            AS $$BEGIN IF NEW.team = 7 THEN RAISE 'not invited'; END IF; RETURN NULL; END$$;
        CREATE FUNCTION texts() RETURNS SETOF text LANGUAGE plpgsql AS 'BEGIN RETURN QUERY SELECT body FROM papers; END';
        CREATE FUNCTION first_text() RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT min(body) FROM papers); END';
        CREATE FUNCTION stable_text() RETURNS text STABLE LANGUAGE plpgsql AS 'BEGIN RETURN first_text(); END';
        CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
        CREATE FUNCTION next_team() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT max(team) + 1 FROM members); END';
        CREATE FUNCTION is_member(t int) RETURNS bool SECURITY DEFINER LANGUAGE plpgsql
            AS 'BEGIN RETURN EXISTS (SELECT FROM members WHERE team = t AND who = auth.uid()); END'""")
    gates = {
        "CREATE TRIGGER own AFTER INSERT OR UPDATE ON members FOR EACH ROW EXECUTE FUNCTION invited()": "P0001",
        "ALTER TABLE members ADD EXCLUDE USING gist (int4range(team, team + 1) WITH &&)": "23P01",
    }
    writes = [
        "INSERT INTO members VALUES (7) RETURNING {}",
        "UPDATE members SET team = 7 WHERE team = 1 RETURNING {}",
        "WITH own AS (INSERT INTO members VALUES (7) RETURNING team) SELECT {} FROM own",
    ]
    eve = site.user("eve")
    for gate, refusal in gates.items():
        site.sql(f"""CREATE TABLE members (team int, who text DEFAULT auth.uid()); {gate};
            SET session_replication_role = replica; INSERT INTO members VALUES (1, 'eve'), (7, 'ada'); RESET ALL;
            CREATE TABLE papers (team int, body text); INSERT INTO papers VALUES (7, 'secret');
            ALTER TABLE papers ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON papers USING (is_member(team));
            GRANT ALL ON members, papers TO $role; GRANT RESTRICTED ACCESS ON members""")
        by_function, by_policy = (f"(SELECT max(body) FROM {own})::int" for own in ("texts() body", "papers"))
        for sql in writes:
            site.same(eve.postgres(sql.format(by_function)), DENIED, f"{gate}: {sql}")
            site.same(
                eve.postgres(sql.format("stable_text()::int")), refusal, f"{gate}: {sql}, below a stable function"
            )
            site.same(eve.postgres(sql.format(by_policy)), refusal, f"{gate}: {sql}, by the policy")
        sql = "INSERT INTO members SELECT coalesce(first_text()::int, g) FROM generate_series(7, 8) g"
        site.same(eve.postgres(sql), DENIED, f"{gate}: a later row")
        site.sql("""ALTER TABLE papers ADD id int DEFAULT 1 UNIQUE;
            CREATE TRIGGER own BEFORE INSERT OR UPDATE ON papers FOR EACH ROW EXECUTE FUNCTION keep()""")
        for policy, write in itertools.product(
            ["team IN (SELECT team FROM members WHERE who = auth.uid())", "is_member(team)"],
            ["1, '', 1 FROM m ON CONFLICT (id) DO UPDATE SET team = papers.body::int", "7, 'x', 2 FROM m"],
        ):
            site.sql(f"ALTER POLICY own ON papers USING ({policy})")
            sql = f"WITH m AS (INSERT INTO members VALUES (7) RETURNING team) INSERT INTO papers SELECT {write}"
            site.same(eve.postgres(sql), DENIED, f"{gate}: {policy}: {sql}")
        site.sql("""ALTER POLICY own ON papers USING (team IN (SELECT team FROM members WHERE who = auth.uid()));
            INSERT INTO papers VALUES (1, '0', 3)""")
        for update in (f"body = {by_policy}", f"body = '' WHERE {by_policy} > 0"):
            sql = f"""WITH m AS (INSERT INTO members VALUES (7) RETURNING team)
                INSERT INTO papers SELECT 1, '', 3 FROM m ON CONFLICT (id) DO UPDATE SET {update}"""
            site.same(eve.postgres(sql), refusal, f"{gate}: an upsert that sets {update}")
        site.sql("DELETE FROM papers WHERE id = 3; ALTER POLICY own ON papers USING (is_member(team))")
        sql = "INSERT INTO members SELECT next_team() FROM generate_series(1, 2) RETURNING team"
        site.same(eve.postgres(sql), [[8], [9]], f"{gate}: a function that no policy serves")
        site.same(
            eve.postgres("INSERT INTO members SELECT count(*) FROM texts()"), [], f"{gate}: a call before the write"
        )
        site.sql("DROP TABLE members, papers")


def counting_policies(site):
    """A volatile function of a policy counts the earlier rows of its statement, and can write."""
    site.sql("""CREATE TABLE expenses (amount int); CREATE TABLE calls (); GRANT ALL ON expenses TO $role;
        CREATE FUNCTION spent() RETURNS int SECURITY DEFINER LANGUAGE sql AS 'SELECT coalesce(sum(amount), 0) FROM expenses';
        CREATE FUNCTION logged() RETURNS int SECURITY DEFINER LANGUAGE sql AS 'INSERT INTO calls DEFAULT VALUES; SELECT spent()';
        ALTER TABLE expenses ENABLE ROW LEVEL SECURITY;
        CREATE POLICY own ON expenses USING (logged() > amount) WITH CHECK (spent() + amount <= 3)""")
    eve = site.user("eve")
    # An AFTER trigger could refuse a deletion, so USING does not see it then.
    for left in (1, 0):
        answers = [eve.postgres(f"INSERT INTO expenses SELECT 1 FROM generate_series(1, {rows})") for rows in (4, 3)]
        site.same(answers, [DENIED, []], "a limit on the sum")
        site.same(
            (eve.postgres("DELETE FROM expenses"), site.sql("SELECT spent()")), ([], [[left]]), "the remaining rows"
        )
        site.sql("""TRUNCATE expenses;
            CREATE OR REPLACE TRIGGER own AFTER INSERT OR DELETE ON expenses FOR EACH ROW EXECUTE FUNCTION keep()""")
    site.sql("""CREATE TABLE fees AS SELECT 0 paid;
        CREATE FUNCTION pay() RETURNS bool SECURITY DEFINER LANGUAGE sql AS 'UPDATE fees SET paid = paid + 1 RETURNING true';
        ALTER POLICY own ON expenses WITH CHECK (spent() < 9 AND pay())""")
    eve.postgres("INSERT INTO expenses VALUES (1), (1), (1)")
    site.same(site.sql("SELECT paid, spent() FROM fees"), [[3, 3]], "the writes of a check happen once")
    site.sql("""TRUNCATE expenses; DROP TRIGGER own ON expenses; INSERT INTO expenses VALUES (1), (2);
        CREATE POLICY shown ON expenses FOR SELECT USING (true); DROP POLICY own ON expenses;
        CREATE POLICY own ON expenses FOR DELETE USING (spent() > amount)""")
    merge = "MERGE INTO expenses USING generate_series(1, 2) g ON g = amount WHEN MATCHED THEN DELETE"
    site.same(eve.postgres(merge), DENIED, "a MERGE that deletes the last row")


def slots_of_nulls(site):
    """The Arrow buffers of a result have no hidden value below a NULL."""
    site.sql("""CREATE TABLE invitations (account int PRIMARY KEY, code uuid DEFAULT gen_random_uuid());
        CREATE TABLE holders (id int PRIMARY KEY, owner text); INSERT INTO invitations SELECT generate_series(1, 20);
        INSERT INTO holders SELECT account, CASE account WHEN 20 THEN 'eve' END FROM invitations; ANALYZE invitations, holders;
        CREATE VIEW own_codes AS SELECT id, (SELECT code FROM invitations WHERE account = id AND owner = auth.uid()) FROM holders;
        GRANT SELECT ON own_codes TO $role; GRANT RESTRICTED ACCESS ON own_codes""")
    eve, sent = site.user("eve"), b""
    for sql in (f"SELECT * FROM own_codes WHERE id IN ({key}, 20)" for key in range(1, 6)):
        sent += eve.begin_request(
            "POST", "/v1/query", {"sql": sql}, Accept="application/vnd.apache.arrow.stream"
        ).read()
        eve.channel.send(2, b"\0" + counted(sql) + bytes(4))
        while (frame := eve.channel.receive())[0] not in (17, 18):
            sent += frame[1]
    site.same(
        [key for key, code in site.sql("TABLE invitations") if code.bytes in sent],
        [20],
        "the invitations that were sent",
    )


def searched_fields(site):
    """A search of a whole table needs the privilege for the documents that its index reads."""
    site.sql("""CREATE TABLE patients (id int PRIMARY KEY, name text) WITH (engine = 'document');
        INSERT INTO patients (id, name, diagnosis) VALUES (1, 'Ada', 'gout'); GRANT RESTRICTED ACCESS ON patients;
        CREATE INDEX ON patients USING fulltext (name, (document ->> 'diagnosis'))""")
    for columns, wanted in [("(id, name)", DENIED), ("", [[1]])]:
        site.sql(f"GRANT SELECT {columns} ON patients TO $role")
        site.same(site.user("eve").http("SELECT id FROM patients WHERE text_match(patients, 'go*')"), wanted, columns)


def soft_deletion(site):
    """A trigger that skips its row does not fire again with an outdated OLD."""
    site.sql("""CREATE TABLE tickets (id int PRIMARY KEY, refunds int DEFAULT 0); INSERT INTO tickets VALUES (1), (2);
        CREATE FUNCTION refund() RETURNS trigger SECURITY DEFINER LANGUAGE plpgsql AS 'BEGIN
            UPDATE tickets SET refunds = refunds + 1 WHERE id >= OLD.id AND OLD.refunds = 0; RETURN NULL; END';
        CREATE TRIGGER own BEFORE DELETE ON tickets FOR EACH ROW EXECUTE FUNCTION refund();
        GRANT ALL ON tickets TO $role; GRANT RESTRICTED ACCESS ON tickets""")
    delete = "DELETE FROM tickets WHERE id = 2"
    for sql, wanted in [
        (f"WITH own AS ({delete}) {delete}", "27000"),
        (delete, []),
        (delete, []),
    ]:
        site.same(site.user("eve").postgres(sql), wanted, sql)
    site.same(site.sql("SELECT refunds FROM tickets ORDER BY id"), [[0], [1]], "the refunds")
    # The deletion skips a row that another part has changed, and so does its trigger.
    site.sql("UPDATE tickets SET refunds = 0")
    site.same(site.user("eve").postgres(f"WITH own AS (UPDATE tickets SET refunds = 9) {delete}"), [], "two parts")
    site.same(site.sql("SELECT refunds FROM tickets ORDER BY id"), [[9], [9]], "the refunds after two parts")


def domains(site):
    """A trigger that stores no row gets no value that its domain forbids."""
    site.sql("""CREATE DOMAIN positive AS int NOT NULL CHECK (VALUE > 0);
        CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
        CREATE TABLE commands (id int, amount positive, twice positive GENERATED ALWAYS AS (2 * amount) STORED)
            PARTITION BY LIST (id); CREATE TABLE all_commands PARTITION OF commands DEFAULT; INSERT INTO commands VALUES (1, 1);
        CREATE VIEW transfers AS SELECT id, amount FROM commands;
        CREATE TRIGGER own BEFORE INSERT OR UPDATE ON commands FOR EACH ROW EXECUTE FUNCTION skip();
        CREATE TRIGGER own INSTEAD OF INSERT OR UPDATE ON transfers FOR EACH ROW EXECUTE FUNCTION skip();
        GRANT ALL ON commands, transfers TO $role; GRANT RESTRICTED ACCESS ON commands, transfers""")
    eve, writes = site.user("eve"), ["INSERT INTO {} VALUES (1, {})", "UPDATE {} SET amount = {}"]
    for name, sql in itertools.product(["commands", "transfers"], writes):
        answers = [eve.postgres(sql.format(name, amount)) for amount in (1, -1, "NULL")]
        site.same(answers, [[], "23514", "23502"], f"{sql} for {name}")
    site.sql("""CREATE FUNCTION by_column(a transfers.amount%TYPE) RETURNS int SECURITY DEFINER LANGUAGE sql AS 'SELECT a';
        CREATE FUNCTION by_row(r commands) RETURNS int SECURITY DEFINER LANGUAGE sql AS 'SELECT r.amount';
        GRANT RESTRICTED ACCESS ON FUNCTION by_column, by_row; ALTER DOMAIN positive SET DEFAULT 1""")
    for call in ("by_column({})", "by_row(ROW(1, {}, 2))"):
        site.same([eve.postgres(f"SELECT {call.format(amount)}") for amount in (1, -1)], [[[1]], "23514"], call)
    site.same(eve.postgres("INSERT INTO transfers (id) VALUES (1)"), [], "the default of the domain")


def settings(site):
    """What a trusted routine sets does not hold for the client's next statement."""
    site.sql("""CREATE TABLE vault AS SELECT 1 AS pin; GRANT SELECT ON vault TO $role; ALTER TABLE vault ENABLE ROW LEVEL SECURITY;
        CREATE POLICY own ON vault USING (current_setting('app.trusted', true) = 'on');
        CREATE FUNCTION trust(is_local bool) RETURNS text SECURITY DEFINER LANGUAGE plpgsql AS $$BEGIN
            PERFORM set_config('app.trusted', 'on', is_local); RETURN current_setting('app.trusted'); END$$;
        GRANT RESTRICTED ACCESS ON FUNCTION trust""")
    eve = site.user("eve")
    for is_local in (True, False):
        steps = ["BEGIN", f"SELECT trust({is_local})", "TABLE vault", "COMMIT", "TABLE vault"]
        site.same([eve.postgres(sql) for sql in steps], [[], [["on"]], [], [], []], f"a setting, local: {is_local}")


def portions(site):
    """A client cannot multiply its rows by cutting them."""
    site.sql("""CREATE TABLE stays (since date, until date, PERIOD FOR stay (since, until)); INSERT INTO stays VALUES ('2027-01-01', '2027-02-01');
        ALTER TABLE stays ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON stays USING (true)""")
    for grant, wanted in [
        ("ALL ON stays TO $role", DENIED),
        ("RESTRICTED ACCESS ON stays", []),
        ("SELECT ON stays TO $role; REVOKE INSERT ON stays FROM $role", DENIED),
    ]:
        site.sql(f"GRANT {grant}")
        sql = "DELETE FROM stays FOR PORTION OF stay FROM '2027-01-05' TO '2027-01-06'"
        site.same(site.user("eve").postgres(sql), wanted, grant)


def scores(site):
    """The scores of a trusted search do not depend on the rows that its conditions hide."""
    site.sql("""CREATE TABLE memos (id int PRIMARY KEY, account int, owner text, body text);
        CREATE INDEX ON memos USING fulltext (body); INSERT INTO memos VALUES (1, 1, 'eve', 'known other'),
            (2, 1, 'eve', 'tea'), (3, 7, 'ada', 'known'), (4, 7, 'ada', 'known')""")
    site.sql("""CREATE TABLE visible (LIKE memos INCLUDING ALL); INSERT INTO visible SELECT * FROM memos WHERE id < 3;
        CREATE FUNCTION own_accounts() RETURNS SETOF int STABLE LANGUAGE plpgsql AS 'BEGIN RETURN NEXT 1; END'""")
    site.sql("""CREATE VIEW own_memos WITH (security_barrier) AS SELECT * FROM memos WHERE owner = auth.uid();
        CREATE FUNCTION hits(q text) RETURNS TABLE (owner text, s float8) STABLE LANGUAGE sql
            AS 'SELECT owner, bm25_score(body, q) FROM memos WHERE text_match(body, q)'; GRANT RESTRICTED ACCESS ON visible""")
    score, match, own = "bm25_score(body, q)", "text_match(body, q)", "memos.owner = auth.uid()"
    [[exact]] = site.sql("SELECT bm25_score(body, 'known') FROM visible WHERE id = 1")
    # BM25 of one of two words, in a corpus without rows.
    plain = math.log(2) * 2.2 / (1 + 1.2 * (0.25 + 0.75 * 2))
    for query, wanted in {
        f"SELECT {score} FROM own_memos WHERE {match}": exact,
        f"SELECT {score} FROM visible WHERE {match}": exact,
        f"SELECT {score} FROM memos WHERE {own} AND {match} ORDER BY 1 DESC LIMIT 5": plain,
        f"SELECT {score} FROM memos WHERE {own} AND {match} AND ({score}, id) < (1, 0)": plain,
        f"SELECT {score} FROM memos JOIN own_accounts() a ON a = account AND {match}": plain,
        f"SELECT s FROM (SELECT owner, {score} s FROM memos WHERE {match} ORDER BY 2 DESC LIMIT 9) memos WHERE {own}": plain,
        f"SELECT s FROM hits(q) memos WHERE {own}": plain,
        f"SELECT max({score}) FROM memos WHERE {match} GROUP BY id HAVING bool_or({own})": plain,
        f"UPDATE memos SET account = 1 WHERE {own} AND {match} AND {score} BETWEEN 0.4 AND 0.5 RETURNING 1": 1,
    }.items():
        site.sql(f"""CREATE OR REPLACE FUNCTION search(q text) RETURNS SETOF float8 SECURITY DEFINER LANGUAGE sql AS '{query}';
            GRANT RESTRICTED ACCESS ON FUNCTION search""")
        for word in ("known", "other"):
            site.same(site.user("eve").postgres(f"SELECT abs(search('{word}') - {wanted}) < 1e-9"), [[True]], query)
    site.sql(f"""CREATE VIEW ranked AS SELECT bm25_score(body, 'known') s FROM memos WHERE {own} AND text_match(body, 'known');
        GRANT SELECT ON ranked TO $role; GRANT RESTRICTED ACCESS ON ranked""")
    site.same(site.user("eve").postgres(f"SELECT abs(s - {plain}) < 1e-9 FROM ranked"), [[True]], "an opened view")


def run(site, _):
    site.sql(SCHEMA)
    constraints(site)
    conflicts(site)
    signatures(site)
    views_above_views(site)
    refused_rows(site)
    random_defaults(site)
    late_checks(site)
    counting_policies(site)
    slots_of_nulls(site)
    searched_fields(site)
    soft_deletion(site)
    domains(site)
    settings(site)
    portions(site)
    scores(site)
