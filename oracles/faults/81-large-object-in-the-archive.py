"""Medium, limits: the files of a backup are read whole before they are checked. So anybody who can write to the archive's
bucket or folder can make the server take any amount of memory, also without the key."""

import sys
import tempfile

import psycopg

from fake_store import FakeStore
from harness import attempt, expect, wrong

store = FakeStore([bytes(1 << 20)] * 400)
with tempfile.TemporaryDirectory() as folder:
    with open(f"{folder}/backup.list", "wb") as file:
        file.truncate(400 << 20)
    for place in ("s3://b/archive", folder):
        with store.start_server("--memory", "256MB") as server:
            failure = attempt(psycopg.connect(server.url(), autocommit=True), f"BACKUP TO '{place}'")
            expect(isinstance(failure, psycopg.Error), f"{place}: the list is accepted")
            expect((peak_mb := server.status("VmHWM") >> 10) < 400, f"{place}: the server has taken {peak_mb} MB")

sys.exit(1 if wrong else 0)
