"""Full text as the specification says it: analysis, query grammar, matching and BM25.

Analysis: runs of letters and digits, with the marks on them, are tokens, in NFKC and in lower case,
without soft hyphens and the possessive 's, and with œ and æ as two letters;
English stem (Snowball 3); stop words are indexed. In scripts without spaces each character makes a token
with the one behind it, and the last one alone. All columns of a row are one document; no phrase
runs from one into another. (Words of more than 200 bytes, which are hashed, are not modelled.)

A query is a tree of tuples: ("word", text), ("prefix", text), ("phrase", text), ("and", [...]),
("or", [...]), ("not", query).
"""

import math
import re
import unicodedata
from collections import Counter

import snowballstemmer

# Farther apart than any two words of a column.
COLUMN_GAP = 1 << 20
K1, B = 1.2, 0.75
# The stop words of NLTK.
STOP_WORDS = set(
    "a about above after again against ain all am an and any are aren as at be because been before being "
    "below between both but by can couldn d did didn do does doesn doing don down during each few for from "
    "further had hadn has hasn have haven having he her here hers herself him himself his how i if in into is "
    "isn it its itself just ll m ma me mightn more most mustn my myself needn no nor not now o of off on once "
    "only or other our ours ourselves out over own re s same shan she should shouldn so some such t than that "
    "the their theirs them themselves then there these they this those through to too under until up ve very "
    "was wasn we were weren what when where which while who whom why will with won wouldn y you your yours "
    "yourself yourselves".split()
)

_stemmer = snowballstemmer.stemmer("english")
_stems = {}


def stem(token):
    """The English stem of a lower-case token."""
    found = _stems.get(token)
    if found is None:
        found = _stems[token] = _stemmer.stemWord(token)
    return found


def _is_unspaced(char):
    """A letter of Chinese, Japanese or Korean, as far as the data sets have them."""
    return char >= "\u3005" and char.isalpha() and not "\ua000" <= char < "\uac00"


def _plain(char):
    """The letters that a ligature, a wide letter or a soft hyphen stands for."""
    letters = unicodedata.normalize("NFKC", char)
    letters = letters if char.isalnum() and letters.isalnum() else char
    return {"\xad": "", "ʼ": "'", "œ": "oe", "æ": "ae"}.get(letters.lower(), letters)


def tokens(text):
    """(position, lower-case token) of each token."""
    found, word = [], ""
    if not text.isascii():
        text = "".join(map(_plain, unicodedata.normalize("NFC", text)))
    text = re.sub(r"(?<=[^\W_])['’‘´][sS](?![^\W_])", " ", text) + "  "
    for char, following in zip(text, text[1:]):
        is_unspaced = _is_unspaced(char)
        if not is_unspaced and (char.isalnum() or word and unicodedata.combining(char)):
            word += char.lower()[0].replace("ς", "σ")
            continue
        if word:
            found.append(word)
            word = ""
        if is_unspaced:
            found.append(char + (following if _is_unspaced(following) else ""))
    return list(enumerate(found))


def terms(text):
    """(position, kind, token) of what the words of a query look for: "stem" or "prefix"."""
    found, before = [], ""
    for position, token in tokens(text):
        is_pair_before = len(before) == 2 and _is_unspaced(before[0])
        before = token
        if len(token) > 1 or not _is_unspaced(token):
            found.append((position, "stem", stem(token)))
        elif not is_pair_before:
            found.append((position, "prefix", token))
    return found


class SyntaxProblem(Exception):
    """The text is not a query of the grammar."""


def parse(text):
    """Reads `words AND OR NOT ( ) "phrases" prefix*`; side by side means AND."""
    items, at = [], 0
    while at < len(text):
        char = text[at]
        if char.isspace():
            at += 1
        elif char in "()":
            items.append(char)
            at += 1
        elif char == '"':
            end = text.find('"', at + 1)
            if end < 0:
                raise SyntaxProblem("open phrase")
            items.append(("phrase", text[at + 1 : end]))
            at = end + 1
        else:
            end = at
            while end < len(text) and not text[end].isspace() and text[end] not in '()"':
                end += 1
            word = text[at:end]
            if word in ("AND", "OR", "NOT"):
                items.append(word)
            elif word.endswith("*"):
                items.append(("prefix", word[:-1]))
            else:
                items.append(("word", word))
            at = end
    query, rest = _parse_or(items)
    if rest:
        raise SyntaxProblem(f"unexpected {rest[0]}")
    return query


def _parse_or(items):
    first, items = _parse_and(items)
    parts = [first]
    while items and items[0] == "OR":
        part, items = _parse_and(items[1:])
        parts.append(part)
    return (parts[0] if len(parts) == 1 else ("or", parts)), items


