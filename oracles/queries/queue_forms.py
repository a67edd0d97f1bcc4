"""The statements with which job queues take work while another worker holds some, and the notifications that wake workers."""

import psycopg

SETUP = """
CREATE TABLE queue (name text PRIMARY KEY, busy bool DEFAULT false);
INSERT INTO queue VALUES ('q0'), ('q1');
CREATE TABLE job (id int PRIMARY KEY, queue text REFERENCES queue, priority int, state text DEFAULT 'new',
  run_at timestamptz DEFAULT '2020-01-01 00:00+00');
CREATE INDEX ON job (priority DESC, id) WHERE state = 'new';
INSERT INTO job SELECT g, 'q' || g % 2, g % 3 FROM generate_series(1, 12) g;
CREATE TABLE try (job int REFERENCES job);
CREATE FUNCTION new_job() RETURNS int LANGUAGE plpgsql AS $$ DECLARE j int;
  BEGIN SELECT id INTO j FROM job WHERE state = 'new' ORDER BY id FOR UPDATE SKIP LOCKED LIMIT 1; RETURN j; END $$;
CREATE FUNCTION first_job() RETURNS int LANGUAGE plpgsql AS $$ DECLARE j int;
  BEGIN SELECT id INTO j FROM job ORDER BY id FOR UPDATE SKIP LOCKED; RETURN j; END $$;
CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_notify('work', NEW.queue); RETURN NULL; END $$;
CREATE TRIGGER tell AFTER INSERT ON job FOR EACH ROW EXECUTE FUNCTION tell()
"""
NEXT = "SELECT id FROM job WHERE state = 'new' AND run_at <= now() ORDER BY priority DESC, id"
# Two open transactions run each of these in turn.
TAKING = [
    f"{NEXT} LIMIT 2 FOR UPDATE SKIP LOCKED",
    f"{NEXT} FOR NO KEY UPDATE SKIP LOCKED LIMIT 2",
    f"{NEXT} OFFSET 1 LIMIT 1 FOR UPDATE SKIP LOCKED",
    f"UPDATE job SET state = 'run' WHERE id = ({NEXT} LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING id",
    f"DELETE FROM job WHERE id = ANY (ARRAY({NEXT} LIMIT 3 FOR UPDATE SKIP LOCKED)) RETURNING id",
    "UPDATE job SET state = 'run' WHERE ctid = ANY (ARRAY(SELECT ctid FROM job ORDER BY id LIMIT 2 FOR UPDATE SKIP LOCKED)) RETURNING id",
    f"WITH j AS MATERIALIZED ({NEXT} LIMIT 2 FOR UPDATE SKIP LOCKED), u AS (UPDATE job SET state = 'run' FROM j WHERE job.id = j.id RETURNING j.id) INSERT INTO try SELECT id FROM u RETURNING job",
    "SELECT id FROM job JOIN queue q ON name = queue WHERE NOT busy ORDER BY id LIMIT 1 FOR UPDATE OF q SKIP LOCKED",
    "SELECT id FROM job j JOIN queue q ON name = queue WHERE NOT busy ORDER BY id LIMIT 1 FOR UPDATE OF j SKIP LOCKED",
    "SELECT id FROM job j WHERE NOT EXISTS (SELECT FROM try WHERE job = j.id) ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED",
    "SELECT j.id FROM queue q, LATERAL (SELECT id FROM job WHERE queue = q.name ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED) j",
    f"{NEXT} LIMIT (SELECT count(*) FROM queue) FOR UPDATE SKIP LOCKED",
    "SELECT new_job()",
    "SELECT first_job()",
    "WITH j AS MATERIALIZED (SELECT id FROM job ORDER BY id) SELECT id FROM j WHERE pg_try_advisory_xact_lock(86, id) LIMIT 1",
    "SELECT id FROM (SELECT id FROM job ORDER BY id LIMIT 10) j WHERE pg_try_advisory_xact_lock(86, id) LIMIT 1",
    f"{NEXT} LIMIT 1 FOR UPDATE NOWAIT",
]
# One transaction runs each of these, and another one then asks for each kind of row lock.
HOLDING = [
    "INSERT INTO try VALUES (1)",
    "SELECT 1 FROM job WHERE id = 1 FOR SHARE",
    "SAVEPOINT s; UPDATE job SET state = 'x' WHERE id = 1; ROLLBACK TO s",
    "INSERT INTO job VALUES (0)",
]
NOTIFYING = [
    "INSERT INTO job VALUES (20, 'q0'), (21, 'q0')",
    "INSERT INTO job VALUES (20, 'q1') ON CONFLICT DO NOTHING",
    "INSERT INTO job VALUES (22, 'q1'), (23, 'none')",
    "BEGIN; NOTIFY work, 'a'; SAVEPOINT s; NOTIFY work, 'b'; NOTIFY work, 'a'; ROLLBACK TO s; NOTIFY work, 'c'; NOTIFY work, 'b'; COMMIT",
    "NOTIFY WORK, 'folded'; SELECT pg_notify('WORK', 'kept'); SELECT pg_notify('work', NULL); NOTIFY work",
    "SELECT pg_notify('work', g::text) FROM generate_series(1, 9) g LIMIT 2",
    "SELECT count(*) FROM (SELECT pg_notify('work', g::text) FROM generate_series(1, 2) g) q",
    "WITH unused AS (SELECT pg_notify('work', 'unused')) SELECT 1",
    "WITH i AS (INSERT INTO try VALUES (2) RETURNING job) SELECT pg_notify('work', job::text) FROM i",
    "SELECT CASE WHEN id = 1 THEN pg_notify('work', id::text) END FROM job",
    "DO $$ BEGIN NOTIFY work, 'one'; COMMIT; NOTIFY work, 'one'; COMMIT; NOTIFY work, 'two'; ROLLBACK; END $$",
    "SELECT pg_notify('work', repeat('é', 4000))",
    "BEGIN READ ONLY; NOTIFY work, 'read only'; COMMIT",
]


def ask(connection, sql):
    try:
        cursor = connection.execute(sql)
        return sorted(cursor.fetchall(), key=str) if cursor.description else cursor.statusmessage
    except psycopg.Error as error:
        return error.sqlstate


def outcomes(address, schema):
    """Yields each case with what a server answers. The tables are made in `schema`."""
    connect = lambda: psycopg.connect(address, autocommit=True, prepare_threshold=None)
    with connect() as first, connect() as second:
        for connection in first, second:
            connection.execute(f"SET search_path = {schema}; SET lock_timeout = '60s'")
        first.execute(SETUP)
        for sql in TAKING:
            with first.transaction(force_rollback=True), second.transaction(force_rollback=True):
                yield sql, [ask(first, sql), ask(second, sql)]
        modes = "UPDATE", "NO KEY UPDATE", "SHARE", "KEY SHARE"
        for sql in HOLDING:
            with first.transaction(force_rollback=True):
                first.execute(sql)
                yield (
                    sql,
                    [ask(second, f"SELECT id FROM job ORDER BY id LIMIT 1 FOR {mode} SKIP LOCKED") for mode in modes],
                )
        second.execute('LISTEN work; LISTEN "WORK"')
        for sql in NOTIFYING:
            answer, heard = ask(first, sql), []
            first.execute("NOTIFY work, 'end'")
            for notification in second.notifies(timeout=60):
                heard.append((notification.channel, notification.payload))
                if notification.payload == "end":
                    break
            yield sql, answer, heard
