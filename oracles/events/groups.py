"""The counter of `consumers.py` for consumer groups. Its clients publish and consume, so each group has several members at once.

A publisher raises the version of an account and publishes it in one transaction. Members write what they take back into
tables, with the commit that moves the group. Every version must arrive once, and those of one account in order. A second
group reads a change stream of two tables.
"""

TAKE = "SELECT * FROM TOPIC payments GROUP booking LIMIT %s WAIT '20 milliseconds'"
TAKE_EVENTS = "INSERT INTO copied SELECT table_name, after FROM STREAM both_tables GROUP copying LIMIT %s"
BOOK = "UPDATE booked SET version = version + 1, amount = amount + %s WHERE id = %s RETURNING version"


class GroupCounter:
    def setup(self, connection):
        connection.execute("""
            CREATE TABLE accounts (id int PRIMARY KEY, version int, amount bigint);
            INSERT INTO accounts SELECT g, 0, 0 FROM generate_series(0, 19) g;
            CREATE TABLE booked (id int PRIMARY KEY, version int, amount bigint);
            INSERT INTO booked TABLE accounts;
            CREATE TABLE receipts (id int, version int);
            CREATE TABLE taken (partition int, n bigint);
            CREATE TABLE unordered (id int, version int);
            CREATE TABLE copied (name text, after jsonb);
            CREATE TOPIC payments WITH (partitions = 4);
            CREATE CONSUMER GROUP booking ON TOPIC payments""")
        connection.execute("CREATE CHANGE STREAM both_tables ON accounts, receipts")
        connection.execute("CREATE CONSUMER GROUP copying ON STREAM both_tables")

    def work(self, connection, rng):
        kind = rng.random()
        with connection.transaction(force_rollback=rng.random() < 0.15):
            if kind < 0.4:
                self.publish(connection, rng)
            elif kind < 0.8:
                self.book(connection, rng.randint(1, 12))
            else:
                connection.execute(TAKE_EVENTS, (rng.randint(1, 30),))

    def publish(self, connection, rng):
        for account in sorted(rng.sample(range(20), rng.randint(1, 3))):
            with connection.transaction(force_rollback=rng.random() < 0.1):
                amount = rng.randrange(100)
                pay = "UPDATE accounts SET version = version + 1, amount = amount + %s WHERE id = %s RETURNING version"
                (version,) = connection.execute(pay, (amount, account)).fetchone()
                connection.execute("INSERT INTO receipts VALUES (%s, %s)", (account, version))
                connection.execute("PUBLISH TO payments KEY %s VALUE %s", (str(account), f"[{version}, {amount}]"))

    def book(self, connection, limit):
        messages = connection.execute(TAKE, (limit,)).fetchall()
        for partition, offset, key, (version, amount), _ in messages:
            connection.execute("INSERT INTO taken VALUES (%s, %s)", (partition, offset))
            if connection.execute(BOOK, (amount, int(key))).fetchone() != (version,):
                connection.execute("INSERT INTO unordered VALUES (%s, %s)", (int(key), version))
        return len(messages)

    def check(self, connection):
        taken = True
        while taken:
            with connection.transaction():
                taken = self.book(connection, 1000) + connection.execute(TAKE_EVENTS, (1000,)).rowcount
        copied = "SELECT (after->>'id')::int, (after->>'version')::int FROM copied WHERE name = '{}'"
        pairs = {
            "sums of the group": ("TABLE booked", "TABLE accounts"),
            "offsets of the group": ("TABLE taken", 'SELECT partition, "offset" FROM payments'),
            "order of the group": ("TABLE unordered", "SELECT 1, 1 WHERE false"),
            "updates from the stream": (copied.format("accounts"), "TABLE receipts"),
            "inserts from the stream": (copied.format("receipts"), "TABLE receipts"),
        }
        found = []
        for what, queries in pairs.items():
            kept, truth = (sorted(connection.execute(query).fetchall()) for query in queries)
            if kept != truth:
                found.append(
                    f"{what}: {len(kept)} rows, expected {len(truth)}; differing: {sorted(set(kept) ^ set(truth))[:5]}"
                )
        return found
