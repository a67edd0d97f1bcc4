"""Finds what an isolation level forbids in what the clients of concurrent transactions saw.

Every value is written once, so a value that is read names the transaction that wrote it. The versions
of each key in their order come from the end of the history: a list holds them, and each write of a
register names the value that it replaced.

The levels are checked by time. Each transaction has points in time: one per statement that reads and
one for its commit (READ COMMITTED), one snapshot and one commit (REPEATABLE READ), or a single one
(SERIALIZABLE). What was seen orders these points:

    wr    a value is read after the commit of its writer
    rw    the next version is committed after the reading
    ww    versions are committed in their order; from REPEATABLE READ on a writer has seen the version before
    own   a transaction reads before it commits
    time  what was answered before something else was sent came first

A circle means that no order explains the history. It is named after Atul Adya's definitions ("Weak
Consistency", 1999) by the edges it consists of: G0, G1c, G-single or G2. Lists as histories are the
idea of Kyle Kingsbury and Peter Alvaro ("Elle", 2020).
"""

import collections

LEVELS = READ_COMMITTED, REPEATABLE_READ, SERIALIZABLE = [
    "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE",
]  # fmt: skip
# Circles are looked for from so many points.
STARTS_MAX = 200


class Transaction:
    """What its client saw of one transaction, told in the order in which it happened."""

    def __init__(self, name):
        self.name = name
        # When each statement was sent and answered; the last one is the commit.
        self.statements = []
        # (statement, key, last value or None, all values of a list)
        self.reads = []
        self.written, self.undone = [], []
        # True: committed. False: failed or rolled back. None: its commit was not answered.
        self.outcome = False
        self.problems = []

    def __repr__(self):
        outcome = {True: "committed", False: "failed", None: "not answered"}[self.outcome]
        reads = [f"{key} is {list(all_) if all_ is not None else last}" for _, key, last, all_ in self.reads]
        writes = [f"{value} to {key}" for key, value in self.written]
        return f"{self.name} ({outcome}) read {'; '.join(reads) or 'nothing'}, wrote {', '.join(writes) or 'nothing'}"

    def statement(self, sent, answered):
        self.statements.append((sent, answered))

    def write(self, key, value):
        self.written.append((key, value))

    def read_list(self, key, values):
        own = [value for k, value in self.written if k == key]
        if own and list(values[-len(own) :]) != own:
            self.problems.append(f"{self.name} does not see its own {own} in {key}: {values}")
            return
        before = tuple(values[: len(values) - len(own)])
        self.reads.append((len(self.statements) - 1, key, before[-1] if before else None, before))

    def read_register(self, key, value):
        own = [value for k, value in self.written if k == key]
        if own:
            if value != own[-1]:
                self.problems.append(f"{self.name} does not see its own {own[-1]} in {key}: {value}")
            return
        self.reads.append((len(self.statements) - 1, key, value, None))

    def rollback_to(self, written):
        """Takes back what came after the first `written` writes."""
        self.undone += self.written[written:]
        del self.written[written:]


def register_order(first, last, replaced):
    """The values of a register from the first to the last; `replaced` says what each one replaced."""
    order = [last]
    while order[-1] != first and order[-1] in replaced and len(order) <= len(replaced):
        order.append(replaced[order[-1]])
    return order[::-1]


def uneven(accounts, total):
    """What is wrong with (account, balance, sum of its entries) of all accounts, or None."""
    found = sum(balance for _, balance, _ in accounts)
    if found != total:
        return f"the accounts hold {found} instead of {total}"
    for account, balance, entries in accounts:
        if balance != entries:
            return f"account {account} holds {balance}, its entries {entries}"
    return None


def find(level, transactions, orders):
    """The anomalies of a history as texts. `orders` has the versions of each key in their order."""
    versions = Versions(transactions, orders)
    problems = [problem for t in transactions for problem in t.problems] + versions.problems
    readers = [(t, read) for t in transactions for read in t.reads]
    problems += [problem for t, read in readers if (problem := versions.misread(t, read))]
    if not problems:
        problems += Points(level, transactions, versions).circle()
    return problems


class Versions:
    """Who wrote which version, and whether all writes of a transaction are there or none."""

    def __init__(self, transactions, orders):
        self.orders, self.writer, self.place, self.problems = orders, {}, {}, []
        for key, order in orders.items():
            for place, value in enumerate(order):
                if (key, value) in self.place:
                    self.problems.append(f"{value} is twice in {key}")
                self.place[key, value] = place
        for t in transactions:
            self.writer.update(dict.fromkeys(t.written + t.undone, t))
        # An unanswered commit has happened if it has left anything.
        self.happened = {t for t in transactions if t.outcome or (t.outcome is None and self.left(t.written))}
        for t in transactions:
            left = self.left(t.written)
            if t in self.happened and len(left) < len(t.written):
                lost = [write for write in t.written if write not in left]
                self.problems.append(f"lost: {lost} of {t}")
            if t not in self.happened and left or self.left(t.undone):
                self.problems.append(f"G1a: {left or self.left(t.undone)} was never committed, of {t}")

    def left(self, written):
        return [write for write in written if write in self.place]

    def misread(self, reader, read):
        """Aborted and intermediate reads, and lists that were never there."""
        _, key, last, values = read
        if last is None:
            return None
        if (key, last) not in self.place:
            return f"G1a: {last} in {key} was never committed, read by {reader}"
        order, place = self.orders[key], self.place[key, last]
        if values is not None and list(values) != order[: place + 1]:
            return f"{key} was never {list(values)} but {order[: place + 1]}, read by {reader}"
        writer = self.writer.get((key, last))
        if writer and writer is not reader and any(self.writer.get((key, v)) is writer for v in order[place + 1 :]):
            return f"G1b: {last} in {key} was replaced by its own transaction, read by {reader}"
        return None


