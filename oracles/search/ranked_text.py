"""Full-text search against a model: matches, BM25 scores bit for bit, top-k and highlights.

Each analyzer gets a table of random documents. Random queries are asked while the documents are in the tail, in runs,
partly deleted, changed by an open transaction (these rows are judged one by one), under a row policy, and after kill -9
with another number of cores. The model scans all documents and shares no code with the server.

    python -m search.ranked_text --ndb ../target/debug/ndb [--rows 3000] [--queries 40] [--analyzers all]
"""

import argparse
import functools
import itertools
import math
import random
import sys
import tempfile
import unicodedata

import psycopg
import snowballstemmer

from testbed.server import Server

K1, B = 1.2, 0.75
COMMON = "the of a tv television set new york nyc cat cats act cast 42 x1"
WORDS = {
    "english": "run running runs runner memory memories debug debugging café cafe leak leaks lake",
    "arabic": "كتاب الكتاب مدرسة المدرسة",
    "danish": "hus huse huset bøger bogen",
    "dutch": "huis huizen boek boeken",
    "finnish": "talo talossa talot kirja kirjat",
    "french": "cheval chevaux école écoles ecole élève élevé cœur coeur",
    "german": "Apfel Äpfel Äpfeln Haus Häuser Straße Strasse über",
    "greek": "άνθρωπος άνθρωποι βιβλίο βιβλία",
    "hungarian": "ház házak házban könyv könyvek",
    "italian": "libro libri città citta",
    "norwegian": "hus husene bøker boken",
    "portuguese": "livro livros ação ações",
    "romanian": "carte cartea cărți casa casele",
    "russian": "книга книги книгами ёлка елка дом дома",
    "spanish": "libro libros canción canciones",
    "swedish": "hus husen böcker boken",
    "tamil": "மரம் மரங்கள் வீடு வீடுகள்",
    "turkish": "kitap kitaplar kapı KAPI kapılar İstanbul istanbul",
}
# Those of the words above that are stop words of each language.
UNSCORED = {
    "english": "the of a",
    "dutch": "of",
    "french": "à",
    "german": "über",
    "hungarian": "a",
    "italian": "a",
    "portuguese": "a",
    "romanian": "a cat",
    "spanish": "a",
}
RESPELLED = {"french": ("œ", "oe"), "german": ("ß", "ss"), "russian": ("ё", "е")}
SHORT = [
    {"analyzer": "english"},
    {"analyzer": "english", "stopwords": "the, of", "synonyms": "tv, television; nyc, new york", "boosts": "2.5, 1"},
    {"analyzer": "german", "boosts": "3, 1"},
    {"analyzer": "french", "fold_accents": "true"},
    {"analyzer": "ngram", "gram_size": "3"},
    {"analyzer": "keyword"},
]
ALL = SHORT + [{"analyzer": name} for name in WORDS] + [{"analyzer": "simple"}, {"analyzer": "ngram", "gram_size": "2"}]


def edit_distance(a, b):
    """With swaps of neighbours."""
    table = [[i + j if i * j == 0 else 0 for j in range(len(b) + 1)] for i in range(len(a) + 1)]
    for i, j in itertools.product(range(1, len(a) + 1), range(1, len(b) + 1)):
        table[i][j] = min(table[i - 1][j] + 1, table[i][j - 1] + 1, table[i - 1][j - 1] + (a[i - 1] != b[j - 1]))
        if i > 1 and j > 1 and a[i - 1] == b[j - 2] and a[i - 2] == b[j - 1]:
            table[i][j] = min(table[i][j], table[i - 2][j - 2] + 1)
    return table[-1][-1]


