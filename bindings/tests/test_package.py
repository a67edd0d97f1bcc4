"""The package for Node.js, as packaging/make_package.py writes it: it has every module, with its types."""

import subprocess
import sys
import tarfile
import unittest

from support import HERE, folder

MODULES = HERE.parent / "node/node_modules"


class Package(unittest.TestCase):
    def test_its_modules_compile_and_run(self):
        place = folder()

        def run(*command):
            done = subprocess.run(command, cwd=place, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
            self.assertEqual(done.returncode, 0, done.stdout)
            return done.stdout.strip()

        # The programs are left out: NODEDB_LIBRARY names the library.
        options = [
            "--version",
            "0.1.0",
            "--time",
            "0",
            "--file-bytes-max",
            "1000000",
            "--out",
            place,
            "--notices",
            place,
        ]
        options += ["--ndb", "/dev/null", "--library", "/dev/null"]
        made = run(sys.executable, HERE.parent.parent / "packaging/make_package.py", "node", *options)
        with tarfile.open(made) as archive:
            archive.extractall(place)
        (place / "node_modules/@nodedb").mkdir(parents=True)
        (place / "package").rename(place / "node_modules/@nodedb/node")
        for name in ["koffi", "@types"]:
            (place / "node_modules" / name).symlink_to(MODULES / name)
        (place / "package.json").write_text('{"dependencies": {"@nodedb/node": "0.1.0"}}')
        (place / "package.mts").write_text((HERE / "package.mts").read_text())

        options = ["--strict", "--noEmit", "--module", "nodenext", "--target", "esnext", "--types", "node"]
        run(MODULES / ".bin/tsc", *options, "package.mts")
        run("node", "package.mts")
        run("deno", "run", "--allow-all", "--no-lock", "package.mts")
