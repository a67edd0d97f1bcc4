"""Statuses, headers and errors, as PostgREST's reference gives them. The cases are the text files in `cases/`.

A case is a paragraph. It begins with `METHOD path`, and starts with the rows of `rows.sql`. Its other lines are:

    > Name: value   a header of the request. The value `-` leaves it out, and `$name` is one of the tokens below.
    >> text         the body, with `\\n` for a line break. It is JSON unless a header says otherwise.
    < 404 CODE      the status, and the code of an error
    < Name: value   a header of the reply. The value `-` means that there is none.
    << JSON         the body. For an error it has only the keys that are compared.
    <= "text"       the exact text of the body, as a JSON string
    ? query => JSON the rows of a query afterwards
"""

import json
import re
import time
from pathlib import Path

import jwt

from end_users.site import claims

from .site import token

CASES = Path(__file__).parent / "cases"
JSON_TYPE = "application/json; charset=utf-8"
# A sample of each class in PostgREST's table of statuses.
STATUSES = {
    400: "22012 23502 23514 23P01 0A000 42703 42601 44000 P0001",
    403: "0L000 0P000 28000 42501",
    404: "42883 42P01",
    405: "25006",
    409: "23503 23505",
    500: "09000 25001 2D000 38000 39000 3B000 40001 53400 54000 55000 57014 58000 F0000 HV000 P0002 XX000 42P17",
    503: "08000 53000",
}


def tokens():
    return {
        "$expired": token("ada", exp=int(time.time()) - 3600),
        "$early": token("ada", nbf=int(time.time()) + 3600),
        "$foreign": token("ada", aud="elsewhere"),
        "$forged": jwt.encode(claims("ada"), "f" * 64),
    }


def differences(site, lines):
    """Runs a case, and yields what is not as it says."""
    marked = lambda mark: [line.removeprefix(mark)[1:] for line in lines if line.split(" ")[0] == mark]
    pairs = lambda texts: {name: None if own == "-" else own for name, own in (text.split(": ", 1) for text in texts)}
    headers = pairs(re.sub(r"\$\w+", lambda name: tokens()[name[0]], text) for text in marked(">"))
    body = next((text.replace("\\n", "\n") for text in marked(">>")), None)
    reply = site.send(lines[0], body, headers)
    (status, *code), wanted = marked("<")[0].split(), pairs(marked("<")[1:])
    if reply.status != int(status) or code and code != [reply.code]:
        yield f"got {reply}"
        return
    if code:
        wanted = {"Content-Type": JSON_TYPE, "Proxy-Status": f"PostgREST; error={code[0]}"} | wanted
        if sorted(reply.json) != ["code", "details", "hint", "message"]:
            yield f"the error has other keys: {reply}"
    for name, value in wanted.items():
        if reply.headers[name] != value:
            yield f"{name} is {reply.headers[name]!r}, wanted {value!r}"
    for value in map(json.loads, marked("<<")):
        if ({name: reply.json[name] for name in value} if code else reply.json) != value:
            yield f"got {reply}\n  wanted {json.dumps(value, ensure_ascii=False)}"
    for text in map(json.loads, marked("<=")):
        if reply.text != text:
            yield f"got {reply.text!r}, wanted {text!r}"
    for query, rows in (text.split(" => ") for text in marked("?")):
        if site.sql(query) != json.loads(rows):
            yield f"{query} gives {site.sql(query)}, wanted {rows}"


def run(site, _):
    rows = (CASES / "rows.sql").read_text()
    site.sql((CASES / "schema.sql").read_text())
    site.sql(rows)
    for file in sorted(CASES.glob("*.txt")):
        for paragraph in file.read_text().split("\n\n"):
            if lines := [line for line in paragraph.splitlines() if not line.startswith("#")]:
                found = list(differences(site, lines))
                request = " ".join(line for line in lines if line[0] not in "<?")
                site.check(not found, "\n  ".join([f"{file.name}: {request}", *found]))
                if not lines[0].startswith(("GET", "HEAD", "OPTIONS")):
                    site.sql(rows)
    for status, codes in STATUSES.items():
        for code in codes.split():
            reply = site.send("POST rpc/fail", {"code": code})
            site.same((reply.status, reply.code), (status, code), "the status of an error")
