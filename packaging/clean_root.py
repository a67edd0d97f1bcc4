"""Minimal Debian 12 systems in folders, and commands that run inside them. It needs root, debootstrap and util-linux.

The systems are downloaded once, into ~/.cache, and each check works on a copy. A command has its own mounts and process
ids, so nothing that it starts outlives it. It shares the network of this machine, unless it asks for its own.
"""

import os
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


def with_languages() -> Root:
    """The minimal system with Debian's Python and Node.js."""
    base = minimal()
    install = "apt-get install --yes --no-install-recommends -o Dpkg::Options::=--force-unsafe-io"
    script = f"apt-get update && {install} ca-certificates python3-venv nodejs npm && apt-get clean"
    return cached("languages", lambda folder: base.copy(folder).run(script))