def _parse_and(items):
    first, items = _parse_not(items)
    parts = [first]
    while items and items[0] not in ("OR", ")"):
        part, items = _parse_not(items[1:] if items[0] == "AND" else items)
        parts.append(part)
    return (parts[0] if len(parts) == 1 else ("and", parts)), items


def _parse_not(items):
    if not items:
        raise SyntaxProblem("a word is missing")
    head, rest = items[0], items[1:]
    if head == "NOT":
        inner, rest = _parse_not(rest)
        return ("not", inner), rest
    if head == "(":
        inner, rest = _parse_or(rest)
        if not rest or rest[0] != ")":
            raise SyntaxProblem("open parenthesis")
        return inner, rest[1:]
    if isinstance(head, tuple):
        return head, rest
    raise SyntaxProblem(f"unexpected {head}")


class Document:
    """One row's text: positions by stem, number of times by token, and the length in tokens."""

    def __init__(self, columns):
        self.positions, self.counts, self.length = {}, Counter(), 0
        base = 0
        for text in columns:
            last = 0
            for position, token in tokens(text or ""):
                self.positions.setdefault(stem(token), []).append(base + position)
                self.counts[token] += 1
                self.length += 1
                last = position
            base += last + COLUMN_GAP

    def places(self, kind, value):
        """Positions of what a term looks for. The stem of a character's token is the token."""
        if kind == "stem":
            return self.positions.get(value, [])
        return [p for s, places in self.positions.items() if s.startswith(value) for p in places]


class TextIndex:
    """The live documents of a collection, by row. A row whose columns are all NULL has none."""

    def __init__(self):
        self.documents = {}
        self.by_stem, self.by_token = {}, {}
        self.length_total = 0

    def put(self, row, columns):
        """Sets the text of a row; `columns` is None for a row that goes."""
        old = self.documents.pop(row, None)
        if old:
            self.length_total -= old.length
            for by, keys in ((self.by_stem, old.positions), (self.by_token, old.counts)):
                for key in keys:
                    by[key].discard(row)
                    if not by[key]:
                        del by[key]
        if columns is None or all(c is None for c in columns):
            return
        new = self.documents[row] = Document(columns)
        self.length_total += new.length
        for by, keys in ((self.by_stem, new.positions), (self.by_token, new.counts)):
            for key in keys:
                by.setdefault(key, set()).add(row)

    def match(self, query):
        """The rows for which the query is true; unknown for rows without a document."""
        kind, value = query
        if kind == "and":
            return set.intersection(*(self.match(q) for q in value))
        if kind == "or":
            return set.union(*(self.match(q) for q in value))
        if kind == "not":
            return set(self.documents) - self.match(value)
        if kind == "prefix":
            return set().union(*(self.by_token[t] for t in self._expand(value)))
        return self._match_phrase(value)

    def _expand(self, prefix):
        prefix = prefix.lower()
        return [t for t in self.by_token if t.startswith(prefix)]

    def _match_phrase(self, text):
        parts = terms(text)
        if not parts:
            return set()
        rows = set.intersection(*(self._term((kind, value))[1] for _, kind, value in parts))
        if len(parts) == 1:
            return set(rows)
        found = set()
        for row in rows:
            document = self.documents[row]
            starts = [{p - at for p in document.places(k, v)} for at, k, v in parts]
            if set.intersection(*starts):
                found.add(row)
        return found

    def scorer(self, query):
        """A function from row to BM25 score; NULL (None) for a row without a document.

        A word scores as its stem; a phrase as the sum of its words; a prefix as one term whose
        frequency is the number of matching tokens; what stands under NOT does not score.
        A stop word without quotes scores only if nothing else does.
        """
        terms = [self._term(t) for t in _scored(query, STOP_WORDS) or _scored(query, ())]
        count = len(self.documents)
        mean = self.length_total / count if count else 0.0

        def score(row):
            document = self.documents.get(row)
            if document is None:
                return None
            total = 0.0
            for frequency, rows in terms:
                if row in rows:
                    tf = frequency(document)
                    df = len(rows)
                    idf = math.log(1 + (count - df + 0.5) / (df + 0.5))
                    norm = K1 * (1 - B + B * document.length / mean)
                    total += idf * tf * (K1 + 1) / (tf + norm)
            return total

        return score

    def _term(self, term):
        kind, value = term
        if kind == "stem":
            return (lambda d: len(d.positions[value])), self.by_stem.get(value, set())
        expanded = self._expand(value)
        rows = set().union(*(self.by_token[t] for t in expanded))
        return (lambda d: sum(d.counts.get(t, 0) for t in expanded)), rows


def _scored(query, left_out):
    kind, value = query
    if kind in ("and", "or"):
        return [t for part in value for t in _scored(part, left_out)]
    if kind == "not":
        return []
    if kind == "prefix":
        return [("prefix", value)]
    skipped = {at for at, token in tokens(value) if kind == "word" and token in left_out}
    return [(kind, token) for at, kind, token in terms(value) if at not in skipped]
