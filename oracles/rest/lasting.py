"""Writes across kill -9, and a large table."""

import http.client
import itertools
from concurrent.futures import ThreadPoolExecutor

from end_users.site import until

WRITERS, KILLS, ROWS = 4, 2, 300_000
RACES = 25


def run(site, _):
    site.sql("""CREATE TABLE entries (writer int, n int, half int, PRIMARY KEY (writer, n, half));
        CREATE TABLE slots (id int PRIMARY KEY, writer int);
        GRANT ALL ON entries, slots TO member; GRANT RESTRICTED ACCESS ON entries, slots""")
    acknowledged = set()

    def upsert(writer):
        prefer = {"Prefer": "resolution=merge-duplicates"}
        return [site.send("POST slots", {"id": key, "writer": writer}, prefer).status for key in range(RACES)]

    def write(writer):
        for n in itertools.count():
            try:
                reply = site.send("POST entries", [{"writer": writer, "n": n, "half": half} for half in (0, 1)])
            except (OSError, http.client.HTTPException):
                return
            if reply.status == 201:
                acknowledged.add((writer, n))

    with ThreadPoolExecutor(WRITERS) as pool:
        for statuses in zip(*pool.map(upsert, range(WRITERS))):
            site.same(sorted(statuses), [200] * (WRITERS - 1) + [201], "racing upserts of one key")
        for kill in range(KILLS):
            goal = len(acknowledged) + 60
            writers = [pool.submit(write, kill * WRITERS + writer) for writer in range(WRITERS)]
            site.check(until(lambda: len(acknowledged) >= goal), "the writes are acknowledged")
            site.server.kill()
            for writer in writers:
                writer.result()
            site.server.start((1, 4)[kill % 2])
            halves = {
                (row["writer"], row["n"]): row["count"] for row in site.send("GET entries?select=writer,n,count()").json
            }
            site.same(acknowledged - halves.keys(), set(), "the lost writes")
            site.same(set(halves.values()), {2}, "the rows of each request")


def large(site, _):
    site.sql(f"""CREATE TABLE shops (id int PRIMARY KEY, name text);
        CREATE TABLE sales (id int PRIMARY KEY, shop_id int, amount int);
        INSERT INTO shops SELECT g, 'shop ' || g FROM generate_series(0, 2999) g;
        INSERT INTO sales SELECT g, g % 3000, g % 7 FROM generate_series(1, {ROWS}) g""")
    site.sql("CREATE INDEX ON sales (shop_id); ALTER TABLE sales ADD FOREIGN KEY (shop_id) REFERENCES shops")
    site.sql("GRANT ALL ON shops, sales TO member; GRANT RESTRICTED ACCESS ON shops, sales; ANALYZE")

    def send(line, body=None, **headers):
        started, reply = site.server.cpu_seconds(), site.send(line, body, headers)
        print(f"{site.server.cpu_seconds() - started:6.2f} s of CPU time for {line}")
        return reply

    page = send("GET sales?select=id,shops(name)&order=id.desc&limit=2", Prefer="count=exact")
    site.same(page.headers["Content-Range"], f"0-1/{ROWS}", "the range of a page")
    site.same(page.json[1], {"id": ROWS - 1, "shops": {"name": "shop 2999"}}, "a page")
    site.same(len(send("GET sales?select=id,shops(name)&order=id&limit=20").json), 20, "a page without a count")
    shops = send("GET shops?select=id,sales(id)&order=id&limit=3&sales.order=id.desc&sales.limit=1").json
    site.same(shops[1], {"id": 1, "sales": [{"id": ROWS - 2999}]}, "the last sale of a shop")
    site.same(send("GET shops?select=id,sales!inner()&sales.id=eq.3001").json, [{"id": 1}], "an inner join")
    site.same(send("GET sales?select=amount.sum()").json, [{"sum": sum(g % 7 for g in range(1, ROWS + 1))}], "a sum")
    site.same(len(send("GET sales?id=lte.50000").json), 50_000, "many rows")
    site.same(send("GET sales").code, "53N01", "more rows than the budget allows")
    rows = [{"id": -n, "shop_id": 1, "amount": n} for n in range(1, 10_001)]
    site.same(send("POST sales", rows, Prefer="count=exact").headers["Content-Range"], "*/10000", "a large insert")
