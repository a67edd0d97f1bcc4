#!/bin/bash
# PostgreSQL's client programs of the machine, with their default options and their common ones; psql's listings.
. "$(dirname "$0")/more.bash"
PATH=$PATH:/usr/lib/postgresql/15/bin
sql <<'SQL'
CREATE TABLE t (id int PRIMARY KEY, s text); CREATE INDEX by_s ON t (s); INSERT INTO t VALUES (1, 'a');
CREATE SCHEMA s; CREATE TABLE s.u (a int); CREATE TABLE p (k int) PARTITION BY LIST (k); CREATE SEQUENCE q;
CREATE VIEW v AS SELECT 1 AS a; CREATE MATERIALIZED VIEW m AS SELECT 1 AS a; CREATE EXTENSION pg_trgm;
CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT 1';
SQL
# each PROGRAM OPTIONS...: runs the program once with each list of options.
each() { for options in "${@:2}"; do echo "$1 $options"; $1 $options >output; done; }
as_admin="-U ${APPS_ADMIN:-$PGUSER}"

each pg_isready "" -q
each vacuumdb "" -z -Z -F -v "-j 2" "-t t" "-z -t t(s)" "--skip-locked --no-truncate -t t" "--min-xid-age 10" \
  "$as_admin -f -t t" "$as_admin -a -Z" "-t t --analyze-in-stages"
each reindexdb "" -s "-t t" "-i by_s" "-S s" "-S pg_catalog" "-t pg_class" --concurrently "-j 2" -v \
  "--tablespace pg_default" "$as_admin -a"
each clusterdb "" -v "$as_admin -a"
for options in "" "-d -r" "-c 3 -I -L" "-g pg_monitor" "$as_admin -s"; do
  createuser $options somebody
  dropuser $as_admin somebody
done
dropuser --if-exists somebody
for options in "" "-E UTF8 -l C -T template0" "-O $PGUSER -D pg_default" "-S file_copy"; do
  createdb $options other "a comment"
  dropdb --force other
done
each "pg_dumpall $as_admin" -g -r -t "-s --no-role-passwords" -c ""
grep -q 'CREATE TABLE s.u' output
each vacuumlo "$PGDATABASE" "-n -v $PGDATABASE"
each "oid2name -d $PGDATABASE" "-x -i -S" "-t t"
grep -q ' t$' output
each oid2name "" -s

for command in d da dA dAc dAf dAo dAp db dc dconfig dC dd dD ddp dE des det deu dew df dfa dfn dfp dft dfw dF dFd dFp \
  dFt dg di dl dL dm dn do dO dp dP dPi dPt drds dRp dRs ds dt dT du dv dx dX dy l z lo_list conninfo encoding \
  d+\ {t,v,m,q,p,by_s,pg_class} "dtS+" "dT+" "df+ f" "dn+" "du+" "l+" "dx+ pg_trgm" "dconfig+ *wal*" "sf f" "sv v"; do
  echo "\\$command"
done | sql >output
