"""Minimal Debian 12 systems in folders, and commands that run inside them. It needs root, debootstrap and util-linux.

The systems are downloaded once, into ~/.cache, and each check works on a copy. A command has its own mounts and process
ids, so nothing that it starts outlives it. It shares the network of this machine, unless it asks for its own.
"""

import os
import re
import shutil
import subprocess
from pathlib import Path

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "nodedb-clean-debian-12"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# An address that is not a loopback address, in a network of its own.
OUTSIDE = "192.0.2.1"
MOUNT = 'mount --rbind /dev "$0/dev" && mount -t proc proc "$0/proc" && mount --rbind /sys "$0/sys"'
NETWORK = f"ip link set lo up && ip address add {OUTSIDE}/32 dev lo"


class Root:
    def __init__(self, folder: Path):
        self.folder = folder
        self.variables = {"PATH": PATH, "LANG": "C.UTF-8", "DEBIAN_FRONTEND": "noninteractive"}
        self.user = "0:0"
        self.directory = "/"

    def path(self, inner: str) -> Path:
        return self.folder / inner.lstrip("/")

    def command(self, *arguments: str, has_own_network: bool = False) -> list[str]:
        """The command line that runs a program as process 1 of this system."""
        setup = f"{MOUNT} && {NETWORK}" if has_own_network else MOUNT
        return [
            *["unshare", "--mount", "--pid", "--kill-child", *(["--net"] if has_own_network else [])],
            *["sh", "-c", f'{setup} && exec chroot --userspec={self.user} "$0" "$@"', str(self.folder)],
            *["env", "-i", f"--chdir={self.directory}", *(f"{name}={value}" for name, value in self.variables.items())],
            *arguments,
        ]

    def run(self, script: str) -> str:
        """Runs a shell script, and returns its output. A failure ends the program."""
        done = subprocess.run(
            self.command("sh", "-ec", script), stdin=subprocess.DEVNULL, capture_output=True, text=True
        )
        if done.returncode != 0:
            raise SystemExit(f"failed: {script}\n{done.stdout}{done.stderr}")
        return done.stdout

    def copy(self, folder: Path) -> "Root":
        subprocess.run(["cp", "--archive", self.folder, folder], check=True)
        shutil.copyfile("/etc/resolv.conf", folder / "etc/resolv.conf")
        shutil.copyfile("/etc/hosts", folder / "etc/hosts")
        return Root(folder)


def cached(name: str, make) -> Root:
    if not (CACHE / name).exists():
        print(f"downloading Debian 12 ({name})", flush=True)
        unfinished = CACHE / f"{name}.unfinished"
        subprocess.run(["rm", "-rf", "--one-file-system", unfinished], check=True)
        CACHE.mkdir(parents=True, exist_ok=True)
        make(unfinished)
        unfinished.rename(CACHE / name)
    return Root(CACHE / name)


def minimal() -> Root:
    """The packages that Debian's container image has too."""

    def make(folder: Path):
        query = ["apt-get", "indextargets", "--format", "$(REPO_URI)", "Codename: bookworm"]
        sources = subprocess.check_output(query, text=True).split()[:1]
        bootstrap = ["debootstrap", "--variant=minbase", "bookworm", folder, *sources]
        subprocess.run(["unshare", "--mount", *bootstrap], check=True, stdout=subprocess.DEVNULL)
        Root(folder).run("apt-get clean")

    return cached("minimal", make)


def with_python() -> Root:
    """The minimal system with Debian's Python, and the libraries that Node.js needs."""
    base = minimal()
    install = "apt-get install --yes --no-install-recommends -o Dpkg::Options::=--force-unsafe-io"
    script = f"apt-get update && {install} ca-certificates python3-venv libatomic1 && apt-get clean"
    return cached("python", lambda folder: base.copy(folder).run(script))


def add_node(root: Root):
    """Copies the Node.js and the npm on the PATH to /usr/local, because the Node.js of Debian 12 is too old."""
    if not (shutil.which("node") and shutil.which("npm")):
        raise SystemExit("failed: put node and npm on the PATH")
    node = Path(subprocess.check_output(["node", "--print", "process.execPath"], text=True).strip())
    shutil.copy(node, root.path("usr/local/bin/node"))
    # The build of conda-forge loads its libraries from ../lib.
    for library in map(Path, re.findall(r"=> (/.*) \(", subprocess.check_output(["ldd", node], text=True))):
        if library.parent.resolve() == node.parents[1] / "lib":
            shutil.copy(library, root.path("usr/local/lib"))
    npm = Path(shutil.which("npm")).resolve().parents[1]
    shutil.copytree(npm, root.path("usr/local/lib/node_modules/npm"))
    for name in ["npm", "npx"]:
        root.path(f"usr/local/bin/{name}").symlink_to(f"../lib/node_modules/npm/bin/{name}-cli.js")
