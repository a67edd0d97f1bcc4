"""High, limits: each VACUUM FULL begins a new WAL segment of 4 MB on each core. A stream or a backup retains the old one,
but counts only the few bytes that were logged in it. So the owner of an empty temporary table fills the disk."""

import pathlib
import sys

from harness import OwnServer, expect, run, wrong

for word, holder in (("streams", "CREATE CHANGE STREAM s ON t"), ("backups", "BACKUP TO '{}/backup'")):
    with OwnServer("--cores", "1", "--shards", "4") as server:
        run(server.connect(), "CREATE USER eve", "CREATE TABLE t (id int PRIMARY KEY)", holder.format(server.folder))
        # The runs of a superuser's login are not paced.
        eve, warnings = server.connect(), []
        eve.add_notice_handler(lambda notice, to=warnings: to.append(notice.message_primary))
        run(eve, "SET ROLE eve", "CREATE TEMP TABLE own (n int)", *["VACUUM FULL own"] * 20)
        segments = len(list(pathlib.Path(server.data_dir, "wal").glob("wal-*")))
        expect(segments <= 12, f"{word} retain {segments} nearly empty segments")
        expect(sum(word in text for text in warnings) == 20, f"not every run warns of {word}")

sys.exit(1 if wrong else 0)