class Analyzer:
    """For texts whose words stand between spaces."""

    def __init__(self, options):
        self.options, self.name = options, options["analyzer"]
        self.stemmer = snowballstemmer.stemmer(self.name) if self.name in WORDS else None
        self.gram = int(options.get("gram_size", 0))
        self.stop = set(options.get("stopwords", "").split(", "))
        self.unscored = [] if "stopwords" in options else self.normal(UNSCORED.get(self.name, "")).split()
        self.boosts = [float(boost) for boost in options.get("boosts", "1, 1").split(",")]
        self.words = (WORDS.get(self.name, WORDS["english"]) + " " + COMMON).split()
        self.has_synonyms = "synonyms" in options
        self.normal, self.stem, self.selects = map(functools.cache, (self.normal, self.stem, self.selects))

    def normal(self, word):
        word = word.replace("I", "ı") if self.name == "turkish" else word
        word = word.replace("İ", "i").lower().replace("ς", "σ")
        word = word.replace(*RESPELLED.get(self.name, ("", "")))
        if "fold_accents" in self.options or self.name == "greek":
            word = "".join(c for c in unicodedata.normalize("NFD", word) if not unicodedata.combining(c)).replace(
                "œ", "oe"
            )
        return word

    def stem(self, token):
        token = "tv" if self.has_synonyms and token == "television" else token
        return self.stemmer.stemWord(token) if self.stemmer else token

    def tokens(self, text):
        """(position, token, number of its word), with the stop words."""
        words = [self.normal(word) for word in ([text] if self.name == "keyword" and text else text.split())]
        found = [(word, n) for n, word in enumerate(words)]
        if self.gram:
            found = [(word[at : at + self.gram], n) for word, n in found for at in range(len(word))]
        return [(position, token, n) for position, (token, n) in enumerate(found)]

    def selects(self, term, token):
        kind, text, edits = term
        if kind == "prefix":
            return token.startswith(text)
        if kind == "fuzzy":
            return edit_distance(text, token) <= edits or self.stem(text) == self.stem(token)
        return self.stem(token) == text

    def terms(self, kind, text, edits):
        """(position, term) of the words of a query."""
        found, tokens = [], self.tokens(text)
        for position, token, n in tokens:
            is_last = n == tokens[-1][2]
            if self.gram and len(token) < self.gram and is_last:
                if position == 0 or tokens[position - 1][2] != n:
                    found.append((position, ("prefix", token, 0)))
            elif kind == "prefix" and not self.gram:
                found.append((position, ("prefix", token, 0)))
            elif token not in self.stop:
                found.append((position, ("fuzzy", token, edits) if kind == "fuzzy" else ("stem", self.stem(token), 0)))
        return found


class Question:
    """A random query: its text, its tree, and the weights of its terms."""

    def __init__(self, draw, analyzer):
        self.draw, self.analyzer, self.order, self.weights = draw, analyzer, {}, {}
        self.stop_word_weights = {}
        if draw.random() < 0.45:
            parts = [self.leaf(True, None, None, "word") for _ in range(draw.randint(1, 4))]
            self.text, self.tree = self.joined(parts)
        else:
            self.text, self.tree = self.part(2, True, None, None)
        self.weights = self.weights or self.stop_word_weights

    def joined(self, parts):
        operator, trees = self.draw.choice(["AND", "OR"]), [tree for _, tree in parts if tree]
        return "(" + f" {operator} ".join(text for text, _ in parts) + ")", (operator, trees) if trees else None

    def part(self, depth, scores, column, boost):
        kind = self.draw.choice(["leaf"] * 3 + ["join", "join", "not", "column", "boost", "boost"] * (depth > 0))
        if kind == "join":
            return self.joined([self.part(depth - 1, scores, column, boost) for _ in range(self.draw.randint(2, 3))])
        if kind == "not":
            text, tree = self.part(depth - 1, False, column, boost)
            return f"(NOT {text})", tree and ("NOT", tree)
        if kind == "column":
            column = self.draw.randrange(2)
            text, tree = self.part(depth - 1, scores, column, boost)
            return f"{('title', 'body')[column]}:({text})", tree
        if kind == "boost":
            factor = self.draw.choice([0, 0.5, 2, 3.25])
            text, tree = self.part(depth - 1, scores, column, factor * (1 if boost is None else boost))
            return f"({text})^{factor}", tree
        kinds = ["word", "prefix", "phrase"] + ["fuzzy", "slop", "slop"] * (not self.analyzer.gram)
        return self.leaf(scores, column, boost, self.draw.choice(kinds))

    def leaf(self, scores, column, boost, kind):
        draw, analyzer = self.draw, self.analyzer
        words = " ".join(draw.choices(analyzer.words, k=draw.randint(2, 3) if kind in ("phrase", "slop") else 1))
        if kind == "prefix" or analyzer.gram and draw.random() < 0.5:
            start = draw.randrange(len(words)) if analyzer.gram else 0
            words = words[start : draw.randint(start + 1, len(words))].strip() or "a"
        distance = draw.randint(1, 2 if kind == "fuzzy" else 4) if kind in ("fuzzy", "slop") else 0
        form = {"word": "{}", "prefix": "{}*", "phrase": '"{}"', "fuzzy": "{}~{}", "slop": '"{}"~{}'}[kind]
        alternatives = [words]
        if analyzer.has_synonyms and kind not in ("prefix", "fuzzy"):
            if [word for word in words.split() if word not in analyzer.stop] in (["nyc"], ["new", "york"]):
                alternatives = ["new york", "nyc"]
        trees = []
        for terms in filter(None, (analyzer.terms(kind, text, distance) for text in alternatives)):
            trees.append(("WORDS", terms, column, distance if kind == "slop" else 0))
            for _, term in terms:
                key = (
                    self.order.setdefault(term, len(self.order)),
                    -1 if boost is None or column is None else column,
                    term,
                )
                if scores:
                    is_stop_word = kind == "word" and boost is None and analyzer.normal(words) in analyzer.unscored
                    weights = self.stop_word_weights if is_stop_word else self.weights
                    weights[key] = weights.get(key, 0.0) + (1 if boost is None else boost)
        return form.format(words, distance), ("OR", trees) if trees else None


