"""Tests of the oracle's own model: what it expects of a server must itself be right."""

import math
import unittest

import numpy as np

from transactions.anomalies import LEVELS, Transaction, find, register_order, uneven

from . import atlas
from .answers import Counted, Exact, Ranked
from .channels import inlined
from .model import And, Model, Near, Not, Or, TextMatch, compare, is_null, true_ids, vector_text
from .text import TextIndex, parse, tokens
from .variants import Generator, Write

PLACES = [("Berlin", (13.4, 52.5)), ("Paris", (2.35, 48.86)), ("Lima", (-77.03, -12.04))]
WORDS = "memory profiler debugging library parser network driver graphics simple fast tool".split()


def row(row_id, **columns):
    base = dict.fromkeys(atlas.COLUMNS)
    vector = np.zeros(384, np.float32)
    vector[row_id % 384] = 1
    base.update(id=row_id, name=f"n{row_id}", summary="a", description="b", embedding=vector)
    return {**base, **columns}


def small_model(count=60):
    random = np.random.default_rng(7)
    model = Model(count + 500)
    for i in range(1, count + 1):
        place, location = PLACES[i % 3]
        text = [" ".join(random.choice(WORDS, 8)) for _ in range(2)]
        vector = random.normal(size=384).astype(np.float32)
        model.put(
            row(
                i, section=f"s{i % 4}", installed_kib=i * 10, tenant_id=i % 5, place=place,
                location=location, summary=text[0], description=text[1], embedding=vector,
            )
        )  # fmt: skip
    return model


class Text(unittest.TestCase):
    def index(self, **documents):
        index = TextIndex()
        for name, columns in documents.items():
            index.put(name, columns)
        return index

    def match(self, index, query):
        return "".join(sorted(index.match(parse(query))))

    def test_tokens_are_runs_of_letters_and_digits(self):
        self.assertEqual(tokens("C++11, Größe"), [(0, "c"), (1, "11"), (2, "größe")])

    def test_marks_belong_to_their_letters(self):
        self.assertEqual(tokens("Cre\u0302pe x\u0304y"), [(0, "crêpe"), (1, "x\u0304y")])

    def test_scripts_without_spaces_are_cut_into_pairs(self):
        self.assertEqual([t for _, t in tokens("東京都 2024年")], ["東京", "京都", "都", "2024", "年"])
        index = self.index(a=["東京都の天気", None], b=["京都の寺", None], c=["北の京", None])
        for query, rows in [("京都", "ab"), ("東京", "a"), ("京", "abc"), ("寺", "b")]:
            self.assertEqual(self.match(index, query), rows)

    def test_grammar(self):
        self.assertEqual(
            parse('a b OR NOT c AND "d e"'),
            ("or", [("and", [("word", "a"), ("word", "b")]),
                    ("and", [("not", ("word", "c")), ("phrase", "d e")])]),
        )  # fmt: skip
        self.assertEqual(parse("(a OR b*) c")[0], "and")

    def test_words_match_by_stem_and_prefixes_by_token(self):
        index = self.index(a=["debugging memory", None], b=["debugger", "fast"], c=["bug", "x"])
        self.assertEqual(self.match(index, "debug"), "a")
        self.assertEqual(self.match(index, "Debug*"), "ab")
        self.assertEqual(self.match(index, "debugg* NOT fast"), "a")
        self.assertEqual(self.match(index, "NOT memory"), "bc")

    def test_phrases_need_positions_and_do_not_cross_columns(self):
        index = self.index(
            a=["shared memory", "pool"], b=["memory shared", "x"], c=["shared", "memory"],
            d=["shared x memory", None],
        )  # fmt: skip
        self.assertEqual(self.match(index, '"shared memories"'), "a")
        self.assertEqual(self.match(index, "shared-memory"), "a")

    def test_rows_without_text_have_no_document(self):
        index = self.index(a=[None, None], b=["x", None])
        self.assertEqual(set(index.documents), {"b"})
        index.put("b", None)
        self.assertEqual((index.by_stem, index.length_total), ({}, 0))

    def test_bm25_by_hand(self):
        index = self.index(a=["cat cat dog", None], b=["dog", None], c=["bird bird", None])
        idf = math.log(1 + (3 - 1 + 0.5) / (1 + 0.5))
        wanted = idf * 2 * 2.2 / (2 + 1.2 * (0.25 + 0.75 * 3 / 2))
        score = index.scorer(parse("cat"))
        self.assertAlmostEqual(score("a"), wanted, 12)
        self.assertEqual((score("b"), score("nowhere")), (0.0, None))
        self.assertAlmostEqual(index.scorer(parse("cat* AND NOT dog"))("a"), wanted, 12)
        self.assertAlmostEqual(index.scorer(parse("cat cat"))("a"), 2 * wanted, 12)

    def test_stop_words_score_only_alone_or_in_quotes(self):
        index = self.index(a=["the dog", None], b=["cat", None])
        self.assertEqual(index.scorer(parse("the cat"))("a"), 0.0)
        self.assertGreater(index.scorer(parse("the"))("a"), 0.0)
        self.assertGreater(index.scorer(parse('"the" cat'))("a"), 0.0)


