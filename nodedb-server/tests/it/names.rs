//! What one role's names, definitions and open transactions can do to those of another role (S3, B2).

use nodedb_server::Node;

use crate::node::{Folder, block_on, open};
use crate::races::{ask, connect, run};

const OBJECTS: &str = "CREATE ROLE eve; CREATE SCHEMA eve AUTHORIZATION eve; CREATE ROLE other; \
    CREATE TABLE secret (id int PRIMARY KEY, v text); CREATE POLICY p ON secret USING (true); \
    CREATE SEQUENCE s; CREATE TYPE mood AS ENUM ('sad'); CREATE COLLATION k FROM \"C\"; \
    CREATE FUNCTION f() RETURNS int RETURN 1; REVOKE ALL ON FUNCTION f FROM PUBLIC; \
    CREATE FUNCTION g() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'; \
    CREATE TYPE tone AS ENUM ('low'); CREATE TABLE notes (id int, t tone, v text); \
    CREATE FUNCTION h(numeric) RETURNS int RETURN 1; CREATE FUNCTION h(int, int) RETURNS int RETURN 2; \
    CREATE TABLE eve.t (id int); ALTER TABLE eve.t OWNER TO eve";

/// A statement of eve that stays open, a change that must not wait for it, and what her commit then answers.
#[rustfmt::skip]
const BORROWED: &[(&str, &str, &str)] = &[
    ("CREATE TEMP VIEW a AS TABLE secret", "REVOKE ALL ON secret FROM PUBLIC; ALTER POLICY p ON secret USING (false)", ""),
    ("CREATE VIEW b AS SELECT v FROM secret", "ALTER TABLE secret RENAME v TO w", "40001"),
    ("CREATE VIEW c AS SELECT f()", "DROP FUNCTION f", "40001"),
    ("CREATE VIEW d AS SELECT lower('A')", "CREATE FUNCTION lower(int) RETURNS int RETURN 1", "40001"),
    ("CREATE VIEW d AS SELECT h(1)", "CREATE OR REPLACE FUNCTION h(int, int DEFAULT 0) RETURNS int RETURN 2", "40001"),
    ("CREATE VIEW d AS SELECT id FROM notes WHERE t = 'low'", "ALTER TYPE tone RENAME VALUE 'low' TO 'deep'", "40001"),
    ("CREATE TABLE e (n int DEFAULT nextval('s'))", "DROP SEQUENCE s", "40001"),
    ("CREATE TABLE h (m mood)", "DROP TYPE mood", "40001"),
    ("CREATE TABLE i (v text COLLATE k)", "DROP COLLATION k", "40001"),
    ("CREATE TRIGGER j BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION g()", "REVOKE ALL ON FUNCTION g FROM PUBLIC", ""),
    ("GRANT SELECT ON t TO other", "DROP ROLE other", "40001"),
    ("ALTER ROLE eve SET work_mem = '8MB'", "ALTER ROLE eve CONNECTION LIMIT 3", "40001"),
    ("ALTER ROLE eve SET lock_timeout = '8s'", "SELECT 1", ""),
];

#[test]
fn drop_owned_does_not_block_the_owner_of_a_granted_table() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    block_on(async {
        let ((admin, _a), (eve, _e)) = (
            connect(&node, "nodedb").await,
            connect(&node, "nodedb").await,
        );
        run(
            &admin,
            "CREATE ROLE eve; CREATE TABLE t (id int); GRANT SELECT ON t TO eve",
        )
        .await;
        run(&eve, "SET ROLE eve").await;
        run(&eve, "BEGIN; DROP OWNED BY eve").await;
        run(
            &admin,
            "SET lock_timeout = '5s'; ALTER TABLE t ENABLE ROW LEVEL SECURITY",
        )
        .await;
        assert_eq!(ask(&eve, "COMMIT").await, "");
        let granted = "SELECT has_table_privilege('eve', 't', 'SELECT')::int";
        assert_eq!(ask(&admin, granted).await, "1");
        run(&admin, "DROP OWNED BY eve").await;
        assert_eq!(ask(&admin, granted).await, "0");
    });
}

