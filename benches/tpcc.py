#!/usr/bin/env python3
"""TPC-C, written from revision 5.11 of its specification: NodeDB and PostgreSQL in turn, both with fsync on.

Clients send the five transactions as prepared statements, in the mix of clause 5.2.3. The rate counts all five. The
consistency conditions of clause 3.3.2 are checked after the load and after the last run.

The results are not comparable with published TPC-C results. There are no keying or think times, Delivery is not queued,
and transactions run at READ COMMITTED with row locks.

    python3 benches/tpcc.py --ndb target/release/ndb [--warehouses 2] [--shrink 100] [--no-foreign-keys]

Needs psycopg and PostgreSQL 15.
"""

import collections
import contextlib
import datetime
import functools
import multiprocessing
import random
import string
from decimal import Decimal

import psycopg

from harness import Postgres
from transactions import argument_parser, compare, loaded_servers

DISTRICTS = range(1, 11)
SYLLABLES = "BAR OUGHT ABLE PRI PRES ESE ANTI CALLY ATION EING".split()
# The constants C of NURand. Those for last names must differ by 65 to 119 between load and run (clause 2.1.6.1).
C_LAST_LOAD, C_LAST_RUN, C_CUSTOMER, C_ITEM = 157, 223, 259, 7911
ATTEMPTS_MAX = 100

ADDRESS = "{0}_street_1 varchar(20), {0}_street_2 varchar(20), {0}_city varchar(20), {0}_state char(2), {0}_zip char(9)"
# Clause 1.3.
SCHEMA = f"""
CREATE TABLE item (i_id int PRIMARY KEY, i_im_id int, i_name varchar(24), i_price numeric(5, 2), i_data varchar(50));
CREATE TABLE warehouse (w_id int PRIMARY KEY, w_name varchar(10), {ADDRESS.format("w")}, w_tax numeric(4, 4),
    w_ytd numeric(12, 2));
CREATE TABLE stock (s_w_id int, s_i_id int, s_quantity smallint,
    {", ".join(f"s_dist_{d:02} char(24)" for d in DISTRICTS)},
    s_ytd int, s_order_cnt int, s_remote_cnt int, s_data varchar(50), PRIMARY KEY (s_w_id, s_i_id));
CREATE TABLE district (d_w_id int, d_id smallint, d_name varchar(10), {ADDRESS.format("d")}, d_tax numeric(4, 4),
    d_ytd numeric(12, 2), d_next_o_id int, PRIMARY KEY (d_w_id, d_id));
CREATE TABLE customer (c_w_id int, c_d_id smallint, c_id int, c_first varchar(16), c_middle char(2), c_last varchar(16),
    {ADDRESS.format("c")}, c_phone char(16), c_since timestamp, c_credit char(2), c_credit_lim numeric(12, 2),
    c_discount numeric(4, 4), c_balance numeric(12, 2), c_ytd_payment numeric(12, 2), c_payment_cnt int,
    c_delivery_cnt int, c_data varchar(500), PRIMARY KEY (c_w_id, c_d_id, c_id));
CREATE TABLE history (h_c_w_id int, h_c_d_id smallint, h_c_id int, h_w_id int, h_d_id smallint, h_date timestamp,
    h_amount numeric(6, 2), h_data varchar(24));
CREATE TABLE orders (o_w_id int, o_d_id smallint, o_id int, o_c_id int, o_entry_d timestamp, o_carrier_id smallint,
    o_ol_cnt smallint, o_all_local smallint, PRIMARY KEY (o_w_id, o_d_id, o_id));
CREATE TABLE new_order (no_w_id int, no_d_id smallint, no_o_id int, PRIMARY KEY (no_w_id, no_d_id, no_o_id));
CREATE TABLE order_line (ol_w_id int, ol_d_id smallint, ol_o_id int, ol_number smallint, ol_i_id int,
    ol_supply_w_id int, ol_delivery_d timestamp, ol_quantity smallint, ol_amount numeric(6, 2), ol_dist_info char(24),
    PRIMARY KEY (ol_w_id, ol_d_id, ol_o_id, ol_number))
"""
INDEXES = ["customer (c_w_id, c_d_id, c_last, c_first)", "orders (o_w_id, o_d_id, o_c_id, o_id)"]
FOREIGN_KEYS = [
    ("stock", "s_w_id", "warehouse"),
    ("stock", "s_i_id", "item"),
    ("district", "d_w_id", "warehouse"),
    ("customer", "c_w_id, c_d_id", "district"),
    ("history", "h_c_w_id, h_c_d_id, h_c_id", "customer"),
    ("history", "h_w_id, h_d_id", "district"),
    ("orders", "o_w_id, o_d_id, o_c_id", "customer"),
    ("new_order", "no_w_id, no_d_id, no_o_id", "orders"),
    ("order_line", "ol_w_id, ol_d_id, ol_o_id", "orders"),
    ("order_line", "ol_supply_w_id, ol_i_id", "stock"),
]

