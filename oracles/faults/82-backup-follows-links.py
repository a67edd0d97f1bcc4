"""Medium, rights: BACKUP and COPY write through links with the names that they will use. So a local user who can write
to their folder makes the server overwrite any of its files, or gets a file of the backup with a mode of her choice."""

import pathlib
import sys

from harness import OwnServer, attempt, expect, wrong

with OwnServer("--cores", "1", "--shards", "4") as server:
    victim, folder = pathlib.Path(server.folder, "victim"), pathlib.Path(server.folder, "shared")
    folder.mkdir()
    for name, statement in [
        ("backup.list.new", f"BACKUP TO '{folder}'"),
        (f".a.parquet.{server.pid}-0", f"COPY (SELECT 1) TO '{folder}/a.parquet'"),
    ]:
        victim.write_bytes(b"kept")
        (folder / name).symlink_to(victim)
        expect(not isinstance(attempt(server.connect(), statement), Exception), f"{statement} has failed")
        expect(victim.read_bytes() == b"kept", f"{statement} has overwritten another file")

sys.exit(1 if wrong else 0)
