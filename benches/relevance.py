#!/usr/bin/env python3
"""The quality of rankings with all defaults: nDCG@10 of text, vectors, fusion and rerank, and of tantivy's BM25.

It measures the whole collection, and small tables: samples of 10 and of 100 documents, each with its own statistics. A
sample has one query, one to three of its relevant documents, and random others. A judgment above 0 has the gain 1.

    pip install tantivy 'psycopg[binary]'
    python3 benches/relevance.py --ndb target/release/ndb --cache vectors.json FOLDER

The folder has the Cranfield collection as `documents.txt`, `queries.txt` and `judgments.txt`, or a collection in BEIR's
format: `corpus.jsonl`, `queries.jsonl` and `qrels/test.tsv`. The server downloads the models. Each line ends with the lead
of fusion over the better of its parts, and the standard error of that lead.
"""

import argparse
import collections
import functools
import json
import math
import pathlib
import random
import re
import statistics

import psycopg
import tantivy

from harness import Server

TOP = 10
WORDS, MEANING = "bm25_score(docs, %(words)s)", "meaning <=> %(vector)s::vector"
ORDERS = {
    "text": f"{WORDS} DESC",
    "vectors": MEANING,
    "fusion": f"rrf({WORDS}, {MEANING}) DESC",
    "ranks alone": f"rrf({WORDS}, {MEANING}, strength => false) DESC",
}


def read_collection(folder):
    """Returns the documents and the queries by their ids, and the relevant documents of each query."""
    if (folder / "corpus.jsonl").exists():

        def texts(name):
            rows = map(json.loads, (folder / name).read_text().strip().split("\n"))
            return {row["_id"]: f"{row.get('title', '')} {row['text']}".strip() for row in rows}

        documents, queries = texts("corpus.jsonl"), texts("queries.jsonl")
        judgments = (folder / "qrels/test.tsv").read_text().splitlines()[1:]
    else:

        def texts(name):
            # The judgments count the queries from 1, whatever their numbers are. An abstract repeats its title.
            records = re.split(r"(?m)^\.I .*$", (folder / name).read_text())[1:]
            return {str(n): " ".join(text.split("\n.W", 1)[1].split()) for n, text in enumerate(records, 1)}

        documents, queries = texts("documents.txt"), texts("queries.txt")
        judgments = (folder / "judgments.txt").read_text().strip().splitlines()
    relevant = collections.defaultdict(set)
    for query, document, grade in map(str.split, judgments):
        if int(grade) > 0 and document in documents:
            relevant[query].add(document)
    return documents, {id: text for id, text in queries.items() if relevant[id]}, relevant


def ndcg(ranking, relevant):
    gain = lambda places: sum(1 / math.log2(place + 2) for place in places)
    found = [place for place, id in enumerate(ranking[:TOP]) if id in relevant]
    return gain(found) / gain(range(min(TOP, len(relevant))))


def plain_words(text):
    """Without the operators of either query language."""
    return " ".join(re.findall(r"[^\W_]+", text.lower()))


