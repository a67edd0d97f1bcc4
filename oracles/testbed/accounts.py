"""A server whose superuser has a password, and what a user of it is answered over each protocol."""

import base64
import contextlib
import http.client
import json
import os
import subprocess
import tempfile

import psycopg
from psycopg import pq

from .server import Server

SUPERUSER, PASSWORD = "nodedb", "correct horse"
ERROR_FIELDS = [
    pq.DiagnosticField.MESSAGE_PRIMARY, pq.DiagnosticField.MESSAGE_DETAIL, pq.DiagnosticField.MESSAGE_HINT,
]  # fmt: skip


@contextlib.contextmanager
def serving(ndb, cores=1, extra=()):
    """A server on a new data folder, which goes with it."""
    with tempfile.TemporaryDirectory(prefix="proof-") as folder:
        with open(f"{folder}/password", "w") as file:
            file.write(PASSWORD + "\n")
        with Server(
            ndb, f"{folder}/data", cores, ["--superuser-password-file", f"{folder}/password", *extra]
        ) as server:
            yield server


def connect(address, user=SUPERUSER, password=PASSWORD, **more):
    host, port = address.rsplit(":", 1)
    more = {"sslmode": "disable", "autocommit": True, "connect_timeout": 30, **more}
    return psycopg.connect(host=host, port=port, user=user, password=password, dbname="nodedb", **more)


class Answer:
    """The rows of a statement as bytes, or the SQLSTATE and the texts of its error."""

    def __init__(self, rows=None, tag="", code=None, text=""):
        self.rows, self.tag, self.code, self.text = rows, tag, code, text

    def __str__(self):
        if self.code:
            return f"{self.code} {self.text}"
        shown = " ".join(
            "(" + ",".join("NULL" if v is None else v.decode() for v in row) + ")" for row in self.rows[:8]
        )
        return f"{self.tag or len(self.rows)} {shown}"


def ask(connection, text):
    """One statement, or several with semicolons, over PostgreSQL's protocol."""
    r = connection.pgconn.exec_(text.encode())
    if r.status == pq.ExecStatus.TUPLES_OK:
        rows = [tuple(r.get_value(i, j) for j in range(r.nfields)) for i in range(r.ntuples)]
        return Answer(rows, (r.command_status or b"").decode())
    if r.status in (pq.ExecStatus.COMMAND_OK, pq.ExecStatus.EMPTY_QUERY):
        return Answer([], (r.command_status or b"").decode())
    field = lambda f: (r.error_field(f) or b"").decode(errors="replace")
    if not field(pq.DiagnosticField.SQLSTATE):
        raise psycopg.OperationalError(f"no answer: {connection.pgconn.error_message.decode(errors='replace')}")
    return Answer(code=field(pq.DiagnosticField.SQLSTATE), text=" / ".join(filter(None, map(field, ERROR_FIELDS))))


class Http:
    """`POST /v1/query` with a token or a password. Settings are made in front of each statement."""

    def __init__(self, address, token=None, user=SUPERUSER, password=PASSWORD, settings=()):
        self._address, self._settings, self._connection = address, list(settings), None
        basic = base64.b64encode(f"{user}:{password}".encode()).decode()
        self._headers = {
            "Authorization": f"Bearer {token}" if token else f"Basic {basic}",
            "Content-Type": "application/json",
        }

    def ask(self, text):
        body = {"sql": text}
        if self._settings:
            body = {"statements": [{"sql": s} for s in [*self._settings, text]]}
        reply = self._post(json.dumps(body))
        if "code" in reply:
            texts = [reply.get(k) for k in ("message", "detail", "hint")]
            return Answer(code=reply["code"], text=" / ".join(filter(None, texts)))
        reply = reply["results"][-1] if self._settings else reply
        cell = lambda v: None if v is None else (v if isinstance(v, str) else json.dumps(v)).encode()
        return Answer([tuple(map(cell, row)) for row in reply["rows"]], reply["command"])

    def _post(self, body):
        if not self._connection:
            self._connection = http.client.HTTPConnection(self._address, timeout=60)
        try:
            self._connection.request("POST", "/v1/query", body.encode(), self._headers)
            return json.loads(self._connection.getresponse().read())
        except (OSError, http.client.HTTPException):
            self._connection = None
            raise


class Native:
    """`ndb sql`, a process for each statement."""

    def __init__(self, ndb, address, token, settings=()):
        self._command = [ndb, "sql", "--url", f"ndb://{address}", "--format", "ndjson"]
        for setting in settings:
            self._command += ["-c", setting]
        self._environment = {**os.environ, "NODEDB_TOKEN": token}

    def ask(self, text):
        done = subprocess.run(
            [*self._command, "-c", text], capture_output=True, text=True, timeout=60, env=self._environment
        )
        if done.returncode:
            line, *more = done.stderr.strip().splitlines() or ["?"]
            return Answer(code=line.rsplit("(", 1)[-1].rstrip(")"), text=" ".join([line, *more]))
        rows = [json.loads(line) for line in done.stdout.splitlines() if line.startswith("{")]
        cell = lambda v: None if v is None else (v if isinstance(v, str) else json.dumps(v)).encode()
        return Answer([tuple(map(cell, row.values())) for row in rows])
