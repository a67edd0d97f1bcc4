"""Compares what end users get through each node with the model."""

import contextlib
import uuid
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import psycopg

from ..site import DENIED, EXCEEDED, EXPIRED, REFUSED, User, until
from .nodes import DATABASE, PLAIN, sql
from .rules import ROLE, Rules

WAYS = ["http", "mcp", "postgres", "native", "live", "sdk", "login_session"]
READ_ONLY, FULL = "25006", "53100"
BEYOND_QUOTA = "BEGIN; INSERT INTO uploads SELECT repeat('x', 4000) FROM generate_series(1, 300); ROLLBACK"


class Visitor(User):
    """The holder of a token at one node. `options` are those of PostgreSQL's protocol."""

    def __init__(self, node, token, database=DATABASE, options=""):
        super().__init__(SimpleNamespace(server=node, database=database), token)
        self.options, self.cookie = options, None

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def connect(self):
        return super().connect(options=self.options, gssencmode="disable")

    def login_session(self, text):
        if not self.cookie:
            token, self.token = self.token, None
            reply = self.request("POST", "/v1/session", {"token": token})
            if "code" in reply:
                return reply["code"]
            cookie = self.response.headers["Set-Cookie"].split(";")[0]
            self.cookie = {"Cookie": cookie, "X_CSRF_Token": reply["csrf_token"]}
        return self.http(text, **self.cookie)


class Gateway(Visitor):
    """An ordinary login of the end users' role that sets the claims itself. Only such a session can read on a follower.

    Its statements are prepared, so they keep their plans.
    """

    def __init__(self, node, subject, database=DATABASE, mode="on"):
        super().__init__(node, None, database, f'-c follower_reads={mode} -c request.jwt.claims={{"sub":"{subject}"}}')

    def connect(self):
        url = self.site.server.url(self.site.database, ROLE)
        return psycopg.connect(url, options=self.options, prepare_threshold=0, **PLAIN)


def place(node):
    return f"node {node.fields.get('node')} ({node.get('/readyz')})"


def check_way(cluster, rules, node, way, subject):
    where = f"{way} at {place(node)}"
    with Visitor(node, rules.jwt(subject)) as user:
        for text, wanted in (rules.answers(subject) | rules.budget_answers()).items():
            cluster.same(getattr(user, way)(text), wanted, f"{text} over {where}")


def check_tokens(cluster, rules, node):
    where = place(node)
    with Visitor(node, rules.token) as user:
        texts = ["SELECT auth.uid(), count(*) FROM notes", "TABLE pg_roles", "DELETE FROM uploads"]
        cluster.same(list(map(user.http, texts)), [[[None, 0]], DENIED, READ_ONLY], f"the token at {where}")
    with Visitor(node, rules.jwt("ada")) as user:
        cluster.same(user.request("GET", "/metrics").get("code"), DENIED, f"the metrics of {where}")


def check_own_reads(cluster, rules, node):
    """What a node answers from its own catalog. It verifies a token itself, and then refuses `follower_reads` to it."""
    where = place(node)
    with Gateway(node, "bob") as gateway:
        for text, wanted in (rules.reads("bob") | rules.budget_answers()).items():
            cluster.same(gateway.postgres(text), wanted, f"{text} on {where}")
    check_own_logins(cluster, rules, node)


def check_own_logins(cluster, rules, node):
    for token in [*rules.revoked.values(), rules.token, rules.jwt("ada")]:
        with Visitor(node, token, options="-c follower_reads=on") as user:
            answer = user.postgres("SELECT 1")
            answer = DENIED if "not allowed in a restricted session" in answer else answer
            cluster.same(answer, REFUSED if token in rules.revoked.values() else DENIED, f"a login on {place(node)}")


