"""Derives random statements from each form in docs/reference/syntax.md. The server must report no syntax error.

The objects that the statements name do not exist, and each statement is rolled back. So this tests the grammar, and not
the names or values of options.
"""

import argparse
import pathlib
import random
import re
import sys

import psycopg

from testbed.server import Server

PAGE = pathlib.Path(__file__).resolve().parents[2] / "docs/reference/syntax.md"
# The text for placeholders that a section does not define. All others are names.
PLACEHOLDERS = {
    **dict.fromkeys(("integer", "count", "id", "position", "low", "value", "expression", "commit_timestamp"), "1"),
    **dict.fromkeys(("boolean", "condition"), "true"),
    **dict.fromkeys(("query", "statement"), "SELECT 1"),
    "high": "2",
    "moment": "now()",
    "select_list": "*",
    "table_action": "ADD a int",
    "type": "int",
}


def entries(text, indent):
    """Splits a text before each line that has exactly this indentation."""
    return re.split(rf"\n(?= {{{indent}}}\S)", text.strip("\n"))


def choose(tokens, rng):
    """Reads tokens up to the end of their group, and returns the text of one alternative."""
    alternatives = [[]]
    for token in tokens:
        if token in ("]", "}"):
            break
        if token == "|":
            alternatives.append([])
            continue
        text = choose(tokens, rng) if token in ("[", "{") else token
        if token != "[" or rng.random() < 0.5:
            alternatives[-1].append(text)
    return " ".join(rng.choice(alternatives))


def derive(form, definitions, rng):
    """One random text of a form, without repetitions."""

    def fill(match):
        word = match[0]
        if word in definitions:
            return derive(rng.choice(definitions[word]), definitions, rng)
        return word if word[0] == "'" else PLACEHOLDERS.get(word, f"{word}_{rng.randrange(10**6)}")

    tokens = re.sub(r" \[(,| OR)? ?\.\.\. ?\]", "", form).split()
    return re.sub(r"'[^']*'|[a-z][a-z_]*", fill, choose(iter(tokens), rng))


def statements(rng, tries):
    for block in re.findall(r"```syntax\n(.*?)```", PAGE.read_text(), re.S):
        forms, *parts = re.split(r"^(\w+):$", re.sub(r" -- .*", "", block), flags=re.M)
        definitions = {name: entries(text, 4) for name, text in zip(parts[::2], parts[1::2])}
        for form in entries(forms, 0):
            derived = (derive(form, definitions, rng) for _ in range(tries))
            # One of each set of statements that differ only in their names.
            yield from {re.sub(r"_\d+", "", text): text for text in derived}.values()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--tries", type=int, default=60, help="derivations of each form")
    options = parser.parse_args()
    passed = failed = 0
    with Server(options.ndb, cores=1) as server, psycopg.connect(server.url()) as db:
        for statement in statements(random.Random(options.seed), options.tries):
            try:
                db.execute(statement)
            except psycopg.Error as error:
                if error.sqlstate in ("42601", "XX000", None):
                    print(f"{statement}\n    {error}")
                    failed += 1
                    continue
            finally:
                db.rollback()
            passed += 1
    print(f"manual: {passed} passed {failed} failed")
    return failed > 0 or passed == 0


if __name__ == "__main__":
    sys.exit(main())
