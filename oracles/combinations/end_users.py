"""End users on the tables of a round: two subjects log in with JWTs, while the owner goes on changing the schema.

They work on a copy of the database and have their own random numbers, so the rest of the round does not change.
PostgreSQL is the judge, and models what it lacks:

    a login           SET ROLE, and the claims in a setting that its own auth.uid() and auth.jwt() read
    a closed object   the role has no privilege on it, while in NodeDB it has all
    rows_returned     a statement that returns more rows fails, and is rolled back
    a mask            the masked values are written to the table, in a transaction that is rolled back
"""

import contextlib
import json
import os
import re
import urllib.parse
from types import SimpleNamespace

import jwt
from psycopg.conninfo import make_conninfo

from end_users.site import AUDIENCE, DENIED, EXCEEDED, ISSUER, SECRET, User, claims

from . import definitions, firings, objects, queries, writes
from .connection import ANY_ROLE, END_USER, GUEST, OWNER, SUPERUSER, Answer, Connection, Difference, literal, quote
from .draw import NothingFits, Statement, listed
from .reference import SESSION
from .schema import SCHEMAS, SECRET_COLUMN
from .statements import STATEMENTS, attempt

ROLE = quote(END_USER)
# What a copy of the database must have.
CATALOG = [f"TABLE ndb_{view}" for view in ("auth_secrets", "restricted_access")]
# A copy's providers are disabled.
CATALOG += ["SELECT name, issuer, audience, jwks, roles, role_claim FROM ndb_auth_providers"]
CATALOG += ["SELECT * FROM ndb_budgets WHERE NOT is_default"]
PROVIDER = (
    f"CREATE AUTH PROVIDER IF NOT EXISTS login ISSUER '{ISSUER}' AUDIENCE '{AUDIENCE}' SECRET '{SECRET}' ROLES ({ROLE})"
)
# A restricted session cannot convert the values of regclass and similar types from or to text.
LOOKUP = "(looking up the name of an object|type regnamespace) is not allowed in a restricted session"
# Random statements write and search these texts too.
SUBJECTS = {"red": {"teams": ["red", "Blue", "1", ""]}, "it's": {"teams": ["it's", "größe", "1", "red green"]}}
OWNERSHIPS = [
    "{} = auth.uid()",
    "{} = auth.uid()",
    "{} = (SELECT auth.uid())",
    "{} >= auth.jwt() ->> 'sub'",
    "auth.jwt() -> 'teams' ? {}",
    "{} IN (SELECT jsonb_array_elements_text(auth.jwt() -> 'teams'))",
]

MODEL = """
    CREATE SCHEMA auth; GRANT USAGE ON SCHEMA auth TO PUBLIC;
    CREATE FUNCTION auth.jwt() RETURNS jsonb STABLE RETURN current_setting('request.jwt.claims', true)::jsonb;
    CREATE FUNCTION auth.uid() RETURNS text STABLE RETURN auth.jwt() ->> 'sub';
"""
# For each relation and routine: whether it is open without a grant, and whether it must be opened. The model cannot
# close what a policy reads, because PostgreSQL wants the privilege there too. The same holds for functions in definitions.
OBJECTS = """
    SELECT nspname, relname, c.oid, relrowsecurity OR 'security_invoker=true' = ANY (reloptions),
        EXISTS (SELECT FROM pg_policy p WHERE concat(polqual, polwithcheck) LIKE '%:relid ' || c.oid || ' %')
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid >= 16384
    UNION ALL SELECT nspname, proname, p.oid, NOT prosecdef, prosecdef AND prokind <> 'p'
    FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace WHERE p.oid >= 16384
"""
# The columns of a table and its partitions that a policy, a view or a generated column reads. These see plain values.
READ_BY_DEFINITIONS = """
    SELECT attname FROM pg_depend JOIN pg_attribute ON (attrelid, attnum) = (refobjid, refobjsubid)
    WHERE classid::regclass::text IN ('pg_policy', 'pg_rewrite', 'pg_attrdef') AND deptype = 'n'
        AND {}::regclass IN (attrelid, pg_partition_root(attrelid))
"""


