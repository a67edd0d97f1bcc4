"""Checks the packages as a new user gets them: python3 packaging/check_clean.py DIR [wheel] [node] [browser] [image]

DIR has the files of `cargo xtask dist`. Each package is installed from its files in a Debian 12 without Rust or a
compiler. The wheel and the package for Node.js each start a server, open an embedded node, and answer a question in
plain words on both. For the image no container engine is used: this program follows the last stage of the Dockerfile
in such a system, and starts its entry point.

It needs root, debootstrap, iproute2 and curl. The packages for npm run with a copy of the Node.js on the PATH, which
must be 26 or newer. It downloads Debian's packages, the npm package koffi, and a model.
"""

import json
import os
import re
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

from clean_root import OUTSIDE, Root, add_node, minimal, with_python

HERE = Path(__file__).resolve().parent
NAMES = json.loads((HERE / "names.json").read_text())
FILE_BYTES_MAX = 100_000_000
SCHEMA = [
    "CREATE MODEL mini WITH (provider = 'local', model = 'sentence-transformers/all-MiniLM-L6-v2')",
    "CREATE TABLE tickets (id INT PRIMARY KEY, body TEXT, meaning VECTOR(384) EMBED (body) USING mini)",
    "CREATE INDEX ON tickets USING fulltext (body)",
    """INSERT INTO tickets (id, body) VALUES (1, 'The office is too cold'), (2, 'The printer is out of paper'),
       (3, 'Forgot my password'), (4, 'The invoice was charged twice'), (5, 'My laptop battery drains quickly')""",
    "WAIT FOR CONSUMER tickets.meaning",
]
SEARCH = "SELECT body FROM tickets ORDER BY rrf(bm25_score(tickets, $1), meaning <=> embed('mini', $1)) DESC LIMIT 1"
# The question has no word of its answer.
QUESTION, ANSWER = "I can't log in", "Forgot my password"

# Each program takes a location, and prints the best row.
PYTHON = f"""
import sys, nodedb
with nodedb.connect(sys.argv[1], autocommit=True) as db:
    for statement in {SCHEMA!r}:
        db.execute(statement)
    print(db.execute({SEARCH.replace("$1", "%(words)s")!r}, {{"words": {QUESTION!r}}}).fetchone()[0])
"""
NODE = f"""
import {{ connect }} from "{NAMES["node"]}";
import {{ host }} from "{NAMES["node"]}/electron";
import Database from "{NAMES["node"]}/sqlite";
if (!host || new Database(process.argv[2]).exec("SELECT 1").close().open) process.exit(1);
const db = await connect(process.argv[2]);
for (const statement of {json.dumps(SCHEMA)}) await db.query(statement);
console.log((await db.query({json.dumps(SEARCH)}, [{json.dumps(QUESTION)}])).rows[0].body);
await db.close();
"""
BROWSER = f"""
import {{ readFileSync }} from "node:fs";
import {{ connect }} from "{NAMES["browser"]}";
const module = new WebAssembly.Module(readFileSync("node_modules/{NAMES["browser"]}/dist/replica.wasm"));
console.log(typeof connect, typeof new WebAssembly.Instance(module).exports.push_request);
"""
NPM_INSTALL = "echo {} >package.json && npm install --engine-strict --no-audit --no-fund"


def expect(what: str, found, wanted):
    if found != wanted:
        raise SystemExit(f"failed: {what}: expected {wanted!r}, found {found!r}")
    print(f"  {what}", flush=True)


def expect_no_compiler(root: Root):
    found = root.run("for name in cc gcc g++ clang rustc cargo; do command -v $name || true; done")
    expect("the system has no compiler", found, "")


def expect_notices(root: Root, folder: str, library: str):
    root.run(f"cd {folder} && test -s LICENSE && grep -q '^{library} v' THIRD-PARTY")
    print("  it has the notices")


def application(work: Path, packages: list[Path], program: str, text: str) -> Root:
    """A system in which an ordinary user has the packages and a program in the working directory."""
    if not packages:
        raise SystemExit("failed: the package is missing")
    root = with_python().copy(work / "root")
    root.path("app").mkdir()
    os.chown(root.path("app"), 1000, 1000)
    for package in packages:
        shutil.copy(package, root.path("app"))
    root.path(f"app/{program}").write_text(text)
    # The registry and the model hub are reached as from this machine.
    bundle = "/etc/ssl/certs/ca-certificates.crt"
    shutil.copyfile(ssl.get_default_verify_paths().cafile or bundle, root.path(bundle))
    passed = ["HF_ENDPOINT", "npm_config_registry"]
    root.variables |= {name: os.environ[name] for name in passed if name in os.environ}
    root.variables |= {"HOME": "/app", "NODE_EXTRA_CA_CERTS": bundle}
    root.user, root.directory = "1000:1000", "/app"
    expect_no_compiler(root)
    return root


