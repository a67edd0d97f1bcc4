"""Other engines, connected to the REST catalog of a trial's server. Those with SQL call the catalog `ndb`."""

import contextlib
import decimal
import glob
import importlib
import json
import os
import pathlib
import shutil
import subprocess
import urllib.request

import duckdb
from pyiceberg.catalog.rest import RestCatalog

from buckets.store import ACCESS_KEY, KEYS, SECRET_KEY, Proxy
from testbed.server import Process, free_port

# The Compose file mounts the same file.
TRINO_CATALOG = pathlib.Path(__file__).resolve().parents[2] / "packaging/lake/ndb.properties"
REGION = "us-east-1"


def pyiceberg(lake, server=None, token=None):
    """PyIceberg's catalog. `load_table("nodedb.t").scan().to_arrow()` reads a table."""
    settings = {"uri": lake.catalog_url(server), "token": token or lake.token}
    if lake.is_in_bucket:
        settings |= {"s3.endpoint": f"http://127.0.0.1:{lake.store.port}", "s3.region": REGION}
        settings |= {"s3.access-key-id": ACCESS_KEY, "s3.secret-access-key": SECRET_KEY}
    return RestCatalog("ndb", **settings)


def duck(lake, server=None):
    """A connection to DuckDB. Its extensions come from Python's packages, so it downloads nothing."""
    connection = lake.stack.enter_context(duckdb.connect(config={"autoinstall_known_extensions": False}))
    for name in ("httpfs", "avro", "iceberg"):
        [folder] = importlib.import_module(f"duckdb_extension_{name}").__path__
        [path] = glob.glob(f"{folder}/extensions/*/{name}.duckdb_extension")
        connection.execute(f"LOAD '{path}'")
    if lake.is_in_bucket:
        connection.execute(f"""
            CREATE SECRET (TYPE s3, KEY_ID '{ACCESS_KEY}', SECRET '{SECRET_KEY}', REGION '{REGION}',
                           ENDPOINT '127.0.0.1:{lake.store.port}', URL_STYLE 'path', USE_SSL false)""")
    connection.execute(f"""
        ATTACH '' AS ndb (TYPE iceberg, ENDPOINT '{lake.catalog_url(server)}', TOKEN '{lake.token}',
                          ACCESS_DELEGATION_MODE 'none')""")
    return connection


def spark(lake, server=None):
    """A local session of Spark. PyPI has no jars of Iceberg's client for S3, so the tablespace must be a folder."""
    import snowpark_connect_deps_iceberg as runtime
    from pyspark.sql import SparkSession

    [jar] = glob.glob(f"{runtime.__path__[0]}/jars/iceberg-spark-runtime-3.5_2.12-*.jar")
    settings = {
        "spark.jars": jar,
        "spark.sql.catalog.ndb": "org.apache.iceberg.spark.SparkCatalog",
        "spark.sql.catalog.ndb.type": "rest",
        "spark.sql.catalog.ndb.uri": lake.catalog_url(server),
        "spark.sql.catalog.ndb.token": lake.token,
        "spark.sql.warehouse.dir": f"{lake.folder}/warehouse",
        "spark.sql.session.timeZone": "UTC",
        "spark.driver.host": "127.0.0.1",
        "spark.driver.bindAddress": "127.0.0.1",
        "spark.ui.enabled": "false",
        "spark.ui.showConsoleProgress": "false",
        "spark.log.level": "ERROR",
    }
    return lake.stack.enter_context(SparkSession.builder.master("local[2]").config(map=settings).getOrCreate())


class TrinoError(Exception):
    """A query has failed in Trino."""


