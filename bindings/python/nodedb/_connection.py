"""Connections: transactions, native requests and live queries."""

import contextlib
import json
import os
import re
import threading
import weakref
from collections.abc import Iterable, Iterator, Mapping, Sequence
from ctypes import byref, c_void_p
from typing import Any, Self

from ._cursor import Cursor
from ._errors import DataError, InterfaceError, OperationalError, ProgrammingError
from ._library import UNTIL_END, Result, c_string, c_strings, call, library
from ._live import Live
from ._values import Parameters, bound, c_values

# The commands after which the session may be in or out of a transaction. None: the statement still runs.
_TRANSACTION_COMMANDS = {"BEGIN", "START TRANSACTION", "COMMIT", "ROLLBACK", None}


def connect(location: str | os.PathLike[str], *, autocommit: bool = False, **options: str | int) -> "Connection":
    """Opens a data directory in this process, or connects to a URL such as ndb://user:password@host:6433/database.

    Unless `autocommit` is set, the first statement begins a transaction, which lasts until `commit` or `rollback`.
    `options` are for a data directory: `database`, and settings such as `cores=2` or `memory="1GB"`.
    `passphrase`, `key_file` or `key_command` opens an encrypted directory, or encrypts a new one.
    """
    return Connection(location, autocommit=autocommit, **options)


def _option(name: str, value: object) -> str:
    """Returns an option as the library takes it. None or bytes must not become the text of a passphrase."""
    if name in ("key_file", "passphrase_file") and isinstance(value, os.PathLike):
        value = os.fspath(value)
    if name in ("key_file", "passphrase_file", "key_command", "passphrase") and not (isinstance(value, str) and value):
        raise TypeError(f"{name} must be a string that is not empty")
    return f"{name}={value}"