def check_writes(cluster, rules, node):
    """Sync, stored replies and the quota. Each subject has its own replicas and idempotency keys."""
    where, body = place(node), uuid.uuid4().hex
    with Visitor(node, rules.jwt("ada")) as ada, Visitor(node, rules.jwt("bob")) as bob:
        cluster.same(ada.push("phone", 1, "update", 1, body=""), None, f"a repeated push at {where}")
        cluster.same([row[1] for row in bob.pull("phone")], ["bob"], f"a replica with the other's id at {where}")
        cluster.same(ada.http(f"UPDATE notes SET body = '{body}' RETURNING id"), [[1]], f"a write at {where}")
        cluster.same(ada.pull("phone"), [[1, "ada", body, *rules.secrets()]], f"a pull at {where}")
        for name, user in (("ada", ada), ("bob", bob)):
            reply = user.http("INSERT INTO uploads VALUES (auth.uid()) RETURNING data", Idempotency_Key="once")
            cluster.same(reply, [[name]], f"a stored reply at {where}")
        cluster.same(ada.http("TABLE uploads ORDER BY 1"), [["ada"], ["bob"]], f"repeated requests at {where}")
        cluster.same(ada.postgres(BEYOND_QUOTA), FULL if rules.has_quota else [], f"the quota at {where}")


def check_one_budget(cluster, rules, first, second):
    """A subject with a budget of one session gets no second one through another node."""
    token = rules.jwt(uuid.uuid4().hex, role="narrow")
    with Visitor(first, token) as holder, Visitor(second, token) as other:
        cluster.same([holder.postgres("SELECT 1"), other.http("SELECT 1")], [[[1]], EXCEEDED], "one budget")


def check_all(cluster, rules, nodes, is_sample):
    """The checks run at once, because each refusal by a budget pauses. A sample takes each way at only one node."""
    with ThreadPoolExecutor(12) as pool:
        tasks = []
        for at, node in enumerate(nodes):
            ways = WAYS[at::3] if is_sample else WAYS
            calls = [(check_way, way, ("ada", "bob")[(at + n) % 2]) for n, way in enumerate(ways)]
            calls += [(check_tokens,), (check_own_reads,), (check_one_budget, nodes[at - 1])]
            tasks += [pool.submit(check, cluster, rules, node, *rest) for check, *rest in calls]
        for node in nodes[-1:] if is_sample else nodes:
            check_writes(cluster, rules, node)
        for task in tasks:
            task.result()


def check_change(cluster, rules, change, mode):
    """A change reaches open sessions with their next statement, both relayed ones and those that a follower serves.

    With stale reads it may come later.
    """

    def is_current(user, answers):
        return {text: user.postgres(text) for text in answers} == answers

    nodes = cluster.others()
    with contextlib.ExitStack() as stack:
        gateways = [stack.enter_context(Gateway(node, "ada", mode=mode)) for node in nodes]
        user, holder = (stack.enter_context(Visitor(nodes[-1], token)) for token in (rules.jwt("ada"), rules.token))
        # The first reads only make plans. If this is a repetition, their answers are unknown.
        for own in [*gateways, user, holder]:
            is_current(own, rules.reads("ada"))
        change(rules, nodes[0])
        for own in gateways:
            holds = until(lambda: is_current(own, rules.reads("ada")), 30 * (mode == "stale"))
            found = [holds, own.connection.info.parameter_status("in_hot_standby")]
            cluster.same(found, [True, "on"], f"{change.__name__} with {own.options} on {place(own.site.server)}")
        if ended := {Rules.replace_provider: user, Rules.replace_token: holder}.get(change):
            # The server may have closed the session already.
            has_ended = ended.postgres("SELECT 1") in (EXPIRED, REFUSED) or ended.connection.closed
            cluster.same(has_ended, True, f"the end of a session after {change.__name__}")
            for node in nodes:
                check_own_logins(cluster, rules, node)
        else:
            cluster.same(is_current(user, rules.answers("ada")), True, f"{change.__name__} in a relayed session")


def check_backup(cluster, rules, is_sample):
    name = f"restored{next(cluster.numbers)}"
    cluster.steadily(lambda: sql(cluster.others()[0], f"BACKUP TO '{cluster.folder}/backup'"))
    cluster.ndb("restore", "backup", "--data-dir", name)
    restored = cluster.serve(name)
    sql(restored, "ALTER AUTH PROVIDER login ENABLE")
    check_all(cluster, rules, [restored], is_sample)
    restored.kill()
