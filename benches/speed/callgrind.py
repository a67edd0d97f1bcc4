"""Reads the measures of the guard from a profile of Callgrind."""

import collections
import re

# The entry points of jemalloc that return a block.
ALLOCATORS = [f"_rjem_{name}" for name in ("malloc", "calloc", "realloc", "mallocx", "rallocx")]
SYNCS = ["fsync", "fdatasync"]


def calls_by_function(profile):
    """How often each function was called. A profile has each name once, and then refers to it by a number."""
    names, calls, callee = {}, collections.Counter(), None
    for kind, number, name, count in re.findall(r"^(c?fn)=\((\d+)\) ?(.*)|^calls=(\d+)", profile, re.M):
        if name:
            # Without the version of the symbol and the depth of recursion.
            names[number] = re.split("[@']", name)[0]
        if kind == "cfn":
            callee = names[number]
        elif count:
            calls[callee] += int(count)
    return calls


def measures(profile):
    """The counts of all threads, by the name of the measure."""
    events, totals = (re.search(rf"^{line}: (.*)", profile, re.M)[1].split() for line in ("events", "totals"))
    # Zeros at the end of a line are left out.
    totals, calls = collections.Counter(dict(zip(events, map(int, totals)))), calls_by_function(profile)
    return {
        "instructions": totals["Ir"],
        "allocations": sum(calls[name] for name in ALLOCATORS),
        # Most clocks need a system call only under Valgrind.
        "system calls": totals["sysCount"] - calls["clock_gettime"],
        "syncs": sum(calls[name] for name in SYNCS),
    }
