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

    site.sql("ALTER ROLE busy BUDGET (statement_timeout = DEFAULT, written_bytes_per_day = '100kB')")
    fill = "INSERT INTO heap SELECT repeat('x', 1000) FROM generate_series(1, 200)"
    site.sql(f"""SET ROLE busy; CREATE TABLE t (n int); CREATE TABLE heap (v text);
        CREATE SCHEDULE fills EVERY '1 second' AS {fill};
        CREATE FUNCTION fills() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN {fill}; RETURN NULL; END$$;
        CREATE TRIGGER fills AFTER INSERT ON t FOR EACH ROW ASYNC EXECUTE FUNCTION fills()""")
    site.sql("RESET ROLE; INSERT INTO t VALUES (1)")
    for failures in [
        "SELECT 1 FROM ndb_schedule_runs WHERE result LIKE '%written_bytes_per_day%'",
        "SELECT 1 FROM ndb_consumers WHERE name = 't.fills' AND last_error LIKE '%written_bytes_per_day%'",
    ]:
        site.check(until(lambda failures=failures: site.sql(failures), 15), failures)
    site.same(site.sql("SELECT count(*) FROM heap"), [[0]], "the rows of jobs beyond the budget")
    site.sql("DROP SCHEDULE fills; DROP TABLE t")
