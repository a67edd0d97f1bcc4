"""Medium, access control: ndb salvage serves its copy on the loopback address. If the damage has taken the superuser's
password, every user of the machine is let in as the superuser."""

import contextlib
import pathlib
import subprocess
import sys
import time

import psycopg

from harness import NDB, OwnServer, expect, run, wrong

MARK = "QZJXKWVYGHPMBUTR"


def ports(pid):
    sockets = {link.readlink().name for link in pathlib.Path(f"/proc/{pid}/fd").iterdir()}
    lines = map(str.split, pathlib.Path("/proc/net/tcp").read_text().splitlines())
    return [int(own[1][-4:], 16) for own in lines if own[3] == "0A" and f"socket:[{own[9]}]" in sockets]


with OwnServer("--cores", "1", "--shards", "4") as server:
    root = server.connect()
    run(root, "CREATE TABLE secrets AS SELECT 'hidden' AS t", f"ALTER ROLE nodedb SET app.mark = '{MARK}'")
    run(root, "ALTER ROLE nodedb PASSWORD 'pw'", "VACUUM FULL")
    server.stop()
    for path in filter(pathlib.Path.is_file, pathlib.Path(server.data_dir, "store").rglob("*")):
        path.write_bytes(path.read_bytes().replace(MARK.encode(), MARK.lower().encode()))
    command, read = [NDB, "salvage", server.data_dir, f"{server.folder}/out"], None
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as salvage:
        while salvage.poll() is None and not read:
            time.sleep(0.02)
            with contextlib.suppress(OSError):
                for port in ports(salvage.pid):
                    url = f"postgres://nodedb@127.0.0.1:{port}/nodedb?sslmode=disable&gssencmode=disable"
                    with contextlib.suppress(psycopg.Error), psycopg.connect(url, connect_timeout=2) as stranger:
                        read = run(stranger, "SELECT * FROM secrets")
        said = salvage.stdout.read()
    expect("sys.roles" in said and "nodedb.sql" in said, f"no role is lost, or nothing is dumped: {said}")
    expect(not read, f"a client without a password has read {read}")

sys.exit(1 if wrong else 0)