class Points:
    """The graph of points in time."""

    def __init__(self, level, transactions, versions):
        self.level, self.versions = level, versions
        # Edges by point: (other point, kind). A point is named by its transaction.
        self.edges, self.names, self.windows = [], [], []
        self.snapshots, self.commits = {}, {}
        for t in transactions:
            if t.statements:
                self.place(t)
        self.connect_writes()
        for t in transactions:
            for read in t.reads:
                self.connect_read(t, *read)
        self.connect_times()

    def point(self, name, sent, answered):
        self.edges.append([])
        self.names.append(name)
        self.windows.append((sent, answered))
        return len(self.edges) - 1

    def place(self, t):
        """The points of a transaction. One that failed has only read."""
        happened = t in self.versions.happened
        (sent, answered), end = t.statements[0], t.statements[-1]
        if happened and self.level == SERIALIZABLE:
            self.snapshots[t] = self.commits[t] = self.point(t, sent, end[1])
            return
        if self.level != READ_COMMITTED:
            self.snapshots[t] = self.point(t, sent, answered)
        if happened and t.written:
            self.commits[t] = self.point(t, *end)
            if t in self.snapshots:
                self.edges[self.snapshots[t]].append((self.commits[t], "own"))

    def read_point(self, t, statement):
        if self.level != READ_COMMITTED:
            return self.snapshots[t]
        if (t, statement) not in self.snapshots:
            point = self.snapshots[t, statement] = self.point(t, *t.statements[statement])
            if t in self.commits:
                self.edges[point].append((self.commits[t], "own"))
        return self.snapshots[t, statement]

    def connect_writes(self):
        writer = self.versions.writer
        for key, order in self.versions.orders.items():
            for one, next_ in zip(order, order[1:]):
                before, after = writer.get((key, one)), writer.get((key, next_))
                if before and after and before is not after:
                    to = self.commits if self.level == READ_COMMITTED else self.snapshots
                    self.edges[self.commits[before]].append((to[after], "ww"))

    def connect_read(self, t, statement, key, last, _):
        order, writer = self.versions.orders.get(key, []), self.versions.writer
        point = self.read_point(t, statement)
        place = -1 if last is None else self.versions.place[key, last]
        before = writer.get((key, last)) if place >= 0 else None
        after = writer.get((key, order[place + 1])) if place + 1 < len(order) else None
        if before and before is not t:
            self.edges[self.commits[before]].append((point, "wr"))
        if after and after is not t:
            self.edges[point].append((self.commits[after], "rw"))

    def connect_times(self):
        """A chain of moments: points lead to the moment of their answer, and come after that of their start."""
        events = [(sent, 0, point) for point, (sent, _) in enumerate(self.windows)]
        events += [(answered, 1, point) for point, (_, answered) in enumerate(self.windows)]
        moment = None
        for time, is_end, point in sorted(events):
            if not is_end and moment is not None:
                self.edges[moment].append((point, "time"))
            if is_end:
                next_ = self.point(None, time, time)
                self.edges[point].append((next_, "time"))
                if moment is not None:
                    self.edges[moment].append((next_, "time"))
                moment = next_

    def circle(self):
        """The shortest circle as a list of one text, or an empty list."""
        within = self.within_circles()
        shortest = None
        for start in [point for point in within if self.names[point]][:STARTS_MAX]:
            found = self.back_to(start, within)
            if found and (shortest is None or len(found) < len(shortest)):
                shortest = found
        if shortest is None:
            return []
        kinds = collections.Counter(kind for kind, _ in shortest)
        name = "G2" if kinds["rw"] > 1 else "G-single" if kinds["rw"] else "G1c" if kinds["wr"] else "G0"
        if kinds["time"]:
            name += " in real time"
        steps = [f"\n    -{kind}-> {self.names[point]}" for kind, point in shortest if self.names[point]]
        return [f"{name}:{''.join(steps)}"]

    def within_circles(self):
        """Points that are left when those are taken away, again and again, to which nothing leads."""
        degree = collections.Counter(to for edges in self.edges for to, _ in edges)
        free = [point for point in range(len(self.edges)) if not degree[point]]
        left = set(range(len(self.edges)))
        while free:
            point = free.pop()
            left.remove(point)
            for to, _ in self.edges[point]:
                degree[to] -= 1
                if not degree[to]:
                    free.append(to)
        return left

    def back_to(self, start, within):
        """The shortest way from a point to itself; steps between moments are free."""
        queue, came = collections.deque([start]), {}
        while queue:
            point = queue.popleft()
            for to, kind in self.edges[point]:
                if to not in within or to in came:
                    continue
                came[to] = (point, kind)
                if to == start:
                    way = []
                    while not way or to != start:
                        before, kind = came[to]
                        way.append((kind, to))
                        to = before
                    return way[::-1]
                if self.names[to] is None and self.names[point] is None:
                    queue.appendleft(to)
                else:
                    queue.append(to)
        return None
