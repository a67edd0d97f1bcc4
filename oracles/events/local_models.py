"""Models inside the server, against the recorded answers of the package `sentence-transformers`.

Each vector must have a cosine of at least 0.999 with the recorded one, and each score of the cross-encoder must agree. Further
checks: a folder, a proxy, a cancelled call, budgets, and the demo with and without a network. It downloads two models from the
Hugging Face Hub, or from `HF_ENDPOINT`.

`--record` writes `local_models.json` again. Only that needs `sentence-transformers`.
"""

import argparse
import contextlib
import json
import math
import os
import random
import select
import socket
import socketserver
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path

import psycopg

from testbed.server import Server

from .consumers import connect
from .embeddings import expect, failure_of, run

RECORDED = Path(__file__).with_suffix(".json")
EMBEDDER, CROSS_ENCODER = "sentence-transformers/all-MiniLM-L6-v2", "cross-encoder/ms-marco-MiniLM-L6-v2"
TEXTS = [
    "How do I keep my database fast?",
    "a",
    " ",
    "Crème brûlée in Zürich, ÅNGSTRÖM and İstanbul; ΟΔΟΣ",
    "東京は日本の首都です。한국어 العربية हिन्दी",
    "don't e-mail me@example.com: $5.99 (50%) ^_^ «quoted» — dash…",
    "tabs\tand\nlines\u00a0and\u200bzero\x07width\ufffd",
    "emoji 🙂 ∑ ℝ ﬁ ①",
    "a [SEP] b [MASK] [cls]",
    "x" * 101 + " " + "y" * 100,
    "pneumonoultramicroscopicsilicovolcanoconiosis",
    "The cat sat on the mat, again. " * 200,
    "An index lets a query find its rows without reading the whole table.",
    "I forgot my password, and the link to reset it has expired.",
]
TEXTS += ["".join(random.Random(seed).choices("".join(TEXTS[:9]), k=40)) for seed in range(10)]
# The last query is too long for the model, as one text is.
PAIRS = [(query, text) for query in (TEXTS[0], "I can't log in") for text in TEXTS]
PAIRS += [("Where did the cat sit? " * 90, text) for text in TEXTS[11:13]]


def record():
    import sentence_transformers
    import torch

    vectors = sentence_transformers.SentenceTransformer(EMBEDDER).encode(TEXTS)
    logits = sentence_transformers.CrossEncoder(CROSS_ENCODER).predict(PAIRS, activation_fn=torch.nn.Identity())
    rounded = lambda numbers: json.dumps([round(float(x), 4) for x in numbers], separators=(",", ":"))
    rows = ",\n".join(map(rounded, vectors))
    version = sentence_transformers.__version__
    RECORDED.write_text(f'{{"version": "{version}",\n"logits": {rounded(logits)},\n"vectors": [\n{rows}\n]}}\n')


class Tunnel(socketserver.StreamRequestHandler):
    """One connection of a proxy."""

    def handle(self):
        host, port = self.rfile.readline().split()[1].decode().split(":")
        while self.rfile.readline().strip():
            pass
        self.server.hosts.append(host)
        with contextlib.suppress(OSError), socket.create_connection((host, int(port))) as target:
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
            other = {self.request: target, target: self.request}
            while data := (ready := select.select(list(other), [], [])[0][0]).recv(1 << 16):
                other[ready].sendall(data)


def vectors(node, _):
    expected = json.loads(RECORDED.read_text())["vectors"]
    with connect(node) as connection:
        connection.execute("CREATE MODEL named WITH (provider = 'local', model = 'all-MiniLM-L6-v2')")
        folder = f"{node.data_dir}/models/{EMBEDDER}"
        connection.execute(f"CREATE MODEL in_folder WITH (provider = 'local', model = '{folder}')")
        connection.execute("CREATE TABLE texts (id int PRIMARY KEY, body text, v vector(384) EMBED (body) USING named)")
        connection.cursor().executemany("INSERT INTO texts VALUES (%s, %s)", list(enumerate(TEXTS)))
    # What was downloaded stays.
    node.environment = {"HF_HUB_OFFLINE": "1"}
    node.restart()
    found = run(node, "WAIT FOR CONSUMERS", "SELECT v::text FROM texts ORDER BY id")
    found += run(node, "SELECT embed('in_folder', body)::text FROM texts ORDER BY id")
    # Both are normalised, which this checks too.
    dot = lambda a, b: sum(x * y for x, y in zip(a, b, strict=True))
    cosines = [dot(own, json.loads(v)) for own, (v,) in zip(expected * 2, found, strict=True)]
    print(f"{len(cosines)} vectors, the least cosine is {min(cosines):.5f}")
    create = "CREATE MODEL m WITH (provider = 'local', model = '{}')"
    wrong = [failure_of(node, create.format(model)) for model in ("../up", "/nowhere")]
    far = [(text, cosine) for text, cosine in zip(TEXTS * 2, cosines, strict=True) if abs(1 - cosine) > 0.001]
    return expect("wrong names", wrong, ["39000"] * 2) + expect("cosines", far, [])


