"""Reads `subjects.toml`, and sends its entries to a server."""

import http.client
import json
import socket
import time
import tomllib
from pathlib import Path
from typing import Any

from psycopg import pq

from testbed.server import Server

Entry = dict[str, Any]

SUBJECTS: dict[str, dict[str, Any]] = tomllib.loads(Path(__file__).with_name("subjects.toml").read_text())
WAIT_S = 120


def entries(format_: int, phase: str, database: str, is_encrypted: bool = False) -> list[Entry]:
    """The entries of one phase that a format has, for one database."""
    found = []
    for subject in SUBJECTS.values():
        if is_encrypted and not subject.get("encrypted"):
            continue
        if subject["since"] <= format_ and (database == "nodedb" or not subject.get("once")):
            for entry in subject.get(phase, []):
                found.append({"database": database} | ({"sql": entry} if isinstance(entry, str) else entry))
    return [entry for entry in found if entry.get("since", 0) <= format_]


def connect(server: Server, database: str, user: str = "nodedb", password: str = "") -> pq.abc.PGconn:
    connection = pq.PGconn.connect(server.url(database, user, password).encode())
    if connection.status != pq.ConnStatus.OK:
        raise SystemExit(connection.get_error_message())
    return connection


def over_pgwire(server: Server, entry: Entry) -> Any:
    """The rows as text, or the SQLSTATE."""
    connection = connect(server, entry["database"], *entry.get("as", []))
    result = connection.exec_(entry["sql"].encode())
    connection.finish()
    if code := result.error_field(pq.DiagnosticField.SQLSTATE):
        print(f"{entry['sql'][:70]}: {result.get_error_message().splitlines()[0]}")
        return code.decode()
    rows = [[result.get_value(row, column) for column in range(result.nfields)] for row in range(result.ntuples)]
    return [[None if value is None else value.decode() for value in row] for row in rows]


def over_http(server: Server, entry: Entry) -> Any:
    connection = http.client.HTTPConnection(*server.address("http"))
    headers = {"Content-Type": "application/sql", "Idempotency-Key": entry["key"]}
    connection.request("POST", "/v1/query", entry["sql"], headers)
    reply = json.load(connection.getresponse())
    connection.close()
    return reply.get("code") or reply["rows"]


def over_resp(server: Server, entry: Entry) -> Any:
    """The reply, which must be a number or a text, as one row."""
    with socket.create_connection(server.address("resp")) as connection, connection.makefile("r") as reply:
        connection.sendall(f"{entry['redis']}\r\n".encode())
        line = reply.readline()
        if line.startswith("-"):
            raise SystemExit(f"{entry['redis']}: {line}")
        return [[(reply.readline() if line.startswith("$") else line[1:]).rstrip()]]


def send(server: Server, entry: Entry) -> Any:
    """Returns the answer to an entry. It repeats one with `until` until that is the answer."""
    protocol = over_resp if "redis" in entry else over_http if "key" in entry else over_pgwire
    deadline = time.monotonic() + WAIT_S
    while (answer := protocol(server, entry)) != entry.get("until", answer):
        if time.monotonic() > deadline:
            raise SystemExit(f"{entry} gives {answer}")
        time.sleep(0.1)
    return answer


def run(server: Server, statements: list[Entry]) -> dict[str, str]:
    """Sends entries that must succeed, and returns the values that they save."""
    saved = {}
    for entry in statements:
        answer = send(server, entry)
        if isinstance(answer, str):
            raise SystemExit(f"{entry} fails with {answer}")
        if "saves" in entry:
            saved[entry["saves"]] = next(value for value in answer[0] if value.startswith("ndbt_"))
    return saved


def ask(server: Server, questions: list[Entry], saved: dict[str, str]) -> list[Entry]:
    """Returns each question with its answer."""
    answered = []
    for entry in questions:
        if "as" in entry:
            entry = entry | {"as": [word.format(**saved) for word in entry["as"]]}
        if "hours" in entry:
            entry = entry | {"expires": int(time.time()) + 3600 * entry["hours"]}
        answered.append(entry | {"answer": send(server, entry)})
    return answered
