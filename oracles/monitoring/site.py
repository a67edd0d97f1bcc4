"""The servers and the Prometheus that scrapes them, over TLS and as a member of `pg_monitor`."""

import contextlib
import json
import re
import signal
import subprocess
import time
import urllib.parse
import urllib.request
from pathlib import Path

import psycopg

from testbed.server import Process, Server, free_port

ROOT = Path(__file__).resolve().parents[2]
PACKAGED = ROOT / "packaging/monitoring"
PASSWORD = "a password for tests"
PATIENCE_S = 90


def wait(what, condition):
    """Returns the first true value of `condition()`."""
    deadline = time.monotonic() + PATIENCE_S
    while not (value := condition()):
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(0.05)
    return value


class Node(Server):
    """A server with a configuration file, and with the same HTTP port at each start. It is not started yet."""

    def __init__(self, site, data_dir, port, environment=None, **settings):
        super().__init__(site.ndb, data_dir, 1, environment=environment, is_started=False)
        self.file = Path(f"{data_dir}.toml")
        self.settings = {"http_port": port, "pg_port": 0, "native_port": 0, "cluster_port": 0, "memory": "2GB"}
        self.settings |= {"tls_cert": site.certificate, "tls_key": site.key, **settings}
        self.configure()

    def serve_command(self):
        return [self.ndb, "serve", "--data-dir", self.data_dir, "--cores", "1", "--config", self.file, *self.options]

    def configure(self, **changes):
        """Writes the configuration file: the settings of the start, with these changes."""
        self.file.write_text("".join(f'{name} = "{value}"\n' for name, value in (self.settings | changes).items()))

    def hang_up(self):
        self.process.send_signal(signal.SIGHUP)

    def connect(self, role="nodedb", **options):
        return psycopg.connect(self.url(role=role, password=PASSWORD), autocommit=True, sslmode="disable", **options)

    def sql(self, *statements):
        """Returns the rows of the last statement."""
        with self.connect() as connection:
            cursor = [connection.execute(statement) for statement in statements][-1]
            return cursor.description and cursor.fetchall()

    def admin(self, *words):
        command = [self.ndb, "cluster", *words, "--data-dir", self.data_dir]
        return subprocess.run(command, capture_output=True, text=True).stdout

    def metric(self, series):
        return float(re.search(rf"^ndb_{re.escape(series)} (.*)", self.get("/metrics", PATIENCE_S), re.M)[1])

    def prepare(self):
        self.sql(
            f"CREATE USER prometheus PASSWORD '{PASSWORD}' IN ROLE pg_monitor",
            "CREATE TABLE items (id int PRIMARY KEY, n int); INSERT INTO items VALUES (1, 0), (2, 0)",
        )


def hastened(rules):
    """Shortens the times of alert rules. Their metrics, operators and other thresholds stay as they are."""
    rules = re.sub(r" +for: .*\n", "", rules)
    rules = re.sub(r"\[(\d+)[mh]\]", r"[\1s]", rules)
    return re.sub(r"> \d+ \* 60\b", "> 3", rules)


class Prometheus(Process):
    """Runs the packaged configuration. `targets` has the ports for each value of the label `cluster`.

    `sections` are added to the configuration.
    """

    name = "Prometheus"

    def __init__(self, folder, targets, **sections):
        super().__init__(folder / "prometheus")
        (folder / "alerts.yml").write_text(hastened((PACKAGED / "alerts.yml").read_text()))
        (folder / "nodedb.password").write_text(PASSWORD)
        text = (PACKAGED / "prometheus.yml").read_text()
        text = text.replace("scrape_interval: 15s", "scrape_interval: 1s").replace("15s", "250ms")
        text = re.sub("/etc/prometheus|/usr/share/nodedb/monitoring", str(folder), text)
        text = "".join(f"{name}: {json.dumps(section)}\n" for name, section in sections.items()) + text
        groups = [
            {"targets": [f"127.0.0.1:{port}" for port in ports], "labels": {"cluster": name}}
            for name, ports in targets.items()
        ]
        (folder / "prometheus.yml").write_text(
            f"{text.split('static_configs:')[0]}static_configs: {json.dumps(groups)}"
        )
        self.address = f"127.0.0.1:{free_port()}"
        options = [f"--config.file={folder}/prometheus.yml", f"--storage.tsdb.path={self.data_dir}"]
        self.launch(["prometheus", *options, f"--web.listen-address={self.address}"])
        self.wait_until(lambda: "Server is ready" in self.output(), 0.05)

    def ask(self, path, **parameters):
        with urllib.request.urlopen(
            f"http://{self.address}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
        ) as reply:
            return json.load(reply)["data"]

    def values(self, query):
        """The numbers that a query returns now."""
        return [float(own["value"][1]) for own in self.ask("query", query=query)["result"] if own["value"][1] != "NaN"]

    def rules(self):
        return {rule["name"]: rule for group in self.ask("rules")["groups"] for rule in group["rules"]}

    def firing(self, cluster):
        """The summaries of the alerts that fire for a cluster, by their names."""
        alerts = [own for own in self.ask("alerts")["alerts"] if own["labels"].get("cluster") == cluster]
        return {own["labels"]["alertname"]: own["annotations"]["summary"] for own in alerts}


