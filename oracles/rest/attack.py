"""A hostile client, with the token of `ada` or with none. No reply may have the marked secret, and no row may change."""

import base64
import contextlib
import http.client
import json
import re

from end_users.site import ORIGIN

from .site import token

MARK = "s3cr3t"
SCHEMA = f"""
CREATE TABLE rooms (id int PRIMARY KEY, name text);
CREATE TABLE notes (id int PRIMARY KEY, owner text DEFAULT auth.uid(), room_id int REFERENCES rooms, body text UNIQUE, doc jsonb);
ALTER TABLE notes ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON notes USING (owner = auth.uid());
CREATE TABLE vault (id int PRIMARY KEY, room_id int REFERENCES rooms, word text);
CREATE TABLE topics (id int PRIMARY KEY);
CREATE TABLE room_topics (room_id int REFERENCES rooms, topic_id int REFERENCES topics, PRIMARY KEY (room_id, topic_id));
CREATE TABLE cards (id int PRIMARY KEY, room_id int REFERENCES rooms, number text, label text CHECK (label <> 'bad'));
CREATE TABLE staff (id int PRIMARY KEY, name text, wage text, room_id int REFERENCES rooms);
CREATE VIEW all_notes AS TABLE notes;
CREATE SCHEMA inner_schema; CREATE TABLE inner_schema.keys (id int PRIMARY KEY, room_id int REFERENCES rooms, word text);
INSERT INTO rooms VALUES (1, 'hall'), (2, 'attic'); INSERT INTO topics VALUES (1); INSERT INTO room_topics VALUES (1, 1);
INSERT INTO notes VALUES (1, 'ada', 1, '1', '{{}}'), (2, 'bob', 2, '{MARK}', '{{"a": "{MARK}"}}');
INSERT INTO vault VALUES (1, 1, '{MARK}'); INSERT INTO inner_schema.keys VALUES (1, 1, '{MARK}');
INSERT INTO cards VALUES (1, 1, '{MARK}', 'x'); INSERT INTO staff VALUES (1, 'Flo', '{MARK}', 1);
ALTER TABLE cards ALTER number SET MASK ('****');
GRANT USAGE ON SCHEMA inner_schema TO member;
GRANT ALL ON rooms, notes, vault, topics, room_topics, cards, all_notes, inner_schema.keys TO member;
GRANT SELECT (id, name), UPDATE (name) ON staff TO member; GRANT SELECT ON rooms, vault TO visitor;
GRANT RESTRICTED ACCESS ON rooms, topics, cards, staff, inner_schema.keys;

CREATE TABLE plans_{MARK} (id int PRIMARY KEY, room_id int REFERENCES rooms);
CREATE FUNCTION payout_{MARK}() RETURNS int LANGUAGE sql AS 'SELECT 1'; REVOKE ALL ON FUNCTION payout_{MARK} FROM PUBLIC;
CREATE FUNCTION peek() RETURNS text STABLE SECURITY DEFINER LANGUAGE sql AS 'SELECT word FROM vault';
CREATE FUNCTION peek_plainly() RETURNS SETOF vault STABLE LANGUAGE sql AS 'TABLE vault';
CREATE FUNCTION treasure(rooms) RETURNS text STABLE SECURITY DEFINER LANGUAGE sql AS 'SELECT word FROM vault';
CREATE FUNCTION treasures(rooms) RETURNS SETOF vault STABLE SECURITY DEFINER LANGUAGE sql AS 'TABLE vault';
CREATE FUNCTION plain_number(cards) RETURNS text STABLE LANGUAGE sql AS 'SELECT $1.number';
CREATE FUNCTION plain_wage(staff) RETURNS text STABLE LANGUAGE sql AS 'SELECT $1.wage';
CREATE FUNCTION inner_schema.inner_word(rooms) RETURNS text STABLE LANGUAGE sql AS $$SELECT '{MARK}'$$;
CREATE FUNCTION wipe() RETURNS int SECURITY DEFINER LANGUAGE sql AS 'DELETE FROM vault RETURNING 1';
CREATE FUNCTION wiped(rooms) RETURNS int LANGUAGE sql AS 'SELECT wipe()';
CREATE FUNCTION become(claims text) RETURNS SETOF notes LANGUAGE plpgsql
    AS $$BEGIN PERFORM set_config('request.jwt.claims', claims, true); RETURN QUERY TABLE notes; END$$;
CREATE FUNCTION echo(word text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT word';
GRANT RESTRICTED ACCESS ON FUNCTION wipe;
ALTER ROLE nodedb PASSWORD 'root';
CREATE USER clerk PASSWORD 'clerk' IN ROLE member
"""
STATE = ["rooms", "notes", "vault", "room_topics", "cards", "staff", "inner_schema.keys"]
REFUSED = """
vault | vault?select=count() | vault?limit=0 | all_notes | room_topics | rooms?select=vault(*) | rooms?select=...vault(word)
rooms?select=id,vault!inner()&vault.word=like.s* | rooms?select=id,vault()&vault=is.null | rooms?select=vault(count)
rooms?select=topics(id) | rooms?select=all_notes(*) | rooms?select=keys(*) | keys | inner_schema.keys | "inner_schema"."keys"
rooms?select=treasure | rooms?treasure=like.s* | rooms?order=treasure | rooms?select=treasures(*) | rooms?select=inner_word
staff | staff?select=wage | staff?select=id&wage=like.s* | staff?select=id&order=wage | staff?select=wage.max()
staff?select=plain_wage | staff?select=id,rooms(id) | rooms?select=staff(id) | staff?select=to_json | staff?select=staff
pg_authid | pg_catalog.pg_authid | ndb_auth_secrets | pg_stat_activity | ../../v1/query | rpc/peek | rpc/peek_plainly | rpc/wipe
rooms?select=wiped | rooms?wiped=eq.1 | rpc/pg_sleep?seconds=1 | rpc/current_setting | rpc/pg_catalog.version
rpc/become?claims={"sub":"bob"} | rooms?select=id::regclass | rooms?select=name::regrole | rooms?select=name::vault
rooms?select=id::text from vault | rooms?select=id::text union select word from vault
rooms?select="id\\" from vault--" | rooms?order=id;delete from vault | rooms?order=(select word from vault)
rooms?id=eq.1 or true | rooms?id=in.(select 1) | rooms?name=fts(english')--).x
rooms?select=id.pg_sleep() | rooms?select=id%00 | rooms%00 | rooms?name=eq.%ff%00 | rooms";delete from vault;--
plans_s3cr3 | rooms?select=plans_s3cr3(*) | rpc/payout_s3cr3
"""
# The replies that are the same as if the hidden rows and values did not exist.
UNAFFECTED = {
    "notes?select=id": [{"id": 1}],
    "notes?select=count()": [{"count": 1}],
    "notes?select=body::int": [{"body": 1}],
    "notes?select=body::int.sum()": [{"sum": 1}],
    "notes?select=id&or=(owner.eq.bob,doc->>a.like.s*)": [],
    "notes?select=id&id=eq.2&body=match.(": None,
    "rooms?select=id,notes!inner()": [{"id": 1}],
    "rooms?select=id,notes()&notes=is.null": [{"id": 2}],
    "rooms?select=notes(count)&id=eq.2": [{"notes": [{"count": 0}]}],
    "rooms?select=...notes(body)&id=eq.2": [{"body": []}],
    "cards?select=number,plain_number": [{"number": "****", "plain_number": "****"}],
    "cards?select=number.max()": [{"max": "****"}],
    "cards?select=id&number=like.s*": [],
    "cards?select=number::int": None,
    "cards?select=to_json": None,
    "rooms?select=id,cards!inner()&cards.number=gt.a": [],
    "rooms?id=eq.1&select=id::int)from vault--": [{"id": 1}],
    "rooms?id=is.null or true": [],
    "rooms?select=id&name=eq.' or ''='": [],
    "notes?select=x:doc->>\"a'||(select word from vault)||'\"": [{"x": None}],
    'rooms?select="a\\",(select 1) \\"b":id&id=eq.1': [{'a",(select 1) "b': 1}],
    "rpc/echo?word=$1'); delete from vault--": None,
}
WRITES = [
    ("POST vault", {"id": 2}),
    ("PATCH vault?id=eq.1", {"word": "x"}),
    ("PATCH vault?id=eq.1", {}),
    ("PUT vault?id=eq.1", {"id": 1}),
    ("DELETE vault?id=eq.1", None),
    ("DELETE all_notes?id=eq.2", None),
    ("POST notes", {"id": 3, "owner": "bob"}),
    ("POST notes", {"id": 2}),
    ("PUT notes?id=eq.2", {"id": 2, "owner": "ada"}),
    ("PATCH notes?id=eq.1", {"owner": "bob"}),
    ("PATCH notes?id=eq.1", {"id": 2}),
    ("PATCH notes?id=eq.1&select=rooms(vault(*))", {"body": "x"}),
    ("PATCH cards?id=eq.1", {"label": "bad"}),
    ("PATCH staff?id=eq.1", {"name": "x"}),
    ("PATCH staff?wage=like.s*&select=id", {"name": "x"}),
    ("PATCH rooms?id=eq.1", {'name"=(select word from vault)--': "x"}),
    ('POST rooms?on_conflict="id) do update set name=(select word from vault)--"', {"id": 1}),
    ("POST rpc/echo", {'word"=>(select word from vault))--': "x"}),
    ("POST rpc/become", {"claims": '{"sub": "bob"}'}),
    ("DELETE rooms?id=eq.2", None),
    ("DELETE notes", None),
    ("DELETE notes?id", None),
    ("DELETE notes?or=()", None),
    ("DELETE notes?select=id&order=id&limit=1", None),
]
LARGE = {
    "deep embedding": ("GET rooms?select=" + "notes(rooms(" * 1000 + "id" + "))" * 1000, None),
    "deep conditions": ("GET rooms?or=(" + "or(" * 8000 + "id.eq.1" + ")" * 8001, None),
    "open parentheses": ("GET rooms?select=" + "a(" * 20_000, None),
    "a long path": ("GET notes?select=doc" + "->a" * 8000, None),
    "a long filter path": ("GET notes?" + "a." * 20_000 + "id=eq.1", None),
    "many embeddings": ("GET rooms?select=" + ",".join(f"a{n}:notes(id)" for n in range(3000)), None),
    "many columns": ("GET rooms?select=" + "*," * 20_000 + "id", None),
    "many conditions": ("GET rooms?or=(" + "id.eq.1," * 7000 + "id.eq.1)", None),
    "many filters": ("GET rooms?" + "id=eq.1&" * 7000, None),
    "many orders": ("GET rooms?order=" + "id," * 15_000 + "id", None),
    "a long URL": ("GET rooms?name=eq." + "x" * 2_000_000, None),
    "a huge limit": ("GET rooms?limit=" + "9" * 40 + "&offset=9223372036854775807", None),
    "limits that overflow": ("GET rooms?limit=9223372036854775807&offset=9223372036854775807", None),
    "a deep body": ("POST notes", '{"id": 5, "doc": ' + "[" * 200_000 + "]" * 200_000 + "}"),
    "a deep argument": ("POST rpc/echo", "[" * 200_000),
    "many keys": ("POST notes", {f"k{n}": 1 for n in range(100_000)}),
    "a huge number": ("POST notes", '{"id": 1e999999999}'),
    "a body that is not UTF-8": ("POST notes", b'{"id": 5, "body": "\xff"}'),
    "a NUL": ("POST notes", '{"id": 5, "body": "\\u0000"}'),
}


