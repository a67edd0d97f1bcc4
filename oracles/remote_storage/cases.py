"""What single requests do: values, refusals, statuses, hostile bodies, privileges and concurrency.

Each check gets a server, a superuser's connection, and a client for a schema that has the check's name.
"""

import hashlib
import random
import re
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import psycopg

from monitoring.site import wait

from . import wire
from .wire import EARLIEST, LATEST, NAN, STALE, VERSION_2, Client, bits, encode_query, encode_v1, encode_v2, field

NOW = int(time.time() * 1000)
ALL = [("__name__", "=~", ".*")]
ONE = [(NOW, bits(1))]
CHECKS = []


def check(function):
    CHECKS.append(function)
    return function


def metric(server, name):
    return int(re.search(rf"^ndb_prometheus_{re.escape(name)} (.*)", server.get("/metrics", 60), re.M)[1])


def named(name, **labels):
    return [("__name__", name), *sorted(labels.items())]


@check
def values(server, sql, client):
    assert client.read(ALL) == []
    assert not sql("SELECT FROM pg_namespace WHERE nspname = 'values'")
    client.write([])
    special = [STALE, NAN, *map(bits, [0.0, -0.0, float("inf"), float("-inf"), 5e-324, 1.7976931348623157e308, 0.1])]
    times = [-210866803200000, -1, 0, 1, NOW, LATEST // 1000]
    # So many rows of one shard become columns.
    series = [
        (named("many"), [(NOW + at, special[at % len(special)]) for at in range(5000)]),
        (named("times", **{"é .\"'\\": "\n\x01😀\u2028"}), [(at, bits(at)) for at in times]),
        ([("no_name", "x" * 60000)], ONE),
    ]
    client.write(series)
    client.write([(named("zero"), [(0, 0xFFF8000000000000)])])
    series.insert(2, (named("zero"), [(0, NAN)]))
    assert client.read(ALL) == series
    sql('VACUUM FULL "values".samples')
    assert client.read(ALL) == series
    assert client.read([("no_name", "=", "x" * 60000), ("__name__", "=", "")]) == series[3:]
    assert client.read(ALL, LATEST, LATEST) == client.read(ALL, EARLIEST, EARLIEST) == client.read(ALL, 1, 0) == []
    assert client.read([("a", "=", "\0")]) == client.read([("a", "=", "1"), ("a", "=", "2")]) == []
    assert sql('SELECT count(*) FROM "values".samples WHERE value IS NULL') == [(556,)]
    own_id = uuid.UUID(bytes=hashlib.sha256(b"__name__\0many\0").digest()[:16])
    assert sql("SELECT id, labels FROM \"values\".series WHERE name = 'many'") == [(own_id, {})]
    both = client.send("read", encode_query([("a", "=", "b")]) + encode_query([("__name__", "=", "zero")]))
    assert wire.decode_results(both.body) == [[], series[2:3]]


@check
def refusals(server, sql, client):
    """The rest of a request is written, and what is refused is counted."""
    reasons = ["labels", "timestamp", "histogram", "exemplar"]
    counts = lambda: [metric(server, f'refused_samples_total{{reason="{own}"}}') for own in reasons]
    wrong = [named("nul", a="\0"), named("nul", **{"\0": "a"}), named("utf8", a=b"\xff"), named("m" * 2049), []]
    wrong += [[*named("twice", a="1"), ("a", "2")], named("unnamed", **{"": "a"}), named("long", a="x" * 70000)]
    wrong += [named("wide", **{f"l{n}": "x" for n in range(count)}) for count in (1024, 9000)]
    before, expected = counts(), []
    for version in (1, 2):
        for number, labels in enumerate(wrong):
            expected.append((named("good", n=f"{version}{number}"), ONE))
            reply = client.write([(labels, ONE), expected[-1]], version, 400)
            assert b"partial write" in reply.body
        far = [(at, 0) for at in (EARLIEST, -210866803200001, LATEST // 1000 + 1, LATEST)]
        reply = client.write([(expected[0][0], far + ONE)], version, 400)
    assert reply.headers["X-Prometheus-Remote-Write-Samples-Written"] == "1"
    for tag, status in [(3, 204), (4, 400)]:
        assert client.send("write", field(1, wire.encode_series(*expected[0]) + field(tag, b""))).status == status
        reply = client.send("write", encode_v2(expected[:1], field(tag, b"")), VERSION_2)
        kinds = ["Samples", "Histograms", "Exemplars"]
        assert (reply.status, *(reply.headers[f"X-Prometheus-Remote-Write-{own}-Written"] for own in kinds)) == (
            400,
            *"100",
        )
    metadata = field(1, 1) + field(2, "good") + field(4, "Its help.")
    assert client.send("write", field(3, metadata)).status == 204
    assert client.send("write", encode_v2(expected[:1], field(5, field(1, 1))), VERSION_2).status == 204
    assert client.read(ALL) == expected
    assert [new - old for new, old in zip(counts(), before, strict=True)] == [2 * len(wrong), 8, 2, 2]


@check
def hostile(server, sql, client):
    series = [(named("m", a="ab" * 30000), ONE)]
    client.write(series)
    resident_kb = server.status("VmHWM")
    long_symbol = field(4, "") + field(4, "x" * 30000) + field(5, field(1, b"\1\1")) * 3000
    regex = lambda text: encode_query([("a", "=~", text)])
    for number, (status, path, message, headers) in enumerate([
        (415, "write", b"", {"Content-Type": "application/json"}),
        (415, "write", b"", {"Content-Type": "application/x-protobuf;proto=io.prometheus.write.v3.Request"}),
        (415, "write", b"", {"Content-Encoding": "zstd"}),
        (415, "read", b"", {"Content-Encoding": "gzip"}),
        (400, "write", b"", {"Transaction": "x"}),
        (400, "write", encode_v2(series), {}),
        (400, "write", encode_v1(series), VERSION_2),
        (400, "write", b"\x0a" + wire.varint(2**40), {}),
        (400, "write", b"\x7b" * 100000, {}),
        (400, "write", field(4, "") + field(5, field(1, b"\0")), VERSION_2),
        (400, "write", field(4, "") + field(5, field(1, b"\0\7")), VERSION_2),
        (413, "write", bytes(33 << 20), {}),
        (413, "write", b"\x0a\x00" * 500001, {}),
        (413, "write", field(1, b"\x12\x00" * 1000001), {}),
        (204, "write", field(1, b"\x0a\x00" * 1000000), {}),
        (413, "write", b"\x22\x00" * 1000001, VERSION_2),
        (413, "write", long_symbol, VERSION_2),
        (413, "read", bytes(2 << 20), {}),
        (413, "read", encode_query(ALL) * 129, {}),
        (413, "read", encode_query(ALL * 129), {}),
        (400, "read", encode_query(ALL) + field(2, 1), {}),
        (200, "read", encode_query(ALL) + field(2, b"\1\0"), {}),
        (400, "read", field(1, field(3, field(1, 4))), {}),
        *((400, "read", regex(own), {}) for own in [b"\xff", "a)|(b", "(" * 9999 + ")" * 9999, "a{1001}", "a**", "(?x)a"]),
        *((413, "read", regex(own), {}) for own in ["a" * 300000, r"(?i)\pL" * 300, "((a{1000}){1000}){1000}"]),
        (200, "read", regex("(.*)*(a*)*c"), {}),
        (200, "read", regex("|".join(f"host-{n}" for n in range(3000))), {}),
    ]):  # fmt: skip
        reply = client.send(path, message, headers)
        assert reply.status == status, (number, reply)
    for path in ("write", "read"):
        assert client.post(path, b"").status == client.post(path, b"\xff" * 9).status == 400
        assert client.post(path, wire.varint(2**32 - 1)).status == 413
        for parameters in ["schema=", "schema=pg_temp", "schema=a%00", f"schema={'s' * 64}", "x=1", "sample_limit=0"]:
            assert Client(server.http, parameters).send(path, b"").status == 400, parameters
    grown_mb = (server.status("VmHWM") - resident_kb) >> 10
    assert grown_mb < 200, f"the server has grown by {grown_mb} MB"
    assert client.read(ALL) == series
    draw, series = random.Random(1), [(named("m", a="b"), ONE * 2), (named("n"), ONE)]
    for path, message, headers in [("write", encode_v1(series), {}), ("write", encode_v2(series), VERSION_2), ("read", regex("[b-c]+"), {})] * 60:  # fmt: skip
        at = draw.randrange(len(message))
        changed = message[:at] + draw.randbytes(draw.randint(0, 2)) + message[at + draw.randint(0, 2) :]
        assert client.send(path, changed, headers).status < 500, changed


@check
def sample_limit(server, sql, client):
    client.write([(named("m"), [(NOW + at, 0) for at in range(10)])])
    limited = Client(server.http, "schema=sample_limit&sample_limit=10")
    assert limited.read(ALL) == client.read(ALL)
    assert limited.send("read", encode_query(ALL) + encode_query(ALL, NOW, NOW)).status == 413


@check
def concurrent(server, sql, client):
    """Writers create the same tables, series and samples at once."""
    series = [(named("m", n=f"{n:03}"), [(NOW + at, bits(n + at)) for at in range(3)]) for n in range(60)]
    written = metric(server, "written_samples_total")

    def send(seed):
        draw = random.Random(seed)
        for _ in range(4):
            client.write(draw.sample(series, 30), 1 + seed % 2)

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(send, range(8)))
    client.write(series)
    assert client.read(ALL) == series
    assert sql("SELECT count(*) FROM concurrent.samples") == [(180,)]
    assert metric(server, "written_samples_total") - written == 180
    assert sql("SELECT count(*) FROM pg_indexes WHERE schemaname = 'concurrent'") == [(4,)]


@check
def changed_by_sql(server, sql, client):
    a, b, c = ((named("m", n=name), [(NOW + at, bits(at))]) for at, name in enumerate("abc"))
    client.write([a, b])
    sql('DELETE FROM changed_by_sql.series WHERE labels @> \'{"n": "a"}\'')
    client.write([c])
    assert client.read(ALL) == [b, c]
    client.write([(a[0], [(NOW + 9, 0)])])
    assert client.read([("n", "=", "a")]) == [(a[0], [*a[1], (NOW + 9, 0)])]
    sql("ALTER TABLE changed_by_sql.series DROP CONSTRAINT series_check")
    sql("""UPDATE changed_by_sql.series SET labels = '{"n": "b", "x": 1, "y": ""}' WHERE labels->>'n' = 'c'""")
    assert client.read([("n", "=", "b")]) == [(b[0], b[1] + c[1])]
    # A table of the user: partitioned, without a key, with a further column and a constraint.
    sql("DROP TABLE changed_by_sql.samples")
    sql("""CREATE TABLE changed_by_sql.samples (note text, value float8 CHECK (value >= 0), series uuid, time timestamptz)
           PARTITION BY RANGE (time) WITH (period = '1 day')""")
    client.write([a])
    client.write([a])
    client.write([(a[0], [(NOW + 1, bits(-1))])], status=400)
    sql("INSERT INTO changed_by_sql.samples SELECT note, 5, series, time + '0.5 ms' FROM changed_by_sql.samples")
    assert sql("SELECT count(*) FROM changed_by_sql.samples") == [(4,)]
    assert client.read(ALL) == [a]
    sql("DROP TABLE changed_by_sql.samples; CREATE TABLE changed_by_sql.samples (time int)")
    assert b"has no column" in client.write([a], status=400).body


@check
def retention(server, sql, client):
    client.write([(named("m"), [(NOW - 3 * 86400_000, 0), *ONE])])
    assert len(client.read(ALL)[0][1]) == 2
    sql("ALTER TABLE retention.samples RESET (period); ALTER TABLE retention.samples SET (retention = '1 day')")
    wait("the deletion", lambda: client.read(ALL) == [(named("m"), ONE)])


@check
def privileges(server, sql, client):
    as_role = lambda name: Client(server.http, "schema=privileges", f"{name}:secret")
    for name in ("sender", "ann", "bob", "nobody"):
        sql(f"CREATE USER {name} PASSWORD 'secret'")
    of_ann, of_bob = ((named("m", tenant=name), ONE) for name in ("ann", "bob"))
    as_role("sender").write([of_ann], status=403)
    client.write([])
    sql("""GRANT USAGE ON SCHEMA privileges TO sender, ann, bob;
           GRANT INSERT ON ALL TABLES IN SCHEMA privileges TO sender, ann, bob;
           GRANT SELECT ON ALL TABLES IN SCHEMA privileges TO ann, bob""")
    for _ in range(2):
        as_role("sender").write([of_ann, of_bob])
    assert as_role("nobody").post("write", b"not decompressed").status == 403
    assert [as_role(name).send("read", encode_query(ALL)).status for name in ("sender", "nobody")] == [403, 403]
    assert Client(server.http, login="ann:wrong").send("read", b"").status == 401
    assert client.send("read", b"", {"Run-As": '{"role": "ann", "sub": "1"}'}).status == 403
    sql("""ALTER TABLE privileges.series ENABLE ROW LEVEL SECURITY;
           CREATE POLICY own ON privileges.series USING (labels->>'tenant' = current_user);
           ALTER TABLE privileges.samples ENABLE ROW LEVEL SECURITY;
           CREATE POLICY own ON privileges.samples USING (EXISTS (SELECT FROM privileges.series s WHERE s.id = series))""")
    as_role("ann").write([(of_bob[0], [(NOW + 1, 0)])], status=403)
    as_role("ann").write([(of_ann[0], [*ONE, (NOW + 1, 0)])])
    assert as_role("ann").read(ALL) == [(of_ann[0], [*ONE, (NOW + 1, 0)])]
    assert as_role("bob").read(ALL) == [of_bob]
    # A function on the search path does not replace the server's.
    sql(
        "CREATE FUNCTION public.unnest(uuid[]) RETURNS SETOF uuid LANGUAGE plpgsql AS 'BEGIN RAISE division_by_zero; END'"
    )
    client.write([of_bob])
    sql("DROP FUNCTION public.unnest(uuid[])")


@check
def planted_trigger(server, sql, client):
    """A superuser's write runs no code of the tables' owner with its own privileges, also if the table is replaced."""
    sql("CREATE USER eve; CREATE SCHEMA planted_trigger AUTHORIZATION eve")
    client.write([])
    with ThreadPoolExecutor(1) as threads, psycopg.connect(server.url(role="eve")) as eve:
        eve.execute("""SET search_path = planted_trigger; DROP TABLE samples; CREATE TABLE seen (who text);
            CREATE TABLE samples (time timestamptz, series uuid, value float8, who text DEFAULT current_user);
            CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS
                'BEGIN INSERT INTO planted_trigger.seen VALUES (current_user); RETURN NEW; END';
            CREATE TRIGGER early BEFORE INSERT ON samples FOR EACH ROW EXECUTE FUNCTION note();
            CREATE CONSTRAINT TRIGGER late AFTER INSERT ON samples INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION note()""")
        written = threads.submit(client.write, [(named("m"), ONE)])
        wait("the lock", lambda: written.done() or sql("SELECT 1 FROM pg_locks WHERE NOT granted"))
    written.result()
    assert sql("TABLE planted_trigger.seen UNION ALL SELECT who FROM planted_trigger.samples") == [("eve",)] * 3


@check
def slow_matcher(server, sql, client):
    """A statement timeout stops a regular expression that needs a new state for each byte."""
    draw = random.Random(1)
    client.write([(named("m", a="".join(draw.choices("ab", k=60000))), ONE) for _ in range(20)])
    sql("CREATE USER slow PASSWORD 'secret' IN ROLE pg_read_all_data; ALTER ROLE slow SET statement_timeout = 500")
    query = encode_query([("a", "=~", ".*a" + ".{1000}" * 20)])
    reply = Client(server.http, client.parameters, "slow:secret").send("read", query)
    assert reply.status == 503 and b"57014" in reply.body, reply


@check
def passing_failures(server, sql, client):
    """A sender must be told to try again."""
    series = [(named("m"), ONE)]
    sql("CREATE USER hasty PASSWORD 'secret'; CREATE SCHEMA passing_failures AUTHORIZATION hasty")
    client = Client(server.http, client.parameters, "hasty:secret")
    client.write([])
    for setting in ("lock_timeout = 50", "statement_timeout = 50", "default_transaction_read_only = on"):
        sql(f"ALTER ROLE hasty SET {setting}")
        with psycopg.connect(server.url()) as blocker:
            blocker.execute("LOCK passing_failures.samples")
            client.write(series, status=503)
        sql("ALTER ROLE hasty RESET ALL")
    sql("ALTER ROLE hasty BUDGET (written_bytes_per_day = '1kB')")
    assert client.write([(named("m"), [(NOW + at, 0) for at in range(999)])], status=429).headers["Retry-After"]
    assert client.read(ALL) == []


@check
def full_database(server, sql, client):
    """A token selects the role, and a header the database. Its quota delays samples, and loses none."""
    sql("CREATE DATABASE small")
    sql("CREATE USER tenant; GRANT CREATE ON DATABASE small TO tenant")
    [(token,)] = sql("CREATE TOKEN sender FOR tenant VALID FOR '1 hour'")
    client = Client(server.http, headers={"Authorization": f"Bearer {token}", "Database": "small"})
    client.write([])
    series = [(named("m"), [(NOW + at, bits(at / 7)) for at in range(300)])]
    sql("ALTER DATABASE small BUDGET (size = '1kB')")
    client.write(series, status=503)
    sql("ALTER DATABASE small BUDGET DEFAULT")
    client.write(series)
    assert client.read(ALL) == series
    assert Client(server.http).read(ALL) == []


def cost(server, sql, scrapes):
    """Reading one series of 10,000 examines its own samples only."""
    client, begun, cpu = Client(server.http, "schema=cost"), time.monotonic(), server.cpu_seconds()
    labels = [named(f"metric_{n % 100}", instance=f"host-{n // 100}", job="node") for n in range(10000)]
    for scrape in range(scrapes):
        for first in range(0, len(labels), 2000):
            client.write([(own, [(NOW + 15000 * scrape, bits(scrape))]) for own in labels[first : first + 2000]])
    print(
        f"  wrote {scrapes * len(labels)} samples in {time.monotonic() - begun:.1f} s, {server.cpu_seconds() - cpu:.1f} s of CPU"
    )
    sql("CREATE EXTENSION pg_stat_statements")
    total = "SELECT sum(rows_examined) FROM pg_stat_statements WHERE query LIKE 'SELECT%cost%' AND query NOT LIKE '%pg_stat%'"
    for matchers, rows_max in [
        ([("__name__", "=", "metric_7"), ("instance", "=", "host-7")], 500),
        ([("__name__", "=", "metric_7"), ("instance", "=~", "host-7")], 500),
        ([("__name__", "=~", "metric_7"), ("instance", "=~", "host-7")], 25000),
    ]:
        [(before,)], begun = sql(total), time.monotonic()
        [(_, samples)] = client.read(matchers, NOW, NOW + 86400_000)
        seconds, examined = time.monotonic() - begun, sql(total)[0][0] - (before or 0)
        print(f"  {''.join(matchers[0])}, {''.join(matchers[1])}: {examined} rows examined, {seconds * 1000:.0f} ms")
        assert len(samples) == scrapes and 0 < examined <= rows_max + 3 * scrapes
