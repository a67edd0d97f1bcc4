"""The database's group sees a client as the first node does."""

from deployment.site import PASSWORD, same, until

from .world import PROXY, REMOTE, WHO, Web, basic, connect, from_remote, refusal, unverified_tls, value

FORGED = {"X-Forwarded-For": "127.0.0.1", "X-Real-IP": "127.0.0.1", "Forwarded": "for=127.0.0.1"}


def remote_clients(world):
    """The superuser has no password yet, so a local client is trusted."""
    for node in [world.first, *world.entries]:
        same(value(node.pg, WHO, "shop", "nodedb", ""), "shop nodedb 127.0.0.1")
        same(Web(node, {}).query(WHO).value, "shop nodedb 127.0.0.1")
        remote = from_remote(node)
        for reads in ("off", "on"):
            options = f"-c follower_reads={reads}"
            assert "have to be encrypted" in refusal(remote, sslmode="disable", options=options)
            assert "password authentication failed" in refusal(remote, sslmode="require", options=options)
        world.site.refused("have to be encrypted", "sql", "--url", f"ndb://{remote}/shop", "-c", WHO)
        same(Web(node, {}, REMOTE).query(WHO).status, 403)
        same(Web(node, {}, REMOTE, unverified_tls()).query(WHO).status, 401)
        same(Web(node, FORGED, REMOTE, unverified_tls()).query(WHO).status, 403)
        same(Web(node, {}, PROXY).query(WHO, headers=FORGED).status, 403)
        # DNS rebinding, and a page of another site.
        same(Web(node, {"Host": "other.example.com"}).query(WHO).status, 421)
        same(Web(node, {"Origin": "https://other.example.com"}).query(WHO).status, 403)


def passwords(world):
    value(world.replica.pg, f"ALTER ROLE nodedb PASSWORD '{PASSWORD}'")
    until("the password", lambda: Web(world.owner, {}).query(WHO).status == 401)
    for node in world.entries:
        remote = from_remote(node)
        # The proof is bound to the certificate of the first node.
        same(value(remote, WHO, sslmode="require", channel_binding="require"), f"shop nodedb {REMOTE}")
        assert "password authentication failed" in refusal(node.pg, "shop", "nodedb", "wrong")
        assert 'database "none" does not exist' in refusal(node.pg, "none")
        with connect(remote, sslmode="require") as connection:
            encrypted = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()"
            same(connection.execute(encrypted).fetchone(), (True,))
        same(Web(node, basic(), REMOTE, unverified_tls()).query(WHO).value, f"shop nodedb {REMOTE}")
        same(Web(node, {}).query(WHO).status, 401)
        same(Web(node).query(WHO, "none").json["code"], "3D000")


def certificates(world):
    files, tls = {"sslcert": "ada.pem", "sslkey": "ada.key", "sslmode": "require"}, unverified_tls()
    tls.load_cert_chain("ada.pem", "ada.key")
    for node in world.entries:
        remote = from_remote(node)
        same(value(remote, WHO, "shop", "ada", "", **files), f"shop ada {REMOTE}")
        assert "password" in refusal(remote, "shop", "nodedb", "", **files)
        same(Web(node, {}, REMOTE, tls).query(WHO).value, f"shop ada {REMOTE}")
        # The certificate of a proxy does not identify its clients.
        same(Web(node, {}, PROXY, tls).query(WHO).status, 401)
        url = f"ndbs://ada@{node.native}/shop?ca={node.data_dir}/tls/cert.pem&cert=ada.pem&key=ada.key"
        assert "shop ada 127.0.0.1" in world.site.ndb("sql", "--url", url, "-c", WHO)


def proxies(world):
    """Only the proxies of the first node count."""
    named = {"X-Forwarded-For": "192.0.2.1"}
    for node in world.entries:
        web = Web(node, source=PROXY)
        same(web.query(WHO, headers=named).value, "shop nodedb 192.0.2.1")
        same(web.query(WHO).value, f"shop nodedb {PROXY}")
        same(Web(node, None, REMOTE, unverified_tls()).query(WHO, headers=named).value, f"shop nodedb {REMOTE}")
    # Group 2 trusts this proxy, but the client has connected to a node that does not.
    same(Web(world.owner, source=PROXY).query(WHO, "blog", named).status, 403)
    same(Web(world.owner, None, PROXY, unverified_tls()).query(WHO, "blog", named).value, f"blog nodedb {PROXY}")
