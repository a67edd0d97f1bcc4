"""Low, leak: an s3:// URL with credentials is refused, but the server logs the statement with them."""

import sys

from harness import OwnServer, attempt, expect, wrong

with OwnServer("--cores", "1", "--shards", "4") as server:
    for start in ("BACKUP TO", "COPY (SELECT 1) TO", "SELECT * FROM"):
        attempt(server.connect(), f"{start} 's3://id:hush/hush@bucket/a.parquet'")
    server.stop()
    expect("hush" not in server.output(), "the log has the secret key")

sys.exit(1 if wrong else 0)
