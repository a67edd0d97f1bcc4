"""Loads libnodedb.so with ctypes, and wraps its results. The declarations follow nodedb.h."""

import ctypes
import functools
import json
import os
import sys
import time
from collections import deque
from collections.abc import Callable, Iterable
from ctypes import POINTER, byref, c_char_p, c_double, c_int, c_int64, c_size_t, c_uint32, c_void_p
from pathlib import Path
from typing import Any

from ._errors import DataError, InterfaceError, class_of

OK, ERROR, DONE, TIMEOUT = range(4)
UNTIL_ROWS, UNTIL_END = range(2)
NULL, BOOL, INT, DOUBLE, TEXT, BYTES = range(6)

# Python handles signals only between calls, so a wait is cut into pieces of this many milliseconds.
_PIECE_MS = 100
_ERROR_TEXTS = ["sqlstate", "message", "detail", "hint", "context", "table", "column", "constraint"]


class Value(ctypes.Structure):
    _fields_ = [
        ("kind", c_int),
        ("integer", c_int64),
        ("real", c_double),
        ("data", c_char_p),
        ("length", c_size_t),
        ("type_name", c_char_p),
    ]


class _Failure(ctypes.Structure):
    _fields_ = [*((name, c_char_p) for name in _ERROR_TEXTS), ("position", c_uint32)]


class _ArrowStream(ctypes.Structure):
    _fields_ = [(name, c_void_p) for name in ["get_schema", "get_next", "get_last_error", "release", "private_data"]]


_P = c_void_p
_VALUES = [_P, c_size_t]
_SIGNATURES: dict[str, tuple[Any, list[Any]]] = {
    "error_free": (None, [_P]),
    "connect": (c_int, [c_char_p, _P, _P, _P]),
    "close": (c_int, [_P, _P]),
    "cancel": (None, [_P]),
    **dict.fromkeys(["query", "live", "delete", "search"], (c_int, [_P, c_char_p, *_VALUES, _P, _P])),
    **dict.fromkeys(["get", "put"], (c_int, [_P, c_char_p, _P, *_VALUES, _P, _P])),
    **dict.fromkeys(["begin", "commit", "rollback", "ping"], (c_int, [_P, _P, _P])),
    "expect_schema": (c_int, [_P, c_char_p, _P, _P]),
    "result_wait": (c_int, [_P, c_int, c_int, _P]),
    "result_json": (c_int, [_P, c_int, _P, _P]),
    "result_arrow": (c_int, [_P, _P, _P]),
    **dict.fromkeys(["result_columns", "result_command", "result_notices"], (c_char_p, [_P])),
    "result_count": (c_int64, [_P]),
    **dict.fromkeys(["result_cancel", "result_free"], (None, [_P])),
}


@functools.cache
def library() -> ctypes.CDLL:
    """The file that NODEDB_LIBRARY names, or else the one in this package, or else the system's."""
    own = Path(__file__).with_name("libnodedb.so")
    path = os.environ.get("NODEDB_LIBRARY") or (str(own) if own.exists() else own.name)
    try:
        loaded = ctypes.CDLL(path)
        for name, (returned, arguments) in _SIGNATURES.items():
            function = getattr(loaded, "ndb_" + name)
            function.restype, function.argtypes = returned, arguments
    except (OSError, AttributeError) as error:
        raise InterfaceError(f"cannot load the library: {error}. Set NODEDB_LIBRARY to its path.") from None
    return loaded


def call(function: Callable[..., int], *arguments: Any) -> int:
    """Calls a function that takes an error last. Returns its status, or raises the error."""
    pointer = c_void_p()
    status = function(*arguments, byref(pointer))
    if status != ERROR:
        return status
    failure = ctypes.cast(pointer, POINTER(_Failure)).contents
    texts = {name: text.decode() for name in _ERROR_TEXTS if (text := getattr(failure, name)) is not None}
    error = class_of(texts["sqlstate"])(texts.pop("message"))
    vars(error).update(texts, position=failure.position or None)
    library().ndb_error_free(pointer)
    raise error