class Predicates(unittest.TestCase):
    def test_a_predicate_its_negation_and_null_partition_the_rows(self):
        model = small_model()
        for i in (3, 7):
            nothing = dict.fromkeys(["tenant_id", "location", "summary", "description"])
            model.put({**model.rows[i], **nothing})
        model.delete(9)
        for predicate in [
            compare("tenant_id", "=", 3),
            TextMatch("memory OR NOT parser"),
            Near((13.4, 52.5), 900_000),
            Or(compare("tenant_id", "<>", 1), TextMatch("fast")),
            And(compare("tenant_id", "<>", 1), Not(TextMatch("fast"))),
        ]:
            true, unknown = predicate.masks(model)
            false, again = Not(predicate).masks(model)
            self.assertTrue(np.array_equal(unknown, again))
            total = true.astype(int) + false + unknown
            self.assertTrue(np.array_equal(total, model.alive.astype(int)), predicate.sql("t"))
            self.assertTrue(unknown.sum() == 2, predicate.sql("t"))
        self.assertEqual(true_ids(model, is_null("location")), [3, 7])

    def test_unknown_or_true_is_true(self):
        model = Model(4)
        model.put(row(1, tenant_id=None, place="x"))
        known, unknown = compare("place", "=", "x"), compare("tenant_id", "=", 1)
        self.assertEqual(true_ids(model, Or(unknown, known)), [1])
        self.assertEqual(true_ids(model, And(unknown, known)), [])
        self.assertEqual(true_ids(model, Not(And(unknown, Not(known)))), [1])

    def test_sql_keeps_the_structure(self):
        a, b, c = (compare("x", "=", i) for i in range(3))
        self.assertEqual(And(Or(a, b), Not(c)).sql("t"), "(x = 0 OR x = 1) AND NOT (x = 2)")
        self.assertEqual(Or(And(a, b), c).sql("t"), "(x = 0 AND x = 1) OR x = 2")
        self.assertEqual(TextMatch("it's").sql("p"), "text_match(p, 'it''s')")

    def test_metres_on_the_ellipsoid(self):
        # One degree of the equator, and of the meridian at the equator.
        model = Model(1)
        self.assertAlmostEqual(model.metres((0.0, 0.0), (1.0, 0.0)), 111319.4908, 3)
        self.assertAlmostEqual(model.metres((0.0, 0.0), (0.0, 1.0)), 110574.3886, 3)

    def test_distances(self):
        model = Model(3)
        model.put(row(1))
        model.put(row(2, embedding=None))
        vector = np.zeros(384, np.float32)
        vector[1:3] = 3
        found = {op: model.distances(op, vector, [1, 2]) for op in ("<=>", "<->", "<#>", "<+>")}
        self.assertAlmostEqual(found["<=>"][0], 1 - 1 / math.sqrt(2), 12)
        self.assertAlmostEqual(found["<->"][0], math.sqrt(13), 12)
        self.assertEqual((found["<#>"], found["<+>"]), ([-3.0, None], [5.0, None]))


class Answers(unittest.TestCase):
    def test_near_ties_may_swap_and_others_may_not(self):
        answer = Ranked([1, 2, 3, 4], "abcd", [0.1, 0.1 + 1e-7, 0.3, None], 3, 1e-6)
        self.assertIsNone(answer.differs([[2, "b", 0.1], [1, "a", 0.1], [3, "c", 0.3]]))
        self.assertIsNone(answer.differs([["1", "a", "0.1"], ["2", "b", "0.1"], ["3", "c", "0.3"]]))
        for wrong in (
            [[1, "a", 0.1], [2, "b", 0.1]],
            [[1, "a", 0.1], [3, "c", 0.3], [2, "b", 0.1]],
            [[1, "a", 0.1], [2, "b", 0.1], [4, "d", None]],
            [[1, "a", 0.1], [1, "a", 0.1], [3, "c", 0.3]],
            [[1, "a", 0.1], [2, "b", 0.1], [3, "c", 0.3001]],
            [[1, "a", 0.1], [2, "x", 0.1], [3, "c", 0.3]],
            [[1, "a", 0.1], [2, "b", 0.1], [9, "z", 0.3]],
        ):
            self.assertIsNotNone(answer.differs(wrong), wrong)

    def test_ties_at_the_limit_and_descending_scores(self):
        answer = Ranked([1, 2, 3], "abc", [2.0, 1.0, 1.0], 2, 1e-4, descending=True)
        self.assertIsNone(answer.differs([[1, "a", 2.0], [3, "c", 1.0]]))
        self.assertIsNotNone(answer.differs([[2, "b", 1.0], [3, "c", 1.0]]))

    def test_counts_and_rows(self):
        self.assertIsNone(Counted(3).differs([["3"]]))
        self.assertIsNotNone(Counted(3).differs([[4]]))
        self.assertIsNone(Exact(["int", "text"], [[1, "a"]]).differs([["1", "a"]]))
        self.assertIsNotNone(Exact(["int"], [[1]]).differs([]))