class Searches:
    """Both search engines, over the documents that were loaded last."""

    def __init__(self, db, options):
        self.db, self.options = db, options
        has_cache = options.cache and options.cache.exists()
        self.vectors = json.loads(options.cache.read_text()) if has_cache else {}
        self.model, self.rerank_score = functools.cache(self.model), functools.cache(self.rerank_score)
        db.execute("CREATE TABLE docs (id TEXT PRIMARY KEY, body TEXT, meaning VECTOR)")
        db.execute("CREATE INDEX ON docs USING fulltext (body)")

    def model(self, name):
        task, source = "task = 'rerank', " * (name == "reranker"), getattr(self.options, name)
        self.db.execute(f"CREATE MODEL {name} WITH ({task}provider = 'local', model = '{source}')")
        return name

    def embed(self, texts):
        for text in set(texts) - set(self.vectors):
            [self.vectors[text]] = self.db.execute("SELECT embed(%s, %s)::text", [self.model("model"), text]).fetchone()
        if self.options.cache:
            self.options.cache.write_text(json.dumps(self.vectors))

    def rerank_score(self, query, text):
        [score] = self.db.execute("SELECT rerank(%s, %s, %s)", [self.model("reranker"), query, text]).fetchone()
        return -math.inf if score is None else score

    def load(self, documents):
        self.documents = documents
        self.db.execute("TRUNCATE docs")
        with self.db.cursor().copy("COPY docs FROM STDIN") as copy:
            for id, text in documents.items():
                copy.write_row((id, text, self.vectors[text]))
        schema = tantivy.SchemaBuilder()
        schema.add_text_field("id", stored=True, tokenizer_name="raw")
        schema.add_text_field("body", tokenizer_name="en_stem")
        self.index = tantivy.Index(schema.build())
        writer = self.index.writer(num_threads=1)
        for id, text in documents.items():
            writer.add_document(tantivy.Document(id=id, body=text))
        writer.commit()
        writer.wait_merging_threads()
        self.index.reload()

    def rankings(self, query):
        values = {"words": plain_words(query), "vector": self.vectors[query]}
        searcher = self.index.searcher()
        hits = searcher.search(self.index.parse_query(values["words"], ["body"]), TOP).hits
        found = {"tantivy": [searcher.doc(address)["id"][0] for _, address in hits]}
        for name, order in ORDERS.items():
            # Like tantivy, a text search returns no row that has none of the words.
            condition = f"WHERE {WORDS} > 0" if name == "text" else ""
            sql = f"SELECT id FROM docs {condition} ORDER BY {order} LIMIT {max(TOP, self.options.rerank_depth)}"
            found[name] = [id for (id,) in self.db.execute(sql, values)]
        if depth := self.options.rerank_depth:
            best = sorted(found["fusion"][:depth], key=lambda id: -self.rerank_score(query, self.documents[id]))
            found["rerank"] = best + found["fusion"][depth:]
        return found


def samples(size, options, documents, queries, relevant):
    """Yields the documents of each sample, and its query in a list."""
    draw, ids, asked = random.Random(options.seed + size), list(documents), list(queries)
    draw.shuffle(asked)
    for number in range(options.samples):
        query = asked[number % len(asked)]
        chosen = draw.sample(sorted(relevant[query]), min(len(relevant[query]), draw.randint(1, 3)))
        chosen += [id for id in draw.sample(ids, min(size, len(ids))) if id not in chosen]
        yield {id: documents[id] for id in sorted(chosen[:size])}, [query]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=pathlib.Path)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--model", default="sentence-transformers/all-MiniLM-L6-v2")
    parser.add_argument("--reranker", default="cross-encoder/ms-marco-MiniLM-L6-v2")
    parser.add_argument("--rerank-depth", type=int, default=20, help="the fused rows that are reranked; 0 for none")
    parser.add_argument("--cache", type=pathlib.Path, help="a file that keeps the vectors of one model between runs")
    parser.add_argument("--samples", type=int, default=200)
    parser.add_argument("--sizes", type=int, nargs="*", default=[10, 100], help="the documents in a sample")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    documents, queries, relevant = read_collection(options.folder)
    tables = {f"all {len(documents)}": [(documents, list(queries))]}
    for size in options.sizes:
        tables[f"samples of {size}"] = samples(size, options, documents, queries, relevant)
    with Server(options.ndb) as server, psycopg.connect(server.url(), autocommit=True) as db:
        searches = Searches(db, options)
        searches.embed([*documents.values(), *queries.values()])
        for title, cases in tables.items():
            scores = collections.defaultdict(list)
            for rows, asked in cases:
                searches.load(rows)
                for query in asked:
                    for name, ranking in searches.rankings(queries[query]).items():
                        scores[name].append(ndcg(ranking, relevant[query] & rows.keys()))
            means = {name: statistics.mean(own) for name, own in scores.items()}
            better = max("text", "vectors", key=means.get)
            leads = [fused - part for fused, part in zip(scores["fusion"], scores[better])]
            lead = f"lead {statistics.mean(leads):+.3f} ± {statistics.stdev(leads) / math.sqrt(len(leads)):.3f}"
            print(f"{title}:", *(f"{name} {mean:.3f};" for name, mean in means.items()), lead, flush=True)


if __name__ == "__main__":
    main()