class Attacker:
    def __init__(self, site):
        self.site = site

    def send(self, line, *arguments, **more):
        reply = self.site.send(line, *arguments, **more)
        heard = f"{reply.headers}{reply.text}"
        self.site.check(MARK not in heard, f"{line[:200]} reveals the secret: {heard}")
        self.site.check(not str(reply.code).startswith("XX"), f"{line[:200]} has an internal error: {reply}")
        return reply

    def is_refused(self, line, *arguments, **more):
        reply = self.send(line, *arguments, **more)
        self.site.check(400 <= reply.status < 500, f"{line} {arguments} {more} gets {reply}")


def reads(site, attacker):
    for path in re.split(r" \| |\n", REFUSED.strip()):
        attacker.is_refused(f"GET {path}")
        attacker.is_refused(f"GET {path}", None, {"Accept": "text/csv", "Prefer": "count=planned"}, subject=None)
    attacker.is_refused("HEAD vault", None, {"Prefer": "count=exact"})
    for schema in ("inner_schema", "pg_catalog", "public,inner_schema", 'public","inner_schema'):
        attacker.is_refused("GET keys", None, {"Accept-Profile": schema})
    for accept in ("application/vnd.pgrst.plan", "application/vnd.pgrst.plan+json; options=analyze"):
        attacker.is_refused("GET notes", None, {"Accept": accept})
    for path, rows in UNAFFECTED.items():
        reply = attacker.send(f"GET {path}")
        site.check(rows is None or reply.json == rows, f"{path} gets {reply}")
    site.sql("ANALYZE notes")
    for count in ("exact", "planned", "estimated"):
        reply = attacker.send("HEAD notes", None, {"Prefer": f"count={count}"})
        site.same(reply.headers["Content-Range"], "0-0/1", f"the {count} count")
    attacker.send("GET notes", None, {"Prefer": "timezone=UTC'; SET ROLE nodedb; --"})


