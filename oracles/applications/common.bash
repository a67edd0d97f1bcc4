# Sourced by the scripts here. They are used like those of the shared suite: NAME.sh HOST PORT USER DATABASE.
. "${NODEDB_TEST_DATA:?name the folder of the test data}/suites/applications/common.bash"

# has_tables COUNT: the application's migrations have made at least so many.
has_tables() {
  [ "$(sql -c "SELECT count(*) FROM pg_tables WHERE schemaname NOT IN ('pg_catalog', 'information_schema')")" -ge "$1" ]
}
