"""A server with the REST interface, its roles, and raw requests to it."""

import contextlib
import http.client
import json
import urllib.parse
from typing import NamedTuple

import jwt
import psycopg

from end_users.site import AUDIENCE, ISSUER, ORIGIN, SECRET, claims

SETTINGS = ["--rest-schemas", "public,other", "--rest-anonymous-role", "visitor", "--http-allow-origin", ORIGIN]
SETTINGS += ["--rest-allow-rollback", "on"]
LOGINS = f"""
CREATE ROLE member; CREATE ROLE visitor;
ALTER ROLE member BUDGET (requests_per_second = 'unlimited', statement_timeout = '120s');
ALTER ROLE visitor BUDGET (requests_per_second = 'unlimited', statement_timeout = '120s');
CREATE AUTH PROVIDER login ISSUER '{ISSUER}' AUDIENCE '{AUDIENCE}' SECRET '{SECRET}' ROLES (member);
CREATE SCHEMA other; GRANT USAGE ON SCHEMA other TO member, visitor
"""


def token(subject, **more):
    return jwt.encode(claims(subject, **more), SECRET)


class Reply(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    text: str

    @property
    def json(self):
        """The value of the body, or the body itself if it is not JSON."""
        try:
            return json.loads(self.text)
        except ValueError:
            return self.text

    @property
    def code(self):
        return self.json.get("code") if isinstance(self.json, dict) else None

    def __str__(self):
        return f"{self.status} {self.text[:400]}"


class RestSite:
    """The default database of a server. `results` has the outcome of each check."""

    def __init__(self, server, part):
        self.server, self.part, self.results = server, part, []
        self.connect()
        self.sql(LOGINS)

    def connect(self):
        self.owner = psycopg.connect(self.server.url(), autocommit=True, prepare_threshold=None)

    def sql(self, text):
        """Runs statements as the superuser."""
        cursor = self.owner.execute(text)
        return [list(row) for row in cursor] if cursor.description else []

    def send(self, line, body=None, headers=None, subject="ada"):
        """Sends `METHOD path`. A body that is neither text nor bytes is sent as JSON. A header of None is left out."""
        method, path = line.split(" ", 1)
        own = {"Authorization": subject and f"Bearer {token(subject)}"}
        if body is not None:
            own["Content-Type"] = "application/json"
            body = body if isinstance(body, str | bytes) else json.dumps(body)
        own = {name: value for name, value in (own | (headers or {})).items() if value is not None}
        path = urllib.parse.quote(path, safe="/?&=%,.:()*!+")
        with contextlib.closing(http.client.HTTPConnection(*self.server.address("http"), timeout=300)) as connection:
            # The server need not read all of a request that it refuses.
            with contextlib.suppress(BrokenPipeError, ConnectionResetError):
                connection.request(method, f"/rest/v1/{path}", body.encode() if isinstance(body, str) else body, own)
            response = connection.getresponse()
            return Reply(response.status, response.headers, response.read().decode(errors="replace"))

    def check(self, holds, what):
        self.results.append(bool(holds))
        if not holds:
            print(f"FAILED in {self.part}: {what}"[:3000])

    def same(self, got, wanted, what):
        self.check(got == wanted, f"{what}: got {got!r}, wanted {wanted!r}")