def scores(node, _):
    proxy = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Tunnel)
    proxy.hosts, proxy.daemon_threads = [], True
    threading.Thread(target=proxy.serve_forever, daemon=True).start()
    # A machine that needs a proxy keeps its own.
    is_direct = not {"https_proxy", "HTTPS_PROXY", "HF_ENDPOINT"} & set(os.environ)
    node.environment = (
        {"https_proxy": f"http://127.0.0.1:{proxy.server_address[1]}", "no_proxy": "x"} if is_direct else {}
    )
    node.restart()
    run(node, f"CREATE MODEL judge WITH (task = 'rerank', provider = 'local', model = '{CROSS_ENCODER}')")
    problems = expect("the proxy is used", bool(proxy.hosts), is_direct)
    with connect(node) as connection:
        query = (
            "SELECT rerank('judge', q, t) FROM unnest(%s::text[], %s::text[]) WITH ORDINALITY u (q, t, n) ORDER BY n"
        )
        found = connection.execute(query, [list(part) for part in zip(*PAIRS, strict=True)]).fetchall()
    expected = json.loads(RECORDED.read_text())["logits"]
    errors = [abs(math.log(score / (1 - score)) - own) for (score,), own in zip(found, expected, strict=True)]
    print(f"{len(errors)} scores, the largest error of a logit is {max(errors):.5f}")
    problems += expect("scores", [pair for pair, error in zip(PAIRS, errors, strict=True) if error > 0.005], [])
    started = time.monotonic()
    endless = "SELECT max(rerank('judge', 'q', repeat('word ', 500) || g)) FROM generate_series(1, 10000) g"
    problems += expect("a timeout", failure_of(node, "SET statement_timeout = 200", endless), "57014")
    return problems + expect("it ends soon", time.monotonic() - started < 10, True)


def budgets(node, _):
    run(node, "CREATE ROLE greedy LOGIN", "GRANT USAGE ON MODEL judge TO greedy")
    heavy = "SELECT max(rerank('judge', 'q', repeat('word ', 500) || g)) FROM generate_series(1, 8) g"

    def seconds(query, role="greedy"):
        started = time.monotonic()
        with psycopg.connect(node.url(role=role)) if role else connect(node) as connection:
            connection.execute(query)
        return time.monotonic() - started

    one, threads = seconds(heavy), math.ceil(len(os.sched_getaffinity(0)) / 2)
    with ThreadPoolExecutor(10 * threads) as pool:
        flood = [pool.submit(seconds, heavy) for _ in range(10 * threads)]
        next(as_completed(flood))
        pool.submit(seconds, "SELECT rerank('judge', 'a', 'b')", None).result()
        problems = expect("another role does not wait for all", sum(own.done() for own in flood) <= 5 * threads, True)
    # One pass uses up the CPU time of far longer than the next statement may wait.
    run(node, "ALTER ROLE greedy BUDGET (cpu_per_second = '5ms')")
    try:
        seconds(f"SET statement_timeout = {int(4000 * one)}; {heavy}; {heavy}")
        return problems + ["the CPU time of a model is not charged"]
    except psycopg.Error as error:
        return problems + expect("beyond the budget", error.sqlstate in ("57014", "53N01"), True)


def demo(node, ndb):
    folder, problems = f"{node.folder}/demo", []
    for has_model, expected in ((False, "This part is left out"), (True, "│ ndb-barista")):
        if has_model:
            os.symlink(f"{node.data_dir}/models", f"{folder}/models")
        environment = {**os.environ, "HF_ENDPOINT": "http://127.0.0.1:1"}
        done = subprocess.run([ndb, "demo", "--data-dir", folder], env=environment, capture_output=True, text=True)
        problems += expect(f"the demo: {done.stderr}", (done.returncode, expected in done.stdout), (0, True))
    return problems


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    choice = parser.add_mutually_exclusive_group(required=True)
    choice.add_argument("--ndb", type=os.path.abspath)
    choice.add_argument("--record", action="store_true")
    options = parser.parse_args()
    if options.record:
        return record()
    node, results = Server(options.ndb, cores=2), []
    try:
        for check in (vectors, scores, budgets, demo):
            results.append(check(node, options.ndb))
            print(*results[-1], sep="\n", end="\n" * bool(results[-1]), flush=True)
    finally:
        node.kill()
    print(f"local models: {results.count([])} passed {len(results) - results.count([])} failed")
    if any(results):
        sys.exit(f"the data is in {node.folder}")
    node.close()


if __name__ == "__main__":
    main()
