#!/bin/bash
# ndb's own commands read what pg_dump writes for a PostgreSQL: load, the shell, schema and migrate.
. "$(dirname "$0")/more.bash"
own_postgres
other <<'SQL'
CREATE EXTENSION citext; CREATE SCHEMA app; CREATE TYPE app.mood AS ENUM ('sad', 'glad');
CREATE TABLE app.t (id serial PRIMARY KEY, name citext UNIQUE, mood app.mood); COMMENT ON TABLE app.t IS 'people';
CREATE VIEW v AS SELECT count(*) FROM app.t; INSERT INTO app.t (name, mood) VALUES ('a\b', 'sad'), ('c', NULL);
SQL
mkdir migrations
pg_dump -h 127.0.0.1 -p "$OTHER_PORT" -U postgres -d postgres --no-owner >migrations/1_all.sql
pg_dump -h 127.0.0.1 -p "$OTHER_PORT" -U postgres -d postgres --no-owner --schema-only >schema.sql
url() { echo "postgres://$PGUSER@$PGHOST:$PGPORT/$1"; }
for name in loaded typed migrated planned; do createdb $name; done

"$NDB" load --url "$(url loaded)" migrations/1_all.sql
"$NDB" sql --url "ndb://$PGUSER@$APPS_NATIVE/typed" <migrations/1_all.sql
"$NDB" migrate --url "$(url migrated)" up
"$NDB" schema apply --url "$(url planned)" schema.sql
for name in loaded typed migrated; do same 2 "$(sql -d $name -c 'TABLE v')"; done
same 0 "$(sql -d planned -c 'TABLE v')"
for name in loaded typed migrated planned; do dropdb --force $name; done