def own_policy(draw, table=None):
    """Gives the rows of a table to the subjects, by a new column or by one that it has."""
    table = table or draw.table()
    texts = [column.sql for column in draw.columns(table, fields=False, written=True) if column.type == "text"]
    if texts and draw.chance(0.6):
        column = draw.choice(texts)
        parts = [f"ALTER TABLE {table.sql} ALTER {column} SET DEFAULT auth.uid()"]
    else:
        column = quote(draw.numbered("subject"))
        parts = [f"ALTER TABLE {table.sql} ADD {column} text DEFAULT auth.uid()"]
    if draw.chance(0.5):
        parts.append(f"CREATE INDEX {quote(draw.numbered('btree'))} ON {table.sql} ({column})")
    condition = draw.choice(OWNERSHIPS).format(column) + draw.maybe(f" OR {draw.condition(table)}", 0.3)
    parts.append(f"CREATE POLICY {quote(draw.numbered('policy'))} ON {table.sql} TO {ROLE} USING ({condition})")
    return "; ".join([*parts, f"ALTER TABLE {table.sql} ENABLE ROW LEVEL SECURITY"])


def own_view(draw):
    table = draw.table()
    columns = draw.columns(table, fields=False)
    condition = draw.choice(OWNERSHIPS).format(draw.pick(c.sql for c in columns if c.type == "text"))
    return (
        f"CREATE VIEW {draw.new_relation('view').sql}{draw.maybe(' WITH (security_invoker)')} AS "
        f"SELECT {listed(columns)} FROM {table.sql} WHERE {condition}{draw.maybe(' WITH CHECK OPTION')}"
    )


def read_materialized(draw):
    """It reads no rows, because those of an incremental view are newer than PostgreSQL's."""
    return f"{draw.pick(draw.schema.materialized).select()} LIMIT 0"


FORBIDDEN = [writes.block, writes.write_current, definitions.preview]
SEARCHES = [queries.fused, queries.text_search, queries.ranked_text, queries.nearest]
READS = [make for make in queries.QUERIES if make not in (queries.without_index, *SEARCHES)]
READS += [queries.unnested, queries.rows_from, queries.recursive, queries.sampled, *[queries.filtered] * 3]
WRITES = [
    kind.make
    for kind in STATEMENTS
    if GUEST in kind.roles and kind.make not in (*FORBIDDEN, writes.copy, queries.query, queries.without_index)
    for _ in range(round(kind.weight + 0.5))
]
ALLOWED = [*READS, *SEARCHES, *WRITES, read_materialized]
CHANGES = [kind.make for kind in STATEMENTS if kind.changes_schema and GUEST not in kind.roles]
CHANGES += [
    own_policy,
    own_view,
    definitions.create_view,
    definitions.create_engine_index,
    objects.create_procedure,
] * 4


def some_statement(draw, makers):
    """The name of one of these functions, and its statement."""
    for make in draw.sample(makers, len(makers)):
        if statement := attempt(draw, make):
            return make.__name__, statement
    raise NothingFits


def set_claims(name, scope="SESSION"):
    return f"SET {scope} request.jwt.claims = {literal(json.dumps({'sub': name, **SUBJECTS[name]}))}"


class Login(Connection):
    """A connection that keeps its role. With `rows_max` it models the budget."""

    rows_max = float("inf")

    def run(self, sql, role=ANY_ROLE, data=None):
        answer = super().run(sql, ANY_ROLE, data)
        return Answer(code=EXCEEDED, message="too many rows") if len(answer.rows) > self.rows_max else answer