class Site(contextlib.ExitStack):
    """A cluster of three nodes with the label `main`, a port for single servers with the label `single`, and Prometheus.

    The cluster has a second Raft group. Its node has the label `group`.
    """

    def __init__(self, ndb, folder):
        super().__init__()
        self.ndb, self.folder, self.singles = ndb, folder, 0
        self.certificate, self.key = folder / "cert.pem", folder / "key.pem"
        *self.ports, self.single_port, self.group_port = [free_port() for _ in range(5)]

    def issue(self, days):
        """Writes the certificate of all servers, and makes Prometheus trust it. Its key stays the same."""
        new_key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout"]
        command = [
            "openssl",
            "req",
            "-x509",
            *(["-key"] if self.key.exists() else new_key),
            self.key,
            "-subj",
            "/CN=nodedb",
        ]
        command += ["-addext", "subjectAltName=IP:127.0.0.1", "-days", str(days), "-out", self.certificate]
        subprocess.run(command, check=True, capture_output=True)
        with open(self.folder / "nodedb.pem", "a") as trusted:
            trusted.write(self.certificate.read_text())

    def start_prometheus(self):
        self.issue(90)
        targets = {"main": self.ports, "single": [self.single_port], "group": [self.group_port]}
        self.prometheus = self.enter_context(Prometheus(self.folder, targets))

    def start_cluster(self, **settings):
        self.nodes = [
            self.enter_context(Node(self, self.folder / f"node{port}", port, **settings)) for port in self.ports
        ]
        first, *others = self.nodes
        token = first.admin("init").split()[0]
        first.start()
        wait("a leader", lambda: first.get("/readyz") == "ready: leader")
        for node in others:
            node.options = ["--join", first.fields["peer"], "--join-token", token]
            node.start()
        self.settle()
        self.leader().prepare()
        self.leader().admin("group", "add")

    def start_group(self):
        """Starts the only node of the second Raft group."""
        self.group = self.enter_context(Node(self, self.folder / "group", self.group_port))
        leader = self.leader()
        self.group.options = ["--join", leader.fields["peer"], "--join-token", leader.admin("token").split()[0]]
        self.group.options += ["--group", "1"]
        self.group.start()

    def leader(self):
        return wait("a leader", lambda: next((n for n in self.nodes if n.get("/readyz") == "ready: leader"), None))

    def followers(self):
        leader = self.leader()
        return [node for node in self.nodes if node is not leader]

    def settle(self):
        wait("all nodes", lambda: all(node.get("/readyz").startswith("ready") for node in self.nodes))

    def wait_for_scrape(self, cluster):
        """Waits until all servers with this label have been scraped again."""
        query = f'min(timestamp(up{{cluster="{cluster}"}}) * up) > {time.time()}'
        wait("a scrape", lambda: self.prometheus.values(query))

    @contextlib.contextmanager
    def single(self, parent=None, **settings):
        """Runs a new server outside of the cluster."""
        self.singles += 1
        with Node(self, self.folder / f"single{self.singles}", self.single_port, **settings) as node:
            node.data_dir = f"{parent}/data" if parent else node.data_dir
            node.start()
            node.prepare()
            yield node
