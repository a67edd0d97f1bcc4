"""Runs the pods of `packaging/kubernetes.yaml` as three local processes. Kubernetes itself is not involved.

The command, the variables, the user, the mounts and the probes come from the manifest. Each pod has its own mounts and a
read-only root. The pods share a network, so each listens on its own address instead of 0.0.0.0. `/etc/hosts` stands for DNS.
"""

import http.client
import os
import re
import shutil
import subprocess
from pathlib import Path

import yaml

from testbed.server import Process

from .site import PACKAGING, PASSWORD, eventually, same, sql, until

[SET] = [d for d in yaml.safe_load_all((PACKAGING / "kubernetes.yaml").read_text()) if d["kind"] == "StatefulSet"]
POD = SET["spec"]["template"]["spec"]
[CONTAINER] = POD["containers"]
PORTS = {port["name"]: port["containerPort"] for port in CONTAINER["ports"]}
IDS = POD["securityContext"]
SECRETS = {volume["name"]: volume["secret"]["secretName"] for volume in POD["volumes"]}


class Pod(Process):
    def __init__(self, site, ordinal, group=0):
        self.name, self.ip = f"{SET['metadata']['name']}-{ordinal}", f"10.0.0.{10 * (1 + group) + ordinal}"
        self.namespace = f"shop-{group}" if group else "shop"
        super().__init__(site.folder / (f"{self.namespace}.{self.name}" if group else self.name))
        self.pg, self.variables = f"{self.ip}:{PORTS['postgres']}", {}
        fields = {"metadata.name": self.name, "metadata.namespace": self.namespace}
        for variable in CONTAINER["env"]:
            value = variable.get("value") or fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
            self.variables[variable["name"]] = self.expand(value)
        self.variables |= {"NODEDB_LISTEN": self.ip, "PATH": f"{site.folder}/bin:{os.environ['PATH']}"}
        if group:
            self.variables |= {"RAFT_GROUP": str(group), "JOIN": "nodedb.shop.svc"}
        self.new_volume()
        site.processes.append(self)

    def expand(self, text):
        """Replaces `$(NAME)` as Kubernetes does. Unknown names stay."""
        return re.sub(r"\$\((\w+)\)", lambda found: self.variables.get(found[1], found[0]), text)

    def new_volume(self):
        shutil.rmtree(self.data_dir, ignore_errors=True)
        os.makedirs(f"{self.data_dir}/lost+found", 0o700)
        os.chown(self.data_dir, 0, IDS["fsGroup"])
        os.chmod(self.data_dir, 0o2775)

    def contained(self, command):
        steps = ["mount -t tmpfs none /run", "mount -t tmpfs none /var/lib"]
        for mount in CONTAINER["volumeMounts"]:
            source, path = SECRETS.get(mount["name"], self.data_dir), mount["mountPath"]
            steps += [f"mkdir {path}", f"mount --bind {source} {path}"]
        steps += ["mount -o remount,bind,ro /"]
        steps += [f'exec setpriv --reuid {IDS["runAsUser"]} --regid {IDS["runAsGroup"]} --clear-groups "$@"']
        return ["unshare", "--mount", "sh", "-ec", "; ".join(steps), "sh", *command]

    def start(self):
        self.launch(self.contained(map(self.expand, CONTAINER["command"] + CONTAINER["args"])), self.variables)

    def execute(self, command):
        """Stands for `kubectl exec`."""
        return subprocess.check_output(self.contained(command.split()), env=self.variables, text=True)

    def probe(self, kind):
        assert not self.has_exited(), f"{self.name} has exited"
        request = CONTAINER[f"{kind}Probe"]["httpGet"]
        connection = http.client.HTTPConnection(self.ip, PORTS[request["port"]], timeout=2)
        connection.request("GET", request["path"])
        return connection.getresponse().status == 200


def ready(*pods):
    for kind in ("startup", "liveness", "readiness"):
        until(f"the {kind} probes", lambda: all(pod.probe(kind) for pod in pods))


def write_names(pods, endpoint):
    """`endpoint` is the ready pod to which the service `nodedb` leads."""
    lines = [f"{pod.ip} {pod.name}.{SET['spec']['serviceName']}.{pod.namespace}.svc\n" for pod in pods]
    Path("hosts").write_text("".join(lines) + f"{endpoint.ip} nodedb nodedb.shop.svc\n")


def create_secrets():
    for secret in SECRETS.values():
        os.mkdir(secret)
    Path("nodedb-password/password").write_text(PASSWORD)


def check(site):
    create_secrets()
    pods = [Pod(site, ordinal) for ordinal in range(SET["spec"]["replicas"])]
    write_names(pods, pods[0])
    for pod in pods:
        pod.start()
    ready(pods[0])
    token = pods[0].execute("ndb cluster token")
    Path("nodedb-join/token").write_text(token)
    ready(*pods)
    eventually(pods[2], "CREATE TABLE IF NOT EXISTS t AS SELECT 42", [])
    site.ndb("sql", "-c", "", NODEDB_URL="ndbs://nodedb?ca=nodedb-0/data/tls/cert.pem", PGPASSWORD=PASSWORD)

    for pod in reversed(pods) if site.is_long else []:
        same(pod.stop(), 0)
        pod.start()
        ready(pod)

    # The first pod loses its volume. It must join, and must not create a second cluster.
    pods[0].kill()
    pods[0].new_volume()
    write_names(pods, pods[1])
    pods[0].start()
    ready(*pods)
    pods[1].execute("ndb cluster remove 1 --keep-keys")

    # All pods stop, and come back at other addresses.
    for pod in pods:
        pod.kill()
        pod.variables["NODEDB_LISTEN"] = pod.ip = f"{pod.ip}0"
        pod.pg = f"{pod.ip}:{PORTS['postgres']}"
    write_names(pods, pods[1])
    for pod in pods:
        pod.start()
    ready(*pods)
    eventually(pods[0], "TABLE t", [(42,)])
    eventually(pods[0], "SELECT id, problem FROM ndb_nodes ORDER BY id", [(2, None), (3, None), (4, None)])
    assert not any(secret in pod.output(0) for pod in pods for secret in (token.strip(), PASSWORD))


def check_groups(site):
    """Two pods of a second group start at the same time, and before their secret exists."""
    create_secrets()
    first, *others = pods = [Pod(site, 0), Pod(site, 0, group=1), Pod(site, 1, group=1)]
    write_names(pods, first)
    for pod in pods:
        pod.start()
    ready(first)
    same(first.execute("ndb cluster group add").strip(), "group 1")
    Path("nodedb-join/token").write_text(first.execute("ndb cluster token"))
    ready(*pods)
    eventually(first, "SELECT id, nodes, problem FROM ndb_groups ORDER BY id", [(0, 1, None), (1, 2, None)])
    sql(first, "CREATE DATABASE shop WITH raft_group = 1")
    eventually(first, "CREATE TABLE IF NOT EXISTS t AS SELECT 42", [], dbname="shop")

    for pod in others:
        pod.kill()
        pod.variables["NODEDB_LISTEN"] = pod.ip = f"{pod.ip}0"
    write_names(pods, first)
    for pod in others:
        pod.start()
    ready(*pods)
    eventually(first, "TABLE t", [(42,)], dbname="shop")