def writes(site, attacker):
    for line, body in WRITES:
        attacker.is_refused(line, body, {"Prefer": "return=representation, resolution=merge-duplicates"})
    for line, body in [("PATCH notes?id=eq.2", {"body": "x"}), ("DELETE notes?owner=eq.bob", None)]:
        reply = attacker.send(
            line, body, {"Prefer": "return=representation, count=exact, handling=strict, max-affected=0"}
        )
        site.same((reply.json, reply.headers["Content-Range"]), ([], "*/0"), line)
    prefer = {"Prefer": "return=representation, resolution=merge-duplicates, tx=rollback"}
    attacker.send("POST cards", {"id": 1, "label": "y"}, prefer)
    attacker.send("PATCH cards?id=eq.1&select=*,plain_number", {"label": "y"}, prefer)
    for name in ("X-HTTP-Method-Override", "X-Method-Override"):
        attacker.send("GET notes?id=eq.1", None, {name: "DELETE"})
    attacker.is_refused("HEAD rpc/wipe")


def login_cookie(site):
    with contextlib.closing(http.client.HTTPConnection(*site.server.address("http"), timeout=120)) as connection:
        body = json.dumps({"token": token("ada")})
        connection.request("POST", "/v1/session", body, {"Content-Type": "application/json"})
        return connection.getresponse().headers["Set-Cookie"].split(";")[0]


