"""What a wall clock that is far ahead for a moment must not destroy."""

import contextlib
import http.client
import json
import os
from pathlib import Path

from testbed.server import Server

from .rows import ask
from .single import Node, restore
from .trial import Finding, until, wrong_clock

AHEAD_S = 60 * 86400
AGING = [
    "CREATE TABLE points (time timestamptz NOT NULL, v int) "
    "WITH (engine = 'timeseries', time_column = 'time', retention = '30 days')",
    "CREATE MATERIALIZED VIEW days WITH (incremental) AS "
    "SELECT time_bucket('1 day', time) AS day, sum(v) AS total FROM points GROUP BY day",
    "CREATE TABLE payments (v int)",
    "CREATE TABLE versions (id int PRIMARY KEY) WITH SYSTEM VERSIONING WITH (history_retention = '30 days')",
    "INSERT INTO versions VALUES (1)",
    "CREATE TABLE ticks (at timestamptz)",
    "CREATE SCHEDULE ticking EVERY '1 second' AS INSERT INTO ticks VALUES (now())",
]


def expect(server, sql, wanted):
    if (found := ask(server, sql)) != [(wanted,)]:
        raise Finding(f"{sql} returns {found}, and not {wanted}")


def pay(server):
    """Sends a request that always has the same idempotency key."""
    headers = {"Content-Type": "application/json", "Idempotency-Key": "once"}
    with contextlib.closing(http.client.HTTPConnection(*server.address("http"))) as connection:
        connection.request("POST", "/v1/query", json.dumps({"sql": "INSERT INTO payments VALUES (1)"}), headers)
        if (status := connection.getresponse().status) != 200:
            raise Finding(f"a request with an idempotency key gets the status {status}")


def expect_ticks(server: Server) -> None:
    """The schedule must go on by the present clock, also after a run in the far future."""
    [(begun,)] = ask(server, "SELECT now()::text")
    enough = f"SELECT count(*) >= 2 FROM ticks WHERE at BETWEEN '{begun}' AND now()"
    if not until(lambda: ask(server, enough) == [(True,)], 30):
        raise Finding(f"a schedule has stopped at {begun}")


def nothing_ages(trial):
    server, trial.event = trial.server("node", cores=1), "a start with a clock that is 60 days ahead"
    server.start()
    [(today,)] = ask(server, *AGING, "SELECT now()::text")
    pay(server)
    longer = [
        "ALTER TABLE points SET (retention = '31 days')",
        "ALTER TABLE versions SET (history_retention = '31 days')",
    ]
    for environment, changes in (wrong_clock(AHEAD_S), longer), (None, []):
        server.stop()
        server.environment = environment
        server.start()
        ask(server, f"INSERT INTO points VALUES ('{today}', 1)", "WAIT FOR CONSUMER days", *changes)
        pay(server)
        expect_ticks(server)
    expect(server, "SELECT sum(total)::int FROM days", 2)
    expect(server, "SELECT count(*) FROM payments", 1)
    expect(server, f"SELECT count(*) FROM versions FOR SYSTEM_TIME AS OF '{today}'", 1)


def step_before_the_end(trial):
    """The clock steps ahead, and the server ends after one more commit. Later times must be restorable."""
    node, trial.event = Node(trial), "a step ahead just before a stop and a kill"
    offset, new = Path(trial.folder, "offset"), Path(trial.folder, "offset.new")
    stepping = {**wrong_clock(0), "FAKETIME_TIMESTAMP_FILE": str(offset), "FAKETIME_NO_CACHE": "1"}
    del stepping["FAKETIME"]
    node.back_up()
    node.server.stop()
    moments = []
    for end in node.server.stop, node.server.kill:
        offset.write_text("+0\n")
        node.server.environment = stepping
        node.server.start()
        node.rows.write(node.server, 2)
        moments.append((node.rows.copy(), node.moment()))
        node.rows.write(node.server, 1)
        new.write_text(f"+{AHEAD_S}\n")
        os.rename(new, offset)
        node.rows.write(node.server, 1)
        end()
    node.server.environment = None
    node.server.start()
    node.rows.write(node.server, 2)
    later = node.rows.copy(), node.moment()
    node.rows.write(node.server, 2)
    node.back_up()
    for rows, moment in moments[0], later:
        if not restore(trial, node.backups, rows, "--to", moment):
            raise Finding("a time that a correct clock has shown once is refused")
    # The kill may have lost the step, and with it the times just before.
    restore(trial, node.backups, moments[1][0], "--to", moments[1][1])