LINES = "orders JOIN order_line ON ol_w_id = o_w_id AND ol_d_id = o_d_id AND ol_o_id = o_id"
DELIVERED = f"SELECT o_w_id, o_d_id, o_c_id, ol_amount FROM {LINES} WHERE ol_delivery_d IS NOT NULL"
LAST_ORDER = "SELECT d_w_id, d_id, 0, 1 - d_next_o_id FROM district"
# Clause 3.3.2. Each query returns a key of three columns and an amount. The amounts of each key must add up to zero.
CONDITIONS = {
    "1": ["SELECT w_id, 0, 0, w_ytd FROM warehouse", "SELECT d_w_id, 0, 0, -d_ytd FROM district"],
    "2, orders": [LAST_ORDER, "SELECT o_w_id, o_d_id, 0, max(o_id) FROM orders GROUP BY 1, 2"],
    "2, new orders": [
        f"{LAST_ORDER} WHERE EXISTS (SELECT FROM new_order WHERE no_w_id = d_w_id AND no_d_id = d_id)",
        "SELECT no_w_id, no_d_id, 0, max(no_o_id) FROM new_order GROUP BY 1, 2",
    ],
    "3": ["SELECT no_w_id, no_d_id, 0, max(no_o_id) - min(no_o_id) + 1 - count(*) FROM new_order GROUP BY 1, 2"],
    "4": ["SELECT o_w_id, o_d_id, 0, o_ol_cnt FROM orders", "SELECT ol_w_id, ol_d_id, 0, -1 FROM order_line"],
    "5": ["SELECT o_w_id, o_d_id, o_id, 1 FROM orders WHERE o_carrier_id IS NULL", "SELECT *, -1 FROM new_order"],
    "6": ["SELECT o_w_id, o_d_id, o_id, o_ol_cnt FROM orders", "SELECT ol_w_id, ol_d_id, ol_o_id, -1 FROM order_line"],
    "7": [f"SELECT o_w_id, o_d_id, o_id, 1 FROM {LINES} WHERE (ol_delivery_d IS NULL) <> (o_carrier_id IS NULL)"],
    "8": ["SELECT w_id, 0, 0, w_ytd FROM warehouse", "SELECT h_w_id, 0, 0, -h_amount FROM history"],
    "9": ["SELECT d_w_id, d_id, 0, d_ytd FROM district", "SELECT h_w_id, h_d_id, 0, -h_amount FROM history"],
    "10": [
        DELIVERED,
        "SELECT h_c_w_id, h_c_d_id, h_c_id, -h_amount FROM history",
        "SELECT c_w_id, c_d_id, c_id, -c_balance FROM customer",
    ],
    # As specified, it holds only until the first Delivery. So the deliveries are subtracted.
    "11": [
        "SELECT o_w_id, o_d_id, 0, 1 FROM orders",
        "SELECT no_w_id, no_d_id, 0, -1 FROM new_order",
        "SELECT d_w_id, d_id, 0, -{delivered} FROM district",
        "SELECT c_w_id, c_d_id, 0, -c_delivery_cnt FROM customer",
    ],
    "12": [DELIVERED, "SELECT c_w_id, c_d_id, c_id, -c_balance - c_ytd_payment FROM customer"],
}