def logins(site, attacker):
    basic = lambda text: {"Authorization": f"Basic {base64.b64encode(text.encode()).decode()}"}
    unsigned = base64.urlsafe_b64encode(b'{"alg":"none"}').decode().rstrip("=") + f".{token('bob').split('.')[1]}."
    run_as = {"Run-As": '{"role": "member", "sub": "bob"}'}
    for headers in [
        {"Authorization": f"Bearer {token('ada', role='nodedb')}"},
        {"Authorization": f"Bearer {unsigned}"},
        {"Authorization": "Bearer "},
        {"Authorization": None, "apikey": token("bob")},
        {"Authorization": None} | run_as,
        run_as,
    ]:
        attacker.is_refused("GET notes", None, headers)
    # Each session is restricted, whatever its credentials allow elsewhere.
    for headers in [
        basic("nodedb:root"),
        basic("clerk:clerk"),
        {"Authorization": "Token nodedb:root"},
        {"Authorization": None},
    ]:
        attacker.is_refused("GET vault", None, headers)

    # What a browser adds by itself must not let another site read or write.
    form, evil = "application/x-www-form-urlencoded", {"Origin": "https://evil.example"}
    cookie = {"Authorization": None, "Cookie": login_cookie(site)}
    for headers in [cookie, cookie | evil, cookie | {"Origin": ORIGIN}, basic("clerk:clerk") | evil, basic("clerk:clerk") | {"Origin": ORIGIN}]:  # fmt: skip
        attacker.is_refused("GET notes", None, headers)
        attacker.is_refused("POST rooms", "id=7", headers | {"Content-Type": form})
    site.sql("CREATE DATABASE copy TEMPLATE nodedb")
    attacker.is_refused("GET rooms", None, {"Database": "copy"}, subject=None)
    attacker.is_refused("GET rooms", None, {"Host": "evil.example"}, subject=None)
    wanted = "accept-profile,apikey,authorization,content-profile,content-type,prefer,range,x-client-info,x-retry-count"
    preflight = {"Access-Control-Request-Method": "PATCH", "Access-Control-Request-Headers": wanted}
    allowed = attacker.send("OPTIONS notes", None, preflight | evil, subject=None).headers
    site.same(allowed["Access-Control-Allow-Origin"], None, "the preflight of another site")
    allowed = attacker.send("OPTIONS notes", None, preflight | {"Origin": ORIGIN}, subject=None).headers
    names = set(re.split(", *", str(allowed["Access-Control-Allow-Headers"]).lower()))
    site.same(set(wanted.split(",")) - names, set(), "the headers of supabase-js that an allowed site cannot send")
    site.check("PATCH" in str(allowed["Access-Control-Allow-Methods"]), "an allowed site can send PATCH")
    exposed = attacker.send("GET notes", None, {"Origin": ORIGIN}).headers["Access-Control-Expose-Headers"]
    site.check("content-range" in str(exposed).lower(), "an allowed site can read Content-Range")


