#!/usr/bin/env python3
"""Texts a second of all-MiniLM-L6-v2 in NodeDB and in ONNX Runtime, each on one thread and with 32-bit weights.

Both sides tokenize, run the model and pool, for one text at a time. NodeDB also runs the SQL around `embed()`. The rates
count the CPU time of the whole process. The two take turns, and the table has the medians.

    pip install onnxruntime 'tokenizers<0.23' huggingface_hub numpy 'psycopg[binary]'
    python3 benches/inference.py --ndb target/release/ndb
"""

import argparse
import os
import random
import re
import statistics
import sys
import time
from pathlib import Path

os.environ.update(TOKENIZERS_PARALLELISM="false", OMP_NUM_THREADS="1")
sys.path.append(os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "oracles"))

import numpy as np
import onnxruntime
import psycopg
from huggingface_hub import hf_hub_download
from tokenizers import Tokenizer

from testbed.server import Server

ROOT = Path(__file__).resolve().parent.parent
ONNX_MODEL = "Xenova/all-MiniLM-L6-v2"
TOKENS_MAX = 256
# The words of a question, a paragraph and a page.
LENGTHS = (8, 50, 200)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--ndb", required=True, type=os.path.abspath)
    parser.add_argument("--words", type=int, default=10_000, help="in all texts of a round")
    parser.add_argument("--rounds", type=int, default=5)
    args = parser.parse_args()
    tokenizer = Tokenizer.from_file(hf_hub_download(ONNX_MODEL, "tokenizer.json"))
    tokenizer.no_padding()
    tokenizer.enable_truncation(TOKENS_MAX)
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = options.inter_op_num_threads = 1
    model = onnxruntime.InferenceSession(hf_hub_download(ONNX_MODEL, "onnx/model.onnx"), options)

    def peer_seconds(texts):
        started = time.process_time()
        for text in texts:
            ids = np.array([tokenizer.encode(text).ids], np.int64)
            inputs = {"input_ids": ids, "attention_mask": np.ones_like(ids), "token_type_ids": np.zeros_like(ids)}
            vector = model.run(None, inputs)[0].mean(axis=1)
            vector /= np.linalg.norm(vector)
        return time.process_time() - started

    words, rng = re.findall("[a-z]+", (ROOT / "docs/ARCHITECTURE.md").read_text().lower()), random.Random(1)
    with Server(args.ndb, cores=1) as node, psycopg.connect(node.url(), autocommit=True) as connection:
        connection.execute("SET statement_timeout = 0")
        connection.execute("CREATE MODEL mini WITH (provider = 'local', model = 'all-MiniLM-L6-v2')")

        def own_seconds(texts):
            started = node.cpu_seconds()
            connection.execute("SELECT count(embed('mini', t)) FROM unnest(%s::text[]) t", [texts])
            return node.cpu_seconds() - started

        print("| tokens in a text | NodeDB, texts/s | ONNX Runtime, texts/s | ratio of the times |\n|---|---|---|---|")
        for length in LENGTHS:
            texts = [" ".join(rng.choices(words, k=length)) for _ in range(args.words // length)]
            pairs = [(own_seconds(texts), peer_seconds(texts)) for _ in range(args.rounds)]
            own, peer = (len(texts) / statistics.median(side) for side in zip(*pairs, strict=True))
            ratio = statistics.median(own / peer for own, peer in pairs)
            tokens = statistics.mean(len(tokenizer.encode(text).ids) for text in texts)
            print(f"| {tokens:.0f} | {own:.0f} | {peer:.0f} | {ratio:.2f} |", flush=True)


if __name__ == "__main__":
    main()
