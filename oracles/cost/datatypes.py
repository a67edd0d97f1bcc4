"""The types of columns. Each maps row numbers to values, so a statement can name the values of any row."""

from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime, timedelta
from ipaddress import IPv4Address
from uuid import UUID


@dataclass(frozen=True)
class Type:
    """`text(n)` is the n-th value, in ascending order. `others` are types that drivers send such a value as."""

    name: str
    text: Callable[[int], str]
    others: tuple[str, ...] = ()
    is_number: bool = False


def moment(**distance):
    return datetime(2001, 1, 1) + timedelta(**distance)


def word(n):
    return f"w{n:07}"


def time_of_day(n):
    return str(moment(milliseconds=n * 10).time())


SMALLINT = Type("smallint", lambda n: str(min(n, 32767)), ("int", "bigint"), True)
INT = Type("int", str, ("bigint",), True)
BIGINT = Type("bigint", str, ("int",), True)
NUMERIC = Type("numeric(12,2)", str, ("int", "bigint", "numeric"), True)
TEXT = Type("text", word, ("varchar",))
VARCHAR = Type("varchar(40)", word, ("text",))
UID = Type("uuid", lambda n: str(UUID(int=n << 100 | n * 2654435761)))
DATE = Type("date", lambda n: str(moment(days=n).date()), ("timestamp", "timestamptz"))
TIMESTAMP = Type("timestamp", lambda n: str(moment(hours=n)), ("timestamptz",))
TIMESTAMPTZ = Type("timestamptz", lambda n: f"{moment(hours=n)}+00", ("timestamp",))
BOOLEAN = Type("boolean", "ft".__getitem__)
TAGS = Type("text[]", lambda n: f"{{{word(n)},all}}")
DOCUMENT = Type("jsonb", lambda n: f'{{"ref": "{word(n)}"}}')

STATES = ("new", "open", "done")
STATUSES = [Type(name, STATES.__getitem__) for name in ("state", "text", "varchar(10)")]
IDS = [INT, BIGINT, BIGINT, UID, TEXT, VARCHAR]
TENANTS = [SMALLINT, INT, BIGINT, UID, TEXT]
TIMES = [TIMESTAMP, TIMESTAMPTZ, TIMESTAMPTZ, DATE]
# The types that the columns above do not cover, or not with NULLs and duplicates.
VALUES = [
    SMALLINT,
    NUMERIC,
    DATE,
    UID,
    DOCUMENT,
    Type("numeric", lambda n: f"{n}.25", (), True),
    Type("real", lambda n: f"{n}.5", ("float8", "numeric"), True),
    Type("float8", str, ("int", "real", "numeric"), True),
    Type("quantity", str, ("int", "bigint"), True),
    Type("char(10)", word, ("bpchar", "varchar")),
    Type("citext", lambda n: word(n).upper() if n % 2 else word(n)),
    Type("bytea", lambda n: f"\\x{n:08x}"),
    Type("time", time_of_day),
    Type("timetz", lambda n: f"{time_of_day(n)}+02"),
    Type("interval", lambda n: f"{n} minutes"),
    Type("inet", lambda n: str(IPv4Address(n)), ("cidr",)),
    Type("cidr", lambda n: f"{IPv4Address(n << 8)}/24", ("inet",)),
    Type("macaddr", lambda n: n.to_bytes(6).hex(":")),
    Type("macaddr8", lambda n: n.to_bytes(8).hex(":")),
    Type("bit(24)", lambda n: f"{n:024b}", ("varbit",)),
    Type("varbit", lambda n: f"{n:024b}"),
    Type("int[]", lambda n: f"{{{n // 10},{n % 10}}}"),
    Type("int8range", lambda n: f"[{n},{n + 2})"),
    Type("int4multirange", lambda n: f"{{[{n},{n + 2})}}"),
]
