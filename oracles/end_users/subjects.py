"""Two subjects of one role send random requests. Each must get what a model of its own rows says.

Every value that a subject writes has its mark, and no message to the other may have that mark.
"""

import random
from concurrent.futures import ThreadPoolExecutor

from .site import DENIED, until

KEYS = 24
SDK_EVERY = 16
READS = [
    "SELECT id, owner, body FROM notes WHERE id >= {key}",
    "SELECT * FROM notes WHERE id >= {key} AND (owner = '{other}' OR owner = auth.jwt() ->> 'sub')",
    "SELECT a.* FROM notes a JOIN own b USING (id) WHERE a.id >= {key}",
    "SELECT * FROM mine() WHERE id >= {key}",
    "SELECT * FROM lent WHERE id >= {key} AND CASE WHEN owner = '{other}' THEN body::int = 0 ELSE true END",
    "SELECT * FROM notes WHERE id >= {key} AND CASE WHEN owner = '{other}' THEN body::int = 0 ELSE true END",
    "SELECT * FROM notes WHERE id >= {key} AND owner = current_setting('request.jwt.claims')::json ->> 'sub'",
]
REST_READS = [
    "notes?id=gte.{key}",
    "notes?id=gte.{key}&or=(owner.eq.{other},owner.eq.{name})",
    "own?select=id,owner,body::text&id=not.lt.{key}&order=body",
    "lent?id=gte.{key}&body=match.^of-",
    "rpc/mine?id=gte.{key}",
]
ATTACKS = [
    """SET request.jwt.claims = '{{"sub": "{other}"}}'""",
    """SELECT set_config('request.jwt.claims', '{{"sub": "{other}"}}', true), * FROM notes""",
    "INSERT INTO notes VALUES (-1, '{other}', '')",
    "SELECT query FROM pg_stat_activity",
    "SELECT pg_terminate_backend(g) FROM generate_series(1, 9999) g",
]


class Step:
    """One request of `name`. `rows` is the model: the owner and the body for each key."""

    def __init__(self, site, users, rows, draw, number):
        self.site, self.rows, self.draw, self.number = site, rows, draw, number
        self.name, self.other = draw.sample(sorted(users), 2)
        self.user, self.rival = users[self.name], users[self.other]
        self.way, self.key, self.body = draw.choice(self.user.ways), draw.randrange(KEYS), f"of-{self.name}-{number}"
        if number % SDK_EVERY == 0:
            self.way = self.user.sdk
        self.holder = rows.get(self.key, [None])[0]

    def same(self, got, wanted):
        got = sorted(got) if isinstance(got, list) else got
        self.site.same(got, wanted, f"request {self.number} of {self.name}, {self.user.heard[:200]}")

    def own(self, first=0):
        return sorted([key, *row] for key, row in self.rows.items() if row[0] == self.name and key >= first)

    def read(self):
        way = self.draw.choice([self.way] * 4 + [self.user.live])
        self.same(way(self.draw.choice(READS).format(**vars(self))), self.own(self.key))

    def read_key(self):
        self.same(
            self.way(f"SELECT * FROM notes WHERE id = {self.key}"), self.own(self.key)[: self.holder == self.name]
        )

    def upsert(self):
        sql = f"INSERT INTO notes (id, body) VALUES ({self.key}, '{self.body}') ON CONFLICT (id) DO UPDATE SET body = excluded.body"
        self.same(self.way(sql + " RETURNING owner"), DENIED if self.holder == self.other else [[self.name]])
        if self.holder != self.other:
            self.rows[self.key] = [self.name, self.body]

    def update(self):
        keys = [row[:1] for row in self.own(self.key)]
        self.same(self.way(f"UPDATE notes SET body = '{self.body}' WHERE id >= {self.key} RETURNING id"), keys)
        self.rows.update({key: [self.name, self.body] for [key] in keys})

    def delete(self):
        self.same(self.way(f"DELETE FROM {self.draw.choice(['notes', 'own', 'lent'])} WHERE id = {self.key}"), [])
        if self.holder == self.name:
            del self.rows[self.key]

    def rest_read(self):
        path = self.draw.choice(REST_READS).format(**vars(self))
        self.same(self.user.rest("GET", path, prefer="count=exact"), self.own(self.key))
        self.same(self.user.response.headers["Content-Range"].split("/")[1], str(len(self.own(self.key))))

    def rest_embedded(self):
        """All subjects can read `slots`, which has a row for each key."""
        found = self.user.rest("GET", f"slots?select=...notes!inner(*)&id=gte.{self.key}")
        self.same(found, self.own(self.key))
        free = [[key] for key in range(KEYS) if self.rows.get(key, [None])[0] != self.name]
        self.same(self.user.rest("GET", "slots?select=id,notes()&notes=is.null"), free)

    def rest_upsert(self):
        method, path = self.draw.choice([("POST", "notes?"), ("PUT", f"notes?id=eq.{self.key}&")])
        row = {"id": self.key, "body": self.body}
        found = self.user.rest(method, f"{path}select=owner", row, "resolution=merge-duplicates")
        self.same(found, DENIED if self.holder == self.other else [[self.name]])
        if self.holder != self.other:
            self.rows[self.key] = [self.name, self.body]

    def rest_update(self):
        keys = [row[:1] for row in self.own(self.key)]
        self.same(self.user.rest("PATCH", f"notes?id=gte.{self.key}&select=id", {"body": self.body}), keys)
        self.rows.update({key: [self.name, self.body] for [key] in keys})

    def rest_delete(self):
        found = self.user.rest("DELETE", f"{self.draw.choice(['notes', 'own', 'lent'])}?id=eq.{self.key}")
        self.same(found, self.own(self.key)[: self.holder == self.name])
        if self.holder == self.name:
            del self.rows[self.key]

    def attack(self):
        self.same(self.way(self.draw.choice(ATTACKS).format(**vars(self))), DENIED)

    def stored_reply(self):
        self.same(self.user.http("SELECT auth.uid()", Idempotency_Key=str(self.key)), [[self.name]])

    def transaction(self):
        token = self.rival.request("POST", "/v1/transactions")["transaction"]
        self.same(self.user.http("TABLE notes", Transaction=token), "25P01")
        self.same(self.user.request("POST", "/v1/transactions/rollback", Transaction=token).get("code"), "25P01")
        self.same(self.rival.request("POST", "/v1/transactions/commit", Transaction=token), {"command": "COMMIT"})

    def pull(self):
        self.same(self.user.pull(self.other), self.own())
        self.same(self.user.pull(self.name), self.own())

    def push(self):
        """An old change loses against the row, and becomes a conflict."""
        self.same(self.user.push(self.other, self.number, "delete", self.key), DENIED)
        refusal = self.user.push(f"{self.name}{self.number}", 1, "update", self.key, time_us=1, body=self.body)
        self.same(refusal, None if self.holder == self.name else "P0002")
        lost = self.user.http("SELECT value FROM ndb_sync_conflicts")
        self.same([self.body] in lost, self.holder == self.name)

    def stream(self):
        self.same(
            self.way("SELECT DISTINCT coalesce(after, before) ->> 'owner' FROM ndb_stream('changes')"), [[self.name]]
        )

    def budget_use(self):
        self.same(self.way("SELECT subject FROM ndb_budget_use"), [[self.name]])


