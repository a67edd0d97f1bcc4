#!/usr/bin/env python3
"""Ranked text: NodeDB through SQL, and tantivy in process.

Both index the same documents, title and body as one text with English stems, and answer the same queries for the top 10
by BM25. A query has two to four words of one document, drawn by their occurrences, without the 33 words that tantivy
calls stop words. The table has the CPU time of one query, the median of some rounds in turn. NodeDB's is that of the whole
server. Its net time is less the time of the same statements on a table of ten rows.

tantivy has one segment, gets its queries parsed beforehand, and neither counts the matches nor reads a document. Its time
includes the call from Python, which the last line shows.

    pip install tantivy 'psycopg[binary]'
    python3 benches/full_text.py --ndb target/release/ndb --documents docs.jsonl [--rows 60000]

The file has one JSON object on each line, with `title` and `body`.
"""

import argparse
import itertools
import json
import random
import re
import statistics
import tempfile
import time

import psycopg
import tantivy

from harness import Server

K = 10
# The filter admits one of so many groups.
GROUPS = 100
STOP_WORDS = set(
    "a an and are as at be but by for if in into is it no not of on or such that the their then there "
    "these they this to was will with".split()
)
WORKLOADS = [("OR", " OR ", False), ("AND", " AND ", False), ("OR, filter of 1 %", " OR ", True)]


class FullTextIndex:
    def __init__(self, server, documents):
        self.cpu = server.cpu_seconds
        self.db = psycopg.connect(server.url(), sslmode="disable", autocommit=True)
        for table, rows in (("tiny", documents[:10]), ("docs", documents)):
            self.db.execute(f"CREATE TABLE {table} (id int PRIMARY KEY, grp int, title text, body text)")
            with self.db.cursor().copy(f"COPY {table} FROM STDIN") as copy:
                for id, row in enumerate(rows):
                    copy.write_row((id, id % GROUPS, row["title"], row["body"]))
            self.db.execute(f"CREATE INDEX ON {table} (grp)")
            start = self.cpu()
            self.db.execute(f"CREATE INDEX ON {table} USING fulltext (title, body)")
            self.db.execute("CHECKPOINT")
            self.wait_until_idle()
            self.build_seconds = self.cpu() - start

    def wait_until_idle(self):
        """Runs are merged in the background."""
        before = -1
        while self.cpu() - before > 0.02:
            before = self.cpu()
            time.sleep(0.5)

    def search(self, table, queries, is_filtered, explain=""):
        sql = (
            f"{explain}SELECT id, bm25_score({table}, %(q)s) AS score FROM {table} WHERE text_match({table}, %(q)s) "
            f"{'AND grp = 7 ' * is_filtered}ORDER BY score DESC LIMIT {K}"
        )
        return [[row[0] for row in self.db.execute(sql, {"q": query}, prepare=not explain)] for query in queries]

    def work(self, queries, is_filtered):
        """The mean of the rows that match, and of those that get a score."""
        plans = self.search("docs", queries, is_filtered, "EXPLAIN ANALYZE ")
        counts = re.findall(r"bm25 of (\d+) rows(?: \((\d+) scored)?", str(plans))
        return sum(int(rows) for rows, _ in counts) / len(queries), sum(
            int(some or rows) for rows, some in counts
        ) / len(queries)


class Tantivy:
    def __init__(self, documents):
        schema = tantivy.SchemaBuilder()
        schema.add_text_field("text", tokenizer_name="en_stem")
        schema.add_integer_field("grp", indexed=True)
        schema.add_integer_field("id", stored=True)
        self.schema = schema.build()
        self.index = tantivy.Index(self.schema)
        start = time.process_time()
        writer = self.index.writer(heap_size=500_000_000, num_threads=1)
        for id, row in enumerate(documents):
            writer.add_document(tantivy.Document(id=id, grp=id % GROUPS, text=f"{row['title']} {row['body']}"))
        writer.commit()
        writer.wait_merging_threads()
        self.build_seconds = time.process_time() - start
        self.index.reload()
        self.searcher = self.index.searcher()

    def parse(self, query, is_filtered):
        return self.index.parse_query(f"({query}) AND grp:7^0" if is_filtered else query, ["text"])

    def search(self, parsed):
        return [self.searcher.search(query, K, count=False) for query in parsed]

    def ids(self, parsed):
        return [[self.searcher.doc(address)["id"][0] for _, address in result.hits] for result in self.search(parsed)]


def draw_queries(documents, count):
    draw, queries = random.Random(1), []
    while len(queries) < count:
        words = [
            word for word in re.findall("[a-z]{2,}", draw.choice(documents)["body"].lower()) if word not in STOP_WORDS
        ]
        words = list(dict.fromkeys(draw.choices(words, k=draw.randint(2, 4)))) if words else []
        if len(words) > 1:
            queries.append(words)
    return queries


def microseconds(cpu, work):
    """For each of the answers that `work` returns."""
    start = cpu()
    count = len(work())
    return (cpu() - start) / count * 1e6


def report(ours, peer, words, rounds):
    print(f"Build: NodeDB {ours.build_seconds:.1f} s, tantivy {peer.build_seconds:.1f} s of CPU time\n")
    print(
        "| top 10 | NodeDB, µs | on ten rows, µs | net, µs | tantivy, µs | net / tantivy | matches | scored | same rows |"
    )
    print("|---|---|---|---|---|---|---|---|---|")
    for name, operator, is_filtered in WORKLOADS:
        queries = [operator.join(query) for query in words]
        parsed = [peer.parse(query, is_filtered) for query in queries]
        pairs = list(zip(ours.search("docs", queries, is_filtered), peer.ids(parsed)))
        same = sum(len(set(a) & set(b)) for a, b in pairs) / max(sum(len(b) for _, b in pairs), 1)
        times = [
            (
                microseconds(ours.cpu, lambda: ours.search("docs", queries, is_filtered)),
                microseconds(ours.cpu, lambda: ours.search("tiny", queries, is_filtered)),
                microseconds(time.process_time, lambda: peer.search(parsed)),
            )
            for _ in range(rounds)
        ]
        whole, tiny, theirs = map(statistics.median, zip(*times))
        matches, scored = ours.work(queries[:100], is_filtered)
        print(
            f"| {name} | {whole:.0f} | {tiny:.0f} | {whole - tiny:.0f} | {theirs:.0f} | {(whole - tiny) / theirs:.1f} "
            f"| {matches:.0f} | {scored:.0f} | {same:.0%} |",
            flush=True,
        )
    nothing = [peer.parse("qqqqqq", False)] * 1000
    print(
        f"\ntantivy takes {microseconds(time.process_time, lambda: peer.search(nothing)):.0f} µs for a word that no document has."
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--documents", required=True)
    parser.add_argument("--rows", type=int, default=60_000)
    parser.add_argument("--queries", type=int, default=1000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--cores", type=int, default=1)
    arguments = parser.parse_args()
    with open(arguments.documents) as lines:
        documents = [json.loads(line) for line in itertools.islice(lines, arguments.rows)]
    with tempfile.TemporaryDirectory() as directory:
        server = Server(arguments.ndb, f"{directory}/data", arguments.cores)
        try:
            report(
                FullTextIndex(server, documents),
                Tantivy(documents),
                draw_queries(documents, arguments.queries),
                arguments.rounds,
            )
        finally:
            server.kill()


if __name__ == "__main__":
    main()
