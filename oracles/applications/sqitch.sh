#!/bin/bash
# Sqitch: its registry, changes with verify scripts, a tag, a reworked change, a failed deployment, the log, and revert.
. "$(dirname "$0")/more.bash"
from_apt sqitch libdbd-pg-perl
export HOME=$WORK SQITCH_FULLNAME=Ada SQITCH_EMAIL=ada@example.com
sqitch init flipr --engine pg
sqitch target add live "db:pg://$AT"
sqitch engine add pg --target live
# change NAME DEPLOY VERIFY REVERT: writes the three scripts of a change.
change() {
  printf 'BEGIN;\n%s;\nCOMMIT;\n' "$2" >"deploy/$1.sql"
  printf 'BEGIN;\n%s;\nROLLBACK;\n' "$3" >"verify/$1.sql"
  printf 'BEGIN;\n%s;\nCOMMIT;\n' "$4" >"revert/$1.sql"
}
by='2024-01-01T00:00:00Z Ada <ada@example.com>'
printf '%s\n' "appschema $by # The schema." "users [appschema] $by # Who logs in." "insert_user [users] $by # Signs up." >>sqitch.plan
change appschema 'CREATE SCHEMA flipr; CREATE EXTENSION pgcrypto' \
  "SELECT pg_catalog.has_schema_privilege('flipr', 'usage'), 1/count(*) FROM pg_extension WHERE extname = 'pgcrypto'" \
  'DROP EXTENSION pgcrypto; DROP SCHEMA flipr'
change users "SET client_min_messages = 'warning';
  CREATE TABLE flipr.users (nickname text PRIMARY KEY, password text NOT NULL, timestamp timestamptz NOT NULL DEFAULT NOW());
  CREATE TABLE flipr.flips (id bigserial PRIMARY KEY, nickname text NOT NULL REFERENCES flipr.users (nickname),
    body text NOT NULL DEFAULT '' CHECK (length(body) <= 180), timestamp timestamptz NOT NULL DEFAULT clock_timestamp())" \
  'SELECT nickname, password, timestamp FROM flipr.users WHERE FALSE' 'DROP TABLE flipr.flips, flipr.users'
insert_user() { echo "CREATE OR REPLACE FUNCTION flipr.insert_user(nickname TEXT, password TEXT) RETURNS VOID LANGUAGE SQL SECURITY DEFINER AS \$\$ INSERT INTO flipr.users VALUES (\$1, $1); \$\$"; }
change insert_user "$(insert_user 'md5($2)')" "SELECT has_function_privilege('flipr.insert_user(text, text)', 'execute')" 'DROP FUNCTION flipr.insert_user(TEXT, TEXT)'
sqitch tag v1 -n 'The first release.'
sqitch deploy --verify
sql -c "SELECT flipr.insert_user('ada', 'secret')"

sqitch rework insert_user -n 'Uses pgcrypto.'
change insert_user "$(insert_user "crypt(\$2, gen_salt('md5'))")" \
  "SELECT 1/count(*) FROM pg_catalog.pg_proc WHERE proname = 'insert_user' AND pg_get_functiondef(oid) LIKE \$\$%crypt(\$2, gen_salt('md5'))%\$\$" "$(insert_user 'md5($2)')"
echo "bio [users] $by # More about users." >>sqitch.plan
change bio 'ALTER TABLE flipr.users ADD bio text; CREATE INDEX ON flipr.flips (nickname, timestamp DESC)' 'SELECT missing FROM flipr.users' \
  'ALTER TABLE flipr.users DROP bio; DROP INDEX flipr.flips_nickname_timestamp_idx'
sqitch deploy --verify --mode change && exit 1
sed -i s/missing/bio/ verify/bio.sql
sqitch deploy --verify
sqitch verify
sql -c "SELECT flipr.insert_user('bob', 'secret')"
same t "$(sql -c "SELECT password = crypt('secret', password) FROM flipr.users WHERE nickname = 'bob'")"
sqitch status --show-tags --show-changes >status
grep -F 'Nothing to deploy' status && grep -F '@v1' status
same 'deploy bio,fail bio,deploy insert_user' "$(sqitch log --no-headers -n 3 --change-pattern '^(bio|insert)' --format 'format:%e %n' | paste -sd,)"
[ -z "${APPS_KEEP:-}" ] || exit 0
sqitch revert -y --to @v1
same 3 "$(sql -c 'SELECT count(*) FROM sqitch.changes')"
sqitch revert -y
same '' "$(sql -c "SELECT to_regnamespace('flipr')")"
