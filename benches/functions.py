#!/usr/bin/env python3
"""Common functions and the aggregates over a columnar table, beside DuckDB. Lists all that cost over 4 times its CPU time.

Each function runs as the argument of an aggregate, as a grouping key and as a sort key. Each aggregate runs over the whole
table, for 100 groups and for a group of every 10 rows. The aggregates of shapes, ranges, counters and stored sketches are
left out, because DuckDB has none like them. Both get the same data and are asked in turn, and their answers are compared.
DuckDB runs inside this process. CPU is that of all threads.

    python3 benches/functions.py --ndb target/release/ndb [--rows 1000000] [--rounds 3] [--only REGEX]

Needs `pip install duckdb psycopg`.
"""

import argparse
import decimal
import math
import os
import re
import statistics
import tempfile
import time
from typing import NamedTuple

import psycopg

from columns import Client, Duck, wait_until_idle
from harness import process_cpu_seconds
from peer_postgres import MeasuredServer

RATIO_MAX = 4

# Each column has its type, and its value in DuckDB's SQL. `u`, `v` and `w` are pseudorandom numbers below 10^9.
COLUMNS = {
    "id": ("bigint", "id"),
    "few": ("integer", "u % 100"),
    "many": ("integer", "v % (1 + $rows // 10)"),
    "i": ("integer", "w % 1000000"),
    "maybe": ("integer", "CASE WHEN v % 4 > 0 THEN u % 1000 END"),
    "big": ("bigint", "u * 1000 + v % 1000"),
    "x": ("double precision", "(1 + u % 8000000) / 8192"),
    "y": ("double precision", "(1 + v % 1000000) / 131072"),
    "price": ("numeric(12, 2)", "(1 + w % 1000000) / 100"),
    "flag": ("boolean", "w % 3 = 0"),
    "word": ("text", "'Word ' || (v % 1000)"),
    "url": ("text", "'https://www.site' || (u % 5000) || '.example.org/page/' || w"),
    "digits": ("text", "(w % 1000000)::text"),
    "d": ("date", "DATE '2020-01-01' + (u % 2000)::integer"),
    "ts": ("timestamp", "TIMESTAMP '2020-01-01' + to_milliseconds(v * 150)"),
    "doc": (
        "jsonb",
        """'{"n": ' || (u % 1000) || ', "kind": "k' || (v % 50) || '", "tags": [1, 2, ' || (w % 9) || ']}'""",
    ),
}

# One expression in each line. Behind `=>` stands DuckDB's spelling, if that differs. A line that begins with `?` is Boolean.
FUNCTIONS = r"""
i + 7
big - i
few * 31 + maybe
i / 7 => i // 7
i % 1000
i & 255
big >> 3
-i
abs(i - 500000)
gcd(i, 360)
x + y
x * y - 1
x / y
abs(x - 500)
sqrt(x)
cbrt(x)
exp(y)
ln(x)
log(x)
power(y, 2)
sin(y)
cos(y)
atan(x)
atan2(y, x)
degrees(y)
floor(x)
ceil(x)
trunc(x)
round(x) => round_even(x, 0)
sign(x - 500)
price + 1.5
price * 1.19
round(price)
round(price, 1)
floor(price)
abs(price - 5000)
length(url)
octet_length(url) => strlen(url)
lower(word)
upper(url)
word || '!'
word || digits
concat(word, '-', digits)
concat_ws('/', word, digits)
substring(url, 9, 12)
substr(url, 13)
left(url, 20)
right(url, 4)
btrim(word) => trim(word)
ltrim(url, 'htps:/')
rtrim(digits, '0')
lpad(digits, 8, '0')
rpad(word, 12, '.')
replace(url, 'www.', '')
translate(digits, '012', 'abc')
split_part(url, '/', 3)
strpos(url, 'page')
reverse(digits)
repeat(digits, 2)
ascii(digits)
md5(url)
to_hex(i) => lower(hex(i))
?starts_with(digits, '12')
?url LIKE '%site12%'
?word LIKE 'Word 1_'
?url ILIKE '%SITE12%'
?url ~ 'site[0-9]{2}\.' => regexp_matches(url, 'site[0-9]{2}\.')
regexp_replace(url, '^https?://(?:www\.)?([^/]+)/.*$', '\1')
regexp_replace(word, '[0-9]', '#', 'g')
substring(url, 'site([0-9]+)') => regexp_extract(url, 'site([0-9]+)', 1)
extract(year FROM ts)
extract(month FROM d)
extract(day FROM ts)
extract(hour FROM ts)
extract(minute FROM ts)
extract(dow FROM d)
extract(week FROM ts)
extract(epoch FROM ts)
date_part('quarter', ts)
date_trunc('minute', ts)
date_trunc('day', ts)
date_trunc('month', ts)
date_trunc('week', ts)
time_bucket(INTERVAL '15 minutes', ts)
d + few
d - DATE '2019-01-01'
ts + INTERVAL '36 hours'
ts + INTERVAL '1 month'
ts - TIMESTAMP '2019-01-01'
make_date(2000 + few, 1 + few % 12, 1 + i % 28)
to_char(ts, 'YYYY-MM') => strftime(ts, '%Y-%m')
ts AT TIME ZONE 'UTC' AT TIME ZONE 'Europe/Berlin'
i::bigint
(big / 1000)::integer => (big // 1000)::integer
i::double precision
x::integer => round_even(x, 0)::integer
price::double precision
price::integer
i::numeric(12, 2)
i::text
price::text
d::text
digits::integer
ts::date
d::timestamp
CASE WHEN flag THEN i ELSE 0 END
CASE WHEN x < 100 THEN 'low' WHEN x < 500 THEN 'middle' ELSE 'high' END
CASE few WHEN 1 THEN x WHEN 2 THEN y ELSE x + y END
coalesce(maybe, 0)
coalesce(maybe, i)
nullif(few, 7)
greatest(i, few * 10000)
least(x, y)
?few IN (1, 5, 20)
?x BETWEEN 10 AND 20
?maybe IS NULL
?maybe IS DISTINCT FROM few
doc ->> 'kind'
(doc ->> 'n')::integer
doc -> 'tags' ->> 2
jsonb_array_length(doc -> 'tags') => json_array_length(doc -> 'tags')
?doc ? 'kind' => json_exists(doc, '$.kind')
"""

