"""What the tests in Python share: folders and a server."""

import os
import re
import subprocess
import tempfile
import unittest
from pathlib import Path

HERE = Path(__file__).resolve().parent
NDB = os.environ["NDB"]


def folder() -> Path:
    """A new folder, which goes at the end of the module."""
    return Path(unittest.enterModuleContext(tempfile.TemporaryDirectory()))


def serve() -> tuple[subprocess.Popen, str, str]:
    """A new server, with its native URL and that of HTTP."""
    ports = ["--pg-port", "0", "--http-port", "0", "--native-port", "0"]
    command = [NDB, "serve", "--data-dir", folder() / "data", *ports]
    server = unittest.enterModuleContext(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True))
    unittest.addModuleCleanup(server.kill)
    addresses = dict(re.findall(r"(\w+)=(\S+)", server.stdout.readline()))
    return server, f"ndb://{addresses['native']}", f"http://{addresses['http']}"
