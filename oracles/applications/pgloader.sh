#!/bin/bash
# pgloader: moves a SQLite database with its keys and indexes, does that again after a change, and loads a CSV file with a bad row.
. "$(dirname "$0")/more.bash"
from_apt pgloader
lite() { python3 -c 'import sqlite3, sys; sqlite3.connect("shop.db").executescript(sys.stdin.read())'; }
lite <<'SQL'
CREATE TABLE artists (id INTEGER PRIMARY KEY AUTOINCREMENT, name VARCHAR(80) NOT NULL, born DATETIME, photo BLOB);
CREATE TABLE albums (id INTEGER PRIMARY KEY AUTOINCREMENT, artist_id INTEGER NOT NULL REFERENCES artists (id) ON DELETE CASCADE,
  title TEXT DEFAULT 'untitled', price NUMERIC(6,2), rating REAL, live BOOLEAN);
CREATE UNIQUE INDEX by_name ON artists (name);
CREATE INDEX by_artist ON albums (artist_id, title);
INSERT INTO artists (name, born, photo) VALUES ('Ada', '1970-01-02 03:04:05', x'00ff'), ('Björk', NULL, NULL);
WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2000)
  INSERT INTO albums (artist_id, title, price, rating, live) SELECT 1 + i % 2, 'No. ' || i, 9.5, i / 4.0, i % 2 FROM n;
SQL
# pgloader ends with 0 after most errors, so its log is read too.
load() { pgloader --root-dir "$WORK/rejected" "$@" 2>&1 | tee log; }
clean() { ! grep -E ' (ERROR|FATAL) ' log; }
load sqlite://shop.db "$URL?sslmode=disable"; clean
same '2000|19000.00|1000' "$(sql -c 'SELECT count(*), sum(price), count(*) FILTER (WHERE live) FROM albums')"
same 3 "$(sql -c "INSERT INTO artists (name) VALUES ('Cy') RETURNING id")"
same '1|2' "$(sql -c "SELECT count(*) FILTER (WHERE contype = 'f'), count(*) FILTER (WHERE contype = 'p') FROM pg_constraint WHERE connamespace = 'public'::regnamespace")"

lite <<<"ALTER TABLE artists ADD country TEXT DEFAULT 'IS'; DELETE FROM albums WHERE id > 1500;"
load sqlite://shop.db "$URL?sslmode=disable"; clean
same '1500|IS' "$(sql -c 'SELECT count(*), max(country) FROM albums JOIN artists a ON a.id = artist_id')"
load --with 'data only' --with truncate sqlite://shop.db "$URL?sslmode=disable"; clean
same 1500 "$(sql -c 'SELECT count(*) FROM albums')"

printf 'day,album,units\n2024-01-01,1,5\n2024-01-02,2,many\n2024-01-03,3,7\n' >sales.csv
# "disable triggers" switches the foreign key off, which takes a superuser.
cat >sales.load <<LOAD
LOAD CSV FROM 'sales.csv' (day, album, units) INTO $ADMIN_URL?sslmode=disable TARGET TABLE sales
  WITH truncate, skip header = 1, fields terminated by ',', drop indexes, disable triggers
  SET work_mem to '32 MB', maintenance_work_mem to '64 MB'
  BEFORE LOAD DO \$\$ CREATE TABLE sales (day date PRIMARY KEY, album bigint REFERENCES albums, units int); \$\$,
    \$\$ ALTER TABLE sales OWNER TO $PGUSER; \$\$
  AFTER LOAD DO \$\$ ANALYZE sales; \$\$;
LOAD
load sales.load
same '2|12|1' "$(sql -c "SELECT count(*), sum(units), (SELECT count(*) FROM pg_indexes WHERE tablename = 'sales') FROM sales")"
