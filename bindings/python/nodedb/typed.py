"""What the code of `ndb generate --lang python` builds on. Rows are dicts, and values are always parameters."""

import json
from collections.abc import Generator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Generic, Literal, TypeVar

from ._connection import Connection
from ._errors import DatabaseError, ProgrammingError
from ._values import Json

T = TypeVar("T", covariant=True)
V = TypeVar("V")
Row = TypeVar("Row")
Name = TypeVar("Name", bound=str)
Where = TypeVar("Where", bound=Mapping[str, object])
Key = TypeVar("Key", bound=Mapping[str, object])
Values = TypeVar("Values", bound=Mapping[str, object])


@dataclass(frozen=True)
class Comparison(Generic[T]):
    """Conditions on one column. `&` joins two of them."""

    terms: tuple[tuple[str, T], ...]

    def __and__(self, other: "Comparison[V]") -> "Comparison[T | V]":
        return Comparison((*self.terms, *other.terms))


def ne(value: V) -> Comparison[V]:
    """With None it is IS NOT NULL."""
    return Comparison((("<>", value),))


def lt(value: V) -> Comparison[V]:
    return Comparison((("<", value),))


def le(value: V) -> Comparison[V]:
    return Comparison((("<=", value),))


def gt(value: V) -> Comparison[V]:
    return Comparison(((">", value),))


def ge(value: V) -> Comparison[V]:
    return Comparison(((">=", value),))


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""').replace("%", "%%") + '"'


JSON_NULL = Json(None)
"""The document `null` in a json or jsonb column. None is SQL's NULL."""

# Documents are read as text, in which their null differs from NULL.
_JSON_CASTS = {"json": "::text", "jsonb": "::text", "json[]": "::text[]", "jsonb[]": "::text[]"}


def _document(text: Any) -> Any:
    if isinstance(text, list):
        return list(map(_document, text))
    if text is None:
        return None
    value = json.loads(text)
    return JSON_NULL if value is None else value


def _json_text(value: Any) -> str | None:
    return None if value is None else str(value if isinstance(value, Json) else Json(value))


def _direction(word: str) -> str:
    if word.lower() not in ("asc", "desc"):
        raise ProgrammingError(f"a direction must be 'asc' or 'desc', not {word!r}")
    return word


class _Table:
    def __init__(self, connection: Connection, description: Mapping[str, Any]) -> None:
        self._connection = connection
        self._name = f"{_quoted(description['schema'])}.{_quoted(description['name'])}"
        self._key: list[str] = description["key"]
        self._types: dict[str, str] = {column["name"]: column["type"] for column in description["columns"]}
        self._columns = ", ".join(_quoted(name) + _JSON_CASTS.get(of, "") for name, of in self._types.items())

    def _column(self, name: str) -> str:
        if name not in self._types:
            raise ProgrammingError(f"{self._name} has no column {name!r}")
        return _quoted(name)

    def _bind(self, parameters: list[Any], name: str, value: Any) -> str:
        of = self._types[name]
        if of in ("json", "jsonb"):
            value = _json_text(value)
        elif value is not None and of in ("json[]", "jsonb[]"):
            value = list(map(_json_text, value))
        elif value is not None and of == "real":
            # As double precision it would equal no real but a few.
            value = str(value)
        parameters.append(value)
        return "%s"

    def _where(self, parameters: list[Any], where: Mapping[str, object] | None) -> str:
        terms = []
        for name, condition in (where or {}).items():
            for operator, value in condition.terms if isinstance(condition, Comparison) else [("=", condition)]:
                if value is None and operator in ("=", "<>"):
                    terms.append(self._column(name) + (" IS NULL" if operator == "=" else " IS NOT NULL"))
                else:
                    terms.append(f"{self._column(name)} {operator} {self._bind(parameters, name, value)}")
        return " WHERE " + " AND ".join(terms) if terms else ""

    def _has_key(self, parameters: list[Any], key: Mapping[str, object]) -> str:
        return self._where(parameters, {name: key[name] for name in self._key})

    def _dicts(self, rows: Sequence[Sequence[Any]]) -> list[Any]:
        columns = self._types.items()
        return [
            {name: _document(cell) if of in _JSON_CASTS else cell for (name, of), cell in zip(columns, row)}
            for row in rows
        ]

    def _rows(self, sql: str, parameters: list[Any]) -> list[Any]:
        return self._dicts(self._connection.execute(sql, parameters).fetchall())

    def _get(self, key: Mapping[str, object]) -> Any:
        parameters: list[Any] = []
        sql = f"SELECT {self._columns} FROM {self._name}{self._has_key(parameters, key)}"
        return next(iter(self._rows(sql, parameters)), None)


