"""Backups, the archive and Parquet files in an object store, judged by a model. Run it as `python -m buckets`."""
