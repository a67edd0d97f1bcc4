"""The bounds of the counts of everyday statements, and the comparison with the stored counts."""

import pathlib

from .figures import Limit, Verdict

STORED = pathlib.Path(__file__).with_name("counts.json")

# A change counts if it exceeds both the share and the slack.
LIMITS = {"allocations": Limit(0.10, 3), "requests": Limit(0.05, 0.25)}

READ_ALLOCATIONS, FURTHER_ALLOCATIONS = 50, 25
# The tables and subqueries of a read beyond its first. A subquery counts once together with its first table.
FURTHER = {
    "exists": 1,
    "join of two": 1,
    "view": 1,
    "join of four": 3,
    "latest with a join": 1,
    "left join and group": 1,
    "subquery per row": 1,
    "semi join": 1,
    "lateral top": 1,
    "nested json": 1,
    "ancestors": 2,
    "function": 1,
}
REQUESTS = {"insert returning": 2, "take a job": 3}


def bounds_of(name, is_read):
    """The highest counts that a statement should have, by measure."""
    if is_read:
        return {"allocations": READ_ALLOCATIONS + FURTHER_ALLOCATIONS * FURTHER.get(name, 0)}
    return {"requests": REQUESTS[name]} if name in REQUESTS else {}


def judge(stored, measured, bounds, *, is_strict=False, is_update=False):
    """Compares the counts of one statement. `stored` is None if there are none.

    A bound that the stored count meets must be kept, also by an update. With `is_strict` every bound must be met.
    """
    verdict = Verdict([], [])
    if not stored and not is_update:
        verdict.failures.append("no counts are stored")
    for measure, limit in LIMITS.items():
        old, new, bound = stored and stored[measure], measured[measure], bounds.get(measure)
        if bound is not None and new > bound and (is_strict or stored and old <= bound):
            verdict.failures.append(f"{new:g} {measure}; the bound is {bound}")
        elif stored and not is_update and abs(new - old) > max(limit.share * old, limit.slack):
            if new > old:
                verdict.failures.append(f"{new:g} {measure} instead of {old:g}")
            else:
                verdict.notes.append(f"{new:g} {measure} instead of {old:g}; store the gain with --update")
    return verdict
