"""The model: the definitions that are in force, the statements that change them, and what an end user then gets."""

import json
import threading
from http.server import HTTPServer

import jwt
from cryptography.hazmat.primitives.asymmetric import ec

from ..site import AUDIENCE, DENIED, EXCEEDED, ISSUER, SCHEMA, claims
from ..tokens import KeySet, public
from .nodes import DATABASE, sql

ROLE = "app_user"
TABLES = f"""{SCHEMA.replace("$role", ROLE)};
ALTER ROLE {ROLE} LOGIN; ALTER ROLE {ROLE} BUDGET (concurrent_statements = 64, statement_timeout = '60s');
CREATE ROLE narrow; ALTER ROLE narrow BUDGET (sessions = 1);
ALTER TABLE notes ADD card text DEFAULT '4111', ADD pin text DEFAULT '1234';
INSERT INTO notes VALUES (1, 'ada', ''), (2, 'bob', '');
CREATE TABLE countries AS SELECT 'fr' AS code; GRANT ALL ON countries TO {ROLE};
CREATE TABLE uploads (data text); GRANT ALL ON uploads TO {ROLE}; GRANT RESTRICTED ACCESS ON uploads
"""


class Rules:
    """Each method in CHANGES changes one definition through `node`. It can run again after an unknown outcome."""

    def __init__(self):
        self.number = 0
        self.mask, self.rows_max = "", 9
        self.has_unmask = self.is_opened = self.has_quota = False
        self.key = self.algorithm = self.token = None
        # The last JWT and the last restricted token that are no longer valid.
        self.revoked = {}
        self.key_sets = HTTPServer(("127.0.0.1", 0), KeySet)
        self.key_sets.fetches = 0
        threading.Thread(target=self.key_sets.serve_forever, daemon=True).start()

    def create(self, node):
        sql(node, f"CREATE DATABASE {DATABASE}", "nodedb")
        sql(node, TABLES)
        self.replace_provider(node)
        self.replace_token(node)

    def jwt(self, subject, **more):
        return jwt.encode(claims(subject, **more), self.key, self.algorithm)

    def secrets(self):
        """The columns `card` and `pin`, as an end user sees them."""
        return ["4111" if self.has_unmask else self.mask or "4111", self.mask or "1234"]

    def reads(self, subject):
        """What each query gives to any session of the role that has the subject's claims."""
        return {
            "SELECT auth.uid(), current_user::text, owner, card, pin FROM notes": [
                [subject, ROLE, subject, *self.secrets()]
            ],
        }

    def answers(self, subject):
        """What each query gives to a subject."""
        return self.reads(subject) | {
            "TABLE countries": [["fr"]] if self.is_opened else DENIED,
            "SELECT rolname FROM pg_roles": DENIED,
        }

    def budget_answers(self):
        """What each query gives in a session that has begun after the last change of the budget."""
        return {
            f"SELECT 1 FROM generate_series(1, {self.rows_max})": [[1]] * self.rows_max,
            f"SELECT 1 FROM generate_series(0, {self.rows_max})": EXCEEDED,
        }

    def replace_provider(self, node):
        """The new one has the next kind of key: a key set in the statement, one at a URL, or a secret."""
        self.number += 1
        key, algorithm = ec.generate_private_key(ec.SECP256R1()), "ES256"
        self.key_sets.keys = [public(key, algorithm, "k")]
        keys = f"JWKS 'http://127.0.0.1:{self.key_sets.server_port}/{self.number}'"
        if self.number % 3 == 0:
            key, algorithm = f"{self.number:064}", "HS256"
            keys = f"SECRET '{key}'"
        elif self.number % 3 == 1:
            keys = f"JWKS '{json.dumps({'keys': self.key_sets.keys})}'"
        sql(node, "DROP AUTH PROVIDER IF EXISTS login")
        sql(node, f"CREATE AUTH PROVIDER login ISSUER '{ISSUER}' AUDIENCE '{AUDIENCE}' {keys} ROLES ({ROLE}, narrow)")
        if self.key:
            self.revoked["JWT"] = self.jwt("ada")
        self.key, self.algorithm = key, algorithm

    def replace_token(self, node):
        sql(node, f"DROP TOKEN IF EXISTS t FOR {ROLE}")
        if self.token:
            self.revoked["token"] = self.token
        [[self.token]] = sql(node, f"CREATE TOKEN t FOR {ROLE} VALID FOR '1 day' RESTRICTED READ ONLY")

    def switch_unmask(self, node):
        self.has_unmask = not self.has_unmask
        sql(node, ("GRANT {} TO {}" if self.has_unmask else "REVOKE {} FROM {}").format("UNMASK (card) ON notes", ROLE))

    def change_mask(self, node):
        self.mask += "*"
        sql(node, f"ALTER TABLE notes ALTER card SET MASK ('{self.mask}'), ALTER pin SET MASK ('{self.mask}')")

    def switch_access(self, node):
        self.is_opened = not self.is_opened
        sql(node, f"{'GRANT' if self.is_opened else 'REVOKE'} RESTRICTED ACCESS ON countries")

    def change_budget(self, node):
        self.rows_max += 1
        sql(node, f"ALTER ROLE {ROLE} BUDGET (rows_returned = {self.rows_max})")

    def switch_quota(self, node):
        self.has_quota = not self.has_quota
        sql(node, f"ALTER DATABASE {DATABASE} BUDGET " + ("(size = '1MB')" if self.has_quota else "DEFAULT"))


CHANGES = [
    Rules.change_mask,
    Rules.switch_unmask,
    Rules.switch_access,
    Rules.change_budget,
    Rules.switch_quota,
    Rules.replace_token,
    Rules.replace_provider,
]
