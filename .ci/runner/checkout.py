"""What the files of the clone contain, and what git says has changed."""

import hashlib
import os
import subprocess


def digest(value):
    return hashlib.sha256(repr(value).encode()).hexdigest()


class Checkout:
    """The files as they are now, with uncommitted changes and new files. `tree` is the hash of them all."""

    def __init__(self, root):
        self.root = root
        self.commit = self.git("rev-parse", "HEAD").strip()
        self.untracked = self.names("ls-files", "--others", "--exclude-standard")
        self.files = {
            name: (hashlib.sha256(path.read_bytes()).hexdigest(), os.access(path, os.X_OK))
            for name in sorted(self.names("ls-files") | self.untracked)
            if (path := root / name).is_file()
        }
        self.tree = digest(self.files)

    def git(self, *arguments, check=True):
        # In a container the clone often belongs to another user.
        command = ["git", "-c", f"safe.directory={self.root}", *arguments]
        done = subprocess.run(command, cwd=self.root, capture_output=True, text=True)
        if check and done.returncode:
            raise SystemExit(f"git {' '.join(arguments)} has failed: {done.stderr}")
        return "" if done.returncode else done.stdout

    def names(self, command, *arguments):
        return set(self.git(command, "-z", *arguments).split("\0")) - {""}

    def fingerprint(self, step):
        """The hash of a step's commands and of the files that it is about."""
        return digest((step.run, [file for file in self.files.items() if step.is_about(file[0])]))

    def changes(self):
        """The paths with uncommitted changes, and those of the commits since the upstream branch or of the last commit."""
        base = self.git("merge-base", "HEAD", "@{upstream}", check=False).strip()
        if base in ("", self.commit):
            base = self.git("rev-parse", "--verify", "HEAD^", check=False).strip()
        if not base:
            return set(self.files)
        diff = lambda *commits: self.names("diff", "--name-only", "--no-renames", *commits)
        return diff(base, "HEAD") | diff("HEAD") | self.untracked
