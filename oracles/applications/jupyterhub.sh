#!/bin/bash
# JupyterHub: its schema, users, groups, roles and tokens over its API, a migration down and up, and a restart.
. "$(dirname "$0")/more.bash"
from_pypi jupyterhub==5.2.1 psycopg2-binary==2.9.10 'sqlalchemy<2.1'
port=$(free_port)
cat >jupyterhub_config.py <<PY
from jupyterhub.proxy import Proxy

class NoProxy(Proxy):
    should_start = False
    async def add_route(self, routespec, target, data): pass
    async def delete_route(self, routespec): pass
    async def get_all_routes(self): return {}

c.JupyterHub.proxy_class = NoProxy
c.JupyterHub.db_url = "$URL"
c.JupyterHub.hub_port = $port
c.JupyterHub.authenticator_class = "dummy"
c.JupyterHub.spawner_class = "simple"
c.Authenticator.admin_users = {"ada"}
c.JupyterHub.load_groups = {"staff": {"users": ["ada"], "properties": {"floor": 2}}}
c.JupyterHub.services = [{"name": "script", "api_token": "a-token-for-this-script"}]
c.JupyterHub.load_roles = [{"name": "admin", "services": ["script"]}, {"name": "reader", "scopes": ["read:users"], "groups": ["staff"]}]
PY
cat >api.py <<PY
import requests

def ask(method, path, token="a-token-for-this-script", **body):
    answer = requests.request(method, "http://127.0.0.1:$port/hub/api" + path, json=body or None, headers={"Authorization": "token " + token})
    assert answer.ok, (path, answer.text)
    return answer.json() if answer.text else None

def names(path):
    return sorted(item["name"] for item in ask("GET", path))
PY
start() { jupyterhub & await "http://127.0.0.1:$port/hub/health"; }
start
has_tables 15
python - <<PY
import requests
from api import ask, names
ask("POST", "/users", usernames=["bob", "eve", "joe"])
ask("POST", "/groups/class", users=["bob", "eve"])
ask("PUT", "/groups/class/properties", room="a")
ask("PATCH", "/users/joe", name="jo", admin=True)
token = ask("POST", "/users/bob/tokens", note="laptop", expires_in=3600)
assert ask("GET", "/user", token["token"])["groups"] == ["class"]
ask("DELETE", "/users/eve")
assert ask("GET", "/groups/class")["users"] == ["bob"]
assert names("/users?state=inactive&sort=-last_activity") == ["ada", "bob", "jo"]
assert names("/users?name_filter=O&limit=5") == ["bob", "jo"]
assert names("/users?state=active") == []
browser, login = requests.Session(), "http://127.0.0.1:$port/hub/login"
browser.get(login)
assert browser.post(login, {"username": "ada", "password": "x", "_xsrf": browser.cookies["_xsrf"]}, allow_redirects=False).status_code == 302
assert browser.get("http://127.0.0.1:$port/hub/home", allow_redirects=False).status_code == 200
PY
kill $! && wait $! || true
python -m jupyterhub.dbutil alembic downgrade -1
jupyterhub upgrade-db
start
python - <<'PY'
from api import ask, names
assert names("/users") == ["ada", "bob", "jo"] and names("/groups") == ["class", "staff"]
[token] = ask("GET", "/users/bob/tokens")["api_tokens"]
ask("DELETE", "/users/bob/tokens/" + token["id"])
ask("DELETE", "/groups/class")
assert ask("GET", "/users/bob")["groups"] == []
PY
