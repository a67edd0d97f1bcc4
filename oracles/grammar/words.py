"""Each word of NodeDB's syntax and each keyword of sqlparser must be a name wherever PostgreSQL takes it as one.

All words are parsed in all positions of positions.sql. For some words the statements also run on both servers, because a
parser can accept a statement and misread it.
"""

import argparse
import collections
import json
import random
import re
import subprocess
import sys
from pathlib import Path

from . import pair

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
KNOWN = HERE / "known_words.txt"
# The steps of the parsers that take a phrase, and the constants that list words.
PHRASES = re.compile(r'"([a-z_ (),.=*\\\n]+|[A-Z_ ]+)"')
# The parser mentions these objects, which exist in every database.
TAKEN = ("information_schema", "nodedb", "pg_catalog", "pg_settings")


def arguments():
    parser = argparse.ArgumentParser(prog="python -m grammar.words", description=__doc__)
    parser.add_argument("--ndb", required=True, help="the binary")
    parser.add_argument("--words", nargs="*", help="only these words")
    parser.add_argument("--parsed", type=int, help="parse only this many words, drawn at random")
    parser.add_argument("--run", type=int, help="run the statements for only this many words, drawn at random")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--verbose", action="store_true", help="also print the known differences and the refusals")
    return parser.parse_args()


def own_words():
    """The words of the phrases in the parser's source. Some are only words of messages, which does no harm."""
    for path in (ROOT / "nodedb-control/sql/src").rglob("*.rs"):
        source = re.sub(r"(?m)^\s*//.*", "", path.read_text().split("#[cfg(test)]")[0])
        for phrase in PHRASES.findall(source):
            yield from re.findall(r"[a-z][a-z_]+", phrase.lower())


def sqlparser_words():
    command = ["cargo", "metadata", "--format-version=1", "--locked", "--filter-platform=host-tuple"]
    packages = json.loads(subprocess.run(command, cwd=ROOT, check=True, capture_output=True).stdout)["packages"]
    for package in packages:
        if package["name"] == "sqlparser":
            source = (Path(package["manifest_path"]).parent / "src/keywords.rs").read_text()
            yield from (word.lower() for word in re.findall(r"(?m)^    ([A-Z][A-Z0-9_]*),$", source))


def paragraphs():
    blocks = (HERE / "positions.sql").read_text().split("\n\n")[1:]
    return [[line.removesuffix(";") for line in block.splitlines()[1:]] for block in blocks]


def parsed(servers, word, positions):
    """The verdict for each position. Most words are parsed everywhere, which one message shows."""
    if not servers.nodedb.parse(";\n".join(positions).replace("@", word)).code:
        yield from ((position, pair.AGREES, None) for position in positions)
        return
    for position in positions:
        text = position.replace("@", word)
        yield position, *(servers.parse(text) if servers.nodedb.parse(text).code else (pair.AGREES, None))


def played(servers, word, positions):
    for session in servers:
        session.send("BEGIN")
    for position in positions:
        yield position, *servers.run(position.replace("@", word), compares_rows=True)
    for session in servers:
        session.send("ROLLBACK; DEALLOCATE ALL")


def main():
    options = arguments()
    known = [line.split(None, 1) for line in KNOWN.read_text().splitlines() if not line.startswith("#")]
    is_known = lambda word, position: any(
        word in words.split(",") and re.search(pattern, position) for words, pattern in known
    )
    counts, new = collections.Counter(), 0
    with pair.start(options.ndb) as servers:
        query = "SELECT string_agg(word, ' ') FROM pg_get_keywords() WHERE catcode = 'R'"
        reserved = servers.postgres.send(query).rows[0][0].split()
        words = options.words or sorted({*own_words(), *sqlparser_words()} - {*reserved, *TAKEN})
        random.Random(options.seed).shuffle(words)
        to_run, all_positions = words[: options.run], paragraphs()
        for word in words[: options.parsed]:
            for positions in all_positions:
                for position, verdict, answer in (played if word in to_run else parsed)(servers, word, positions):
                    counts[verdict] += 1
                    is_wrong = verdict in (pair.DIFFERS, pair.REFUSED)
                    is_new = is_wrong and not is_known(word, position)
                    new += is_new
                    if is_new or (is_wrong and options.verbose):
                        print(f"{word}\t{' '.join(str(answer).split())}\t{position}")
    print(f"{len(words[: options.parsed])} words in {sum(map(len, all_positions))} statements; {len(to_run)} words ran")
    for verdict in (pair.AGREES, pair.REFUSED, pair.DIFFERS, pair.INVALID):
        print(f"{counts[verdict]} statements {verdict}")
    print(f"grammar.words: {counts[pair.AGREES]} passed {new} failed")
    sys.exit(new > 0)


main()
