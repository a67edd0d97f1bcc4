"""Cuts a script for psql into its statements."""

import re
from typing import NamedTuple

TOKEN = re.compile(
    r"""--[^\n]*|/\*|\$([A-Za-z_]\w*|)\$.*?\$\1\$|[eE]'(?:[^'\\]|''|\\.)*'|'(?:[^']|'')*'|"(?:[^"]|"")*"
    |\\[;:]|\\[^\n]*|\w[\w$]*|\s+|.""",
    re.S | re.X,
)
COPY_DATA = re.compile(r"[^\n]*\n(.*?)^\\\.$", re.S | re.M)
# The values in the data files do not matter here, and the joins over all their rows take minutes.
FILE_ROWS_MAX = 50


class Statement(NamedTuple):
    line: int
    text: str
    data: bytes = b""


def comment_end(script, at):
    """The position behind the block comment that is open at `at`. Comments nest."""
    depth = 1
    for mark in re.compile(r"/\*|\*/").finditer(script, at):
        depth += 1 if mark[0] == "/*" else -1
        if depth == 0:
            return mark.end()
    return len(script)


def split(path):
    """The statements of a file. A `COPY` from one of the suite's data files becomes a `COPY` from the client."""
    script = path.read_text(errors="replace")
    parts, at, line, counted, parentheses, blocks, data_file = [], 0, 1, 0, 0, 0, None
    while at < len(script):
        token = TOKEN.match(script, at)[0]
        at += len(token)
        if token == "/*":
            token, at = " ", comment_end(script, at)
        elif token.startswith("--"):
            token = " "
        elif token.startswith("\\"):
            if named := re.match(r"\\set filename :abs_srcdir '/(.*)'", token):
                data_file = path.parent.parent / named[1]
            token = ";" if re.match(r"\\(;|g|crosstabview)", token) else " "
        if not parts:
            if token.isspace():
                continue
            line, counted = line + script.count("\n", counted, at), at
        word = token.lower()
        parentheses += (word == "(") - (word == ")")
        blocks += (word == "atomic" or (blocks > 0 and word == "case")) - (blocks > 0 and word == "end")
        if token != ";" or parentheses > 0 or blocks > 0:
            parts.append(token)
            continue
        text, data, parts, parentheses = "".join(parts).strip(), b"", [], 0
        if re.match(r"(?is)copy .*from :'filename'", text) and data_file and data_file.exists():
            text = text.replace(":'filename'", "stdin")
            data = b"".join(data_file.read_bytes().splitlines(keepends=True)[:FILE_ROWS_MAX])
        elif re.match(r"(?is)copy .*from std(in|out)", text):
            rows = COPY_DATA.match(script, at)
            if rows and not re.search(r"(?im)^(copy|select|create) ", rows[1]):
                data, at = rows[1].encode(), rows.end()
        if text:
            yield Statement(line, text, data)
