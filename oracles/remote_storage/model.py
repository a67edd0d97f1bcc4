"""Random reads. A dictionary is the model of what is stored, and Prometheus's own storage judges the matchers."""

import time

from .peer import Peer
from .wire import EARLIEST, LATEST, NAN, STALE, Client, bits, decode_results, encode_query

NAMES = ["a", "b", "A", "aa", "_"]
CHARACTERS = [*"aaabbAkK1_ -.{}[]<&~^\\\n\t\v", "é", "É", "\u212a", "٣", "λ", "\u00a0", "😀"]
VALUES = [STALE, NAN, *map(bits, [0.0, -0.0, 1.5, 0.1, -1e308, 5e-324, float("inf"), float("-inf")])]

ESCAPES = r"\d \D \s \S \w \W \pL \PL \p{Greek} \p{^Lu} \P{^Nd} \n \t \v \141 \0 \x4b \x{e9} \. \< \_ \- \\ \] \& \1 \y"
ATOMS = [*"aabAkK1_ -<&~]}{é😀...", *ESCAPES.split(), *r"\b \B \A \z ^ $ \Q.\E \Qa{\E {,2} {01} {a}".split()]
MEMBERS = [*"abAk1_-^[.&~é", "&&", "--", "~~", "a-z", "A-b", " -/", *ESCAPES.split(), "[:alpha:]", "[:^space:]"]
REPETITIONS = [*[""] * 10, "*", "*", "+", "?", "*?", "{2}", "{0,1}", "{1,}", "{0}"]
GROUPS = ["(", "(", "(?:", "(?i:", "(?s:", "(?-s:", "(?m:", "(?U:", "(?ii:", "(?i-i:", "((?i)", "(?P<1>"]


def pattern(random, depth=2):
    def atom():
        kind = random.random()
        if kind < 0.2 and depth:
            return f"{random.choice(GROUPS)}{pattern(random, depth - 1)})"
        if kind < 0.45:
            members = "".join(random.choices(MEMBERS, k=random.randint(1, 3)))
            # A lone ^ would make the class reach beyond its bracket.
            return f"[{random.choice(['', '', '^', ']'])}{members}{'a' * (members == '^')}]"
        return random.choice(ATOMS)

    terms = lambda: "".join(atom() + random.choice(REPETITIONS) for _ in range(random.choice([0, 1, 1, 1, 2, 2, 3])))
    return "|".join(terms() + random.choice(["", "", ".*"]) for _ in range(random.choice([1, 1, 2])))


def random_series(random):
    text = lambda: "".join(random.choices(CHARACTERS, k=random.choice([1, 1, 2, 3])))
    labels = {name: text() for name in random.sample(NAMES, random.randint(0, 4))}
    return labels | {"__name__": random.choice(["m", "m:n", "up"])}


def random_matcher(random, series):
    name, how = random.choice([*NAMES, "__name__", "absent"]), random.choice(["=", "!=", "=~", "=~", "=~", "!~"])
    return name, how, pattern(random) if "~" in how else random.choice(series).get(name, "")


def fill(random, client, judge, now):
    """Writes in random order, with repetitions. Returns the samples of each set of labels."""
    series, stored = [random_series(random) for _ in range(150)], {}
    for _ in range(12):
        request, status = [], 204
        for labels in random.choices(series, k=40):
            samples = [(now + random.randrange(20), random.choice(VALUES)) for _ in range(random.randint(1, 4))]
            for at, value in samples:
                if stored.setdefault(tuple(sorted(labels.items())), {}).setdefault(at, value) != value:
                    status = 400
            given = [*labels.items(), *[("empty", "")] * random.randint(0, 1)]
            request.append((random.sample(given, len(given)), samples))
        for _ in range(random.randint(1, 2)):
            client.write(request, random.choice([1, 2]), status)
    judge.write([(list(labels), [(now, 0)]) for labels in stored])
    return stored


def model(server, random, reads):
    now, client = int(time.time() * 1000), Client(server.http, "schema=model")
    with Peer() as peer:
        stored, refused, selective = fill(random, client, peer.client, now), 0, 0
        series = [dict(labels) for labels in stored]
        is_version_2 = peer.ask("status/buildinfo")["version"].startswith("2.")
        for number in range(reads):
            if number == reads // 2:
                server.restart(random.choice([1, 2, 4]))
                client.address = server.http
            matchers = [random_matcher(random, series) for _ in range(random.choice([0, *[1] * 12, 2, 2, 3]))]
            start, end = (random.choice([own, own, now + random.randint(-2, 22)]) for own in (EARLIEST, LATEST))
            hints = random.choice([None, None, (now + random.randint(-2, 10), now + random.randint(5, 22))])
            # Version 3 lets a dot match a newline.
            agent, flag = random.choice([("Prometheus/2.53.0", "-s"), ("Prometheus/3.5.0", "s")])
            is_own = is_version_2 == (flag == "-s")
            flagged = [(n, how, f"(?{flag}:{v})" if "~" in how and not is_own else v) for n, how, v in matchers]
            judged = peer.client.send("read", encode_query(flagged, now, now))
            reply = client.send("read", encode_query(matchers, start, end, hints), {"User-Agent": agent})
            if judged.status != 200:
                assert reply.status == 400, (matchers, judged.body, reply.status)
                refused += 1
                continue
            assert reply.status == 200, (matchers, reply.body)
            [matching], expected = decode_results(judged.body), []
            start, end = (max(start, hints[0]), min(end, hints[1])) if hints else (start, end)
            for labels in sorted(labels for labels, _ in matching):
                samples = sorted(own for own in stored[tuple(labels)].items() if start <= own[0] <= end)
                expected += [(labels, samples)] if samples else []
            [found] = decode_results(reply.body)
            assert found == expected, (
                matchers,
                agent,
                [own for own in found + expected if (own in found) != (own in expected)][:3],
            )
            selective += 0 < len(expected) < len(stored)
    print(f"  {reads} reads of {len(stored)} series: {selective} select some of them, and both refuse {refused}")
