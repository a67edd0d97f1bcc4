#!/usr/bin/env python3
"""Makes real vectors for `vectors.py`: embeddings of sentences by all-MiniLM-L6-v2, on one thread.

The sentences are a random sample of the short lines of a text file, such as `sents.txt` of `make_corpus.py`. The result
is a numpy file of unit vectors with 384 dimensions, in random order.

    pip install onnxruntime 'tokenizers<0.23' huggingface_hub numpy
    python3 benches/embed_sentences.py sentences.txt sentences.npy [--count 101000]
"""

import argparse
import itertools
import os
import random
import time

os.environ.update(TOKENIZERS_PARALLELISM="false", OMP_NUM_THREADS="1")

import numpy as np
import onnxruntime
from huggingface_hub import hf_hub_download
from tokenizers import Tokenizer

MODEL = "Xenova/all-MiniLM-L6-v2"
TOKENS_PER_BATCH = 512


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("sentences")
    parser.add_argument("output")
    parser.add_argument("--count", type=int, default=101_000)
    parser.add_argument(
        "--characters", type=int, default=80, help="longer lines are left out; the time grows with the length"
    )
    parser.add_argument("--weights", default="onnx/model_quantized.onnx", help="or onnx/model.onnx")
    args = parser.parse_args()
    with open(args.sentences) as file:
        lines = [line for line in file.read().split("\n") if 0 < len(line) <= args.characters]
    random.Random(1).shuffle(lines)
    tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
    tokenizer.no_padding()
    # Lines that differ only in case or spacing have the same tokens, and would have the same vector.
    sentences = list(dict.fromkeys(tuple(encoded.ids) for encoded in tokenizer.encode_batch(lines[: args.count * 2])))
    if len(sentences) < args.count:
        parser.error(f"only {len(sentences)} different sentences have at most {args.characters} characters")
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = options.inter_op_num_threads = 1
    model = onnxruntime.InferenceSession(hf_hub_download(MODEL, args.weights), options)

    vectors, started = np.empty((args.count, 384), np.float32), time.process_time()

    def length(at):
        return len(sentences[at])

    # A batch has sentences of one length, so it needs no padding.
    for tokens, group in itertools.groupby(sorted(range(args.count), key=length), length):
        group, size = list(group), max(1, TOKENS_PER_BATCH // tokens)
        for batch in (group[at : at + size] for at in range(0, len(group), size)):
            ids = np.array([sentences[at] for at in batch], np.int64)
            inputs = {"input_ids": ids, "attention_mask": np.ones_like(ids), "token_type_ids": np.zeros_like(ids)}
            vectors[batch] = model.run(None, inputs)[0].mean(axis=1)
    np.save(args.output, vectors / np.linalg.norm(vectors, axis=1, keepdims=True))
    tokens = sum(map(length, range(args.count)))
    print(f"{args.count} sentences, {tokens} tokens, {time.process_time() - started:.1f} s of CPU time")


if __name__ == "__main__":
    main()
