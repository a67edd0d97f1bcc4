"""Converts parameters and the values of results. Also the type objects and constructors of DB-API."""

import datetime
import decimal
import functools
import json
import math
import re
import uuid
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from ._errors import DataError, ProgrammingError
from ._library import BOOL, BYTES, DOUBLE, INT, NULL, TEXT, Value

Parameters = Sequence[Any] | Mapping[str, Any]


@dataclass(frozen=True)
class Json:
    """Sends a value as JSON text. A dict or a list needs no wrapper, but a string or a number does."""

    value: Any

    def __str__(self) -> str:
        return json.dumps(self.value, ensure_ascii=False, allow_nan=False, default=_json_form)


class _Interval(datetime.timedelta):
    """An interval that a timedelta only approximates, such as a month or 25 hours. As a parameter it is exact again."""

    text: str

    def __reduce__(self) -> tuple[Any, ...]:
        return _interval, (self.text,)


_PLACEHOLDER = re.compile(r"%(?:\(([^)]*)\))?(.?)", re.DOTALL)


@functools.lru_cache(maxsize=512)
def _numbered(sql: str) -> tuple[str, tuple[str | int, ...]]:
    """The statement with $1, $2 and so on, and the name or the position of each."""
    keys: dict[str | int, int] = {}

    def replace(match: re.Match[str]) -> str:
        if match[0] == "%%":
            return "%"
        if match[2] != "s":
            raise ProgrammingError(f"{match[0]!r} is not a placeholder: write %s, %(name)s, or %% for a percent sign")
        return f"${keys.setdefault(len(keys) if match[1] is None else match[1], len(keys) + 1)}"

    return _PLACEHOLDER.sub(replace, sql), tuple(keys)


def bound(sql: str, parameters: Parameters | None) -> tuple[str, Sequence[Any]]:
    """The statement and its values as the library takes them. Without parameters, % has no meaning."""
    if parameters is None:
        return sql, ()
    sql, keys = _numbered(sql)
    if not isinstance(parameters, (tuple, list)):
        if isinstance(parameters, (str, bytes)):
            raise ProgrammingError("parameters must be a sequence or a mapping, not a string")
        if isinstance(parameters, Mapping):
            if missing := [key for key in keys if key not in parameters]:
                raise ProgrammingError(f"there is no parameter {missing[0]!r}")
            return sql, [parameters[str(key)] for key in keys]
    if any(isinstance(key, str) for key in keys):
        raise ProgrammingError("named placeholders need a mapping")
    if len(keys) != len(parameters):
        raise ProgrammingError(f"the statement has {len(keys)} placeholders, but {len(parameters)} values were given")
    return sql, parameters


def _is_missing(value: Any) -> bool:
    """Whether it is NA or NaT of pandas."""
    return type(value).__name__ in ("NAType", "NaTType")


def _text_form(value: Any) -> tuple[str, bytes | None]:
    """The text of a value, and its type unless that is up to the statement."""
    if isinstance(value, str):
        return value, None
    if isinstance(value, (int, decimal.Decimal)):
        return str(value), b"numeric"
    if isinstance(value, datetime.datetime):
        return value.isoformat(" "), b"timestamp" if value.utcoffset() is None else b"timestamptz"
    if isinstance(value, datetime.date):
        return value.isoformat(), b"date"
    if isinstance(value, datetime.time):
        return value.isoformat(), b"time" if value.utcoffset() is None else b"timetz"
    if isinstance(value, _Interval):
        return value.text, b"interval"
    if isinstance(value, datetime.timedelta):
        return f"{value.days} days +{value.seconds}.{value.microseconds:06} seconds", b"interval"
    if isinstance(value, uuid.UUID):
        return str(value), b"uuid"
    if isinstance(value, Json):
        return str(value), None
    if isinstance(value, (list, tuple, dict)):
        try:
            return str(Json(value)), None
        except ValueError:
            return str(Json(_finite(value))), None
    raise ProgrammingError(f"a value of the type {type(value).__name__} cannot be a parameter")


def _finite(value: Any) -> Any:
    """JSON has no numbers for infinity and NaN. In an array of floats their names work."""
    if isinstance(value, (list, tuple)):
        return [_finite(item) for item in value]
    return str(value) if isinstance(value, float) and not math.isfinite(value) else value


def _json_form(value: Any) -> Any:
    if _is_missing(value):
        return None
    if isinstance(value, (bytes, bytearray, memoryview)):
        return "\\x" + value.hex()
    return value.tolist() if hasattr(value, "tolist") else _text_form(value)[0]


