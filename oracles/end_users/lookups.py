"""Trusted code looks up or changes the row that a new row refers to. A client gains nothing by a forged reference."""

import itertools

from .site import DENIED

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


def run(site, _):
    site.sql(SCHEMA)
    constraints(site)
    conflicts(site)
    signatures(site)
    views_above_views(site)
    refused_rows(site)
    random_defaults(site)