class TrinoNode(Process):
    """One process of Trino, from conda-forge's package. In a bucket it reads through its own `proxy`."""

    name = "Trino"

    def __init__(self, lake, server, coordinator=None, runs_tasks=True):
        program = shutil.which("trino-server")
        assert program, "trino-server is not on the PATH"
        super().__init__()
        prefix = pathlib.Path(program).parents[1]
        home, folder = prefix / "opt/trino-server", pathlib.Path(self.data_dir)
        self.port, self.proxy = free_port(), lake.stack.enter_context(Proxy(lake.store, 0))
        self.url = f"http://127.0.0.1:{self.port}"
        (folder / "etc/catalog").mkdir(parents=True)
        shutil.copy(TRINO_CATALOG, folder / "etc/catalog")
        # Loading all plugins would take a minute.
        (folder / "plugin").mkdir()
        (folder / "plugin/iceberg").symlink_to(home / "plugin/iceberg")
        settings = {
            "coordinator": str(not coordinator).lower(),
            "discovery.uri": (coordinator or self).url,
            "http-server.http.port": self.port,
            "http-server.log.enabled": "false",
            "node.environment": "tests",
            "node.internal-address": "127.0.0.1",
            "node.bind-ip": "127.0.0.1",
        }
        if not coordinator:
            settings["node-scheduler.include-coordinator"] = str(runs_tasks).lower()
        (folder / "etc/config.properties").write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        # Other machines reach the catalog only with TLS, so Trino uses it here too.
        certificate = f"{(server or lake.servers[-1]).data_dir}/tls/cert.pem"
        keytool = [prefix / "bin/keytool", "-importcert", "-noprompt", "-file", certificate, "-storepass", "changeit"]
        subprocess.run([*keytool, "-keystore", folder / "trusted.p12"], check=True, capture_output=True)
        command = [prefix / "bin/java", "-Xmx2G", "-XX:+UseG1GC", "-XX:TieredStopAtLevel=1", "-Duser.timezone=UTC"]
        command += ["-Djavax.net.ssl.trustStore=trusted.p12", "-Djavax.net.ssl.trustStorePassword=changeit"]
        command += ["-Djdk.attach.allowAttachSelf=true", "-Dconfig=etc/config.properties", "-cp", f"{home}/lib/*"]
        environment = KEYS | {"AWS_REGION": REGION, "AWS_ENDPOINT_URL": f"http://127.0.0.1:{self.proxy.port}"}
        environment |= {
            "NODEDB_CATALOG_URL": lake.catalog_url(server).replace("http:", "https:"),
            "NODEDB_TOKEN": lake.token,
        }
        self.launch([*map(os.fspath, command), "io.trino.server.TrinoServer"], environment, cwd=folder)


class Trino:
    """A coordinator and its `workers`. Without workers the coordinator runs the tasks itself."""

    def __init__(self, lake, server=None, workers=0):
        self.coordinator = lake.stack.enter_context(TrinoNode(lake, server, runs_tasks=not workers))
        self.workers = [lake.stack.enter_context(TrinoNode(lake, server, self.coordinator)) for _ in range(workers)]
        for node in [self.coordinator, *self.workers]:
            node.wait_until(lambda: "SERVER STARTED" in node.output(), 0.5)
        self.coordinator.wait_until(self.has_all_nodes, 0.5)

    def has_all_nodes(self):
        with contextlib.suppress(TrinoError):
            return self.rows("SELECT count(*) FROM system.runtime.nodes WHERE state = 'active'") == [
                (1 + len(self.workers),)
            ]
        return False

    def rows(self, query):
        """The rows of a query in the schema `ndb.nodedb`. Values are as in Trino's JSON, but decimals are `Decimal`."""
        headers = {"X-Trino-User": "tests", "X-Trino-Catalog": "ndb", "X-Trino-Schema": "nodedb"}
        headers |= {"X-Trino-Time-Zone": "UTC", "X-Trino-Client-Capabilities": "PARAMETRIC_DATETIME"}
        request, rows = urllib.request.Request(f"{self.coordinator.url}/v1/statement", query.encode(), headers), []
        while True:
            with urllib.request.urlopen(request, timeout=300) as response:
                reply = json.load(response)
            if "error" in reply:
                raise TrinoError(f"{reply['error']['message']}: {query[:200]}")
            for row in reply.get("data", []):
                rows.append(tuple(map(trino_value, row, reply["columns"])))
            if "nextUri" not in reply:
                return rows
            request = urllib.request.Request(reply["nextUri"], headers=headers)


def trino_value(value, column):
    return decimal.Decimal(value) if value is not None and column["type"].startswith("decimal") else value