# A line that begins with `~` has an answer that is approximate, or that depends on the order of rows or on the engine.
AGGREGATES = """
count(*)
count(maybe)
count(DISTINCT i)
count(DISTINCT word)
count(*) FILTER (WHERE flag)
sum(i)
sum(big)
sum(x)
sum(price)
sum(DISTINCT few)
avg(i)
avg(x)
avg(price)
min(i)
min(url)
max(x)
max(ts)
?bool_and(flag)
?bool_or(flag)
bit_and(i)
bit_or(i)
bit_xor(i)
stddev(x)
stddev(i)
stddev_pop(x)
variance(x)
variance(price)
var_pop(x)
corr(y, x) => nullif(corr(y, x), 'NaN')
covar_pop(y, x)
covar_samp(y, x)
regr_avgx(y, x)
regr_avgy(y, x)
regr_count(y, x)
regr_intercept(y, x)
regr_r2(y, x)
regr_slope(y, x) => nullif(regr_slope(y, x), 'NaN')
regr_sxx(y, x)
regr_sxy(y, x)
regr_syy(y, x)
first(x, id) => arg_min(x, id)
last(word, id) => arg_max(word, id)
length(string_agg(word, ','))
length(string_agg(word, ',' ORDER BY id))
cardinality(array_agg(i)) => len(array_agg(i))
cardinality(array_agg(word)) => len(array_agg(word))
json_array_length(json_agg(i)) => json_array_length(json_group_array(i))
jsonb_array_length(jsonb_agg(i)) => json_array_length(json_group_array(i))
~length(json_object_agg(id, few)::text) => length(json_group_object(id, few))
~length(jsonb_object_agg(id, few)::text) => length(json_group_object(id, few))
percentile_cont(0.5) WITHIN GROUP (ORDER BY x)
percentile_disc(0.9) WITHIN GROUP (ORDER BY i)
~mode() WITHIN GROUP (ORDER BY few)
~approx_count_distinct(url)
~approx_percentile(0.5, percentile_agg(x)) => approx_quantile(x, 0.5)
"""

# `{e}` is the expression, and `{one}` the aggregate that reduces its values to one.
FUNCTION_FORMS = {
    "argument": "SELECT {one}({e}) FROM t",
    "key": "SELECT count(*) FROM (SELECT {e} FROM t GROUP BY 1) s",
    "order": "SELECT id FROM t ORDER BY {e}, id LIMIT 10",
}
AGGREGATE_FORMS = {
    "all rows": "SELECT {e} FROM t",
    "few groups": "SELECT {one}(v) FROM (SELECT {e} AS v FROM t GROUP BY few) s",
    "many groups": "SELECT {one}(v) FROM (SELECT {e} AS v FROM t GROUP BY many) s",
}


class Subject(NamedTuple):
    """A function or an aggregate. `statements` has NodeDB's and DuckDB's text for each form."""

    name: str
    is_exact: bool
    statements: dict[str, tuple[str, str]]


def subjects(lines, forms):
    for line in lines.strip().splitlines():
        own, _, peer = line.lstrip("?~").partition(" => ")
        one = "bool_or" if line.startswith("?") else "max"
        statements = {
            form: (text.format(e=own, one=one), text.format(e=peer or own, one=one)) for form, text in forms.items()
        }
        yield Subject(own, not line.startswith("~"), statements)


