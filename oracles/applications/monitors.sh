#!/bin/bash
# The monitors check_postgres, pg_activity and pg_top.
. "$(dirname "$0")/more.bash"
from_apt check-postgres pg-activity pgtop
sql -c "CREATE TABLE t (id serial PRIMARY KEY); INSERT INTO t DEFAULT VALUES; SELECT * FROM t; ANALYZE t" -c "VACUUM t"
export PGUSER=${APPS_ADMIN:-$PGUSER}
# pg_locks has no locks of readers, and check_postgres needs one lock at least.
sql -c "SELECT pg_advisory_lock(1), pg_sleep(600) AS watched" &

# A check may warn. It must not fail, and must not lack an answer.
check() {
  local status=0
  check_postgres -H "$PGHOST" -p "$PGPORT" -u "$PGUSER" -db "$PGDATABASE" --action "$@" >output 2>&1 || status=$?
  cat output
  [ $status -le 1 ] && ! grep -q ERROR output
}
for action in autovac_freeze backends bloat connection dbstats disabled_triggers last_analyze last_vacuum locks \
  prepared_txns sequence timesync txn_wraparound; do
  check $action
done
for action in commitratio hitratio; do check $action --warning 1%; done
for action in database_size index_size relation_size table_size; do check $action --warning 1GB; done
for action in query_time txn_idle txn_time; do check $action --warning '1 hour'; done
check version --warning 15.0

# on_terminal COMMAND: its screens during some seconds.
on_terminal() { (sleep 8 && echo q) | TERM=xterm script -qec "stty cols 250 rows 40; $1" screen >/dev/null; }
on_terminal "pg_activity -h $PGHOST -p $PGPORT -U $PGUSER -d $PGDATABASE"
grep -q watched screen
pg_top -b -x 1 -h "$PGHOST" -p "$PGPORT" -U "$PGUSER" -d "$PGDATABASE" >screen
grep -q 'active' screen
