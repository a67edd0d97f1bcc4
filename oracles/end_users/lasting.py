"""Providers, opened objects, budgets and restricted tokens survive a template, kill -9 and a dump."""

import subprocess

from .site import DENIED, User


def state(site):
    views = ["auth_providers", "auth_secrets", "restricted_access", "budgets WHERE NOT is_default"]
    return [site.sql(f"SELECT * FROM ndb_{view}") for view in views], site.user("ada").http(
        'SELECT auth.uid() FROM "Open"'
    )


def enable(site):
    """The providers of a copy begin disabled."""
    site.same(site.sql("SELECT enabled FROM ndb_auth_providers"), [[False]], "the provider of a copy")
    site.same(site.user("ada").http("SELECT 1"), "28P01", "a token in a copy")
    site.sql("ALTER AUTH PROVIDER login ENABLE")


def run(site, options):
    site.sql("""CREATE TABLE "Open" AS SELECT 1 AS a; CREATE VIEW v AS SELECT 1; GRANT SELECT ON "Open" TO $role;
        CREATE TYPE mood AS ENUM (); CREATE PROCEDURE p(mood[], varchar) SECURITY DEFINER LANGUAGE sql AS '';
        GRANT RESTRICTED ACCESS ON "Open", v; GRANT RESTRICTED ACCESS ON PROCEDURE p;
        ALTER TABLE "Open" ALTER a TYPE bigint; CREATE ROLE "Z, y"; ALTER ROLE $role LOGIN;
        ALTER AUTH PROVIDER login ROLES ($role, "Z, y") ROLE CLAIM 'it''s'; ALTER ROLE $role TOTAL BUDGET (memory = '1GB')""")
    [[token]] = site.sql("CREATE TOKEN t FOR $role VALID FOR '1 hour' RESTRICTED ROUTINES (nap)")
    before = state(site)
    site.same(before[1], [["ada"]], "the opened table")
    site.sql("CREATE DATABASE copied TEMPLATE lasting")
    site.sql("CREATE DATABASE loaded")
    site.database = "copied"
    site.connect()
    enable(site)
    site.server.restart()
    for site.database in ["lasting", "copied"]:
        site.connect()
        site.same(state(site), before, "after kill -9")
    site.same([User(site, token).http(sql) for sql in ("SELECT nap(0)", "TABLE notes")], [[[1]], DENIED], "the token")

    site.sql("CREATE CHANGE STREAM changes ON notes")
    site.sql("GRANT RESTRICTED ACCESS ON CHANGE STREAM changes")
    before, file = state(site), f"{site.server.folder}/dump.sql"
    subprocess.run([options.ndb, "dump", file, "--url", site.server.url("copied")], check=True)
    site.sql("ALTER ROLE $role TOTAL BUDGET DEFAULT")
    subprocess.run([options.ndb, "load", file, "--url", site.server.url("loaded")], check=True)
    site.database = "loaded"
    site.connect()
    enable(site)
    site.same(state(site), before, "after a dump")

    site.sql("CREATE VIEW me AS SELECT auth.role(), auth.email()")
    plain = subprocess.check_output([options.ndb, "dump", "--postgres", "--url", site.server.url("loaded")], text=True)
    site.same(plain.split("CREATE TABLE")[0].count("CREATE FUNCTION auth."), 3, "definitions for PostgreSQL")

    rest = f"SHARED SUBJECTS AUDIENCE 'a' SECRET '{'s' * 32}' ROLES"
    site.sql(f"""CREATE ROLE promoted; ALTER ROLE promoted BUDGET (sessions = 1);
        CREATE AUTH PROVIDER one ISSUER '1' {rest} (promoted, $role);
        CREATE AUTH PROVIDER two ISSUER '2' {rest} ($role, promoted); ALTER ROLE promoted SUPERUSER""")
    done = subprocess.run([options.ndb, "dump", "--url", site.server.url("loaded")], capture_output=True, text=True)
    has = [text in done.stdout for text in ("promoted", "ISSUER '1'", "ISSUER '2'")]
    site.same((has, done.stderr.count("superuser")), ([False, False, True], 2), "a role that is now a superuser")