def load_peer(peer, rows, path):
    """Generates the table in DuckDB, and writes it to a CSV file."""
    definition = ", ".join(f"{name} {of.replace('jsonb', 'json')}" for name, (of, _) in COLUMNS.items())
    values = ", ".join(value for _, value in COLUMNS.values()).replace("$rows", str(rows))
    numbers = ", ".join(f"(hash(id::text || '{name}') % 1000000000)::bigint AS {name}" for name in "uvw")
    peer.connection.execute(f"CREATE TABLE t ({definition})")
    peer.connection.execute(f"INSERT INTO t SELECT {values} FROM (SELECT id, {numbers} FROM range({rows}) r(id))")
    peer.connection.execute("CHECKPOINT")
    peer.connection.execute(f"COPY t TO '{path}' (FORMAT csv, HEADER false)")


def load(own, path):
    definition = ", ".join(f"{name} {of}" for name, (of, _) in COLUMNS.items())
    own.connection.execute(f"CREATE TABLE t ({definition}) WITH (engine = 'columnar')")
    with open(path, "rb") as file, own.connection.cursor().copy("COPY t FROM STDIN (FORMAT csv)") as copy:
        while piece := file.read(1 << 20):
            copy.write(piece)


def is_same(value, other):
    """DuckDB computes in floating point where PostgreSQL has numerics, and adds floats in another order."""
    if all(isinstance(one, int | float | decimal.Decimal) for one in (value, other)):
        return math.isclose(value, other, rel_tol=1e-6)
    return value == other


def are_same(rows, others):
    return len(rows) == len(others) and all(all(map(is_same, *pair)) for pair in zip(rows, others))


def measured(cpu, side, text):
    before = cpu()
    side.ask(text)
    return cpu() - before


def measure(own, peer, texts, rounds):
    """Returns the median CPU seconds of both, and whether their answers agree. The first run is not timed."""
    agrees = are_same(own.ask(texts[0]), peer.ask(texts[1]))
    own_cpu = lambda: process_cpu_seconds(own.server.pid)
    runs = [(measured(own_cpu, own, texts[0]), measured(time.process_time, peer, texts[1])) for _ in range(rounds)]
    cpu, peer_cpu = (statistics.median(column) for column in zip(*runs))
    return cpu, peer_cpu, agrees


def cell(text):
    return "`" + text.replace("|", "\\|") + "`"


def compare(own, peer, family, rounds):
    print("| function | form | NodeDB, ms CPU | DuckDB, ms CPU | ratio |")
    print("|---|---|---|---|---|")
    ratios, problems = {}, []
    for subject in family:
        for form, texts in subject.statements.items():
            try:
                cpu, peer_cpu, agrees = measure(own, peer, texts, rounds)
            except psycopg.DatabaseError as error:
                problems.append(f"fails with {error.sqlstate}: {texts[0]}")
                continue
            if subject.is_exact and not agrees:
                problems.append(f"another answer than DuckDB's: {texts[0]}")
            ratio = ratios[subject.name, form] = cpu / peer_cpu
            figures = f"{cpu * 1000:.1f} | {peer_cpu * 1000:.1f} | {ratio:.2f}"
            print(f"| {cell(subject.name)} | {form} | {figures} |", flush=True)
    if ratios:
        summarize(ratios)
    if problems:
        raise SystemExit("\n".join(problems))


def summarize(ratios):
    slow = sorted((key for key, ratio in ratios.items() if ratio > RATIO_MAX), key=ratios.get, reverse=True)
    print(f"\nAbove {RATIO_MAX} times DuckDB's CPU time:")
    for name, form in slow:
        print(f"{ratios[name, form]:7.1f}  {name}, {form}")
    names, slow_names = ({name for name, _ in keys} for keys in (ratios, slow))
    print(f"{len(slow)} of {len(ratios)} statements ({len(slow) / len(ratios):.1%})")
    print(f"{len(slow_names)} of {len(names)} functions in at least one form ({len(slow_names) / len(names):.1%})")
    print(f"geometric mean of all ratios: {statistics.geometric_mean(ratios.values()):.2f}")


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", default="", help="a regular expression that selects functions")
    args = parser.parse_args()
    family = [*subjects(FUNCTIONS, FUNCTION_FORMS), *subjects(AGGREGATES, AGGREGATE_FORMS)]
    family = [subject for subject in family if re.search(args.only, subject.name)]
    server = MeasuredServer(args.ndb)
    try:
        with tempfile.TemporaryDirectory() as folder:
            own, peer, path = Client(server), Duck(folder), os.path.join(folder, "t.csv")
            load_peer(peer, args.rows, path)
            load(own, path)
            wait_until_idle(own)
            compare(own, peer, family, args.rounds)
    finally:
        server.close()


if __name__ == "__main__":
    main()
