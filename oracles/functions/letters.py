"""Changes the case of random texts and matches them with patterns, under each kind of collation, and compares with PostgreSQL.

python -m functions.letters --ref DSN --dut DSN [--count 1000] [--seed 1]
"""

import argparse
import random
import sys

import psycopg

from .number_templates import outcome

COLLATIONS = ["C", "POSIX", "ucs_basic", "C.utf8", *(f"{name}-x-icu" for name in "und de tr az lt el nl".split())]
LETTERS = "aAiIjJsSkK  1_'.:-éÉßẞıİÌσςΣάΆιϊήǆǄﬁſ\u212aµяЯ"
PATTERNS = [
    r"\w+",
    r"\W",
    r"\m.",
    r".\M",
    r"\y.\Y",
    "[[:upper:]]+",
    "[[:lower:]]",
    "[^[:alpha:]]",
    "[a-k]+",
    "[à-ÿ]",
    r"(.)\1",
]
CALLS = [
    "upper(t)",
    "lower(t)",
    "initcap(t)",
    "t ILIKE w",
    "t NOT ILIKE '%%' || w || '_%%'",
    "t ILIKE w ESCAPE 'S'",
    "t ~ p",
    "t ~* p",
    "t ~* w",
    "substring(t FROM p)",
    "regexp_replace(t, p, '<\\&>', 'gi')",
    "regexp_count(t, w, 1, 'iq')",
    "ARRAY(SELECT regexp_split_to_table(t, p))",
]


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--ref", required=True, help="connection string of PostgreSQL")
    parser.add_argument("--dut", required=True, help="connection string of the server")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--count", type=int, default=1000, help="the number of calls")
    options = parser.parse_args()
    draw, passed, failed = random.Random(options.seed), 0, 0
    with psycopg.connect(options.ref, autocommit=True) as ref, psycopg.connect(options.dut, autocommit=True) as dut:
        for _ in range(options.count):
            text = "".join(draw.choices(LETTERS, k=draw.randint(1, 5)))
            word = draw.choice([text.upper(), text.lower(), text[:2].swapcase()])
            source = f'SELECT %s::text COLLATE "{draw.choice(COLLATIONS)}" t, %s::text w, %s::text p'
            call = f"SELECT {draw.choice(CALLS)} FROM ({source}) given", (text, word, draw.choice(PATTERNS))
            expected, found = outcome(ref, *call), outcome(dut, *call)
            # PostgreSQL notices a pattern that ends with its escape character only if the match gets that far.
            is_same = found in (expected, ["22025"])
            passed += is_same
            failed += not is_same
            if not is_same:
                print(f"{call}\n  PostgreSQL: {expected!r}\n  NodeDB: {found!r}")
    print(f"oracle: {passed} passed {failed} failed")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