class Generation(unittest.TestCase):
    def run_of(self, seed):
        model = small_model()
        generator = Generator(seed, model, np.eye(4, 384, dtype=np.float32))
        script = []
        for _ in range(40):
            script += [generator.write(), generator.ask()]
        return model, generator, script

    def test_a_seed_gives_one_script_and_most_variants_return_rows(self):
        model, generator, first = self.run_of(3)
        _, _, second = self.run_of(3)
        self.assertEqual([s.sql for s in first], [s.sql for s in second])
        self.assertLessEqual(generator.empty, 0.2 * generator.asked)
        self.assertTrue(all(isinstance(s, Write) or s.evaluate(model) for s in first))

    def test_the_index_follows_the_writes(self):
        model, _, _ = self.run_of(5)
        fresh = Model(1000)
        for i in model.rows:
            fresh.put(model.rows[i])
        self.assertEqual(model.text.by_stem, fresh.text.by_stem)
        self.assertEqual(model.text.length_total, fresh.text.length_total)


class Formats(unittest.TestCase):
    def test_copy_line(self):
        line = atlas.copy_line(row(1, name="a\tb\\", location=(1.5, 2.0), embedding=None))
        self.assertTrue(line.startswith("1\ta\\tb\\\\\t\\N\t"))
        self.assertTrue(line.endswith("\tPOINT(1.5 2.0)\t\\N\n"))

    def test_vectors_read_back_as_they_were(self):
        vector = np.array([0.1, -1e-8, 3], np.float32)
        text = vector_text(vector)
        read = np.array([np.float32(x) for x in text.strip("[]").split(",")])
        self.assertTrue(np.array_equal(read, vector))

    def test_parameters_as_literals(self):
        self.assertEqual(inlined("a $1 b $2 c $1", ["x'y", 3]), "a 'x''y' b 3 c 'x''y'")


def told(name, *statements, outcome=True, at=(0, 9)):
    """A transaction from texts like "x+3 y:1,2 r=7": x gets 3, y is [1, 2], the register r is 7. Everything
    happens within `at`, so nothing is known of the order."""
    transaction = Transaction(name)
    for statement in statements:
        transaction.statement(*at)
        for step in statement.split():
            key, value = step[0], [int(value) for value in step[2:].split(",") if value]
            if step[1] == "+":
                transaction.write(key, value[0])
            elif step[1] == ":":
                transaction.read_list(key, value)
            else:
                transaction.read_register(key, value[0])
    transaction.statement(*at)
    transaction.outcome = outcome
    return transaction


