"""Prints and reads numbers by random templates, with `to_char` and `to_number`, and compares with PostgreSQL.

Half of the templates are of the usual form. The others are any sequence of patterns.

    python -m functions.number_templates --ref DSN --dut DSN [--count 3000] [--seed 1]
"""

import argparse
import random
import sys

import psycopg

PATTERNS = [*"9999990000.,DGSVLBC%$ x", *"FM MI PL PR SG SP TH th RN rn EEEE fm mi Fm d".split(), '"9 a"', '\\"']
NUMBERS = (
    "0 1 2 3 11 12 21 113 485 3999 4000 123456 2147483647 0.5 0.05 0.004 1.5 2.5 9.995 12.5 99.96 100.10 1234.5678"
)
WORDS = ["NaN", "Infinity", "-Infinity", "-0", "1e20", "1e-20"]


def template(draw):
    def places(most):
        return "".join(draw.choices("99990,", k=draw.randint(0, most)))

    if draw.random() < 0.5:
        return "".join(draw.choices(PATTERNS, k=draw.randint(0, 7)))
    first = draw.choice(["", "", "FM"]) + draw.choice(["", "", "", "S", "MI", "PL", "SG", "L", "B"])
    fraction = draw.choice(["", "", ".", ".", "D", "V"])
    last = draw.choice(["", "", "", "S", "MI", "PL", "SG", "PR", "th", "%", "EEEE"])
    return first + places(7) + (fraction and fraction + places(4).replace(",", "")) + last


def outcome(connection, sql, values):
    """The value of a query, or its SQLSTATE in a list."""
    try:
        return connection.execute(sql, values).fetchone()[0]
    except psycopg.Error as error:
        return [error.sqlstate]


def calls(draw, ref):
    """A call of `to_char`, and one of `to_number` that reads its result or some other text."""
    of, form = draw.choice(["numeric", "numeric", "int", "bigint", "float8", "float4"]), template(draw)
    number = draw.choice(["", "-"]) + draw.choice(NUMBERS.split())
    if "int" not in of and draw.random() < 0.1:
        number = draw.choice(WORDS)
    source = "numeric" if "int" in of else "text"
    printing = f"SELECT to_char(%s::{source}::{of}, %s::text)", (number, form)
    text = outcome(ref, *printing)
    if not isinstance(text, str) or draw.random() < 0.4:
        text = "".join(draw.choices("0123456789 .,+-<>$a", k=draw.randint(0, 8)))
    return printing, ("SELECT to_number(%s::text, %s::text)::text", (text, form))


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--ref", required=True, help="connection string of PostgreSQL")
    parser.add_argument("--dut", required=True, help="connection string of the server")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--count", type=int, default=3000, help="the number of templates")
    options = parser.parse_args()
    draw, passed, failed = random.Random(options.seed), 0, 0
    with psycopg.connect(options.ref, autocommit=True) as ref, psycopg.connect(options.dut, autocommit=True) as dut:
        ref.execute("SET lc_numeric = 'C'; SET lc_monetary = 'C'")
        for _ in range(options.count):
            for call in calls(draw, ref):
                expected, found = outcome(ref, *call), outcome(dut, *call)
                passed += found == expected
                failed += found != expected
                if found != expected:
                    print(f"{call}\n  PostgreSQL: {expected!r}\n  NodeDB: {found!r}")
    print(f"oracle: {passed} passed {failed} failed")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