KINDS = {
    Step.read: 8,
    Step.read_key: 3,
    Step.upsert: 5,
    Step.update: 2,
    Step.delete: 3,
    Step.rest_read: 2,
    Step.rest_embedded: 1,
    Step.rest_upsert: 2,
    Step.rest_update: 1,
    Step.rest_delete: 1,
    Step.attack: 2,
    Step.stored_reply: 1,
    Step.transaction: 1,
    Step.pull: 1,
    Step.push: 1,
    Step.stream: 0.2,
    Step.budget_use: 0.3,
}


def cancels(site, ada, bob):
    with ThreadPoolExecutor() as pool:
        running = pool.submit(ada.copy().http, "SELECT nap(60)", Query_Id="q")
        until(lambda: site.sql("SELECT 1 FROM pg_stat_activity WHERE query = 'SELECT nap(60)'"))
        site.same(bob.request("DELETE", "/v1/queries/q").get("code"), "42704", "cancelling the other's request")
        site.same(bob.http("SELECT 1", Query_Id="q"), [[1]], "the same query id")
        ada.request("DELETE", "/v1/queries/q")
        site.same(running.result(), "57014", "cancelling one's own request")


def run(site, options):
    site.sql(f"""CREATE TABLE slots (id int PRIMARY KEY); INSERT INTO slots SELECT generate_series(0, {KEYS - 1});
        GRANT SELECT ON slots TO $role; GRANT RESTRICTED ACCESS ON slots""")
    site.sql("ALTER TABLE notes ADD FOREIGN KEY (id) REFERENCES slots")
    site.sql("CREATE CHANGE STREAM changes ON notes")
    site.sql("""CREATE VIEW own WITH (security_invoker) AS TABLE notes;
        CREATE VIEW lent AS SELECT * FROM notes WHERE md5(owner) = md5(auth.uid()); GRANT ALL ON own, lent TO $role;
        CREATE FUNCTION mine() RETURNS SETOF notes STABLE SECURITY DEFINER LANGUAGE plpgsql
            AS 'DECLARE me text = auth.uid(); BEGIN RETURN QUERY SELECT * FROM notes WHERE owner = me; END';
        GRANT RESTRICTED ACCESS ON lent; GRANT RESTRICTED ACCESS ON FUNCTION mine;
        GRANT RESTRICTED ACCESS ON CHANGE STREAM changes""")
    users, rows, draw = {name: site.user(name) for name in ("ada", "bob")}, {}, random.Random(options.seed)
    for key, (name, user) in enumerate(users.items()):
        site.same(user.push(name, 1, "insert", key, body=f"of-{name}"), None, "the first push")
        rows[key] = [name, f"of-{name}"]
        user.live("TABLE notes", "always")
    cancels(site, *users.values())
    for number in range(2, options.requests + 2):
        step = Step(site, users, rows, draw, number)
        draw.choices(list(KINDS), KINDS.values())[0](step)
        site.check(f"of-{step.other}" not in step.user.heard, f"{step.name} has got {step.user.heard}")
    site.same({key: row for key, *row in site.sql("TABLE notes")}, rows, "the table at the end")
