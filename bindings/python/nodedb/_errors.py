"""The exceptions of DB-API, chosen by SQLSTATE."""


class Warning(Exception):
    """Required by DB-API. It is never raised: notices are in `Cursor.notices`."""


class Error(Exception):
    """The base of all errors. An attribute is None unless the database has given it."""

    sqlstate: str | None = None
    detail: str | None = None
    hint: str | None = None
    context: str | None = None
    table: str | None = None
    column: str | None = None
    constraint: str | None = None
    position: int | None = None
    """The character of the statement, from 1, after placeholders became $1, $2 and so on."""

    def __str__(self) -> str:
        more = [f"\n{name}: {text}" for name, text in [("DETAIL", self.detail), ("HINT", self.hint)] if text]
        return super().__str__() + "".join(more)


class InterfaceError(Error):
    """The library is missing, or a connection or a cursor is closed."""


class DatabaseError(Error):
    pass


class DataError(DatabaseError):
    pass


class OperationalError(DatabaseError):
    pass


class IntegrityError(DatabaseError):
    pass


class InternalError(DatabaseError):
    pass


class ProgrammingError(DatabaseError):
    pass


class NotSupportedError(DatabaseError):
    pass


class QueryCanceled(OperationalError):
    """57014: a cancel or a timeout."""


class SchemaMismatch(ProgrammingError):
    """55N02: the database no longer fits the generated code. `table` and `column` say where."""


_CLASSES: dict[str, type[Error]] = {
    "08003": InterfaceError,
    "34000": InterfaceError,
    "55N02": SchemaMismatch,
    "57014": QueryCanceled,
    "0A": NotSupportedError,
    "22": DataError,
    "23": IntegrityError,
    **dict.fromkeys(["08", "28", "3D", "40", "53", "54", "55", "57", "58", "72"], OperationalError),
    **dict.fromkeys(["25", "2B", "2D", "XX"], InternalError),
    **dict.fromkeys(["21", "26", "3B", "3F", "42", "44", "P0"], ProgrammingError),
}


def class_of(sqlstate: str) -> type[Error]:
    return _CLASSES.get(sqlstate) or _CLASSES.get(sqlstate[:2], DatabaseError)
