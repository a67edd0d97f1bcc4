#!/bin/bash
# pg_restore of views that need a primary key or a full-text index, which a dump creates last.
set -euo pipefail
export PGHOST=$1 PGPORT=$2 PGUSER=$3 PGDATABASE=$4
psql -qXv ON_ERROR_STOP=1 <<'SQL'
CREATE TABLE notes (id int PRIMARY KEY, body text);
CREATE INDEX ON notes USING fulltext (body);
INSERT INTO notes VALUES (1, 'green tea'), (2, 'coffee');
CREATE VIEW counted AS SELECT id, body, count(*) AS n FROM notes GROUP BY id;
CREATE VIEW found AS SELECT id FROM notes WHERE text_match(notes, 'tea');
CREATE VIEW joined AS SELECT * FROM counted JOIN found USING (id);
CREATE MATERIALIZED VIEW kept AS SELECT id, body FROM notes GROUP BY id;
CREATE DATABASE restored;
SQL
pg_dump -Fc | pg_restore --exit-on-error -d restored
diff <(pg_dump | grep -v 'restrict ') <(pg_dump restored | grep -v 'restrict ')
[ "$(psql -XAt restored -c 'TABLE joined' -c 'SELECT count(*) FROM kept' | xargs)" = '1|green tea|1 2' ]