def expect_searches(root: Root, ndb: str, program: str):
    on_server = f"""
        mkfifo ready
        {ndb} serve --pg-port 0 --http-port 0 --native-port 0 >ready &
        exec 3<ready
        read -r line <&3
        {program} ndb://${{line##*native=}}"""
    expect(f"a server answers {QUESTION!r} with {ANSWER!r}", root.run(on_server).strip(), ANSWER)
    expect("an embedded node gives that answer too", root.run(f"{program} embedded").strip(), ANSWER)


def npm_files(dist: Path, kind: str) -> list[Path]:
    return list(dist.glob(f"{NAMES[kind].lstrip('@').replace('/', '-')}-*.tgz"))


def wheel(dist: Path, work: Path):
    root = application(work, list(dist.glob("*.whl")), "search.py", PYTHON)
    root.run("python3 -m venv venv && venv/bin/pip install --no-index ./*.whl")
    for info in root.path("app").glob("venv/lib/*/site-packages/*.dist-info"):
        if not info.name.startswith(("pip-", "setuptools-")):
            expect_notices(root, f"/{info.relative_to(root.folder)}/licenses", "tokio")
    expect_searches(root, "venv/bin/ndb", "venv/bin/python search.py")


def node(dist: Path, work: Path):
    root = application(work, npm_files(dist, "node"), "search.mjs", NODE)
    add_node(root)
    root.run(f"{NPM_INSTALL} ./*.tgz")
    expect_notices(root, f"node_modules/{NAMES['node']}", "tokio")
    expect_searches(root, "npx --no ndb", "node search.mjs")


def browser(dist: Path, work: Path):
    root = application(work, npm_files(dist, "browser"), "load.mjs", BROWSER)
    add_node(root)
    root.run(f"{NPM_INSTALL} --offline ./*.tgz")
    expect_notices(root, f"node_modules/{NAMES['browser']}", "serde")
    expect("its script and its WebAssembly module load", root.run("node load.mjs").strip(), "function function")


def follow_dockerfile(root: Root, unpacked: Path) -> dict[str, list[str]]:
    """Runs the last stage of the Dockerfile. Returns the commands of ENTRYPOINT, CMD and HEALTHCHECK."""
    text = (HERE.parent / "Dockerfile").read_text().replace("\\\n", " ")
    base, *lines = text.rsplit("\nFROM ", 1)[1].splitlines()
    expect("the image is based on Debian 12", base, "debian:bookworm-slim")
    commands = {}
    for line in (line for line in lines if line and not line.startswith("#")):
        match line.split(maxsplit=1):
            case ["RUN", script]:
                root.run(script)
            case ["COPY", paths]:
                source, target = paths.removeprefix("--from=unpacked /").split()
                if paths.startswith("--from="):
                    shutil.copytree(unpacked / source, root.path(target), dirs_exist_ok=True)
                else:
                    shutil.copy(HERE.parent / source, root.path(target))
            case ["ENV", pairs]:
                root.variables |= dict(pair.split("=", 1) for pair in pairs.split())
            case ["USER", user]:
                root.user = user
            case ["WORKDIR", directory]:
                root.directory = directory
            case ["ENTRYPOINT" | "CMD" | "HEALTHCHECK" as instruction, value]:
                commands[instruction] = json.loads(value[value.index("[") :])
            case ["VOLUME", folder]:
                commands["VOLUME"] = [folder]
            case ["EXPOSE", _]:
                pass
            case _:
                raise SystemExit(f"failed: this check cannot follow the Dockerfile's line: {line}")
    return commands


