"""Every command of `ndb` with every form of URL; the Unix socket; new volumes; the modes of files."""

import os
import sqlite3
import urllib.parse
from pathlib import Path

from .site import PASSWORD, eventually, same, sql, until

ENCRYPTED = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()"


def mode(path):
    return os.stat(path).st_mode & 0o777


def check_urls(site):
    options = ["--listen", "0.0.0.0", "--superuser-password-file", "password", "--host-names", "db.example.com"]
    node = site.serve("ndb-data", *options, "--unix-socket-dir", str(site.folder), "--log-file", "server.log")
    stranger = site.serve("stranger")
    (_, pg), (_, native) = node.address("pg"), node.address("native")
    same(sql(node, "SHOW unix_socket_directories"), [(str(site.folder),)])
    sql(node, "CREATE DATABASE app")
    sql(node, "CREATE TABLE t (n INT)", dbname="app")
    [(token, *_)] = sql(node, "CREATE TOKEN ci VALID FOR '1 hour'")
    Path("rows.csv").write_text("n\n1\n")
    Path(".pgpass").write_text(f"*:{pg}:app:nodedb:{PASSWORD}\n")
    os.chmod(".pgpass", 0o600)
    ca, login = "ndb-data/tls/cert.pem", f"nodedb:{PASSWORD}"
    plain = [
        f"ndb://{login}@127.0.0.1:{native}/app",
        f"postgres://localhost:1,localhost:{pg}/app?connect_timeout=60",
        f"host=127.0.0.1 port={pg} dbname=app password='{PASSWORD}'",
        f"postgresql:///app?host={site.folder}&port={pg}",
        f"ndb://token:{token}@{urllib.parse.quote(str(site.folder), safe='')}:{pg}/app",
    ]
    encrypted = [
        f"ndbs://token:{token}@db.example.com:{native}/app?ca={ca}",
        f"postgres://db.example.com:{pg}/app",
        f"postgres://{login}@127.0.0.1:{pg}/app?sslmode=require",
        f"postgres://other.example.com:{pg}/app?sslmode=verify-ca&sslrootcert={ca}",
        f"postgres://db.example.com:{pg}/app?sslmode=verify-full&sslrootcert={ca}",
    ]
    for count, url in enumerate(plain + encrypted):
        same(site.ndb("sql", "--url", url, "--format", "csv", "-c", ENCRYPTED).split()[1][0], "ft"[url in encrypted])
        site.ndb("load", "-", "--url", url, stdin=f"INSERT INTO t VALUES ({count});", NODEDB_URL="ndb://unused")
    same(sql(node, "SELECT count(*) FROM t", dbname="app"), [(len(plain + encrypted),)])
    for count, url in enumerate(plain + encrypted if site.is_long else encrypted[:1]):
        sqlite3.connect(f"{count}.db").execute(f"CREATE TABLE moved{count} (id INTEGER)")
        Path("dump.sql.part").touch(0o644)
        for command in [
            "-c ;",
            "sql -c ;",
            "import rows.csv --into t",
            f"import {count}.db",
            "dump dump.sql",
            "generate --lang ts",
            "backup backup",
        ]:
            site.ndb(*command.split(), NODEDB_URL=url)
        if token in url:
            site.refused("a token cannot set the password", "passwd", stdin=PASSWORD, NODEDB_URL=url)
        else:
            site.ndb("passwd", stdin=PASSWORD, NODEDB_URL=url)
        assert f"moved{count}" in Path("dump.sql").read_text()
        site.refused("not part of a cluster", "cluster", "status", NODEDB_URL=url)
    same([mode("dump.sql"), mode("server.log")], [0o600] * 2)
    assert PASSWORD not in site.ndb("dump", "--help", NODEDB_URL=plain[0])

    for why, url in [
        ("certificate", f"postgres://other.example.com:{pg}/app?sslmode=verify-full&sslrootcert={ca}"),
        ("certificate", f"postgres://db.example.com:{pg}/app?sslmode=require&sslrootcert=stranger/tls/cert.pem"),
        ("certificate", f"postgres://db.example.com:{pg}/app?sslmode=verify-ca"),
        ("have to be encrypted", f"ndb://{login}@10.0.0.1:{native}"),
        ("cannot send a token", f"postgres://token:{token}@10.0.0.1:{pg}?sslmode=require"),
        ("token authentication failed", f"ndb://token:{token}@{stranger.pg}"),
        ("password authentication failed", f"ndb://:{pg}?host={site.folder}"),
        ("sslcrl", f"postgres://localhost:{pg}?password={PASSWORD}&sslcrl=x"),
    ]:
        for command in ("sql", "dump"):
            assert PASSWORD not in site.refused(why, command, "--url", url).stderr

    # Without a URL, an import finds the server of ./ndb-data.
    sql(node, "CREATE TABLE here (n INT)")
    site.ndb("import", "rows.csv", "--into", "here", PGPASSWORD=PASSWORD)
    site.refused(f"127.0.0.1:{pg}", "-c", "SELECT 1")
    own = "SELECT client_addr, client_port, inet_server_addr() FROM pg_stat_activity WHERE pid = pg_backend_pid()"
    same(sql(node, own, host=str(site.folder)), [(None, -1, None)])
    node.kill()
    site.ndb("import", "rows.csv", "--into", "here")

    # The socket of a killed server is replaced, and that of a running one is not.
    serve = ["serve", "--pg-port", str(pg), "--unix-socket-dir", str(site.folder)]
    node.serve_command = lambda: [site.binary, *serve]
    node.start()
    site.refused(".s.PGSQL", *serve, "--data-dir", "second", "--listen", "127.0.0.2")
    same(sql(node, "SELECT count(*) FROM here", host=str(site.folder)), [(2,)])
    same((node.stop(), list(site.folder.glob(".s.*"))), (0, []))


def check_volumes(site):
    for name in ("node1", "node2", "restored", "grouped", "public"):
        os.makedirs(f"{name}/lost+found", 0o700)
    first, second = site.cluster(2)
    eventually(second, "CREATE TABLE IF NOT EXISTS t AS SELECT 'marked value'", [])
    until("a backup", lambda: site.run("backup", "backup", NODEDB_URL=first.url()).returncode == 0)
    site.ndb("restore", "backup", "--data-dir", "restored")
    site.ndb("check", "restored")
    # Root owns these volumes, so the server cannot change their modes.
    os.chown("grouped", 0, 999)
    os.chmod("grouped", 0o2775)
    os.chmod("public", 0o777)
    site.ndb("./grouped", "-c", "CREATE TABLE t AS SELECT 'marked value'", user=999)
    site.refused("a new directory inside it", "./public", "-c", "SELECT 1", user=999)
    first.kill()
    second.kill()
    files = [path for path in site.folder.glob("*/**/*") if path.is_file() and path.parent.name != "bin"]
    same({path.name for path in files if mode(path) != 0o600}, set())
