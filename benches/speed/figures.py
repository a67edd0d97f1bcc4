"""The stored figures, and their comparison with those of a run.

The figures of a workload are a dict. It has the count of each measure in one round, the number of `operations` in a
round, a checksum of the `answers`, and the `commit`, `compiler` and `architecture` of the binary.
"""

import collections
import json
import pathlib

STORED = pathlib.Path(__file__).with_name("figures.json")

# A change counts if it exceeds both the share of the stored figure and the slack. The slack is for counts near zero.
Limit = collections.namedtuple("Limit", "share slack")
LIMITS = {
    "instructions": Limit(0.10, 0),
    "allocations": Limit(0.10, 20),
    "system calls": Limit(0.15, 200),
    "syncs": Limit(0.10, 5),
}

Verdict = collections.namedtuple("Verdict", "failures notes")


def read(path):
    return json.loads(path.read_text()) if path.exists() else {}


def write(path, figures):
    path.write_text(json.dumps(dict(sorted(figures.items())), indent=2) + "\n")


def change(stored, measured):
    """The change of a count, as text."""
    return f"{(measured / stored - 1) * 100:+.1f} %" if stored else f"{measured:+}"


def judge(stored, measured):
    """Compares the figures of one workload. `stored` is None if there are none."""
    if not stored:
        return Verdict(["no figures are stored"], [])
    if stored["architecture"] != measured["architecture"]:
        return Verdict([f"the figures are for {stored['architecture']}; keep your own with --figures FILE"], [])
    if any(stored[key] != measured[key] for key in ("operations", "answers")):
        return Verdict([f"the answers differ from those of {stored['commit']}, so the counts cannot be compared"], [])
    verdict = Verdict([], [])
    for measure, limit in LIMITS.items():
        old, new = stored[measure], measured[measure]
        if abs(new - old) > max(limit.share * old, limit.slack):
            text = f"{measure} {change(old, new)} since {stored['commit']}"
            if new > old:
                verdict.failures.append(f"{text}; the limit is {limit.share * 100:.0f} %")
            else:
                verdict.notes.append(f"{text}; store the gain with --update, so that it is guarded")
    if verdict.failures and stored["compiler"] != measured["compiler"]:
        verdict.notes.append(f"the figures are from Rust {stored['compiler']}, the binary from {measured['compiler']}")
    return verdict


def row(name, unit, stored, measured):
    """A row of the table of a run, with the counts for each operation."""
    cells = [f"{name:16}", f"{unit:11}"]
    for measure in LIMITS:
        each = measured[measure] / measured["operations"]
        number = f"{each:,.0f}" if each >= 100 else f"{each:.3g}"
        is_comparable = stored and stored["operations"] == measured["operations"]
        cells.append(f"{number:>12} {change(stored[measure], measured[measure]) if is_comparable else '':>8}")
    return " ".join(cells)


def header():
    return " ".join([f"{'workload':16}", f"{'for each':11}", *(f"{measure:>12} {'':8}" for measure in LIMITS)])