class Subject:
    """An end user's sessions in NodeDB, and their model. `stack` closes them."""

    def __init__(self, owner, database, name, rows_max, stack):
        self.name, server = name, owner.node.server
        token = jwt.encode(claims(name, **SUBJECTS[name]), SECRET)
        self.site, self.token = SimpleNamespace(server=server, database=database), token
        self.session, self.model = Login(server.url(database, "token", token)), Login(owner.reference.address)
        for own in (self.session, self.model):
            stack.callback(own.close)
        self.model.must(f"{SESSION}; SET ROLE {ROLE}; {set_claims(name)}")
        self.model.rows_max = rows_max
        self.round = owner.fork(self.session, self.model, owner.draw)


class Application:
    """The steps of the owner and of the subjects. `owner` is the round on the two copies."""

    def __init__(self, owner, subjects):
        self.owner, self.subjects, self.draw = owner, subjects, owner.draw
        # By PostgreSQL's OID, which a rename keeps: whether the object is opened, and its last grant in NodeDB.
        self.opened, self.grants = {}, {}

    def on_node(self, sql):
        self.owner.log(sql)
        self.owner.node.connection.must(sql)

    def count(self, name, code):
        (self.owner.failed if code else self.owner.done)[f"end user: {name}"] += 1

    def subject(self):
        subject = self.draw.choice(self.subjects)
        self.owner.history.append(f"-- the guest is the subject {subject.name}")
        return subject

    def grant(self, switched_share=0):
        """Grants new objects, opens most of them, and opens or closes a share of all. The model follows."""
        schema, model = self.draw.schema, []
        known = {row[:2]: row[2:] for row in self.owner.reference.must(OBJECTS)}
        routines = [routine for routine in schema.routines if routine.kind not in ("fire", "fold")]
        for own in schema.tables + schema.views + schema.materialized + routines:
            oid, is_open, is_needed = known[own.schema, own.name]
            name, rights = f"{'ROUTINE' if own in routines else 'TABLE'} {own.sql}", "ALL"
            if own.column(SECRET_COLUMN):
                shown = listed(column for column in own.columns if column.name != SECRET_COLUMN)
                rights = "INSERT, UPDATE, DELETE" + (shown and f", SELECT ({shown})")
            grant = f"GRANT {rights} ON {name} TO {ROLE}"
            if self.grants.get(oid) != rights:
                self.on_node(grant)
            wanted = self.opened.get(oid, self.draw.chance(0.2 if is_open == "t" else 0.7))
            wanted = wanted != self.draw.chance(switched_share) or is_needed == "t"
            if wanted != self.opened.get(oid, False):
                self.on_node(f"{'GRANT' if wanted else 'REVOKE'} RESTRICTED ACCESS ON {name}")
            self.opened[oid], self.grants[oid] = wanted, rights
            model.append(grant if wanted or is_open == "t" else f"REVOKE ALL ON {name} FROM {ROLE}, PUBLIC")
        self.owner.reference.must("; ".join(model))

    def switch_access(self):
        self.grant(0.25)

    def change(self, statement):
        if not self.owner.compare(statement, OWNER).code:
            self.owner.read_schema()
            firings.compare(self.owner, statement.sql)
            for subject in self.subjects:
                subject.model.must("DISCARD PLANS")

    def change_schema(self):
        self.change(some_statement(self.draw, CHANGES)[1])
        self.grant()

    def work(self):
        """One statement, or a transaction."""
        names, statements = zip(*(some_statement(self.draw, ALLOWED) for _ in range(self.draw.choice([1, 1, 1, 3]))))
        subject = self.subject()
        for statement in statements:
            statement.may_fail = True
        if statements[1:]:
            answers = subject.round.compare_together(statements, GUEST)
        else:
            answers = [subject.round.compare(statements[0], GUEST)]
            if statements[0].reference == "" and not answers[0].code:
                self.compare_unrestricted(subject, statements[0].sql, answers[0])
        for name, answer in zip(names, answers):
            self.count("beyond the budget" if answer.code == EXCEEDED else name, answer.code)
        firings.compare(self.owner, "; ".join(statement.sql for statement in statements))

    def compare_unrestricted(self, subject, sql, found):
        """Judges a search that PostgreSQL lacks by an ordinary session with the same role and claims."""
        expected = self.owner.node.connection.run(f"{set_claims(subject.name, 'LOCAL')}; {sql}", END_USER)
        if found.outcome() != expected.outcome():
            raise Difference(f"{sql}\n  restricted: {found}\n  with SET ROLE: {expected}")

    def read_alike(self):
        """Both subjects send one text, so they share its plan. Each takes a random way in."""
        relation = self.draw.pick(self.draw.schema.tables + self.draw.schema.views)
        sql = f"SELECT count(*) FROM {relation.sql}"
        # Like PostgREST, the REST interface serves no partitions.
        partition = f"SELECT 1 FROM pg_class WHERE oid = {literal(relation.sql)}::regclass AND relispartition"
        ways = ["http", "mcp", "postgres", "native", "live", *["rest"] * (not self.owner.reference.must(partition))]
        for subject in self.subjects:
            way = self.draw.choice(ways)
            self.owner.log(sql, f"{subject.name} over {way}")
            # A live query would stay, and its later errors would be taken for answers.
            with contextlib.closing(User(subject.site, subject.token)) as user:
                found = rest_count(user, relation) if way == "rest" else getattr(user, way)(sql)
            expected = subject.model.run(sql)
            if found != (expected.code or [[int(expected.rows[0][0])]]) and not is_lookup(found, user.heard):
                raise Difference(f"{sql}\n  NodeDB: {found} {user.heard}\n  PostgreSQL: {expected}")
            self.count(f"over {way}", expected.code)

    def try_forbidden(self):
        sql = some_statement(self.draw, self.draw.choice([FORBIDDEN, CHANGES, [definitions.truncate]]))[1].sql
        answer = self.subject().session.run(sql)
        self.owner.log(sql, f"as the guest, {answer.code}")
        if answer.code != DENIED or "restricted session" not in answer.message:
            raise Difference(f"{sql}\n  gives a restricted session {answer}")
        self.count("forbidden", answer.code)

    def read_masked(self):
        """Sets a mask that depends on the subject, compares queries of its table, and drops it."""
        draw, table = self.draw, self.draw.table()
        plain = self.owner.reference.must(READ_BY_DEFINITIONS.format(literal(table.sql)))
        column = draw.pick(c for c in draw.columns(table, fields=False, written=True) if (c.name,) not in plain)
        shown = f"(auth.uid() = 'red') = ({draw.condition(table, fields=False)})"
        mask = f"CASE WHEN {shown} THEN {column.sql} ELSE {draw.value(column, 0.4)} END"
        reads = [some_statement(draw, READS)[1] for _ in range(12)]
        reads = [Statement(table.select([column])), *(r for r in reads if table.sql in r.sql and column.sql in r.sql)]
        alter = f"ALTER TABLE {table.sql} ALTER {column.sql}"
        if self.owner.compare(Statement(f"{alter} SET MASK ({mask})", "", may_fail=True), OWNER).code:
            return
        store = (
            "RESET ROLE; SET LOCAL session_replication_role = replica; "
            f"UPDATE {table.sql} SET {column.sql} = {mask}; SET ROLE {ROLE}"
        )
        for read in (read for read in reads if read.reference != ""):
            subject = self.subject()
            subject.model.end("BEGIN")
            # A constraint may reject the masked values.
            expected = not subject.model.run(store).code and subject.model.run(read.reference or read.sql)
            subject.model.end("ROLLBACK")
            found = subject.session.run(read.sql)
            self.owner.log(read.sql, f"as the guest, {found.code}")
            if expected and not is_lookup(found.code, found.message) and "0A000" not in (found.code, expected.code):
                if found.outcome() != expected.outcome():
                    raise Difference(f"{read.sql}\n  NodeDB: {found}\n  PostgreSQL with masked values: {expected}")
                self.count("masked read", found.code)
        self.on_node(f"{alter} DROP MASK")

    def run(self, steps):
        for table in self.draw.schema.tables:
            if self.draw.chance(0.7) and (statement := attempt(self.draw, lambda draw: own_policy(draw, table))):
                self.change(statement)
        self.grant()
        for step in self.draw.choices(list(STEPS), STEPS.values(), k=steps):
            with contextlib.suppress(NothingFits):
                step(self)
        for table in self.draw.schema.tables:
            self.owner.compare(Statement(table.select()), SUPERUSER)


