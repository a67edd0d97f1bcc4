"""Decides which step a free lane starts next. It has no clock and runs nothing, so `--plan` can play it."""

# Steps run in turn only if they are expected to end within this time from the start of the run.
GATE_SECONDS = 20 * 60
FIRST = 0


class Lanes:
    """`seconds` gives the expected time of a step. `count` is 1 for a run in which nothing may disturb a step."""

    def __init__(self, steps, plan, seconds, count=2):
        self.steps, self.seconds = steps, seconds
        self.required = [steps[name] for name in plan.required]
        self.in_turn = [steps[name] for name in plan.in_turn]
        self.running = [None] * count
        self.outcomes = {}
        # When the running step of the first lane is expected to end, if only that lane can run it.
        self.first_end_s = 0

    def start(self, elapsed_s):
        """Gives a step to each free lane that can start one, and returns those steps."""
        started = []
        for lane, running in enumerate(self.running):
            if not running and (step := self.take(lane, elapsed_s)):
                self.running[lane] = step
                started.append(step)
                if step.lane == "first":
                    self.first_end_s = elapsed_s + self.seconds(step)
        return started

    def finish(self, step, has_passed):
        self.running[self.running.index(step)] = None
        self.outcomes[step.name] = has_passed
        if step.lane == "first":
            self.first_end_s = 0
        for part in self.steps.values():
            if part.part_of == step.name:
                self.outcomes[part.name] = has_passed

    def is_built(self, step):
        return all(self.outcomes.get(build) for build in step.builds)

    def take(self, lane, elapsed_s):
        ready = [step for step in self.required if all(build in self.outcomes for build in step.builds)]
        if step := pick(ready, lane):
            self.required.remove(step)
            return step
        # More work in the second lane would slow down a first lane that is late already.
        waiting_s = sum(self.seconds(step) for step in self.required if step.lane == "first")
        if max(elapsed_s, self.first_end_s) + waiting_s > GATE_SECONDS:
            return None
        left_s = GATE_SECONDS - elapsed_s
        if step := pick([step for step in self.in_turn if self.is_built(step) and self.seconds(step) <= left_s], lane):
            self.in_turn.remove(step)
        return step


def pick(steps, lane):
    """The first lane prefers the steps that only it can run."""
    own = [step for step in steps if step.lane == "first"] if lane == FIRST else []
    return next(iter(own + [step for step in steps if step.lane != "first"]), None)


def play(lanes):
    """Yields the start and the end of each step, if all pass in their expected times."""
    now_s, ends = 0, {}
    while True:
        for step in lanes.start(now_s):
            ends[step.name] = now_s + lanes.seconds(step)
            yield step, now_s, ends[step.name]
        if not ends:
            return
        name = min(ends, key=ends.get)
        now_s = ends.pop(name)
        lanes.finish(lanes.steps[name], True)
