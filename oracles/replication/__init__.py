"""Logical replication in both directions, judged by PostgreSQL and its readers. Run it as `python -m replication`."""
