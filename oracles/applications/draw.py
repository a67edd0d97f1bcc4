"""Prints the order in which applications are tried for the first time.

    python -m applications.draw [--check]

The list has Debian's packages by a rule, and the self-hosted applications below, which were written down before the draw.
It needs the indexes of `apt-file update` on Debian 12. `draw.txt` is the output, with a note on each entry that was reached.
"""

import argparse
import pathlib
import random
import re
import subprocess
import sys

SEED = 20270105
HERE = pathlib.Path(__file__).parent
SERVERS = {"postgresql", "postgresql-15", "postgresql-contrib", "dbconfig-pgsql"}
# A schema is a file of SQL, or an installation step of dbconfig-common, whose path names PostgreSQL.
NAMES_POSTGRES = re.compile(r"postgres|pgsql|psql|[/._-]pg[/._-]", re.IGNORECASE)
SCHEMA = re.compile(r"\.(sql|pgsql|psql|postgres(ql)?)(\.gz)?$|dbconfig-common/.*/install/pgsql$", re.IGNORECASE)
# The server and its extensions are no applications.
PART_OF_SERVER = re.compile(r"postgresql(-.*)?$|.*-15$")
# Source packages that belong to the application of another one.
SAME = {"mailman-suite": "mailman3", "request-tracker4": "request-tracker5", "icingaweb2-module-idoreports": "icinga2"}
# These were run before, under a name that no script has.
RUN_BEFORE = {"pg-activity"}
# These registries cannot be searched by subject. The names are of applications that can keep their data in PostgreSQL.
REGISTRIES = {
    "pypi": """
        aiida-core alerta-server anitya apache-airflow apache-superset ara argilla-server arize-phoenix bodhi-server bugsink
        byro ckan conda-store-server creme-crm django-cms django-helpdesk django-oscar doccano dstack faradaysec fittrackee
        flaskbb fractal-server geonode homeassistant ihatemoney indico kallithea keystone khoj kinto kiwitcms kolibri
        label-studio langflow letta litellm lnbits mage-ai mayan-edms mezzanine misago modoboa nautobot nominatim-db
        open-webui pgadmin4 pretalx pretix privacyidea pulpcore quetz-server reviewboard roundup rucio tendenci trac
        umap-project weblate wger zuul
    """,
    "npm": """
        @evershop/evershop @flowfuse/flowfuse @logto/cli @medusajs/medusa @nocobase/server @strapi/strapi @vendure/core
        directus flowise n8n nocodb parse-server payload unleash-server
    """,
    "conda-forge": "forgejo grafana",
}


def output(*command):
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout


def debian():
    """The source packages that depend on or recommend a server, or ship a schema for it."""
    sources, found = {}, set()
    for record in output("apt-cache", "dumpavail").strip().split("\n\n"):
        fields = dict(re.findall(r"^(\S+): (.*)", record, re.MULTILINE))
        package = fields["Package"]
        sources[package] = fields.get("Source", package).split()[0]
        wanted = ",".join(fields.get(field, "") for field in ["Pre-Depends", "Depends", "Recommends"])
        if SERVERS.intersection(re.findall(r"(?:^|[,|])\s*([^\s,|:]+)", wanted)):
            found.add(package)
    for word in ["sql", "postgres"]:
        for line in output("apt-file", "search", "--ignore-case", word).splitlines():
            package, path = line.split(": ", 1)
            if NAMES_POSTGRES.search(path) and SCHEMA.search(path) and package in sources:
                found.add(package)
    names = {sources[package] for package in found if not PART_OF_SERVER.match(package)}
    return {SAME.get(name, name) for name in names}


def recorded():
    lines = (HERE / "draw.txt").read_text().splitlines() if (HERE / "draw.txt").exists() else []
    return [line.split()[1] for line in lines if line and not line.startswith("#")]


def draw():
    origins = dict.fromkeys(debian(), "debian")
    for registry, names in REGISTRIES.items():
        origins |= dict.fromkeys(names.split(), registry)
    # The scripts of drawn applications came after the draw, and must not change it.
    run_before = RUN_BEFORE | ({script.stem for script in HERE.glob("*.sh")} - set(recorded()))
    entries = sorted(entry for entry in origins.items() if entry[0] not in run_before)
    random.Random(SEED).shuffle(entries)
    return entries


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--check", action="store_true", help="compare the order with draw.txt")
    check = parser.parse_args().check
    entries = draw()
    if check:
        sys.exit(None if [name for name, _ in entries] == recorded() else "draw.txt has another order")
    for position, (name, origin) in enumerate(entries, 1):
        print(position, name, origin)


if __name__ == "__main__":
    main()
