"""Debezium takes its snapshot of NodeDB, is killed inside a commit, and misses no row (L2).

It makes its own publication and slot. It prints to a pipe, so it cannot get far beyond what the trial has read.
"""

import json
import pathlib
import subprocess
import threading
import time

import psycopg

from .trial import MARKS

ROWS = 3000
PROPERTIES = """
name=trial
connector.class=io.debezium.connector.postgresql.PostgresConnector
plugin.name=pgoutput
topic.prefix=trial
database.hostname={host}
database.port={port}
database.user={user}
database.password=none
database.dbname={dbname}
offset.storage=org.apache.kafka.connect.storage.FileOffsetBackingStore
offset.storage.file.filename=offsets
offset.flush.interval.ms=0
max.batch.size=50
max.queue.size=200
tombstones.on.delete=false
converter.schemas.enable=false
"""


class Engine:
    """A process of Debezium. It applies its events to `rows`, which maps keys to values."""

    def __init__(self, trial, rows):
        program, self.log = pathlib.Path(__file__).with_name("Reader.java"), pathlib.Path(trial.folder, "debezium.log")
        command = ["java", "-Xmx512m", "-cp", f"{trial.options.debezium}/*", program, "engine.properties"]
        with self.log.open("a") as log:
            self.process, self.rows = trial.spawn(command, stdout=subprocess.PIPE, stderr=log, text=True), rows
        # This ends a read that would wait for ever.
        timer = threading.Timer(300, self.process.kill)
        trial.stack.callback(timer.cancel)
        timer.start()

    def events(self):
        for line in self.process.stdout:
            if line.startswith("event ") and line.endswith("\n"):
                event = json.loads(line.removeprefix("event "))
                if event["source"]["table"] == "items" and event["op"] == "d":
                    self.rows.pop(event["before"]["id"], None)
                elif event["source"]["table"] == "items":
                    self.rows[event["after"]["id"]] = event["after"]["n"]
                yield event

    def read_until(self, is_last):
        assert any(map(is_last, self.events())), f"Debezium has ended:\n{self.log.read_text()[-4000:]}"

    def read_mark(self, server, n):
        server.sql(f"INSERT INTO marks VALUES ({n})")
        self.read_until(lambda event: event["source"]["table"] == "marks" and event["after"]["n"] == n)


def debezium(trial):
    assert trial.options.debezium, "--debezium must name the folder with its jars"
    node, rows, offsets = trial.node(), {}, pathlib.Path(trial.folder, "offsets")
    node.sql(MARKS, "CREATE TABLE items (id int PRIMARY KEY, n int, at timestamptz, price numeric(8, 2), tags text[])")
    insert = lambda n: (
        f"INSERT INTO items SELECT g, {n}, now(), 1.5, '{{a}}' FROM generate_series({n * ROWS}, {(n + 1) * ROWS - 1}) g"
    )
    node.sql(insert(0))
    login = psycopg.conninfo.conninfo_to_dict(node.url())
    pathlib.Path(trial.folder, "engine.properties").write_text(PROPERTIES.format(**login))
    engine = Engine(trial, rows)
    engine.read_until(lambda _: len(rows) == ROWS)
    engine.read_mark(node, 0)
    kills = trial.size(1, 5)
    for n in range(1, kills + 1):
        # Each round changes other rows, so that it cannot hide what an earlier one has missed.
        own = f"id / {ROWS} = {n - 1} AND id % 3"
        node.sql(
            f"{insert(n)}; UPDATE items SET n = -{n} WHERE {own} = 0 AND n >= 0; DELETE FROM items WHERE {own} = 1"
        )
        stored, numbers = offsets.read_bytes(), iter(range(trial.random.randrange(600, ROWS), -1, -1))
        engine.read_until(lambda _: next(numbers) == 0)
        # Meanwhile it fills the pipe, and so is not killed while it writes its offset.
        time.sleep(2)
        engine.process.kill()
        list(engine.events())
        assert offsets.read_bytes() != stored, "no offset inside the commit was stored"
        assert rows != dict(node.sql("SELECT id, n FROM items")), "the kill came after the commit"
        node.until("a free slot", "SELECT NOT bool_or(active) FROM pg_replication_slots")
        engine = Engine(trial, rows)
        engine.read_mark(node, n)
        missed = set(node.sql("SELECT id, n FROM items")) ^ set(rows.items())
        assert not missed, f"{len(missed)} rows differ after kill {n}, such as {sorted(missed)[:5]}"
    return f"{kills} kills, {len(rows)} rows"
