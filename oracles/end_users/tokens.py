"""Tokens from PyJWT log in, and forged ones do not."""

import hmac
import json
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, HTTPServer

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from jwt.utils import base64url_encode

from .site import AUDIENCE, DENIED, EXPIRED, ORIGIN, REFUSED, SECRET, User, claims, until

WHO = "SELECT auth.uid(), current_user::text"


class KeySet(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.fetches += 1
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({"keys": self.server.keys}).encode())

    def log_message(self, *_):
        pass


def public(key, algorithm, name):
    return {**jwt.get_algorithm_by_name(algorithm).to_jwk(key.public_key(), as_dict=True), "kid": name}


def by_hand(header, payload, secret):
    """A token with an HMAC, whatever its header says."""
    signed = b".".join(base64url_encode(json.dumps(part).encode()) for part in (header, payload))
    return (signed + b"." + base64url_encode(hmac.digest(secret, signed, "sha256"))).decode()


def signatures(site):
    first, (second, third) = (
        rsa.generate_private_key(65537, 2048),
        [ec.generate_private_key(ec.SECP256R1()) for _ in "ab"],
    )
    provider = HTTPServer(("127.0.0.1", 0), KeySet)
    provider.keys, provider.fetches = [public(first, "RS256", "r"), public(second, "ES256", "e")], 0
    provider.keys.append(public(first, "PS384", "p") | {"alg": "PS384"})
    threading.Thread(target=provider.serve_forever, daemon=True).start()
    rest = f"AUDIENCE '{AUDIENCE}' ROLES ($role, editor) SHARED SUBJECTS"
    site.sql(f"""CREATE ROLE editor;
        CREATE AUTH PROVIDER remote ISSUER 'remote' JWKS 'http://127.0.0.1:{provider.server_port}/keys' {rest};
        CREATE AUTH PROVIDER inline ISSUER 'inline' JWKS '{json.dumps({"keys": provider.keys})}' {rest} ROLE CLAIM 'as'""")
    remote, started = claims("ada", iss="remote"), time.monotonic()
    sign = lambda key, algorithm, name, **more: jwt.encode(remote | more, key, algorithm, name and {"kid": name})
    shared = lambda subject="ada", **more: by_hand({"alg": "HS256"}, claims(subject, **more), SECRET.encode())
    for token, role in [
        (sign(first, "RS256", "r"), site.role),
        (sign(second, "ES256", "e", role="editor"), "editor"),
        (sign(second, "ES256", None, aud=["other", AUDIENCE]), site.role),
        (sign(first, "RS256", "r", iss="inline", role="nodedb", **{"as": "editor"}), "editor"),
        (sign(first, "RS256", "r", iss="inline", **{"as": ["other", "editor"]}), "editor"),
        (sign(first, "RS256", "r", iss="inline", **{"as": ["nodedb"]}), site.role),
        (sign(first, "PS384", "p", groups=["0" * 36] * 200), site.role),
        (site.user("ada").token, site.role),
        (shared(nbf=time.time() + 5), site.role),
    ]:
        user = User(site, token)
        for way in [*user.ways, user.live, user.sdk]:
            site.same(way(WHO), [["ada", role]], f"{jwt.get_unverified_header(token)} over {way.__name__}")
    pem = first.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    forged = {
        "expired": shared(exp=time.time() - 1),
        "early": shared(nbf=time.time() + 600),
        "endless": shared(exp=None),
        "expiry as text": shared(exp="9999999999"),
        "unsigned": jwt.encode(claims("ada"), None, "none"),
        "unsigned for a key set": jwt.encode(remote, None, "none"),
        "without its signature": shared().rsplit(".", 1)[0] + ".",
        "with another's signature": shared("bob").rsplit(".", 1)[0] + "." + shared().rsplit(".", 1)[1],
        "public key as secret": by_hand({"alg": "HS256", "kid": "r"}, remote, pem),
        "secret as key": by_hand({"alg": "RS256"}, claims("ada"), SECRET.encode()),
        "secret of another provider": jwt.encode(remote, SECRET),
        "unlisted algorithm": jwt.encode(claims("ada"), SECRET, "HS512"),
        "unlisted padding": sign(first, "PS256", "r"),
        "id of another key": sign(second, "ES256", "r"),
        "foreign key": sign(third, "ES256", "e"),
        "own key in the header": jwt.encode(remote, third, "ES256", {"jwk": public(third, "ES256", "n")}),
        "critical extension": by_hand({"alg": "HS256", "crit": ["x"]}, claims("ada"), SECRET.encode()),
        "foreign issuer": shared(iss="other"),
        "foreign audience": shared(aud="other"),
        "no audience": shared(aud=None),
        "too long": shared(filler="x" * 11_000),
        **{f"subject {own!r:.9}": shared(own) for own in (None, "", 7, "a\0", "x" * 256)},
        **{f"role {own}": shared(role=own) for own in ("nodedb", "editor", [site.role], "")},
    }
    logged = lambda: site.server.output(0).count("a JSON Web Token was refused")
    lines_before = logged()
    for what, token in forged.items():
        for way in User(site, token).ways:
            site.same(way(WHO), REFUSED, f"{what} over {way.__name__}")
    site.check(logged() - lines_before <= 61 + time.monotonic() - started, "refusals are logged at a finite rate")
    site.same(site.user("ada").http(WHO, Database="nodedb"), REFUSED, "another database")

    provider.keys = [public(third, "ES256", "new")]
    rotated = User(site, sign(third, "ES256", "new"))
    site.check(until(lambda: rotated.postgres(WHO) != REFUSED), "a rotated key is picked up")
    site.same(User(site, sign(first, "RS256", "r")).http(WHO), REFUSED, "a retired key")
    site.check(provider.fetches <= 1 + (time.monotonic() - started) / 2, f"{provider.fetches} fetches")
    site.sql("DROP AUTH PROVIDER remote")
    site.same(rotated.postgres(WHO), EXPIRED, "the session of a dropped provider")


