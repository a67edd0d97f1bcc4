"""Schedules and async triggers are held to the budget of their owner."""

from .site import until


def run(site, _):
    site.sql("CREATE ROLE busy; GRANT CREATE ON SCHEMA public TO busy")
    site.sql("ALTER ROLE busy BUDGET (statement_timeout = '100ms')")
    site.sql("""SET ROLE busy; CREATE TABLE t (n int);
        CREATE SCHEDULE slow EVERY '1 second' WITH (timeout = '1 hour') AS SELECT pg_sleep(20);
        CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(20); RETURN NULL; END';
        CREATE TRIGGER slow AFTER INSERT ON t FOR EACH ROW ASYNC EXECUTE FUNCTION slow()""")
    site.sql("RESET ROLE; INSERT INTO t VALUES (1)")
    for failures in [
        "SELECT 1 FROM ndb_schedule_runs WHERE result LIKE '%timeout%'",
        "SELECT 1 FROM ndb_consumers WHERE name = 't.slow' AND last_error LIKE '%timeout%'",
    ]:
        site.check(until(lambda failures=failures: site.sql(failures), 15), failures)
    site.sql("DROP SCHEDULE slow; DROP TABLE t")
