"""Prints the plan of a run, and its last lines."""

import textwrap

from lanes import GATE_SECONDS, play
from results import binary_times


def print_plan(plan, lanes):
    reasons, end_s = plan.required | plan.in_turn, 0
    print(f"{'step':<16} {'start':>6} {'takes':>6}")
    for step, start_s, step_end_s in play(lanes):
        print(f"{step.name:<16} {start_s:>4} s {step_end_s - start_s:>4} s  {reasons[step.name]}")
        end_s = max(end_s, step_end_s)
    print_left_out(plan, lanes)
    print(f"about {end_s / 60:.0f} minutes, if each step takes its usual time")


def print_left_out(plan, lanes):
    no_time = {
        step.name: f"no change is known to need it, and it did not fit into {GATE_SECONDS // 60} minutes"
        for step in lanes.in_turn
    }
    for heading, reasons in (("not run again", plan.resumed), ("left out", no_time | plan.left_out)):
        for reason in dict.fromkeys(reasons.values()):
            names = " ".join(name for name in reasons if reasons[name] == reason)
            print(f"{heading}, because {reason}:")
            print(textwrap.fill(names, 120, initial_indent="  ", subsequent_indent="  "))


def print_summary(plan, lanes, execution, seconds):
    """Returns the number of failures. The steps that a resumed run has not run again count with their old figures."""
    results, reasons = execution.results, plan.required | plan.in_turn
    print(f"== summary, after {seconds / 60:.1f} minutes; the logs are in {execution.places.logs}")
    for step in (step for step in lanes.steps.values() if step.name in results):
        result, budget = results[step.name], execution.budget(step)
        time = f"{result.seconds:5.0f} s" + (f" of {budget}" if budget else "")
        print(f"{step.name:<16} {'FAILED' if result.failed else 'passed'} {time:<16} {reasons[step.name]}")
    for name in ("quick", "test"):
        if name in results and (slowest := sorted(binary_times(execution.output(lanes.steps[name])), reverse=True)):
            print(
                f"slowest test binaries of {name}:", *(f"{time:7.0f} s  {own}" for time, own in slowest[:6]), sep="\n"
            )
    print_left_out(plan, lanes)
    counted = [*results.values(), *(execution.record.entries[name] for name in plan.resumed)]
    skips = sorted({tuple(skip) for own in counted for skip in own.skips})
    for name, reason in skips:
        print(f"skipped: {name} ({reason})")
    problems = [f"{name}: {problem}" for name, result in results.items() for problem in result.problems]
    failed = sum(result.failed for result in results.values())
    if execution.shell.interrupt.is_set():
        unfinished = [name for name in plan.required if name not in results]
        problems.append(f"the run was interrupted; not finished: {' '.join(unfinished) or 'steps in turn'}")
        failed += 1
    if problems:
        print("failures:", *problems, sep="\n  ")
    print(f"{sum(own.passed for own in counted)} passed, {failed} failed, {len(skips)} skipped")
    return failed
