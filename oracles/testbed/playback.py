"""Plays a list of statements on one server, in a form that can be compared with another server."""

import psycopg


def play(target, texts):
    """For each statement: its SQLSTATE or None, its rows, and its notices."""
    with psycopg.connect(target, autocommit=True) as connection:
        connection.execute("DROP SCHEMA IF EXISTS played CASCADE; CREATE SCHEMA played")
        connection.execute("SET search_path = played, public; SET statement_timeout = '10s'")
        notices = []
        connection.add_notice_handler(lambda notice: notices.append(f"{notice.severity}: {notice.message_primary}"))
        for text in texts:
            notices.clear()
            result = connection.pgconn.exec_(text.encode())
            rows = [
                repr([result.get_value(row, column) for column in range(result.nfields)])
                for row in range(result.ntuples)
            ]
            code = result.error_field(psycopg.pq.DiagnosticField.SQLSTATE)
            yield code and code.decode(), rows if "order by" in text.lower() else sorted(rows), list(notices)
