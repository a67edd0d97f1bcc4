"""NodeDB for Python: a node in this process, or a connection to a server. The interface is DB-API 2.0 (PEP 249)."""

from ._connection import Connection, connect
from ._cursor import Column, Cursor
from ._errors import (
    DatabaseError,
    DataError,
    Error,
    IntegrityError,
    InterfaceError,
    InternalError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
    QueryCanceled,
    SchemaMismatch,
    Warning,
)
from ._live import Change, Live, Update
from ._values import (
    BINARY,
    DATETIME,
    NUMBER,
    ROWID,
    STRING,
    Binary,
    Date,
    DateFromTicks,
    Json,
    Time,
    TimeFromTicks,
    Timestamp,
    TimestampFromTicks,
)

apilevel = "2.0"
# Threads may share connections, but not cursors.
threadsafety = 2
paramstyle = "pyformat"

__all__ = [
    "connect", "Connection", "Cursor", "Column", "Live", "Update", "Change", "Json",
    "apilevel", "threadsafety", "paramstyle",
    "Warning", "Error", "InterfaceError", "DatabaseError", "DataError", "OperationalError", "IntegrityError",
    "InternalError", "ProgrammingError", "NotSupportedError", "QueryCanceled", "SchemaMismatch",
    "Binary", "Date", "Time", "Timestamp", "DateFromTicks", "TimeFromTicks", "TimestampFromTicks",
    "STRING", "BINARY", "NUMBER", "DATETIME", "ROWID",
]  # fmt: skip