class Anomalies(unittest.TestCase):
    def check(self, expected, orders, *transactions):
        """`expected` names what is found at each level, from READ COMMITTED on."""
        for level, name in zip(LEVELS, expected, strict=True):
            found = find(level, transactions, orders)
            if name is None:
                self.assertEqual(found, [], level)
            else:
                self.assertTrue(found and found[0].startswith(name), f"{level}: {found}")

    def test_a_good_history(self):
        a, b = told("a", "x+1", "y+2"), told("b", "x:1 y:2", "x+3", "x:1,3")
        early, late = told("early", "x: y:"), told("late", "x:1,3 y:2")
        failed = told("failed", "x:1 y:2", "x+4", "x:1,4", outcome=False)
        nobody_knows = told("nobody knows", "x+5", "y+6", outcome=None)
        self.check([None] * 3, {"x": [1, 3], "y": [2]}, a, b, early, late, failed, nobody_knows)

    def test_writes_in_two_orders(self):
        a, b = told("a", "x+1", "y+2"), told("b", "x+3", "y+4")
        self.check(["G0"] * 3, {"x": [1, 3], "y": [4, 2]}, a, b)

    def test_reads_of_what_never_was_committed(self):
        failed = told("failed", "x+1", outcome=False)
        self.check(["G1a"] * 3, {"x": []}, failed, told("b", "x:1"))
        self.check(["G1a"] * 3, {"x": [1]}, failed)
        taken_back = told("taken back", "x+1", "x+2")
        taken_back.rollback_to(1)
        self.check([None] * 3, {"x": [1]}, taken_back)
        self.check(["G1a"] * 3, {"x": [1]}, taken_back, told("b", "x:1,2"))
        self.check(["G1a"] * 3, {"x": [1, 2]}, taken_back)

    def test_intermediate_reads(self):
        self.check(["G1b"] * 3, {"x": [1, 2]}, told("a", "x+1", "x+2"), told("b", "x:1"))

    def test_each_reads_the_other(self):
        a, b = told("a", "x+1", "y:2"), told("b", "y+2", "x:1")
        self.check(["G1c"] * 3, {"x": [1], "y": [2]}, a, b)

    def test_half_of_a_transaction_is_read(self):
        a = told("a", "x+1", "y+2")
        orders = {"x": [1], "y": [2]}
        self.check(["G-single"] * 3, orders, a, told("b", "x:1 y:"))
        # Each statement has a snapshot of its own at READ COMMITTED.
        self.check([None, "G-single", "G-single"], orders, a, told("b", "y:", "x:1"))
        # Nor may those see it that fail later.
        self.check([None, "G-single", "G-single"], orders, a, told("b", "y:", "x:1", outcome=False))

    def test_lost_updates(self):
        a, b = told("a", "x:", "x+1"), told("b", "x:", "x+2")
        self.check([None, "G-single", "G-single"], {"x": [1, 2]}, a, b)
        self.check(["lost"] * 3, {"x": [2]}, a, b)
        # Both have replaced 7.
        a, b = told("a", "r=7", "r+1"), told("b", "r=7", "r+2")
        self.check(["lost"] * 3, {"r": register_order(7, 2, {1: 7, 2: 7})}, a, b)
        self.check([None, "G-single", "G-single"], {"r": register_order(7, 2, {1: 7, 2: 1})}, a, b)

    def test_two_readers_see_two_orders(self):
        writers = told("a", "x+1"), told("b", "y+2")
        readers = told("c", "x:1 y:"), told("d", "x: y:2")
        self.check(["G2"] * 3, {"x": [1], "y": [2]}, *writers, *readers)

    def test_write_skew(self):
        a, b = told("a", "x: y:", "x+1"), told("b", "x: y:", "y+2")
        self.check([None, None, "G2"], {"x": [1], "y": [2]}, a, b)

    def test_a_reader_makes_it_visible(self):
        # Fekete, O'Neil and O'Neil, "A read-only transaction anomaly", 2004.
        a, b = told("a", "x: y:", "x+1"), told("b", "y:", "y+2")
        self.check([None] * 3, {"x": [1], "y": [2]}, a, b)
        self.check([None, None, "G2"], {"x": [1], "y": [2]}, a, b, told("c", "x: y:2"))

    def test_answered_commits_are_seen(self):
        a, b = told("a", "x+1", at=(0, 1)), told("b", "x:", at=(2, 3))
        self.check(["G-single in real time"] * 3, {"x": [1]}, a, b)
        self.check([None] * 3, {"x": [1]}, a, told("b", "x:", at=(1, 3)))

    def test_half_of_a_transaction_is_left(self):
        for outcome in (True, None):
            self.check(["lost"] * 3, {"x": [1], "y": []}, told("a", "x+1", "y+2", outcome=outcome))

    def test_own_writes_are_seen(self):
        self.check(["a does not see"] * 3, {"x": [1]}, told("a", "x+1", "x:"))
        self.check(["a does not see"] * 3, {"r": [1, 2]}, told("a", "r+2", "r=1"))

    def test_lists_change_at_their_end_only(self):
        writers = told("a", "x+1"), told("b", "x+2")
        self.check(["x was never"] * 3, {"x": [1, 2]}, *writers, told("c", "x:2"))
        self.check(["2 is twice"] * 3, {"x": [1, 2, 2]}, *writers)

    def test_accounts(self):
        self.assertIsNone(uneven([(1, 30, 30), (2, 70, 70)], 100))
        self.assertIn("instead of", uneven([(1, 30, 30), (2, 80, 80)], 100))
        self.assertIn("entries", uneven([(1, 30, 40), (2, 70, 60)], 100))


if __name__ == "__main__":
    unittest.main()
