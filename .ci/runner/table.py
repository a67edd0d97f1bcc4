"""Reads `steps.toml`, whose head explains the fields."""

import dataclasses
import re
import tomllib

WHEN = ("always", "changed", "all", "soak", "needed")
LANES = ("first", "any")


@dataclasses.dataclass
class Need:
    name: str
    needs: list[str] = dataclasses.field(default_factory=list)
    packages: dict[str, str] = dataclasses.field(default_factory=dict)
    setup: str = ""
    check: str = ""
    install: str = ""


@dataclasses.dataclass
class Step:
    """A row of the table. `needs` has the indirect needs too, and `paths` has those of its subjects and oracles."""

    name: str
    run: list[str]
    seconds: int
    budget: int | None = None
    long: list[str] = dataclasses.field(default_factory=list)
    when: str = "changed"
    lane: str = "any"
    part_of: str | None = None
    paths: list[str] = dataclasses.field(default_factory=list)
    needs: list[Need] = dataclasses.field(default_factory=list)
    builds: list[str] = dataclasses.field(default_factory=list)

    def is_about(self, path):
        return path.startswith(tuple(self.paths))


def read(text):
    """The steps by name, in the order of the table. An unknown field or name raises an error."""
    table = tomllib.loads(text)
    needs = {name: Need(name, **fields) for name, fields in table.get("need", {}).items()}
    builds = {name for name, fields in table["step"].items() if fields.get("when") == "needed"}

    def closure(names):
        for name in names:
            if name not in builds:
                yield from closure(needs[name].needs)
            yield name

    steps = {}
    for name, fields in table["step"].items():
        needed = list(dict.fromkeys(closure(fields.pop("needs", []))))
        subjects = fields.pop("subjects", [])
        step = steps[name] = Step(name, **fields)
        step.needs = [needs[own] for own in needed if own not in builds]
        step.builds = [own for own in needed if own in builds]
        step.paths += [path for subject in subjects for path in table["subject"][subject]["paths"]]
        step.paths += [f"oracles/{folder}/" for folder in re.findall(r"\boracle (\w+)", " ".join(step.run))]
        if step.when not in WHEN or step.lane not in LANES or step.part_of not in (None, *table["step"]):
            raise ValueError(f"the step {name} has an unknown value in when, lane or part_of")
    return steps


def with_seconds(text, seconds):
    """The text of a table, with other values of `seconds` for these steps."""
    for name, value in seconds.items():
        text = re.sub(rf"(?ms)^(\[step\.{name}\]$.*?^seconds = )\d+", rf"\g<1>{value}", text, count=1)
    return text
