"""Each statement of PostgreSQL's regression files and of forms.sql that PostgreSQL accepts must run, or get 0A000.

All other answers count as differences. The run fails if one that is not known blames the statement's syntax or types, or
is an internal error. The rest show limits, or follow from an earlier statement that only one server accepts. In forms.sql
every difference fails the run.
"""

import argparse
import collections
import hashlib
import re
import sys
from pathlib import Path

from . import pair, statements

HERE = Path(__file__).parent
# Each line has an entry in docs/reference/differences.md.
KNOWN = HERE / "known_statements.txt"
FORBIDDEN = re.compile(r"42601|42883|42804|XX|08")


def arguments():
    parser = argparse.ArgumentParser(prog="python -m grammar.regression", description=__doc__)
    parser.add_argument("--ndb", required=True, help="the binary")
    parser.add_argument("--regress", type=Path, help="PostgreSQL's src/test/regress; without it, only forms.sql runs")
    parser.add_argument("--files", default="", help="only the files whose name matches this expression")
    parser.add_argument("--parse-only", action="store_true", help="only check that the statements are parsed")
    parser.add_argument("--timeout-ms", type=int, default=2000, help="the time limit of a statement")
    parser.add_argument("--verbose", action="store_true", help="also print the known differences and the refusals")
    return parser.parse_args()


def files(options):
    """The chosen files, in the order of PostgreSQL's schedule. Later files use the objects of earlier ones."""
    is_chosen = lambda name: re.search(options.files, name)
    if is_chosen("forms"):
        yield HERE / "forms.sql"
    if options.regress:
        schedule = (options.regress / "parallel_schedule").read_text()
        names = " ".join(re.findall(r"(?m)^test: (.*)", schedule)).split()
        yield from (options.regress / f"sql/{name}.sql" for name in names if name == "test_setup" or is_chosen(name))


def key(mode, path, statement):
    """Identifies a statement in the list of known differences. Its line changes with PostgreSQL's minor releases."""
    return f"{mode} {path.stem} {hashlib.sha256(' '.join(statement.text.split()).encode()).hexdigest()[:8]}"


def main():
    options = arguments()
    mode = "parse" if options.parse_only else "run"
    known = {" ".join(line.split()[:3]) for line in KNOWN.read_text().splitlines()}
    counts, codes, new, listed = collections.Counter(), collections.Counter(), 0, 0
    with pair.start(options.ndb, options.timeout_ms) as servers:
        for path in files(options):
            is_own = path.parent == HERE
            for statement in statements.split(path):
                if options.parse_only:
                    verdict, answer = servers.parse(statement.text)
                else:
                    verdict, answer = servers.run(statement.text, statement.data, compares_rows=is_own)
                counts[verdict] += 1
                name = key(mode, path, statement)
                is_new = verdict == pair.DIFFERS and name not in known
                new += is_new and (is_own or FORBIDDEN.match(answer.code) is not None)
                if verdict == pair.DIFFERS:
                    codes[answer.code] += 1
                    listed += name in known
                is_shown = verdict in (pair.DIFFERS, pair.REFUSED) or (is_own and verdict == pair.INVALID)
                if is_new or (options.verbose and is_shown):
                    text = " ".join(statement.text.split())[:400]
                    print(f"{name}\tline {statement.line}\t{verdict}\t{' '.join(str(answer).split())}\t{text}")
            for session in servers:
                session.reconnect()
    for verdict in (pair.AGREES, pair.REFUSED, pair.DIFFERS, pair.INVALID, pair.SLOW):
        print(f"{counts[verdict]} statements {verdict}")
    print(f"{listed} of the differences are listed in {KNOWN.name}")
    print("the differences by SQLSTATE:", dict(codes.most_common()))
    print(f"grammar.regression: {counts[pair.AGREES] + counts[pair.REFUSED]} passed {new} failed")
    sys.exit(new > 0)


main()