class Connection:
    """One session. Threads may share it, and then share its transaction."""

    def __init__(self, location: str | os.PathLike[str], *, autocommit: bool = False, **options: str | int) -> None:
        self._handle = c_void_p()
        if re.match(r"\s*(host|hostaddr|port|dbname|user|password)\s*=", os.fspath(location)):
            raise ProgrammingError("the location must be a path or a URL, not a connection string of PostgreSQL")
        pairs = c_strings(_option(name, value) for name, value in options.items())
        call(library().ndb_connect, c_string(os.fspath(location)), pairs, byref(self._handle))
        self._finalizer = weakref.finalize(self, library().ndb_close, self._handle, None)
        self._process = os.getpid()
        self._lock = threading.RLock()
        self._autocommit = autocommit
        # None: the server has to be asked.
        self._in_transaction: bool | None = False
        self._blocks = 0
        self._stream: weakref.ref[Result] | None = None

    def _locked(self) -> contextlib.AbstractContextManager[Any]:
        # In a forked child, a thread that no longer exists may hold the lock. The library refuses the request there.
        return self._lock if os.getpid() == self._process else contextlib.nullcontext()

    def _request(self, until: int, request: str, *arguments: Any) -> Result:
        known, self._in_transaction = self._in_transaction, None
        result = Result(request, self._handle, *arguments)
        try:
            result.wait(until)
        except BaseException:
            # After Ctrl-C this cancels the request.
            result.free()
            raise
        if result.command() not in _TRANSACTION_COMMANDS:
            self._in_transaction = known
        if until != UNTIL_END:
            self._stream = weakref.ref(result)
        return result

    def _end_stream(self) -> None:
        """A stream that was not read to its end must not keep its transaction from ending."""
        if self._stream and (result := self._stream()):
            result.free()

    def _run(self, until: int, request: str, *arguments: Any) -> Result:
        with self._locked():
            if not self._autocommit and not self.in_transaction:
                self._control("ndb_begin")
            return self._request(until, request, *arguments)

    def _control(self, request: str) -> None:
        self._request(UNTIL_END, request)
        self._in_transaction = request == "ndb_begin"

    @property
    def in_transaction(self) -> bool:
        with self._locked():
            if self._in_transaction is None:
                self._in_transaction = bool(self._request(UNTIL_END, "ndb_ping").command())
            return self._in_transaction

    @property
    def autocommit(self) -> bool:
        return self._autocommit

    @autocommit.setter
    def autocommit(self, value: bool) -> None:
        if self.in_transaction:
            raise ProgrammingError("autocommit cannot be changed in a transaction")
        self._autocommit = value

    @property
    def closed(self) -> bool:
        return not self._finalizer.alive

    def _check_open(self) -> None:
        if self.closed:
            raise InterfaceError("the connection is closed")

    def _end(self, request: str) -> None:
        self._check_open()
        with self._locked():
            if self._blocks:
                raise ProgrammingError("a transaction() block ends by itself")
            self._end_stream()
            if self.in_transaction:
                self._control(request)

    def commit(self) -> None:
        """Raises InternalError (25P02), and rolls back, if a statement of the transaction has failed."""
        self._end("ndb_commit")

    def rollback(self) -> None:
        self._end("ndb_rollback")

    @contextlib.contextmanager
    def transaction(self) -> Iterator[None]:
        """Commits at the end of the block, or rolls back after an exception. In a transaction, it is a savepoint.

        Other threads that use the connection wait until the block has ended.
        """
        with self._locked():
            name = f"nodedb_block_{self._blocks}" if self.in_transaction else None
            if name:
                self.execute(f"SAVEPOINT {name}")
            depth = self._blocks
            try:
                self._blocks = depth + 1
                # Ctrl-C during BEGIN or COMMIT must not leave the transaction open.
                if not name:
                    self._control("ndb_begin")
                yield
                self._end_stream()
                if not name:
                    self._control("ndb_commit")
            except BaseException:
                self._undo_block(name)
                raise
            finally:
                self._blocks = depth
            if name:
                self.execute(f"RELEASE {name}")

    def _undo_block(self, savepoint: str | None) -> None:
        if self.closed:
            return
        self._end_stream()
        if savepoint:
            self.execute(f"ROLLBACK TO {savepoint}").execute(f"RELEASE {savepoint}")
            return
        # A lost connection has no transaction, and the first failure says more.
        with contextlib.suppress(OperationalError):
            if self.in_transaction:
                self._control("ndb_rollback")

    def cursor(self, *, stream: bool = False) -> Cursor:
        self._check_open()
        return Cursor(self, stream)

    def execute(self, sql: str, parameters: Parameters | None = None) -> Cursor:
        """Runs a statement with a new cursor."""
        return Cursor(self).execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Parameters]) -> Cursor:
        return Cursor(self).executemany(sql, parameters)

    def get(self, table: str, keys: Iterable[Any], columns: Iterable[str] = ()) -> Cursor:
        """Reads rows by their primary key."""
        return Cursor(self)._run("ndb_get", c_string(table), c_strings(columns), *c_values(list(keys)))

    def put(self, table: str, rows: Iterable[Mapping[str, Any]]) -> int:
        """Inserts or replaces rows, which all name the same columns. The other columns get their defaults."""
        rows = list(rows)
        if not rows:
            return 0
        if any(row.keys() != rows[0].keys() for row in rows):
            raise DataError("the rows name different columns")
        values = c_values([row[name] for row in rows for name in rows[0]])
        return Cursor(self)._run("ndb_put", c_string(table), c_strings(rows[0]), *values).rowcount

    def delete(self, table: str, keys: Iterable[Any]) -> int:
        """Deletes rows by their primary key, and returns how many there were."""
        return Cursor(self)._run("ndb_delete", c_string(table), *c_values(list(keys))).rowcount

    def search(self, query: Mapping[str, Any], parameters: Sequence[Any] = ()) -> Cursor:
        """Runs a set query, such as {"from": "notes", "where": ["text_match", "*", "$1"], "limit": 10}."""
        return Cursor(self)._run("ndb_search", json.dumps(query).encode(), *c_values(parameters))

    def live(self, sql: str, parameters: Parameters | None = None) -> Live:
        """Starts a LIVE SELECT. It has its own session, so it sees only what is committed."""
        sql, values = bound(sql, parameters)
        return Live(Result("ndb_live", self._handle, c_string(sql), *c_values(values)), self)

    def expect_schema(self, schema: str) -> None:
        """Presents the schema of `ndb generate`. Raises SchemaMismatch, now or later, if the database does not fit."""
        with self._locked():
            self._request(UNTIL_END, "ndb_expect_schema", c_string(schema))

    def cancel(self) -> None:
        """Stops the statement that another thread runs. That raises QueryCanceled, unless it ends first."""
        library().ndb_cancel(self._handle)

    def close(self) -> None:
        """Rolls back, and ends the live queries. The last connection to a data directory stops its node."""
        if self._finalizer.detach() and os.getpid() == self._process:
            call(library().ndb_close, self._handle)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, exception: object, *rest: object) -> None:
        """Commits unless there was an exception, and closes."""
        try:
            if exception is None and not self.closed:
                self.commit()
        finally:
            self.close()
