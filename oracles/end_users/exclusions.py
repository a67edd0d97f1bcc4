"""Under an exclusion constraint, a subject's open transaction blocks only the rows that conflict with its own."""

import random
from concurrent.futures import ThreadPoolExecutor

from .site import until

CONSTRAINTS = {
    "alone": "EXCLUDE USING gist (span WITH &&)",
    "grouped": "EXCLUDE USING gist (room WITH =, span WITH &&)",
    "others": "EXCLUDE USING gist (span WITH &&, id WITH <>)",
    "late": "EXCLUDE USING gist (span WITH &&) DEFERRABLE INITIALLY DEFERRED",
}
TIMED_OUT, EXCLUDED = "55P03", "23P01"


def insert(table, span):
    return f"INSERT INTO {table} (span) VALUES ('{span}')"


def waits(site, table):
    eve, ada = site.user("eve"), site.user("ada")
    ada.postgres("SET lock_timeout = '50ms'")
    eve.postgres(f"BEGIN; {insert(table, '[10,20)')}; SAVEPOINT s; {insert(table, '[50,)')}")
    spans = {"[0,10)": [], "[20,30)": [], "empty": [], "[19,20)": TIMED_OUT, "[60,70)": TIMED_OUT, "(,11)": TIMED_OUT}
    site.same({span: ada.postgres(insert(table, span)) for span in spans}, spans, f"beside an open insert into {table}")
    eve.postgres("ROLLBACK TO s")
    site.same(ada.postgres(insert(table, "[60,70)")), [], "after a rollback to a savepoint")

    ada.postgres(f"SET lock_timeout = 0; BEGIN; {insert(table, '[40,45)')}")
    with ThreadPoolExecutor() as pool:
        first = pool.submit(ada.postgres, insert(table, "[15,16)"))
        blocked = "SELECT 1 FROM pg_stat_activity WHERE cardinality(pg_blocking_pids(pid)) > 0"
        site.check(until(lambda: site.sql(blocked)), "the wait is shown")
        second = eve.postgres(insert(table, "[44,46)"))
        eve.postgres("ROLLBACK")
        site.check("40P01" in (first.result(), second), "a deadlock is found")
    eve.close()
    ada.close()


def races(site, table, seed):
    def write(number):
        chance, user, codes = random.Random(seed * 10 + number), site.user(f"racer{number}"), set()
        for _ in range(25):
            starts = [chance.randrange(100, 260) for _ in range(2)]
            first, second = (insert(table, f"[{at},{at + chance.randint(1, 12)})") for at in starts)
            clause = chance.choice(["", "" if table == "late" else " ON CONFLICT DO NOTHING"])
            level = chance.choice(["READ COMMITTED", "REPEATABLE READ"])
            undo = chance.choice(["", "ROLLBACK TO s;"])
            codes.add(
                user.postgres(f"BEGIN ISOLATION LEVEL {level}; {first}{clause}; SAVEPOINT s; {second}; {undo} COMMIT")
                or None
            )
            user.postgres("ROLLBACK")
        user.close()
        return codes

    with ThreadPoolExecutor(4) as pool:
        codes = set().union(*pool.map(write, range(4)))
    site.check(codes <= {None, EXCLUDED, "40P01", "40001"}, f"the errors of racing writers: {codes}")
    overlaps = f"SELECT a.span::text, b.span::text FROM {table} a JOIN {table} b ON a.id < b.id AND a.span && b.span"
    site.same(site.sql(overlaps), [], f"overlaps in {table}")


def run(site, options):
    for table, constraint in CONSTRAINTS.items():
        site.sql(f"""CREATE TABLE {table} (id bigint GENERATED ALWAYS AS IDENTITY, room int DEFAULT 1, span int4range, {constraint});
            GRANT ALL ON {table} TO $role; GRANT RESTRICTED ACCESS ON {table}""")
        if table != "late":
            waits(site, table)
        races(site, table, options.seed)