def _set(target: Value, value: Any) -> None:
    if value is None:
        target.kind = NULL
    elif isinstance(value, int) and -(2**63) <= value < 2**63:
        target.kind, target.integer = BOOL if isinstance(value, bool) else INT, value
    elif isinstance(value, float):
        target.kind, target.real = DOUBLE, value
    elif isinstance(value, (bytes, bytearray, memoryview)):
        data = bytes(value)
        target.kind, target.data, target.length = BYTES, data, len(data)
    elif _is_missing(value):
        target.kind = NULL
    elif hasattr(value, "tolist"):
        # The arrays and the scalars of NumPy. It would turn nanoseconds into a number.
        unit = {"M": "datetime64[us]", "m": "timedelta64[us]"}.get(getattr(getattr(value, "dtype", None), "kind", ""))
        _set(target, (value.astype(unit) if unit else value).tolist())
    else:
        try:
            text, target.type_name = _text_form(value)
            data = text.encode()
        except (ValueError, TypeError) as error:
            raise DataError(f"invalid parameter: {error}") from None
        target.kind, target.data, target.length = TEXT, data, len(data)


def c_values(values: Sequence[Any]) -> tuple[Any, int]:
    """An array of ndb_value, which keeps its data, and its length."""
    array = (Value * len(values))()
    for at, value in enumerate(values):
        _set(array[at], value)
    return array, len(values)


_INTERVAL = re.compile(r"(?:(\S+) years? ?)?(?:(\S+) mons? ?)?(?:(\S+) days? ?)?(?:([-+]?)(\d+):(\d+):([\d.]+))?")


def _interval(text: str) -> datetime.timedelta:
    """A year counts as 365 days and a month as 30, as in psycopg."""
    match = _INTERVAL.fullmatch(text)
    if not match:
        raise ValueError(f"{text!r} is not a finite interval")
    years, months, days, sign, hours, minutes, seconds = match.groups("0")
    clock = datetime.timedelta(hours=int(hours), minutes=int(minutes), seconds=float(seconds))
    length = datetime.timedelta(365 * int(years) + 30 * int(months) + int(days)) + (-clock if sign == "-" else clock)
    if years == months == "0" and length.days == int(days):
        return length
    exact = _Interval(length.days, length.seconds, length.microseconds)
    exact.text = text
    return exact


Decoder = Callable[[Any], Any]

_DECODERS: dict[str, Decoder] = {
    "real": float,
    "double precision": float,
    "numeric": decimal.Decimal,
    "bytea": lambda text: bytes.fromhex(text[2:]),
    "uuid": uuid.UUID,
    "date": datetime.date.fromisoformat,
    "timestamp without time zone": datetime.datetime.fromisoformat,
    "timestamp with time zone": datetime.datetime.fromisoformat,
    "time without time zone": datetime.time.fromisoformat,
    "time with time zone": datetime.time.fromisoformat,
    "interval": _interval,
    "vector": float,
    "halfvec": float,
}


def _plain_name(type_name: str) -> str:
    return re.sub(r"\(.*\)", "", type_name)


def decoder(type_name: str) -> Decoder | None:
    """What turns the JSON form of a value that is not NULL into its Python form. None if they are the same."""
    name = _plain_name(type_name)
    one = _DECODERS.get(name.removesuffix("[]"))
    if one is None or not name.endswith(("[]", "vector", "halfvec")):
        return one

    def nested(value: Any) -> Any:
        if isinstance(value, list):
            return [nested(item) for item in value]
        return None if value is None else one(value)

    return nested


def decoded(rows: list[list[Any]], decoders: Sequence[tuple[int, Decoder]]) -> list[tuple[Any, ...]]:
    try:
        for at, decode in decoders:
            for row in rows:
                if row[at] is not None:
                    row[at] = decode(row[at])
    except (ValueError, OverflowError) as error:
        raise DataError(f"Python cannot hold a value of column {at + 1}: {error}. Cast it to text.") from None
    return list(map(tuple, rows))


class _TypeObject:
    """Equal to the `type_code` of the columns of some types."""

    def __init__(self, *beginnings: str) -> None:
        self._names = beginnings

    def __eq__(self, other: object) -> bool:
        return other is self or isinstance(other, str) and _plain_name(other).split(" ")[0] in self._names

    def __hash__(self) -> int:
        return hash(self._names)


STRING = _TypeObject("text", "character", "bpchar", "citext")
BINARY = _TypeObject("bytea")
NUMBER = _TypeObject("smallint", "integer", "bigint", "real", "double", "numeric")
DATETIME = _TypeObject("date", "time", "timestamp", "interval")
ROWID = _TypeObject("tid")

Binary = bytes
Date = datetime.date
Time = datetime.time
Timestamp = datetime.datetime
DateFromTicks = datetime.date.fromtimestamp
TimestampFromTicks = datetime.datetime.fromtimestamp


def TimeFromTicks(ticks: float) -> datetime.time:
    return TimestampFromTicks(ticks).time()