def c_string(text: str) -> bytes:
    if "\0" in text:
        raise DataError("a statement or a name cannot contain NUL")
    return text.encode()


def c_strings(texts: Iterable[str]) -> Any:
    """An array that ends with NULL."""
    encoded = [c_string(text) for text in texts]
    return (c_char_p * (len(encoded) + 1))(*encoded)


class Result:
    """The answer to one request. Dropping it cancels a request that still runs."""

    __slots__ = ("_handle", "_library", "__weakref__")

    def __init__(self, request: str, *arguments: Any) -> None:
        self._library, self._handle = library(), c_void_p()
        if _exported:
            _release_dropped()
        try:
            call(getattr(self._library, request), *arguments, byref(self._handle))
        except BaseException:
            # The traceback of a KeyboardInterrupt would keep the request, and so the connection busy.
            self.free()
            raise

    def free(self) -> None:
        # An interrupt can come before __init__ has set anything.
        if hasattr(self, "_handle"):
            self._library.ndb_result_free(self._handle)

    __del__ = free

    def cancel(self) -> None:
        self._library.ndb_result_cancel(self._handle)

    def wait(self, until: int, timeout: float | None = None) -> bool:
        """Returns False after `timeout` seconds."""
        deadline = None if timeout is None else time.monotonic() + timeout
        while True:
            left = _PIECE_MS if deadline is None else max(0, (deadline - time.monotonic()) * 1000)
            if call(self._library.ndb_result_wait, self._handle, until, int(min(left, _PIECE_MS))) == OK:
                return True
            if left < _PIECE_MS:
                return False

    def batch(self) -> list[list[Any]] | None:
        """The next rows as JSON has them; None at the end. It blocks unless a wait has succeeded."""
        rows = c_char_p()
        if call(self._library.ndb_result_json, self._handle, 0, byref(rows)) == DONE:
            return None
        parsed: list[list[Any]] = json.loads((rows.value or b"").decode())
        return parsed

    def columns(self) -> bytes | None:
        columns: bytes | None = self._library.ndb_result_columns(self._handle)
        return columns

    def command(self) -> str | None:
        command: bytes | None = self._library.ndb_result_command(self._handle)
        return None if command is None else command.decode()

    def count(self) -> int:
        return int(self._library.ndb_result_count(self._handle))

    def notices(self) -> list[dict[str, Any]]:
        return list(json.loads(self._library.ndb_result_notices(self._handle) or b"[]"))

    def arrow_capsule(self) -> object:
        """The remaining rows, as Arrow's PyCapsule interface passes a stream."""
        stream = _ArrowStream()
        capsule = _new_capsule(ctypes.addressof(stream), _CAPSULE_NAME, None)
        call(self._library.ndb_result_arrow, self._handle, byref(stream))
        _exported.append((capsule, stream, object()))
        return capsule


_CAPSULE_NAME = b"arrow_array_stream"
_new_capsule = ctypes.PYFUNCTYPE(ctypes.py_object, _P, c_char_p, _P)(("PyCapsule_New", ctypes.pythonapi))

# The capsules have no destructor: one in Python would swallow an exception that is being raised. So their streams are
# kept here until nobody else refers to the capsule. The third item shows the reference count of that state.
_exported: deque[tuple[object, _ArrowStream, object]] = deque()


def _release_dropped() -> None:
    for _ in range(len(_exported)):
        try:
            entry = _exported.popleft()
        except IndexError:
            return
        if sys.getrefcount(entry[0]) > sys.getrefcount(entry[2]):
            _exported.append(entry)
        elif release := entry[1].release:
            # A consumer that has taken the stream has cleared this.
            ctypes.CFUNCTYPE(None, _P)(release)(byref(entry[1]))