class Scale:
    """The numbers of rows. `customers`, `names` and the `delivered` orders of the load are per district."""

    def __init__(self, warehouses, shrink):
        self.warehouses = range(1, warehouses + 1)
        self.items, self.customers, self.names, self.delivered = (n // shrink for n in (100_000, 3000, 1000, 2100))


class Random(random.Random):
    """The random values of clauses 2.1.6 and 4.3.2."""

    def nurand(self, a, c, low, high):
        return ((self.randint(0, a) | self.randint(low, high)) + c) % (high - low + 1) + low

    def chance(self, percent):
        return self.randrange(100) < percent

    def decimal(self, low, high, places):
        return Decimal(self.randint(low, high)).scaleb(-places)

    def text(self, low, high, letters=string.ascii_letters + string.digits):
        return "".join(self.choices(letters, k=self.randint(low, high)))

    def address(self):
        lines = [self.text(10, 20) for _ in range(3)]
        return *lines, self.text(2, 2, string.ascii_uppercase), self.text(4, 4, string.digits) + "11111"

    def data(self):
        text = self.text(26, 50)
        at = self.randint(0, len(text) - 8)
        return f"{text[:at]}ORIGINAL{text[at + 8 :]}" if self.chance(10) else text


def last_name(number):
    return "".join(SYLLABLES[int(digit)] for digit in f"{number:03}")


def population(scale):
    """Yields table names with rows for them (clause 4.3.3.1)."""
    r, items = Random(0), range(1, scale.items + 1)
    yield "item", ((i, r.randint(1, 10_000), r.text(14, 24), r.decimal(100, 10_000, 2), r.data()) for i in items)
    for w in scale.warehouses:
        yield "warehouse", [(w, r.text(6, 10), *r.address(), r.decimal(0, 2000, 4), 100 * scale.customers)]
        yield (
            "stock",
            ((w, i, r.randint(10, 100), *(r.text(24, 24) for _ in DISTRICTS), 0, 0, 0, r.data()) for i in items),
        )
        for d in DISTRICTS:
            yield from district_rows(r, scale, w, d).items()


def district_rows(r, scale, w, d):
    rows, now, count = collections.defaultdict(list), datetime.datetime.now(), scale.customers
    rows["district"].append((w, d, r.text(6, 10), *r.address(), r.decimal(0, 2000, 4), 10 * count, count + 1))
    for c in range(1, count + 1):
        name = last_name(c - 1 if c <= scale.names else r.nurand(255, C_LAST_LOAD, 0, scale.names - 1))
        person = (r.text(8, 16), "OE", name, *r.address(), r.text(16, 16, string.digits), now)
        account = ("BC" if r.chance(10) else "GC", 50_000, r.decimal(0, 5000, 4), -10, 10, 1, 0)
        rows["customer"].append((w, d, c, *person, *account, r.text(300, 500)))
        rows["history"].append((w, d, c, w, d, now, 10, r.text(12, 24)))
    for o, c in enumerate(r.sample(range(1, count + 1), count), 1):
        is_new, lines = o > scale.delivered, r.randint(5, 15)
        rows["orders"].append((w, d, o, c, now, None if is_new else r.randint(1, 10), lines, 1))
        if is_new:
            rows["new_order"].append((w, d, o))
        for line in range(1, lines + 1):
            date, amount = (None, r.decimal(1, 999_999, 2)) if is_new else (now, 0)
            rows["order_line"].append((w, d, o, line, r.randint(1, scale.items), w, date, 5, amount, r.text(24, 24)))
    return rows


def load(args, scale, server):
    with psycopg.connect(server.url(), autocommit=True) as connection:
        connection.execute(SCHEMA)
        for table, rows in population(scale):
            with connection.cursor().copy(f"COPY {table} FROM STDIN") as copy:
                for row in rows:
                    copy.write_row(row)
        for index in INDEXES:
            connection.execute(f"CREATE INDEX ON {index}")
        for table, columns, parent in FOREIGN_KEYS if args.foreign_keys else []:
            connection.execute(f"ALTER TABLE {table} ADD FOREIGN KEY ({columns}) REFERENCES {parent}")
        if isinstance(server, Postgres):
            connection.execute("VACUUM ANALYZE")
    check(scale, server, collections.Counter())


def check(scale, server, counts):
    """Exits unless the consistency conditions hold, and the server has a row for each acknowledged order and payment."""
    with psycopg.connect(server.url(), autocommit=True) as connection:
        for name, queries in CONDITIONS.items():
            amounts = " UNION ALL ".join(queries).format(delivered=scale.delivered)
            query = f"SELECT w, d, id, sum(n) FROM ({amounts}) a (w, d, id, n) GROUP BY 1, 2, 3 HAVING sum(n) <> 0"
            if wrong := connection.execute(query).fetchmany(5):
                raise SystemExit(f"{server.name} violates consistency condition {name}: {wrong}")
        for table, kind in [("orders", "new_order"), ("history", "payment")]:
            expected = len(scale.warehouses) * len(DISTRICTS) * scale.customers + counts[kind]
            [found] = connection.execute(f"SELECT count(*) FROM {table}").fetchone()
            if found != expected:
                raise SystemExit(f"{server.name} has {found} rows in {table} instead of {expected}")


class UnusedItem(Exception):
    """One in a hundred new orders names an item that does not exist, and is rolled back."""


class Terminal:
    """One client, with its home warehouse `w`."""

    MIX = {"new_order": 45, "payment": 43, "order_status": 4, "delivery": 4, "stock_level": 4}
    CUSTOMER = "c_w_id = %s AND c_d_id = %s AND c_id = %s"

    def __init__(self, connection, scale, number):
        self.cursor, self.scale, self.r = connection.cursor(), scale, Random()
        district, warehouse = divmod(number, len(scale.warehouses))
        self.w, self.home_district = warehouse + 1, district % len(DISTRICTS) + 1

    def sql(self, text, *values):
        return self.cursor.execute(text, values, prepare=True)

    def row(self, text, *values):
        """The only row of a query."""
        [row] = self.sql(text, *values).fetchall()
        return row

    def end(self, command):
        # psycopg would discard its prepared statements if it saw the ROLLBACK.
        result = self.cursor.connection.pgconn.exec_(command)
        if result.command_status != command:
            raise RuntimeError(f"{command.decode()} failed: {result.error_message.decode()}")

    def begin(self, seed):
        """Seeds the input of a transaction, and returns its kind."""
        self.r.seed(seed)
        return self.r.choices(list(self.MIX), self.MIX.values())[0]

    def transact(self, seed, counts):
        """Runs one transaction of the mix. After a deadlock, it runs again with the same input."""
        for _ in range(ATTEMPTS_MAX):
            kind = self.begin(seed)
            try:
                getattr(self, kind)()
                self.end(b"COMMIT")
            except UnusedItem:
                self.end(b"ROLLBACK")
                kind = "unused_item"
            except (psycopg.errors.DeadlockDetected, psycopg.errors.SerializationFailure):
                self.end(b"ROLLBACK")
                counts["retries"] += 1
                continue
            counts[kind] += 1
            return
        raise RuntimeError(f"{kind} failed {ATTEMPTS_MAX} times")

    def remote_warehouse(self):
        return self.r.choice([w for w in self.scale.warehouses if w != self.w] or [self.w])

    def customer_id(self):
        return self.r.nurand(1023, C_CUSTOMER, 1, self.scale.customers)

    def customer(self, w, d):
        """The key of a customer who is chosen by number, or as the middle one of those with a last name."""
        if self.r.chance(40):
            return w, d, self.customer_id()
        name = last_name(self.r.nurand(255, C_LAST_RUN, 0, self.scale.names - 1))
        query = "SELECT c_id FROM customer WHERE c_w_id = %s AND c_d_id = %s AND c_last = %s ORDER BY c_first"
        found = self.sql(query, w, d, name).fetchall()
        return w, d, found[(len(found) - 1) // 2][0]

    def new_order(self):
        """Clause 2.4."""
        r, w, d, c = self.r, self.w, self.r.choice(DISTRICTS), self.customer_id()
        # Sorted, so that all orders lock their stock in the same order.
        lines = sorted(
            (r.nurand(8191, C_ITEM, 1, self.scale.items), self.remote_warehouse() if r.chance(1) else w)
            for _ in range(r.randint(5, 15))
        )
        if r.chance(1):
            lines[-1] = (self.scale.items + 1, w)
        self.row("SELECT w_tax FROM warehouse WHERE w_id = %s", w)
        self.row(f"SELECT c_discount, c_last, c_credit FROM customer WHERE {self.CUSTOMER}", w, d, c)
        query = """UPDATE district SET d_next_o_id = d_next_o_id + 1 WHERE d_w_id = %s AND d_id = %s
            RETURNING d_next_o_id - 1, d_tax"""
        o, _ = self.row(query, w, d)
        is_local = int(all(supplier == w for _, supplier in lines))
        self.sql("INSERT INTO orders VALUES (%s, %s, %s, %s, now(), NULL, %s, %s)", w, d, o, c, len(lines), is_local)
        self.sql("INSERT INTO new_order VALUES (%s, %s, %s)", w, d, o)
        for line, (i, supplier) in enumerate(lines, 1):
            item = self.sql("SELECT i_price, i_name, i_data FROM item WHERE i_id = %s", i).fetchone()
            if i > self.scale.items and not item:
                raise UnusedItem
            query = f"SELECT s_quantity, s_dist_{d:02}, s_data FROM stock WHERE s_w_id = %s AND s_i_id = %s FOR UPDATE"
            (stock, info, _), quantity = self.row(query, supplier, i), r.randint(1, 10)
            stock += (0 if stock >= quantity + 10 else 91) - quantity
            query = """UPDATE stock SET s_quantity = %s, s_ytd = s_ytd + %s, s_order_cnt = s_order_cnt + 1,
                s_remote_cnt = s_remote_cnt + %s WHERE s_w_id = %s AND s_i_id = %s"""
            self.sql(query, stock, quantity, int(supplier != w), supplier, i)
            query = "INSERT INTO order_line VALUES (%s, %s, %s, %s, %s, %s, NULL, %s, %s, %s)"
            self.sql(query, w, d, o, line, i, supplier, quantity, quantity * item[0], info)

    def payment(self):
        """Clause 2.5."""
        r, w, d, amount = self.r, self.w, self.r.choice(DISTRICTS), self.r.decimal(100, 500_000, 2)
        query = """UPDATE warehouse SET w_ytd = w_ytd + %s WHERE w_id = %s
            RETURNING w_name, w_street_1, w_street_2, w_city, w_state, w_zip"""
        w_name = self.row(query, amount, w)[0]
        query = """UPDATE district SET d_ytd = d_ytd + %s WHERE d_w_id = %s AND d_id = %s
            RETURNING d_name, d_street_1, d_street_2, d_city, d_state, d_zip"""
        d_name = self.row(query, amount, w, d)[0]
        key = self.customer(w, d) if r.chance(85) else self.customer(self.remote_warehouse(), r.choice(DISTRICTS))
        query = f"""UPDATE customer SET c_balance = c_balance - %s, c_ytd_payment = c_ytd_payment + %s,
            c_payment_cnt = c_payment_cnt + 1 WHERE {self.CUSTOMER} RETURNING c_credit, c_first, c_middle, c_last,
            c_street_1, c_street_2, c_city, c_state, c_zip, c_phone, c_since, c_credit_lim, c_discount, c_balance"""
        if self.row(query, amount, amount, *key)[0] == "BC":
            [data] = self.row(f"SELECT c_data FROM customer WHERE {self.CUSTOMER}", *key)
            data = " ".join(map(str, [*reversed(key), d, w, amount, data]))
            self.sql(f"UPDATE customer SET c_data = %s WHERE {self.CUSTOMER}", data[:500], *key)
        query = "INSERT INTO history VALUES (%s, %s, %s, %s, %s, now(), %s, %s)"
        self.sql(query, *key, w, d, amount, f"{w_name}    {d_name}")

    def order_status(self):
        """Clause 2.6."""
        w, d, c = self.customer(self.w, self.r.choice(DISTRICTS))
        self.row(f"SELECT c_balance, c_first, c_middle, c_last FROM customer WHERE {self.CUSTOMER}", w, d, c)
        query = """SELECT o_id, o_entry_d, o_carrier_id FROM orders WHERE o_w_id = %s AND o_d_id = %s AND o_c_id = %s
            ORDER BY o_id DESC LIMIT 1"""
        o = self.row(query, w, d, c)[0]
        query = """SELECT ol_i_id, ol_supply_w_id, ol_quantity, ol_amount, ol_delivery_d FROM order_line
            WHERE ol_w_id = %s AND ol_d_id = %s AND ol_o_id = %s"""
        self.sql(query, w, d, o).fetchall()

    def delivery(self):
        """Clause 2.7."""
        w, carrier = self.w, self.r.randint(1, 10)
        for d in DISTRICTS:
            query = "SELECT no_o_id FROM new_order WHERE no_w_id = %s AND no_d_id = %s ORDER BY 1 LIMIT 1 FOR UPDATE"
            if not (oldest := self.sql(query, w, d).fetchone()):
                continue
            key, lines = (w, d, *oldest), "ol_w_id = %s AND ol_d_id = %s AND ol_o_id = %s"
            self.sql("DELETE FROM new_order WHERE no_w_id = %s AND no_d_id = %s AND no_o_id = %s", *key)
            query = (
                "UPDATE orders SET o_carrier_id = %s WHERE o_w_id = %s AND o_d_id = %s AND o_id = %s RETURNING o_c_id"
            )
            [c] = self.row(query, carrier, *key)
            self.sql(f"UPDATE order_line SET ol_delivery_d = now() WHERE {lines}", *key)
            [total] = self.row(f"SELECT sum(ol_amount) FROM order_line WHERE {lines}", *key)
            query = "UPDATE customer SET c_balance = c_balance + %s, c_delivery_cnt = c_delivery_cnt + 1"
            self.sql(f"{query} WHERE {self.CUSTOMER}", total, w, d, c)

    def stock_level(self):
        """Clause 2.8."""
        w, d = self.w, self.home_district
        [o] = self.row("SELECT d_next_o_id FROM district WHERE d_w_id = %s AND d_id = %s", w, d)
        query = """SELECT count(DISTINCT s_i_id) FROM order_line, stock WHERE ol_w_id = %s AND ol_d_id = %s
            AND ol_o_id >= %s AND ol_o_id < %s AND s_w_id = %s AND s_i_id = ol_i_id AND s_quantity < %s"""
        self.row(query, w, d, o - 20, o, w, self.r.randint(10, 20))


def connect(url):
    """A connection for a terminal."""
    connection = psycopg.connect(url)
    # By default the type of a parameter would depend on its value, and a statement would be prepared for each type.
    connection.adapters.register_dumper(int, psycopg.types.numeric.Int4BinaryDumper)
    return connection


# The connection of a process of the pool.
connected = functools.cache(connect)


def transact(url, scale, task):
    """Runs one transaction on the connection of this process, and returns its counts."""
    (number, seed), counts = task, collections.Counter()
    Terminal(connected(url), scale, number).transact(seed, counts)
    return counts


def main():
    parser = argument_parser()
    parser.add_argument("--warehouses", type=int, default=2)
    parser.add_argument("--shrink", type=int, default=1, help="divides the numbers of items, customers and orders")
    parser.add_argument("--no-foreign-keys", dest="foreign_keys", action="store_false")
    args = parser.parse_args()
    if not 1 <= args.shrink <= 1000:
        parser.error("--shrink must be between 1 and 1000")
    scale = Scale(args.warehouses, args.shrink)
    totals = collections.defaultdict(collections.Counter)

    @contextlib.contextmanager
    def clients(server):
        def run(seed, count):
            # The next free connection takes a transaction, so its terminal is a part of its input.
            seeds, work = Random(seed), functools.partial(transact, server.url(), scale)
            tasks = [(number % args.clients, seeds.getrandbits(64)) for number in range(count)]
            for counts in pool.imap_unordered(work, tasks):
                totals[server] += counts

        with multiprocessing.get_context("forkserver").Pool(args.clients) as pool:
            yield run

    with loaded_servers(args, functools.partial(load, args, scale)) as servers:
        size = f", 1/{args.shrink} of the rows" if args.shrink > 1 else ""
        compare(f"TPC-C, {args.warehouses} warehouses{size}", servers, args, clients)
        for server in servers:
            check(scale, server, totals[server])
            counts = ", ".join(f"{count:,} {kind}" for kind, count in totals[server].most_common())
            print(f"\n{server.name} is consistent after {counts}.")


if __name__ == "__main__":
    main()
