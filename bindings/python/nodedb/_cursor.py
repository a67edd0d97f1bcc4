"""Cursors: the rows of one statement as tuples, as Arrow or as a data frame."""

import functools
import json
import re
from collections import deque
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple, Self

from ._errors import InterfaceError, ProgrammingError
from ._library import UNTIL_END, UNTIL_ROWS, Result, c_string
from ._values import Decoder, Parameters, bound, c_values, decoded, decoder

if TYPE_CHECKING:
    from ._connection import Connection

Row = tuple[Any, ...]

_LIVE = re.compile(r"\s*live\b", re.IGNORECASE)


class Column(NamedTuple):
    """An item of `Cursor.description`. `type_code` is the name of the SQL type."""

    name: str
    type_code: str
    display_size: None = None
    internal_size: None = None
    precision: None = None
    scale: None = None
    null_ok: None = None


@functools.lru_cache(maxsize=512)
def described(columns: bytes) -> tuple[tuple[Column, ...], tuple[tuple[int, Decoder], ...]]:
    """The description of a result, and the decoders of the columns that need one."""
    description = tuple(Column(column["name"], column["type"]) for column in json.loads(columns))
    decoders = ((at, decoder(column.type_code)) for at, column in enumerate(description))
    return description, tuple((at, decode) for at, decode in decoders if decode)


class Cursor:
    """Runs statements and reads their rows.

    `execute` waits for the whole result. With `stream=True` it waits only for the first rows, and the connection is
    busy until the others are read or the cursor is closed. The end of a transaction discards them.
    """

    def __init__(self, connection: "Connection", stream: bool = False) -> None:
        self.connection = connection
        self.arraysize = 1
        self.closed = False
        self.description: Sequence[Column] | None = None
        self._until = UNTIL_ROWS if stream else UNTIL_END
        self._result: Result | None = None
        self._decoders: Sequence[tuple[int, Decoder]] = ()
        self._rows: deque[Row] = deque()
        self._total = -1

    def _clear(self) -> None:
        self._result, self.description, self._total = None, None, -1
        self._rows.clear()

    def _run(self, request: str, *arguments: Any) -> Self:
        if self.closed:
            raise InterfaceError("the cursor is closed")
        self._clear()
        self._result = self.connection._run(self._until, request, *arguments)
        if columns := self._result.columns():
            self.description, self._decoders = described(columns)
        return self

    def execute(self, sql: str, parameters: Parameters | None = None) -> Self:
        """Runs one statement. Its placeholders are %s or %(name)s."""
        if _LIVE.match(sql):
            raise ProgrammingError("a live query has no end: use Connection.live")
        sql, values = bound(sql, parameters)
        return self._run("ndb_query", c_string(sql), *c_values(values))

    def executemany(self, sql: str, parameters: Iterable[Parameters]) -> Self:
        """Runs a statement once for each item. `rowcount` is the sum."""
        self._clear()
        count = 0
        for each in parameters:
            self.execute(sql, each)
            if self._result:
                self._result.wait(UNTIL_END)
            count += max(self.rowcount, 0)
        self._clear()
        self._total = count
        return self

    @property
    def rowcount(self) -> int:
        """The rows that were returned or changed; -1 while that is not known."""
        return self._result.count() if self._result else self._total

    @property
    def statusmessage(self) -> str | None:
        """The command tag, such as "INSERT 0 1"."""
        return self._result.command() if self._result else None

    @property
    def notices(self) -> list[dict[str, Any]]:
        """The notices of the last statement, each with level, code and message."""
        return self._result.notices() if self._result else []

    def _with_rows(self) -> Result:
        if self.closed:
            raise InterfaceError("the cursor is closed")
        if self._result is None or self.description is None:
            raise ProgrammingError("the last statement has returned no rows")
        return self._result

    def fetchone(self) -> Row | None:
        if not self._rows:
            result = self._with_rows()
            if self._until == UNTIL_ROWS:
                result.wait(UNTIL_ROWS)
            self._rows.extend(decoded(result.batch() or [], self._decoders))
        return self._rows.popleft() if self._rows else None

    def fetchmany(self, size: int | None = None) -> list[Row]:
        return list(islice(self, self.arraysize if size is None else size))

    def fetchall(self) -> list[Row]:
        rows = []
        while (row := self.fetchone()) is not None:
            rows.append(row)
            rows += self._rows
            self._rows.clear()
        return rows

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Row:
        row = self.fetchone()
        if row is None:
            raise StopIteration
        return row

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        """The rows for any library that reads Arrow, such as pyarrow, Polars or DuckDB."""
        if self._rows:
            raise ProgrammingError("a result cannot be read both as tuples and as Arrow")
        return self._with_rows().arrow_capsule()

    def fetch_arrow_table(self) -> Any:
        """The rows as a `pyarrow.Table`."""
        import pyarrow  # type: ignore

        self._with_rows().wait(UNTIL_END)
        return pyarrow.RecordBatchReader.from_stream(self).read_all()

    def fetch_df(self) -> Any:
        """The rows as a `pandas.DataFrame`. It needs pyarrow. Integers have pandas' nullable types, so none is rounded."""
        import pandas  # type: ignore

        integers = {"int16": pandas.Int16Dtype(), "int32": pandas.Int32Dtype(), "int64": pandas.Int64Dtype()}
        return self.fetch_arrow_table().to_pandas(types_mapper=lambda of: integers.get(str(of)))

    def setinputsizes(self, sizes: object) -> None:
        """Does nothing, as DB-API allows."""

    def setoutputsize(self, size: int, column: int | None = None) -> None:
        """Does nothing, as DB-API allows."""

    def close(self) -> None:
        """Discards the rows, and cancels a stream that has not ended."""
        self._clear()
        self.closed = True

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()
