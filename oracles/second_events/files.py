"""The second events that hit a file."""

import os
import re
import shutil
import subprocess
from pathlib import Path


def copy(source, target):
    """Copies a directory, also that of a running server. Files that go meanwhile are left out."""
    shutil.rmtree(target, ignore_errors=True)
    subprocess.run(["cp", "-a", "--sparse=always", source, target], capture_output=True)


def kinds(folder):
    """The files of a directory, by their paths without numbers."""
    found = {}
    for path in sorted(Path(folder).rglob("*")):
        if path.is_file():
            kind = re.sub(r"(?<![a-z])[0-9a-f]*\d[0-9a-f]*(?![a-z])", "N", str(path.relative_to(folder)))
            found.setdefault(kind, []).append(path)
    return found


def content(path):
    """A file's bytes without the zeros that were preallocated. None if it does not exist."""
    try:
        return path.read_bytes().rstrip(b"\0")
    except FileNotFoundError:
        return None


def hit(trial, folder, older, only=""):
    """Applies the trial's event to a file of `folder`. `older` has earlier copies of that folder."""
    turns = {}
    for kind, paths in kinds(folder).items():
        filled = [(path, None) for path in paths if content(path)]
        versions = [(path, Path(root, path.relative_to(folder))) for path, _ in filled for root in older]
        versions = [(path, old) for path, old in versions if content(old) not in (None, content(path))]
        targets = {"cut": filled, "zero": filled, "older": versions, "remove": filled or [(paths[0], None)]}
        # The files with the data get more turns than those that only describe it.
        copies = range(3 if len(filled) > 1 or versions else 1) if re.match(only, kind) else []
        turns |= {(kind, event, copy): own for event, own in targets.items() if own for copy in copies}
    turn = kind, event, _ = trial.in_turn(turns)
    path, old = trial.random.choice(turns[turn][-2:] if trial.chance() else turns[turn])
    at = ""
    if event == "older":
        with open(path, "r+b") as file:
            file.write(old.read_bytes())
            file.truncate()
    elif event == "remove":
        path.unlink(missing_ok=True)
    else:
        size, used = path.stat().st_size, len(content(path))
        anywhere = trial.random.randrange(used)
        end = trial.random.choice([0, anywhere, anywhere // 4096 * 4096, (used - 1) // 4096 * 4096, used - 1])
        os.truncate(path, end)
        os.truncate(path, size if event == "zero" else end)
        at = f" at {end} of {used}"
    trial.file, trial.event = path, f"{event} {kind}"
    trial.note(f"{event} {path.relative_to(trial.folder)}{at}")
