"""The last run of each step. It is kept in the target folder, so a new clone finds it."""

import dataclasses
import json
import os
import time


@dataclasses.dataclass
class Entry:
    has_passed: bool
    # 0 for a step that has never run.
    time: float
    # The hashes of all files, and of those that the step is about.
    tree: str
    fingerprint: str
    # The time of the last pass. A failure can take any time.
    seconds: int | None
    # A resumed run adds these to its totals.
    passed: int
    skips: list[list[str]]


class Record:
    def __init__(self, path):
        self.path = path
        self.entries = self.read()

    def read(self):
        """A record that is missing, or has another format, counts as empty."""
        try:
            return {name: Entry(**fields) for name, fields in json.loads(self.path.read_text()).items()}
        except (FileNotFoundError, ValueError, TypeError):
            return {}

    def measured(self, step):
        entry = self.entries.get(step.name)
        return entry and entry.seconds

    def seconds(self, step):
        """The time that a step is expected to take."""
        return self.measured(step) or step.seconds

    def add(self, step, parts, result, checkout):
        """Saves the result of a step. A pass also counts for its `parts`."""
        # Another run may use the same target folder.
        self.entries = self.read()
        has_passed = not result.failed
        for own in [step, *parts] if has_passed else [step]:
            seconds = max(1, round(result.seconds)) if has_passed and own is step else self.measured(own)
            hashes = checkout.tree, checkout.fingerprint(own)
            self.entries[own.name] = Entry(has_passed, time.time(), *hashes, seconds, result.passed, result.skips)
        self.save()

    def watch(self, steps, checkout):
        """Saves the files of the steps that have never run, so that a later gate sees every change of them."""
        self.entries = self.read()
        for step in steps:
            self.entries.setdefault(step.name, Entry(True, 0, "", checkout.fingerprint(step), None, 0, []))
        self.save()

    def forget_tree(self):
        """Keeps the next full run from resuming, also if this one is interrupted."""
        for entry in self.entries.values():
            entry.tree = ""
        self.save()

    def save(self):
        self.path.parent.mkdir(parents=True, exist_ok=True)
        draft = self.path.with_suffix(f".{os.getpid()}")
        draft.write_text(json.dumps({name: vars(entry) for name, entry in self.entries.items()}, indent=1))
        draft.replace(self.path)