class Container:
    """A server that has printed its line `ready`."""

    def __init__(self, process: subprocess.Popen):
        self.printed = ""
        while not (line := process.stdout.readline()).startswith("ready "):
            if not line:
                raise SystemExit(f"failed: the container has ended:\n{self.printed}")
            self.printed += line
        self.pid = int(Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text())

    def run(self, *command: str) -> subprocess.CompletedProcess:
        """Runs a program of this machine in the container's network."""
        return subprocess.run(["nsenter", f"--target={self.pid}", "--net", *command], capture_output=True, text=True)

    def query(self, sql: str, password: str | None, scheme: str = "https"):
        """Sends a statement as a client outside of the container. Returns the rows, or the HTTP status of a refusal."""
        login = ["--user", f"nodedb:{password}"] if password else []
        request = ["--header", "Content-Type: application/sql", "--data", sql, f"{scheme}://{OUTSIDE}:6480/v1/query"]
        answer = self.run("curl", "-sk", "--noproxy", "*", "--write-out", "%{http_code}", *login, *request).stdout
        return json.loads(answer[:-3]).get("rows") if answer.endswith("200") else int(answer[-3:])


@contextmanager
def started(root: Root, command: list[str]):
    line = root.command(*command, has_own_network=True)
    with subprocess.Popen(line, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            container = Container(process)
            yield container
            os.kill(container.pid, signal.SIGTERM)
            process.communicate(timeout=120)
            expect("SIGTERM stops it cleanly", process.returncode, 0)
        finally:
            process.kill()


def image(dist: Path, work: Path):
    [tarball] = dist.glob("*-linux.tar.gz")
    (work / "unpacked").mkdir()
    subprocess.run(["tar", "-xf", tarball, "-C", work / "unpacked", "--strip-components=1"], check=True)
    root = minimal().copy(work / "root")
    commands = follow_dockerfile(root, work / "unpacked")
    start, [volume] = commands["ENTRYPOINT"] + commands["CMD"], commands["VOLUME"]
    expect_no_compiler(root)
    expect_notices(root, "/usr/local/share/doc/*", "tokio")
    # A second container has only the volume of the first.
    second = Root(work / "second")
    root.copy(second.folder)
    second.variables, second.user, second.directory = root.variables, root.user, root.directory

    with started(root, start) as container:
        print(container.printed.split("\n\n")[0].replace("\n", "\n  |").lstrip("\n"))
        password = re.search(r"password +([0-9a-f]{32})\n", container.printed)[1]
        expect("it prints the console's address", "https://localhost:6480/" in container.printed, True)
        expect("the server is not root", os.stat(f"/proc/{container.pid}").st_uid, 999)
        expect("only its user reads the password", root.path(f"{volume}/password").stat().st_mode & 0o777, 0o600)
        expect("the health check passes", container.run("chroot", root.folder, *commands["HEALTHCHECK"]).returncode, 0)
        page = container.run("curl", "-sk", "--noproxy", "*", f"https://{OUTSIDE}:6480/").stdout
        expect("it serves the console", "<html" in page, True)
        expect("a client without a password is refused", container.query("SELECT 1", None), 401)
        expect("a wrong password is refused", container.query("SELECT 1", "wrong"), 401)
        expect("a client without TLS is refused", container.query("SELECT 1", password, "http"), 403)
        container.query("CREATE TABLE kept AS SELECT 42 AS answer", password)
        expect("the printed password works", container.query("TABLE kept", password), [[42]])

    second.path(volume).rmdir()
    root.path(volume).rename(second.path(volume))
    with started(second, start) as container:
        expect("a new container on the volume keeps password and data", container.query("TABLE kept", password), [[42]])
        expect("it does not print the password again", password in container.printed, False)

    second.path("run/own").write_text("own password\n")
    with started(second, [*start, "--superuser-password-file", "/run/own"]) as container:
        expect("the user's password file has priority", container.query("TABLE kept", "own password"), [[42]])

    second.path(f"{volume}/password").unlink()
    with started(second, start) as container:
        expect("an existing database keeps its password", container.query("TABLE kept", "own password"), [[42]])


CHECKS = {"wheel": wheel, "node": node, "browser": browser, "image": image}


def main():
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= set(CHECKS):
        raise SystemExit(__doc__)
    dist = Path(sys.argv[1]).resolve()
    sizes = {file.name: file.stat().st_size for file in sorted(dist.iterdir()) if file.is_file()}
    for name, size in sizes.items():
        print(f"{size / 1e6:6.1f} MB  {name}")
    expect("no file is above 100 MB", [name for name, size in sizes.items() if size > FILE_BYTES_MAX], [])
    for kind in sys.argv[2:] or CHECKS:
        print(kind, flush=True)
        # The folder for temporary files may be mounted without the right to run programs.
        with tempfile.TemporaryDirectory(dir=minimal().folder.parent) as work:
            CHECKS[kind](dist, Path(work))
    print("the packages are good")


if __name__ == "__main__":
    main()
