"""Looks for input that overflows a stack: in parsing, binding, planning, printing, cloning or dropping.

    python -m robustness.fuzz_depth --ndb PATH [--cpu-minutes 1] [--seed 1] [--case N]

A case walks the grammar of `depth_forms` to a cycle, and repeats that. Some cycles get misplaced words, and are kept if the
parser still gets through them. A cycle that the server does not refuse when it is long is made still longer.
For any other, the case looks for the deepest text that is accepted. Further cases do the same with the languages inside of
values, with values that a loop builds, and with chains of objects. The server must stay alive, within its memory, and without
an internal error. The last line says "depth: N passed N failed".
"""

from . import fuzzing
from .depth_forms import CHAINS, GROWING, KINDS, LANGUAGES, SETUP, WORDS

# More than the height of any accepted tree.
TOO_MANY = 20_000
# More than the depth of any accepted nesting. Only chains are longer.
TOO_DEEP = 300
REFUSED = ("54000", "54001", "53200", "57014")


def text_bytes(random):
    """The largest statement takes seconds, so it is rare."""
    return random.choices([1 << 18, 1 << 21, 15 << 20], [90, 9, 1])[0]


def walk(random, kind, is_done):
    """Forms, each in the hole of the one before, until `is_done(kind, forms)`. Returns them and the last kind, or None."""
    forms = []
    while len(forms) < 6:
        before, kind, after = random.choice(KINDS[kind][1])
        forms.append((before + " ", " " + after))
        if is_done(kind, forms):
            return forms, kind
    return None


def path(random, start, end):
    """The texts before and after a hole of the kind `end`, within a text of the kind `start`."""
    while not (found := walk(random, start, lambda kind, _: kind == end)):
        pass
    return "".join(before for before, _ in found[0]), "".join(after for _, after in reversed(found[0]))


def misplace(random, text):
    """Adds a word to a text, or replaces one."""
    words, at = text.split(" "), random.randrange(text.count(" ") + 1)
    words[at : at + random.randrange(2)] = [random.choice(WORDS)]
    return " ".join(words) + " "


def repeated(before, after, count):
    """Repeats a pair. `#` becomes the number of the level."""
    if "#" not in before + after:
        return before * count, after * count
    numbers = [str(number) for number in range(count)]
    return "".join(before.replace("#", n) for n in numbers), "".join(after.replace("#", n) for n in reversed(numbers))


def search(random, ask, most):
    """Calls `ask(count)` with the counts at which a recursion is deepest."""
    refused = min(TOO_DEEP, most)
    # A long text takes most of a case's time. If a short one is refused, a long one matters only if the refusal comes late.
    if ask(refused) not in REFUSED:
        refused = min(TOO_MANY, most)
        if ask(refused) not in REFUSED:
            if most > refused:
                ask(most)
            return
    elif random.random() < 0.25:
        ask(min(TOO_MANY, most))
    accepted = 3
    for _ in range(random.randrange(3, 9)):
        count = int((accepted * refused) ** 0.5) if refused > 2 * accepted else (accepted + refused) // 2
        accepted, refused = (accepted, count) if ask(count) in REFUSED else (count, refused)


def statement(target, random, note):
    kind = random.choice("eeebbbsjyqqqffplgwxkkia")
    (head, tail), (before, after), leaf = path(random, "x", kind), path(random, kind, kind), KINDS[kind][0]
    head, tail = "BEGIN; " + head.replace("#", "h"), tail.replace("#", "h")
    for _ in range(random.choice([0, 0, 1, 1, 2, 3])):
        before, after = (
            (misplace(random, before), after) if random.random() < 0.5 else (before, misplace(random, after))
        )
    # The chains of all levels lie on one path.
    chains = [" " + form[2] for form in KINDS[kind][1] if form[:2] == ("", kind) and "#" not in form[2]]
    chain, links = (
        (random.choice(chains), random.choice([30, 900, 9000])) if chains and random.random() < 0.3 else ("", 0)
    )
    # The tree is also dropped after an error.
    tail += random.choice(["", "", "", " FROM FROM"])

    def ask(count, links=links):
        note(f"{head!r} + {before!r} * {count} + {leaf!r} + ({chain!r} * {links} + {after!r}) * {count} + {tail!r}")
        opening, closing = repeated(before, chain * links + after, count)
        code, position = target.ask(head + opening + leaf + closing + tail)
        is_early = code == "42601" and position < len(head) + (len(opening + closing)) * 2 // 3
        return "early" if is_early else code

    if ask(4, min(links, 1)) != "early":
        level_bytes = len(before + after) + len(chain) * links + 6 * (before + after).count("#")
        search(random, ask, max(4, text_bytes(random) // level_bytes))


def language(target, random, note):
    uses, leaf, pairs = random.choice(LANGUAGES)
    use, forms = random.choice(uses.split(";")).strip(), random.choices(pairs, k=random.choice([1, 1, 2, 3]))
    before, after = "".join(form[0] for form in forms), "".join(form[1] for form in reversed(forms))
    after = random.choice([after, after, after, ""])

    def ask(count):
        text = f"(repeat($a${before}$a$, {count}) || $a${leaf}$a$ || repeat($a${after}$a$, {count}))"
        text = "SELECT FROM t WHERE (" + use.replace("%s", text) + ")::text <> ''"
        note(text)
        return target.ask(text)[0]

    # These parsers refuse a deep text with various codes, so a very long one is always tried.
    ask(text_bytes(random) // max(1, len(before + after)))
    ask(random.choice([60, 120, 250, 500, 1000, 2000, 4000, 50_000]))


def growing(target, random, note):
    of, first, step = random.choice(GROWING)
    loop = f"FOR i IN 1..{random.choice([100, 1000, 5000])} LOOP v := {step}; END LOOP"
    note(text := f"DO $$ DECLARE v {of} := {first}; BEGIN {loop}; PERFORM v::text::{of}; END $$")
    target.ask(text)


def objects(target, random, note):
    (first, step, use), count = random.choice(CHAINS), random.choice([30, 100, 300, 1000])
    steps = [step.replace("#", str(at)).replace("^", str(at - 1)) for at in range(1, count + 1)]
    note(f"{first}; {step} up to {count}; {use}")
    target.ask("; ".join(["BEGIN", first, *steps, use.replace("#", str(count))]))


def case(target, random, note):
    random.choices([statement, language, growing, objects], [160, 36, 3, 1])[0](target, random, note)


if __name__ == "__main__":
    fuzzing.main("depth", __doc__, SETUP, case)