class Document:
    def __init__(self, analyzer, texts):
        self.analyzer, self.texts, self.places = analyzer, texts, {}
        self.columns = [[t for t in analyzer.tokens(text or "") if t[1] not in analyzer.stop] for text in texts]
        self.length = sum(map(len, self.columns))

    def positions(self, term):
        """By column."""
        if term not in self.places:
            selects = self.analyzer.selects
            self.places[term] = [[at for at, token, _ in tokens if selects(term, token)] for tokens in self.columns]
        return self.places[term]

    def phrases(self, terms, only, slop):
        """(column, positions) of every way in which the words match."""
        for column in (0, 1) if only is None else (only,):
            lists = [self.positions(term)[column] for _, term in terms]
            if not slop:
                for start in (at - terms[0][0] for at in lists[0]):
                    if all(start + offset in places for (offset, _), places in zip(terms, lists)):
                        yield column, [start + offset for offset, _ in terms]
                continue
            for chosen in itertools.product(*lists):
                moved = [at - offset for at, (offset, _) in zip(chosen, terms)]
                if len(set(chosen)) == len(chosen) and max(moved) - min(moved) <= slop:
                    yield column, chosen

    def holds(self, tree):
        if tree[0] == "WORDS":
            return any(self.phrases(*tree[1:]))
        if tree[0] == "NOT":
            return not self.holds(tree[1])
        return (all if tree[0] == "AND" else any)(self.holds(part) for part in tree[1])

    def marked(self, tree, scored):
        """Positions in the body. A single word without a column needs a term that is among `scored`."""
        if tree is None or tree[0] == "NOT":
            return set()
        if tree[0] == "WORDS":
            _, terms, only, _ = tree
            if len(terms) == 1 and only is None and terms[0][1] not in scored:
                return set()
            return {at for column, chosen in self.phrases(*tree[1:]) if column == 1 for at in chosen}
        return set().union(*(self.marked(part, scored) for part in tree[1]))

    def highlighted(self, question):
        scored = {term for _, _, term in question.weights}
        positions, body = self.marked(question.tree, scored), self.texts[1]
        marked = {n for at, _, n in self.columns[1] if at in positions}
        words = [body] if self.analyzer.name == "keyword" else (body or "").split()
        return body and " ".join(f"<b>{word}</b>" if n in marked else word for n, word in enumerate(words))


def scores(question, documents):
    """By id, with the server's order of operations."""
    found = dict.fromkeys(documents, 0.0)
    count = len(documents)
    mean = sum(document.length for document in documents.values()) / max(count, 1)
    for (_, only, term), weight in sorted(question.weights.items()):
        holders = {id: document for id, document in documents.items() if any(document.positions(term))}
        idf = weight * math.log(1 + (count - len(holders) + 0.5) / (len(holders) + 0.5))
        for id, document in holders.items():
            columns = enumerate(zip(question.analyzer.boosts, document.positions(term)))
            tf = sum(boost * len(places) for column, (boost, places) in columns if only in (-1, column))
            if tf:
                found[id] += idf * tf * (K1 + 1) / (tf + K1 * (1 - B + B * document.length / mean))
    return found