class Reads(_Table, Generic[Row, Where, Name]):
    def _select(self, where: Any, order_by: Sequence[Any], limit: int | None, offset: int) -> tuple[str, list[Any]]:
        parameters: list[Any] = []
        sql = f"SELECT {self._columns} FROM {self._name} AS t{self._where(parameters, where)}"
        pairs = [(by, "asc") if isinstance(by, str) else by for by in order_by]
        if order := [f"t.{self._column(name)} {_direction(direction)}" for name, direction in pairs]:
            sql += " ORDER BY " + ", ".join(order)
        for word, number in [("LIMIT", limit), ("OFFSET", offset or None)]:
            if number is not None:
                sql += f" {word} %s"
                parameters.append(number)
        return sql, parameters

    def find(
        self,
        where: Where | None = None,
        *,
        order_by: Sequence[Name | tuple[Name, Literal["asc", "desc"]]] = (),
        limit: int | None = None,
        offset: int = 0,
    ) -> list[Row]:
        """The rows for which all conditions hold."""
        return self._rows(*self._select(where, order_by, limit, offset))

    def count(self, where: Where | None = None) -> int:
        parameters: list[Any] = []
        sql = f"SELECT count(*) FROM {self._name}{self._where(parameters, where)}"
        return int(self._connection.execute(sql, parameters).fetchall()[0][0])

    def live(
        self,
        where: Where | None = None,
        *,
        order_by: Sequence[Name | tuple[Name, Literal["asc", "desc"]]] = (),
        limit: int | None = None,
    ) -> Generator[list[Row], None, None]:
        """Yields the rows now, and again after each change."""
        sql, parameters = self._select(where, order_by, limit, 0)
        with self._connection.live("LIVE " + sql, parameters) as updates:
            for update in updates:
                yield self._dicts(update.rows)


class Gets(_Table, Generic[Row, Key]):
    def get(self, key: Key) -> Row | None:
        row: Row | None = self._get(key)
        return row


class Inserts(_Table, Generic[Row, Values]):
    def insert(self, row: Values) -> Row:
        """Returns the row as it was stored."""
        parameters: list[Any] = []
        names = ", ".join(map(self._column, row))
        values = ", ".join(self._bind(parameters, name, value) for name, value in row.items())
        source = f"({names}) VALUES ({values})" if row else "DEFAULT VALUES"
        stored: list[Row] = self._rows(f"INSERT INTO {self._name} {source} RETURNING {self._columns}", parameters)
        if not stored:
            raise DatabaseError("no row was inserted")
        return stored[0]


class Updates(_Table, Generic[Row, Key, Values]):
    def update(self, key: Key, changes: Values) -> Row | None:
        """Returns the changed row, or None if there is none with that key."""
        parameters: list[Any] = []
        pairs = ", ".join(f"{self._column(name)} = {self._bind(parameters, name, changes[name])}" for name in changes)
        sql = f"UPDATE {self._name} SET {pairs}{self._has_key(parameters, key)} RETURNING {self._columns}"
        row: Row | None = next(iter(self._rows(sql, parameters)), None) if changes else self._get(key)
        return row

    def delete(self, key: Key) -> bool:
        """Returns whether there was a row with that key."""
        parameters: list[Any] = []
        sql = f"DELETE FROM {self._name}{self._has_key(parameters, key)}"
        return self._connection.execute(sql, parameters).rowcount > 0