def rest_count(user, relation):
    path = f"{urllib.parse.quote(relation.name, safe='')}?select=count()"
    return user.rest("GET", path, Accept_Profile=relation.schema)


def is_lookup(code, message):
    return code == DENIED and re.search(LOOKUP, message)


STEPS = {
    Application.work: 20,
    Application.change_schema: 4,
    Application.read_alike: 2,
    Application.read_masked: 3,
    Application.switch_access: 1,
    Application.try_forbidden: 1,
}


@contextlib.contextmanager
def copied(connection, name):
    """A connection to a copy of the database of `connection`."""
    [(source,)] = connection.must("SELECT current_database()")
    connection.must(f"CREATE DATABASE {name} TEMPLATE {source}")
    try:
        with contextlib.closing(Connection(make_conninfo(connection.address, dbname=name))) as copy:
            schemas = ", ".join(map(quote, SCHEMAS))
            copy.must(f"""GRANT CREATE ON DATABASE {name} TO PUBLIC; GRANT USAGE ON SCHEMA {schemas} TO {ROLE};
                GRANT USAGE ON ALL SEQUENCES IN SCHEMA {schemas} TO {ROLE}; {set_claims("red")}""")
            yield copy
    finally:
        connection.must(f"DROP DATABASE {name} WITH (FORCE)")