class Table:
    def __init__(self, db, draw, number, options):
        self.name, self.draw, self.analyzer, self.rows = f"t{number}", draw, Analyzer(options), {}
        self.frequencies = [1 / rank for rank in range(1, len(self.analyzer.words) + 1)]
        draw.shuffle(self.frequencies)
        listed = ", ".join(f"{name} = '{value}'" for name, value in options.items())
        db.execute(f"""CREATE TABLE {self.name} (id INT PRIMARY KEY, n INT, title TEXT, body TEXT);
            CREATE INDEX ON {self.name} USING fulltext (title, body) WITH ({listed}); CREATE INDEX ON {self.name} (n);
            ALTER TABLE {self.name} ENABLE ROW LEVEL SECURITY; CREATE POLICY half ON {self.name} USING (n < 25);
            GRANT SELECT ON {self.name} TO reader""")

    def text(self, most):
        count = self.draw.randint(0, 2 if self.analyzer.name == "keyword" else most)
        return (
            " ".join(self.draw.choices(self.analyzer.words, self.frequencies, k=count))
            if self.draw.random() < 0.9
            else None
        )

    def write(self, db, ids):
        db.execute(f"DELETE FROM {self.name} WHERE id = ANY(%s)", [[id for id in ids if id in self.rows]])
        with db.cursor().copy(f"COPY {self.name} FROM STDIN") as copy:
            for id in ids:
                self.rows[id] = Document(self.analyzer, (self.text(3), self.text(self.draw.choice([5, 20]))))
                copy.write_row((id, id % 50, *self.rows[id].texts))

    def differences(self, db, below=50):
        """Asks one query in several forms. `below`: rows with a larger n are hidden."""
        draw, name, question = self.draw, self.name, Question(self.draw, self.analyzer)
        rows = {id: row for id, row in self.rows.items() if id % 50 < below}
        documents = {id: row for id, row in rows.items() if row.texts != (None, None)}
        score = scores(question, documents)
        matching = sorted(id for id, row in documents.items() if question.tree and row.holds(question.tree))
        match, rank = f"text_match({name}, %(q)s)", f"bm25_score({name}, %(q)s)"
        asked = [(f"SELECT id FROM {name} WHERE {match} ORDER BY id", [(id,) for id in matching])]
        filters = [
            ("true", lambda id: True),
            ("n = 7", lambda id: id % 50 == 7),
            ("n < 20", lambda id: id % 50 < 20),
            ("mod(id, 3) = 0", lambda id: id % 3 == 0),
        ]
        for where, ids in ((f"{match} AND ", matching), ("", documents)):
            (condition, test), k = draw.choice(filters + filters[:1] * 2), draw.choice([1, 3, 10, 10, 100])
            best = sorted(filter(test, ids), key=lambda id: (-score[id], id))[:k]
            # Rows without a document follow those with one.
            limit = k if where else max(len(best), 1)
            if where or best:
                sql = f"SELECT id, {rank} FROM {name} WHERE {where}{condition} ORDER BY 2 DESC NULLS LAST LIMIT {limit}"
                asked.append((sql, [(id, score[id]) for id in best]))
        # With slop the server marks one match of those that overlap.
        if '"~' not in question.text:
            expected = [(id, rows[id].highlighted(question)) for id in sorted(rows) if id < 20]
            asked.append((f"SELECT id, highlight(body, %(q)s) FROM {name} WHERE id < 20 ORDER BY id", expected))
        for sql, expected in asked:
            got = db.execute(sql, {"q": question.text}).fetchall()
            wrong = [pair for pair in itertools.zip_longest(got, expected) if pair[0] != pair[1]]
            yield wrong and f"{self.analyzer.options} {question.text!r}\n  {sql}\n  got and expected: {wrong[:3]}"


def connect(server):
    return psycopg.connect(server.url(), sslmode="disable", autocommit=True)


def against_the_model(arguments, directory):
    draw, rows = random.Random(arguments.seed), arguments.rows

    def ask(below=50):
        for table, _ in itertools.product(tables, range(arguments.queries)):
            yield from table.differences(db, below)

    def check():
        for table in tables:
            problems = db.execute(f"CHECK COLLECTION {table.name}").fetchall()
            yield problems and f"CHECK COLLECTION with {table.analyzer.options}: {problems}"

    server = Server(arguments.ndb, directory, 1)
    try:
        db = connect(server)
        db.execute("CREATE ROLE reader")
        chosen = {"short": SHORT, "all": ALL, "english": SHORT[:1]}[arguments.analyzers]
        tables = [Table(db, draw, number, options) for number, options in enumerate(chosen)]
        # The first round of queries meets only tails. Four checkpoints make runs that are merged.
        for piece in range(4):
            for table in tables:
                table.write(db, range(piece, rows, 4))
            if piece == 0:
                yield from ask()
            db.execute("CHECKPOINT")
        yield from ask()
        for table in tables:
            table.write(db, draw.sample(range(rows), rows // 5))
        yield from ask()
        with db.transaction(force_rollback=True):
            for table in tables:
                db.execute(f"UPDATE {table.name} SET n = n WHERE id % 4 = 1")
            yield from ask()
            db.execute("SET LOCAL ROLE reader")
            yield from ask(below=25)
        yield from check()
        server.kill()
        server = Server(arguments.ndb, directory, 4)
        db = connect(server)
        yield from ask()
        yield from check()
    finally:
        server.kill()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--rows", type=int, default=3000, help="of each table")
    parser.add_argument("--queries", type=int, default=20, help="for each table in each state")
    parser.add_argument("--analyzers", choices=["short", "all", "english"], default="short")
    arguments = parser.parse_args()
    passed = failed = 0
    with tempfile.TemporaryDirectory() as directory:
        for difference in against_the_model(arguments, f"{directory}/data"):
            passed, failed = passed + (not difference), failed + bool(difference)
            if difference and failed <= 10:
                print(difference, flush=True)
    print(f"text: {passed} passed {failed} failed")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