#[test]
fn an_open_transaction_does_not_block_the_owner_of_what_it_refers_to() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    block_on(async {
        let ((admin, _a), (eve, _e)) = (
            connect(&node, "nodedb").await,
            connect(&node, "nodedb").await,
        );
        run(&admin, OBJECTS).await;
        run(&admin, "SET lock_timeout = '5s'").await;
        run(&eve, "SET ROLE eve; SET lock_timeout = '5s'").await;
        for (held, change, outcome) in BORROWED {
            run(&eve, &format!("BEGIN; {held}")).await;
            run(&admin, change).await;
            assert_eq!(ask(&eve, "COMMIT").await, *outcome, "{held}");
        }
        let role = "SELECT rolconnlimit, rolconfig FROM pg_roles WHERE rolname = 'eve'";
        assert_eq!(ask(&admin, role).await, "3 {lock_timeout=8s}");

        run(&eve, "BEGIN; CREATE VIEW l AS TABLE secret").await;
        run(&admin, "ALTER TABLE secret ADD x int").await;
        assert_eq!(ask(&eve, "TABLE l").await, "40001");
        // The transaction stays void when the table is as before.
        run(
            &eve,
            "ROLLBACK; BEGIN; CREATE VIEW l AS TABLE notes; SAVEPOINT s",
        )
        .await;
        run(&admin, "ALTER TABLE notes RENAME v TO w").await;
        assert_eq!(ask(&eve, "SELECT 1").await, "40001");
        run(&admin, "ALTER TABLE notes RENAME w TO v").await;
        assert_eq!(ask(&eve, "ROLLBACK TO s; COMMIT").await, "40001");

        // The second view needs an index that is newer than the first one.
        run(&eve, "BEGIN; CREATE VIEW l AS TABLE notes").await;
        run(&admin, "CREATE INDEX newer ON notes (id)").await;
        run(&eve, "CREATE VIEW n AS SELECT 'newer'::regclass::text").await;
        run(&admin, "DROP INDEX newer").await;
        assert_eq!(ask(&eve, "COMMIT").await, "40001");

        run(&admin, "BEGIN; ALTER TABLE secret ADD y int").await;
        for key in [
            "ALTER TABLE t ADD FOREIGN KEY (id) REFERENCES secret",
            "CREATE TABLE m (id int REFERENCES secret)",
        ] {
            assert_eq!(ask(&eve, key).await, "42501");
        }
    });
}

#[test]
fn an_open_transaction_gives_no_role_a_payer_that_has_changed() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    block_on(async {
        let ((admin, _a), (other, _o)) = (
            connect(&node, "nodedb").await,
            connect(&node, "nodedb").await,
        );
        run(
            &admin,
            "CREATE ROLE team; CREATE ROLE a; CREATE ROLE b; CREATE ROLE c CREATEROLE",
        )
        .await;
        run(
            &admin,
            "CREATE ROLE d CREATEROLE; CREATE ROLE e CREATEROLE; SET lock_timeout = '5s'",
        )
        .await;
        for (creator, change, outcome) in [
            ("c", "ALTER ROLE c BUDGET (payer = 'team')", "40001"),
            ("d", "DROP ROLE d", "40001"),
            ("e", "ALTER ROLE e BUDGET (sessions = 3)", ""),
        ] {
            run(&other, &format!("SET ROLE {creator}")).await;
            run(&other, "BEGIN; CREATE ROLE made").await;
            if creator == "c" {
                // It borrows the lock of `c` again.
                run(&other, "GRANT c TO made").await;
            }
            run(&admin, change).await;
            assert_eq!(ask(&other, "COMMIT").await, outcome, "{change}");
        }

        run(&other, "RESET ROLE").await;
        run(&other, "BEGIN; ALTER ROLE a BUDGET (payer = 'b')").await;
        let chain = "ALTER ROLE b BUDGET (payer = 'team')";
        run(&admin, "SET lock_timeout = '50ms'").await;
        assert_eq!(ask(&admin, chain).await, "55P03");
        run(&other, "COMMIT").await;
        assert_eq!(ask(&admin, chain).await, "22023");
    });
}

