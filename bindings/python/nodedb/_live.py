"""Live queries: the rows of a query, and then their changes."""

from collections import deque
from collections.abc import Sequence
from typing import Any, Literal, NamedTuple, Self

from ._cursor import Column, Row, described
from ._errors import InterfaceError
from ._library import UNTIL_ROWS, Result
from ._values import decoded

# The columns before those of the query: event, row_id, after_id and more.
_LEADING = 4


class Change(NamedTuple):
    kind: Literal["enter", "change", "leave"]
    id: int
    """Names the row for as long as it is in the result."""
    row: Row
    """For "leave", the row as it was."""


class Update(NamedTuple):
    rows: list[Row]
    """The query's whole result at one moment, in its order."""
    changes: list[Change]
    """The difference to the update before. In the first update, every row enters."""


class Live:
    """Yields an `Update` with the first rows, and one after each change. Any thread may close it."""

    def __init__(self, result: Result, owner: object) -> None:
        # A connection that is dropped ends its live queries.
        self._result, self._owner = result, owner
        self._events: deque[Row] = deque()
        self._changes: list[Change] = []
        self._rows: dict[int, Row] = {}
        # The ids, once an event has had a place. Until then `_rows` is in order.
        self._order: list[int] | None = None
        self.closed = False
        result.wait(UNTIL_ROWS)
        description, self._decoders = described(result.columns() or b"[]")
        self.description: Sequence[Column] = description[_LEADING:]

    def _apply(self, kind: Any, id: int, after: int | None, row: Row) -> None:
        if kind == "row":
            kind, after = "enter", None
        if after is not None and self._order is None:
            self._order = list(self._rows)
        if self._order is not None and (kind == "leave" or after is not None):
            if id in self._rows:
                self._order.remove(id)
            if kind != "leave":
                self._order.insert(self._order.index(after) + 1 if after else 0, id)
        if kind == "leave":
            row = self._rows.pop(id)
        else:
            self._rows[id] = row
        self._changes.append(Change(kind, id, row))

    def next(self, timeout: float | None = None) -> Update | None:
        """The next update. None if nothing arrives for `timeout` seconds, or the query is closed."""
        while not self.closed:
            if not self._events:
                try:
                    if not self._result.wait(UNTIL_ROWS, timeout):
                        return None
                    self._events.extend(decoded(self._result.batch() or [], self._decoders))
                except Exception as error:
                    is_wanted = self.closed or isinstance(error, InterfaceError)
                    self.close()
                    if not is_wanted:
                        raise
                continue
            event = self._events.popleft()
            kind, id, after, more = event[:_LEADING]
            if kind != "ready":
                self._apply(kind, id, after, event[_LEADING:])
            if not more:
                changes, self._changes = self._changes, []
                return Update([self._rows[id] for id in self._order or self._rows], changes)
        return None

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Update:
        update = self.next()
        if update is None:
            raise StopIteration
        return update

    def close(self) -> None:
        self.closed = True
        self._result.cancel()
        self._result.free()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()