def expiry(site):
    user = site.user("brief", exp=time.time() + 2.5)
    site.same([user.live("TABLE notes"), user.postgres("BEGIN"), user.native("TABLE notes")], [[]] * 3, "in time")
    paths = ["/v1/live?sql=TABLE+notes", "/v1/streams/changes/events"]
    streams = [user.copy().begin_request("GET", path) for path in paths]
    site.same(user.native("LIVE SELECT * FROM notes"), EXPIRED, "a native live query")
    site.same(user.postgres("COMMIT"), EXPIRED, "a late commit")
    site.same(json.loads(user.socket.recv(60))["error"]["code"], EXPIRED, "a WebSocket")
    for path, stream in zip(paths, streams):
        site.check(EXPIRED.encode() in stream.read(), path)
    site.check(until(lambda: not site.sql("SELECT 1 FROM pg_stat_activity WHERE application_name = 'brief'")), "closed")


def login_sessions(site):
    page, credentials = User(site, None), "Access-Control-Allow-Credentials"
    body = {"token": site.user("ada").token}
    session = page.request("POST", "/v1/session", body, Origin=ORIGIN, Sec_Fetch_Site="cross-site")
    cookie = page.response.headers["Set-Cookie"]
    site.check("SameSite=None; Secure" in cookie and session["subject"] == "ada", f"{cookie} {session}")
    own = {"Origin": ORIGIN, "Cookie": cookie.split(";")[0], "X_CSRF_Token": session["csrf_token"]}
    site.same(page.http(WHO, **own, Authorization="Basic bm9kZWRiOng="), [["ada", site.role]], "a remembered password")
    site.same(page.response.headers[credentials], "true", "credentials with a session")
    site.same(page.http("LOCK notes", **own), DENIED, "a login session is restricted")
    site.same(page.http(WHO, **own, Database="nodedb"), DENIED, "a login session in another database")
    page.http("SELECT 1", Origin=ORIGIN)
    site.same(page.response.headers[credentials], None, "credentials without a session")

    run_as = json.dumps({"role": site.role, "sub": "bob"})
    site.same(page.http(WHO, Run_As=run_as), [["bob", site.role]], "Run-As")
    site.same(page.http("TABLE pg_roles", Run_As=run_as), DENIED, "Run-As is restricted")
    site.same(site.user("ada").http(WHO, Run_As=run_as), DENIED, "Run-As by an end user")


def shell(site, ndb):
    command = [ndb, "sql", "--format", "csv", "-c", WHO, "--url", f"ndb://{site.server.native}/{site.database}"]
    done = subprocess.run(command, env={"NODEDB_TOKEN": site.user("ada").token}, capture_output=True, text=True)
    site.check(f"ada,{site.role}" in done.stdout, f"NODEDB_TOKEN: {done.stderr}")


def run(site, options):
    shell(site, options.ndb)
    site.sql("CREATE CHANGE STREAM changes ON notes")
    site.sql("GRANT RESTRICTED ACCESS ON CHANGE STREAM changes")
    login_sessions(site)
    # Both mostly wait.
    with ThreadPoolExecutor() as pool:
        expired = pool.submit(expiry, site)
        signatures(site)
        expired.result()
    site.check(
        SECRET not in str(site.sql("SELECT statement FROM ndb_audit")) + site.server.output(0), "a logged secret"
    )
