"""Counts the tests in a step's output, and judges its skips.

A test that skips itself appends "name<tab>reason" to the file NODEDB_TEST_SKIPS. A skip whose name is not in `.ci/skips`
is a failure, and so is an ignored test. The exception is the optional test data (oracles/README.md#test-data): what needs
a missing part of it is skipped. Only a folder that has the atlas must be complete.
"""

import dataclasses
import re

CARGO = re.compile(r"^test result: \w+\. (\d+) passed; (\d+) failed; (\d+) ignored", re.M)
ORACLE = re.compile(r"^[a-z_ ]+: (\d+) passed (\d+) failed", re.M)
UNITTEST = re.compile(r"^Ran (\d+) tests? in .*\n\n(.*)", re.M)
BINARY = re.compile(r"^ *(?:Running .*/(\S+)-[0-9a-f]+\)|(Doc-tests \S+))$|^test result: .* in ([\d.]+)s$", re.M)


@dataclasses.dataclass
class Result:
    passed: int = 0
    failed: int = 0
    seconds: float = 0
    problems: list[str] = dataclasses.field(default_factory=list)
    # Pairs of a name and a reason.
    skips: list[list[str]] = dataclasses.field(default_factory=list)

    def fail(self, problem, count=1):
        self.failed += count
        self.problems.append(problem)


def count(output, problems):
    """The tests in a step's output. `problems` says which of its commands have failed."""
    result = Result(problems=list(problems))
    tests = [[int(number) for number in line] for line in CARGO.findall(output)]
    tests += [[int(passed), int(failed), 0] for passed, failed in ORACLE.findall(output)]
    for ran, verdict in UNITTEST.findall(output):
        failed = sum(map(int, re.findall(r"(?:\(|, )(?:failures|errors)=(\d+)", verdict)))
        tests.append([max(0, int(ran) - failed), failed, 0])
    # A step without such lines is one test.
    result.passed, result.failed, ignored = map(sum, zip(*tests or [[not problems, 0, 0]]))
    if result.failed:
        result.problems.append(f"{result.failed} failed tests")
    elif problems:
        # A build error or a crash has counted no failure.
        result.failed = 1
    elif not result.passed:
        result.fail("no test has run")
    if ignored:
        result.fail(f"{ignored} ignored tests", ignored)
    return result


def add_skips(result, text, allowed_text, test_data):
    """Adds the lines of NODEDB_TEST_SKIPS to a result. `allowed_text` is that of `.ci/skips`."""
    allowed = re.findall(r"^([^#\s]\S*)[ \t]+\S", allowed_text, re.M)
    for line in sorted(set(text.splitlines())):
        name, _, reason = line.partition("\t")
        result.skips.append([name, reason])
        if not name.startswith(("data/", "suites/")):
            if name not in allowed:
                result.fail(f"{name} was skipped and is not listed in .ci/skips")
        elif (test_data / "data/atlas").is_dir():
            result.fail(f"{name} is missing in {test_data}, which has the atlas and so must be complete")


def binary_times(output):
    """The seconds and the name of each test binary. Stable Rust does not report the time of a single test."""
    name = None
    for binary, documentation, seconds in BINARY.findall(output):
        if not seconds:
            name = binary or documentation
        elif name:
            yield float(seconds), name
