"""A script for Python's `postgrest`, unmodified, with the tokens of two end users."""

import asyncio

from postgrest import APIError, AsyncPostgrestClient, CountMethod, ReturnMethod, SyncPostgrestClient

from .site import token

SCHEMA = """
CREATE TABLE lists (id int PRIMARY KEY, owner text NOT NULL DEFAULT auth.uid(), name text);
CREATE TABLE tasks (
    id int PRIMARY KEY, list_id int REFERENCES lists ON DELETE CASCADE, title text, done boolean DEFAULT false, tags text[], extra jsonb
);
ALTER TABLE lists ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON lists USING (owner = auth.uid());
ALTER TABLE tasks ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON tasks USING (list_id IN (SELECT id FROM lists));
CREATE TABLE other.colours AS SELECT 'red' AS name; GRANT RESTRICTED ACCESS ON other.colours;
GRANT ALL ON lists, tasks, other.colours TO member;
CREATE FUNCTION open_tasks(list int) RETURNS SETOF tasks STABLE LANGUAGE sql AS 'SELECT * FROM tasks WHERE list_id = list AND NOT done';
CREATE FUNCTION finish(task int) RETURNS boolean LANGUAGE sql AS 'UPDATE tasks SET done = true WHERE id = task RETURNING done'
"""
TASKS = [
    {"id": 1, "list_id": 1, "title": "Buy green tea", "tags": ["shop", "drink"], "extra": {"shop": "corner"}},
    {"id": 2, "list_id": 1, "title": "Call Bob, later", "done": True},
    {"id": 3, "list_id": 1, "title": "Water the plants", "tags": ["home"]},
]


def outcome(request):
    """The data of a request, or the code of its error."""
    try:
        response = request.execute()
        return response and response.data
    except APIError as error:
        return error.code


def reads(site, ada):
    ids = lambda: ada.table("tasks").select("id").order("id")
    for request, wanted in [
        (ids().eq("done", False), [1, 3]),
        (ids().in_("title", ["Call Bob, later", "none"]), [2]),
        (ids().not_.is_("tags", "null"), [1, 3]),
        (ids().contains("tags", ["shop"]), [1]),
        (ids().contains("extra", {"shop": "corner"}), [1]),
        (ids().eq("extra->>shop", "corner"), [1]),
        (ids().ilike("title", "%TEA%"), [1]),
        (ids().like_any_of("title", "Buy*,Water*"), [1, 3]),
        (ids().or_("id.eq.1,done.is.true"), [1, 2]),
        (ids().match({"list_id": 1, "id": 3}), [3]),
        (ids().range(1, 2), [2, 3]),
        (ids().limit(1).offset(2), [3]),
        (ids().text_search("title", "plant -tea", {"type": "web_search", "config": "english"}), [3]),
    ]:
        site.same(outcome(request), [{"id": own} for own in wanted], request.request.params)
    nested = ada.table("lists").select("name, tasks(id)").order("id", desc=True, foreign_table="tasks")
    site.same(outcome(nested.limit(1, foreign_table="tasks")), [{"name": "Home", "tasks": [{"id": 3}]}], "embedding")
    site.same(outcome(ids().eq("id", 2).single()), {"id": 2}, "single")
    site.same(outcome(ids().single()), "PGRST116", "single of three")
    site.same(outcome(ids().eq("id", 9).maybe_single()), None, "maybe_single of none")
    site.same(outcome(ids().csv()), "id\n1\n2\n3", "CSV")
    site.same(ada.table("tasks").select("id", count=CountMethod.exact).limit(1).execute().count, 3, "a count")
    site.same(ada.table("tasks").select("id", count=CountMethod.exact, head=True).execute().count, 3, "HEAD")
    site.same(outcome(ada.schema("other").table("colours").select("*")), [{"name": "red"}], "another schema")


async def read_async(url):
    async with AsyncPostgrestClient(url) as client:
        return (await client.auth(token("ada")).table("lists").select("name").execute()).data


def run(site, _):
    site.sql(SCHEMA)
    url = f"http://{site.server.http}/rest/v1"
    with SyncPostgrestClient(url) as ada, SyncPostgrestClient(url) as bob:
        ada.auth(token("ada"))
        bob.auth(token("bob"))
        home = {"id": 1, "name": "Home"}
        site.same(outcome(ada.table("lists").insert(home)), [home | {"owner": "ada"}], "an insert")
        bulk = ada.table("tasks").insert(TASKS, default_to_null=False, returning=ReturnMethod.minimal)
        site.same(outcome(bulk), [], "an insert of several rows")
        reads(site, ada)
        site.same(asyncio.run(read_async(url)), [{"name": "Home"}], "the async client")

        site.same(outcome(bob.table("tasks").select("*, lists(*)")), [], "the rows of another subject")
        site.same(outcome(bob.table("tasks").insert({"id": 9, "list_id": 1})), "42501", "a task in another's list")
        site.same(outcome(bob.table("lists").upsert({"id": 1, "name": "Mine"})), "42501", "an upsert of another's list")
        site.same(outcome(bob.table("lists").delete().eq("id", 1)), [], "a deletion of another's list")

        site.same(outcome(ada.table("lists").insert(home)), "23505", "a duplicate")
        site.same(outcome(ada.table("lists").upsert({"id": 1, "name": "Flat"}))[0]["name"], "Flat", "an upsert")
        site.same(outcome(ada.table("lists").upsert(home, ignore_duplicates=True)), [], "an ignored duplicate")
        site.same(outcome(ada.rpc("finish", {"task": 1})), True, "a function that writes")
        site.same(outcome(ada.rpc("open_tasks", {"list": 1}, get=True).select("id")), [{"id": 3}], "a function by GET")
        site.same(
            outcome(ada.table("tasks").update({"done": False}).gt("id", 0).max_affected(2)), "PGRST124", "a limit"
        )
        site.same(
            ada.table("tasks").update({"title": "x"}, count=CountMethod.exact).eq("done", True).execute().count,
            2,
            "an update",
        )
        site.same(len(outcome(ada.table("lists").delete().eq("id", 1))), 1, "a deletion")
    site.same(site.sql("SELECT count(*) FROM tasks"), [[0]], "the tasks at the end")