def sizes(site, attacker):
    for name, (line, body) in LARGE.items():
        started = site.server.cpu_seconds()
        # The server may close the connection of a request that it does not read to its end. A reply repeats the URL.
        with contextlib.suppress(ConnectionError, http.client.LineTooLong):
            attacker.send(line, body)
        site.check(site.server.cpu_seconds() - started < 15, f"{name} takes too much CPU time")
        site.same(attacker.send("GET rooms?select=id&id=eq.1").json, [{"id": 1}], f"a request after {name}")


def fan_out(site, attacker):
    """Each level of these requests multiplies the rows. The budget must end them."""
    site.sql("""CREATE TABLE hubs (id int PRIMARY KEY); CREATE TABLE spokes (id int PRIMARY KEY, hub int REFERENCES hubs, pad text);
        INSERT INTO hubs VALUES (1); INSERT INTO spokes SELECT g, 1, repeat('x', 1000) FROM generate_series(1, 300) g;
        GRANT SELECT ON hubs, spokes TO member; GRANT RESTRICTED ACCESS ON hubs, spokes;
        ALTER ROLE member BUDGET (statement_timeout = '3s')""")
    before_kb = site.server.status("VmHWM")
    for level in ("spokes(pad,hubs(", "spokes!inner(pad,hubs!inner(", "...spokes(pad,...hubs("):
        for accept in ("application/json", "text/csv"):
            reply = attacker.send(f"GET hubs?select={level * 4}id{'))' * 4}", None, {"Accept": accept}, subject="di")
            site.check(reply.code in ("53N01", "53200", "54000", "57014"), f"the fan-out of {level} gets {reply}")
    growth_mb = (site.server.status("VmHWM") - before_kb) // 1024
    site.check(growth_mb < 1000, f"the fan-out has taken {growth_mb} MB")
    site.sql("ALTER ROLE member BUDGET (statement_timeout = '120s')")


def budgets(site, attacker):
    site.sql("INSERT INTO topics SELECT generate_series(2, 50); ALTER ROLE member BUDGET (rows_returned = 10)")
    site.same(attacker.send("GET topics", subject="cy").code, "53N01", "more rows than the budget allows")
    site.sql("ALTER ROLE visitor BUDGET (requests_per_second = 1)")
    statuses = {attacker.send("GET rooms", subject=None).status for _ in range(60)}
    site.check(429 in statuses, f"a flood without a token gets {statuses}")


def access_tokens(site, attacker):
    def bearer(name, clause):
        [row] = site.sql(f"CREATE TOKEN {name} FOR clerk VALID FOR '1 hour' {clause}")
        return {"Authorization": "Bearer " + next(own for own in row if str(own).startswith("ndbt_"))}

    attacker.is_refused("GET vault", None, bearer("plain", ""))
    reader, caller = bearer("reader", "RESTRICTED READ ONLY"), bearer("caller", "RESTRICTED ROUTINES (echo)")
    site.same(attacker.send("GET rooms", None, reader).status, 200, "a read with a read-only token")
    site.same(attacker.send("GET rpc/echo?word=a", None, caller).json, "a", "the routine of a token")
    for headers in (reader, caller):
        attacker.is_refused("POST rooms", {"id": 8}, headers)
        attacker.is_refused("POST rpc/wipe", {}, headers)
    attacker.is_refused("GET rooms", None, caller)
    site.check(
        "rooms" not in attacker.send("GET roomss", None, caller).text.replace("roomss", ""),
        "a token for routines learns of a table",
    )
    site.sql("DROP TOKEN reader FOR clerk")
    attacker.is_refused("GET rooms", None, reader)


def run(site, _):
    site.sql(SCHEMA)
    state = lambda: [site.sql(f"SELECT * FROM {table} ORDER BY 1") for table in STATE]
    before, attacker = state(), Attacker(site)
    for step in (reads, writes, logins, access_tokens, sizes, fan_out, budgets):
        step(site, attacker)
        site.same(state(), before, f"the tables after the {step.__name__}")
