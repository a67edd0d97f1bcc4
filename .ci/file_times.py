"""Lets a new clone reuse what another clone has compiled into the same target folder.

    file_times.py restore|record TARGET

Cargo finds changes by modification times, and all files of a new clone are new. `record` saves the hash and the time of
each tracked file. `restore` gives that time to the files with the same hash, and the present time to the others. Cargo
then decides as if the first clone had been edited. Both run in the root of a clone.
"""

import hashlib
import json
import os
import subprocess
import sys
from pathlib import Path


def hashes():
    """The hash of each tracked file. That of a source which compiles its own path in depends on this path too."""
    for name in subprocess.run(["git", "ls-files", "-z"], capture_output=True, text=True).stdout.split("\0"):
        if os.path.isfile(name):
            content = Path(name).read_bytes()
            place = os.getcwdb() if b"CARGO_MANIFEST_DIR" in content else b""
            yield name, hashlib.sha256(content + place).hexdigest()


def record(saved):
    if saved.parent.is_dir():
        saved.write_text(json.dumps({name: [digest, os.stat(name).st_mtime_ns] for name, digest in hashes()}))


def restore(saved):
    # A build after the record may have compiled other sources.
    built = saved.parent.glob("**/invoked.timestamp")
    if not saved.exists() or any(own.stat().st_mtime_ns >= saved.stat().st_mtime_ns for own in built):
        return
    known = json.loads(saved.read_text())
    for name, digest in hashes():
        old_digest, time_ns = known.get(name, (None, None))
        if digest == old_digest:
            os.utime(name, ns=(time_ns, time_ns))
        else:
            os.utime(name)


action, target = sys.argv[1:]
{"record": record, "restore": restore}[action](Path(target, "file-times.json"))