const CALLERS: &str = "CREATE TYPE mood AS ENUM ('sad'); \
    CREATE FUNCTION of_view() RETURNS int RETURN 1; CREATE VIEW v AS SELECT of_view(); \
    CREATE FUNCTION of_index(int) RETURNS int IMMUTABLE RETURN $1; \
    CREATE TABLE t (n int CHECK ('sad'::mood IS NOT NULL)); CREATE INDEX ON t (n) WHERE of_index(n) > 0; \
    CREATE FUNCTION of_domain(int) RETURNS bool RETURN true; CREATE DOMAIN d AS int CHECK (of_domain(VALUE))";

#[test]
fn records_survive_changes_a_copy_and_a_restart() {
    let folder = Folder::new();
    let check = async |node: &Node| {
        for database in ["one", "two"] {
            let (client, _c) = connect(node, database).await;
            for object in [
                "FUNCTION of_view",
                "FUNCTION of_index",
                "FUNCTION of_domain",
                "TYPE mood",
            ] {
                assert_eq!(
                    ask(&client, &format!("DROP {object}")).await,
                    "2BP01",
                    "{object}"
                );
            }
            // Only a record gives this row. A definition without one counts as a possible caller of everything.
            let called = "SELECT refobjid::regproc FROM pg_depend \
                WHERE classid = 'pg_rewrite'::regclass AND refclassid = 'pg_proc'::regclass";
            assert_eq!(ask(&client, called).await, "of_view");
        }
    };
    let node = open(&folder, 1);
    block_on(async {
        let (admin, _a) = connect(&node, "nodedb").await;
        run(&admin, "CREATE DATABASE one").await;
        let (first, _f) = connect(&node, "one").await;
        let changes = "ALTER TABLE t ALTER n TYPE smallint; TRUNCATE t; \
            CREATE OR REPLACE FUNCTION of_view() RETURNS int RETURN 2";
        run(&first, CALLERS).await;
        run(&first, changes).await;
        run(&admin, "CREATE DATABASE two TEMPLATE one").await;
        check(&node).await;
    });
    node.stop().expect("stops");
    block_on(check(&open(&folder, 1)));
}

#[test]
fn a_path_cannot_name_the_temporary_schema_of_another_session() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    block_on(async {
        let ((first, _a), (second, _b)) = (
            connect(&node, "nodedb").await,
            connect(&node, "nodedb").await,
        );
        run(&first, "CREATE TEMP TABLE t (id int)").await;
        let schema = ask(&first, "SELECT pg_my_temp_schema()::regnamespace").await;
        run(&second, &format!("SET search_path = {schema}")).await;
        assert_eq!(ask(&second, "TABLE t").await, "42P01");
        assert_eq!(ask(&second, "CREATE TABLE u (id int)").await, "3F000");
    });
}

#[test]
fn a_session_keeps_its_roles_when_they_are_renamed() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    block_on(async {
        let ((admin, _a), (user, _u)) = (
            connect(&node, "nodedb").await,
            connect(&node, "nodedb").await,
        );
        run(&admin, "CREATE ROLE team; CREATE ROLE ada IN ROLE team").await;
        run(&user, "SET SESSION AUTHORIZATION ada; SET ROLE team").await;
        let rename = "ALTER ROLE ada RENAME TO bea; ALTER ROLE team RENAME TO crew; CREATE ROLE team; CREATE ROLE ada";
        run(&admin, rename).await;
        let names = "SELECT session_user, current_user";
        assert_eq!(ask(&user, names).await, "bea crew");
        run(&user, "BEGIN; SET LOCAL ROLE NONE; ROLLBACK").await;
        assert_eq!(ask(&user, names).await, "bea crew");
    });
}