def check(round_):
    if not round_.end_user_steps:
        return
    draw, database = round_.draw.fork(f"{round_.seed} end users"), f"end_users_{os.getpid()}"
    rows_max = draw.choice([3, 6, 1000])
    round_.history.append(f"-- in a copy of the database, with rows_returned = {rows_max}")
    with contextlib.ExitStack() as stack:
        node, reference = (stack.enter_context(copied(c, database)) for c in (round_.node.connection, round_.reference))
        reference.must(MODEL + SESSION)
        node.must(f"""{PROVIDER}; ALTER AUTH PROVIDER login ENABLE;
            GRANT RESTRICTED ACCESS ON firings; ALTER ROLE {ROLE}
            BUDGET (rows_returned = {rows_max}, requests_per_second = 'unlimited', statement_timeout = '60s')""")
        owner = round_.fork(node, reference, draw)
        owner.read_schema()
        subjects = [Subject(owner, database, name, rows_max, stack) for name in SUBJECTS]
        Application(owner, subjects).run(round_.end_user_steps)
    round_.history.append("-- in the round's database again")


def create(round_):
    """Leaves a provider, a budget and opened objects for the checks after a dump, a restore and a kill."""
    draw, schema = round_.draw.fork(f"{round_.seed} opened"), round_.schema
    names = [f"TABLE {own.sql}" for own in schema.tables + schema.views + schema.materialized]
    names += [f"ROUTINE {own.sql}" for own in schema.routines]
    names += [f"CHANGE STREAM {quote(name)}" for name in schema.streams]
    opening = [f"GRANT RESTRICTED ACCESS ON {name}" for name in names if draw.chance(0.6)]
    for sql in [PROVIDER, f"ALTER ROLE {ROLE} TOTAL BUDGET (sessions = {draw.randint(100, 200)})", *opening]:
        round_.log(sql)
        round_.node.connection.must(sql)
