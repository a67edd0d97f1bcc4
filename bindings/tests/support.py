"""What the tests in Python share: folders and a server."""

import os
import sys
import tempfile
import unittest
from pathlib import Path

HERE = Path(__file__).resolve().parent
NDB = os.environ["NDB"]

sys.path.append(str(HERE.parent.parent / "oracles"))
from testbed.server import Server  # noqa: E402


def folder() -> Path:
    """A new folder, which goes at the end of the module."""
    return Path(unittest.enterModuleContext(tempfile.TemporaryDirectory()))


def serve() -> tuple[Server, str, str]:
    """A new server, with its native URL and that of HTTP."""
    server = unittest.enterModuleContext(Server(NDB))
    return server, f"ndb://{server.native}", f"http://{server.http}"
