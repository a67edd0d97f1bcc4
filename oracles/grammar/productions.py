"""Each production of PostgreSQL's grammar, in each kind of statement that can have it, must be parsed or get 0A000.

The program reads gram.y, and writes the shortest statement that uses a production. A statement counts if PostgreSQL parses
it. Nothing runs, so a statement need not make sense.
"""

import argparse
import collections
import re
import sys
from pathlib import Path

from . import pair

KNOWN = Path(__file__).parent / "known_productions.txt"
TOKEN = re.compile(r"""/\*.*?\*/|"(?:[^"\\\n]|\\.)*"|'(?:[^'\\\n]|\\.)'|%prec\s+\S+|\w+|[{}:|]""", re.S)
# The terminals that are no keywords.
TERMINALS = {
    "IDENT": "a",
    "SCONST": "'1'",
    "ICONST": "1",
    "FCONST": "1.5",
    "BCONST": "B'1'",
    "XCONST": "X'1'",
    "PARAM": "$1",
    "Op": "~",
    "TYPECAST": "::",
    "COLON_EQUALS": ":=",
    "EQUALS_GREATER": "=>",
    "LESS_EQUALS": "<=",
    "GREATER_EQUALS": ">=",
    "NOT_EQUALS": "<>",
}
# Many statements share these parts, and so does our parser. Only the given statement tries their productions.
SHARED = {
    "SelectStmt": "SelectStmt",
    "select_with_parens": "SelectStmt",
    "with_clause": "SelectStmt",
    "table_ref": "SelectStmt",
    "a_expr": "SelectStmt",
    "c_expr": "SelectStmt",
    "func_expr_common_subexpr": "SelectStmt",
    "func_application": "SelectStmt",
    "AexprConst": "SelectStmt",
    "Typename": "SelectStmt",
    "SimpleTypename": "SelectStmt",
    "b_expr": "CreateStmt",
    "columnDef": "CreateStmt",
    "TableConstraint": "CreateStmt",
}


def arguments():
    parser = argparse.ArgumentParser(prog="python -m grammar.productions", description=__doc__)
    parser.add_argument("--ndb", required=True, help="the binary")
    parser.add_argument("--grammar", required=True, type=Path, help="PostgreSQL's src/backend/parser/gram.y")
    parser.add_argument("--verbose", action="store_true", help="also print the known differences and the refusals")
    return parser.parse_args()


def read_rules(path):
    """The productions of each nonterminal, as lists of symbols. `grammar.words` covers the lists of keywords."""
    tokens, depth = [], 0
    for token in TOKEN.findall(path.read_text().split("\n%%\n")[1]):
        depth += (token == "{") - (token == "}")
        if depth == 0 and token != "}" and not token.startswith(("/*", "%prec")):
            tokens.append(token)
    rules, productions = {}, []
    for token, following in zip(tokens, [*tokens[1:], ""], strict=True):
        if following == ":":
            productions = rules[token] = []
        elif token in ":|":
            productions.append([])
        else:
            productions[-1].append(token)
    return {name: own[:1] if name.endswith("_keyword") else own for name, own in rules.items()}


class Grammar:
    def __init__(self, rules):
        self.rules, self.shortest = rules, {}
        is_changed = True
        while is_changed:
            is_changed = False
            for name, productions in rules.items():
                for symbols in productions:
                    if all(symbol in self.shortest or symbol not in rules for symbol in symbols):
                        words = self.words(symbols)
                        if name not in self.shortest or cost(words) < cost(self.shortest[name]):
                            self.shortest[name], is_changed = words, True

    def words(self, symbols):
        """The shortest text of these symbols."""
        return [word for symbol in symbols for word in self.shortest.get(symbol, [terminal(symbol)])]

    def statements(self, kind):
        """A statement for each production that a kind of statement reaches, in each rule that uses it."""
        waiting, seen = collections.deque([(kind, [], [])]), set()
        while waiting:
            name, before, after = waiting.popleft()
            for symbols in self.rules[name]:
                yield " ".join(before + self.words(symbols) + after)
                for at, symbol in enumerate(symbols):
                    is_own = symbol in self.rules and SHARED.get(symbol, kind) == kind
                    is_nested = symbol in self.kinds()
                    use = symbol if symbol in SHARED else (name, symbol)
                    if is_own and not is_nested and use not in seen:
                        seen.add(use)
                        waiting.append(
                            (symbol, before + self.words(symbols[:at]), self.words(symbols[at + 1 :]) + after)
                        )

    def kinds(self):
        return [symbols[0] for symbols in self.rules["stmt"] if symbols] + ["TransactionStmtLegacy"]


def terminal(symbol):
    return TERMINALS.get(symbol) or re.sub(r"_(P|LA)$", "", symbol.strip("'"))


def cost(words):
    """A name is the most neutral word."""
    return sum(2 if word == "a" else 3 for word in words)


def main():
    options = arguments()
    grammar = Grammar(read_rules(options.grammar))
    known = [line for line in KNOWN.read_text().splitlines() if line and not line.startswith("#")]
    counts, new = collections.Counter(), 0
    with pair.start(options.ndb) as servers:
        for text in dict.fromkeys(text for kind in grammar.kinds() for text in grammar.statements(kind)):
            verdict, answer = servers.parse(text)
            counts[verdict] += 1
            is_new = verdict == pair.DIFFERS and not any(re.search(pattern, text) for pattern in known)
            new += is_new
            if is_new or (options.verbose and verdict in (pair.DIFFERS, pair.REFUSED)):
                print(f"{verdict}\t{answer}\t{text}")
    for verdict in (pair.AGREES, pair.REFUSED, pair.DIFFERS, pair.INVALID):
        print(f"{counts[verdict]} statements {verdict}")
    print(f"grammar.productions: {counts[pair.AGREES] + counts[pair.REFUSED]} passed {new} failed")
    sys.exit(new > 0)


main()
