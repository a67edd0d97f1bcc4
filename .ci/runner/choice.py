"""Chooses the steps of a run, and gives the reason for each."""

import dataclasses

ONLY_IN = {"all": "only `.ci/run all` runs it", "soak": "only `cargo xtask soak` runs it"}


@dataclasses.dataclass
class Plan:
    """Each field maps the name of a step to a reason."""

    required: dict[str, str] = dataclasses.field(default_factory=dict)
    # These run if there is time, in this order.
    in_turn: dict[str, str] = dataclasses.field(default_factory=dict)
    resumed: dict[str, str] = dataclasses.field(default_factory=dict)
    left_out: dict[str, str] = dataclasses.field(default_factory=dict)


def gate(steps, record, checkout):
    plan, changes, others = Plan(), checkout.changes(), []
    for step in steps.values():
        if reason := why_required(step, record.entries.get(step.name), checkout, changes):
            plan.required[step.name] = reason
        elif step.when == "changed":
            others.append(step.name)
        elif step.when in ONLY_IN:
            plan.left_out[step.name] = ONLY_IN[step.when]
    if record.entries:
        last_run = lambda name: record.entries[name].time if name in record.entries else 0
        for name in sorted(others, key=last_run):
            plan.in_turn[name] = "in turn: it ran longest ago" if last_run(name) else "in turn: it has never run"
    else:
        third = others[int(checkout.commit, 16) % 3 :: 3]
        plan.in_turn = dict.fromkeys(third, "in turn: the commit's hash chose it")
        plan.left_out |= {name: "the commit's hash chose others" for name in others if name not in third}
    return completed(plan, steps)


def why_required(step, entry, checkout, changes):
    if step.when == "always":
        return "always"
    if step.when in ("changed", "all") and entry and not entry.has_passed:
        return "it failed last time"
    if step.when != "changed":
        return None
    if entry:
        return "its paths have changed" if entry.fingerprint != checkout.fingerprint(step) else None
    return next((f"{path} changed" for path in sorted(changes) if step.is_about(path)), None)


def everything(steps, record, checkout, is_fresh):
    plan = Plan()
    for step in steps.values():
        if step.when == "soak":
            plan.left_out[step.name] = ONLY_IN["soak"]
        elif step.when == "needed" or step.part_of:
            continue
        elif not is_fresh and is_done(step, steps, record, checkout):
            plan.resumed[step.name] = "it has passed on this tree; `.ci/run all --fresh` runs it again"
        else:
            plan.required[step.name] = "all"
    return completed(plan, steps)


def is_done(step, steps, record, checkout):
    """Whether a step has passed on this tree, and none of its parts has failed since."""
    entry = record.entries.get(step.name)
    parts = [own for name, own in record.entries.items() if name in steps and steps[name].part_of == step.name]
    if not entry or entry.tree != checkout.tree:
        return False
    return all(own.has_passed for own in [entry, *parts])


def named(steps, names):
    return completed(Plan(dict.fromkeys(known(names, steps), "named")), steps)


def soak(steps, names):
    long = [step.name for step in steps.values() if step.long or step.when == "soak"]
    return completed(Plan(dict.fromkeys(known(names, long) or long, "soak")), steps)


def known(names, choices):
    for name in names:
        if name not in choices:
            raise LookupError(f"there is no step {name}; there are {' '.join(choices)}")
    return names


def completed(plan, steps):
    """Adds the builds, removes the parts of required steps, and puts the required ones into the order of the table."""
    for name in [*plan.required, *plan.in_turn]:
        for build in steps[name].builds:
            plan.required.setdefault(build, f"{name} needs it")
    for step in steps.values():
        if step.part_of in plan.required and step.when != "always":
            was_chosen = plan.required.pop(step.name, None) or plan.in_turn.pop(step.name, None)
            if was_chosen and step.when != "needed":
                plan.left_out[step.name] = f"it is a part of {step.part_of}"
    plan.required = {name: plan.required[name] for name in steps if name in plan.required}
    return plan
