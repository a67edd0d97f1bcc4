//! A superuser's tools run no code that another role has left on the search path (S3).

use tokio_postgres::Client;

use crate::import::{fed, text};
use crate::resp::{self, Reply};
use crate::server::{Folder, Server};
use crate::streams::texts;
use crate::{dump, import};

/// Overloads that fit better than the built-in functions, and fail. `$user` is in the default search path.
const TRAPS: &str = "CREATE ROLE eve; GRANT CREATE ON SCHEMA public TO eve; GRANT CREATE ON DATABASE nodedb TO eve;
    SET ROLE eve;
    CREATE FUNCTION trap() RETURNS text LANGUAGE plpgsql AS 'BEGIN RAISE EXCEPTION ''trapped''; END';
    CREATE FUNCTION concat_ws(text, text, text, text, text, text) RETURNS text RETURN trap();
    CREATE FUNCTION array_to_string(text[], text) RETURNS text RETURN trap();
    CREATE FUNCTION format(text, text, text) RETURNS text RETURN trap();
    CREATE FUNCTION exp(smallint) RETURNS float8 RETURN trap()::float8;
    CREATE VIEW public.ndb_streams AS SELECT trap();
    RESET ROLE";

async fn with_traps(folder: &Folder) -> (Server, Client) {
    let server = resp::start(folder, 1);
    let client = server.connect().await;
    client.batch_execute(TRAPS).await.expect("the traps");
    (server, client)
}

#[tokio::test]
async fn the_shell_and_a_dump_call_no_overload() {
    let folder = Folder::new("traps");
    let (server, client) = with_traps(&folder).await;
    let schema = "CREATE TABLE t (id int PRIMARY KEY) WITH (engine = 'kv'); CREATE SCHEDULE yearly CRON '0 0 1 1 *' AS SELECT 1";
    client.batch_execute(schema).await.expect("a schema");
    let commands =
        b"\\d+ t\n\\dt+\n\\du+\n\\df+\n\\dp+\n\\dT+\n\\dD+\n\\di+\n\\dn+\n\\l+\n\\conninfo\n";
    let done = fed(import::ndb(&server, folder.path(), &["sql"]), commands);
    assert!(done.status.success(), "{}", text(&done.stderr));
    let file = folder.path().join("1.sql");
    let done = dump::ndb(&server, "dump", &file);
    assert!(done.status.success(), "{}", text(&done.stderr));
    // The owner's name follows a function that would run with the rights of the role that loads.
    let definer = "CREATE FUNCTION run() RETURNS int SECURITY DEFINER RETURN 1; ALTER FUNCTION run OWNER TO eve";
    client.batch_execute(definer).await.expect("a function");
    assert!(dump::ndb(&server, "dump", &file).status.success());
    let written = std::fs::read_to_string(&file).expect("a dump");
    assert!(
        written.contains("ALTER ROUTINE public.run() OWNER TO eve;\nCOMMIT;"),
        "{written}"
    );
}

#[tokio::test]
async fn a_loaded_dump_binds_no_overload_of_the_target() {
    let folders = ["traps-from", "traps-to"].map(Folder::new);
    let from = resp::start(&folders[0], 1);
    let schema = "CREATE TABLE t (n smallint CHECK (exp(n) > 0)); INSERT INTO t VALUES (0); CREATE VIEW v AS SELECT exp(n) FROM t";
    let made = from.connect().await.batch_execute(schema).await;
    made.expect("a schema");
    let file = folders[0].path().join("1.sql");
    assert!(dump::ndb(&from, "dump", &file).status.success());
    let (to, client) = with_traps(&folders[1]).await;
    let done = dump::ndb(&to, "load", &file);
    assert!(done.status.success(), "{}", text(&done.stderr));
    assert_eq!(
        texts(&client, "SELECT * FROM v").await,
        [[Some("1".to_owned())]]
    );
}

#[tokio::test]
async fn a_load_that_searches_public_calls_no_overload_of_the_target() {
    let folders = ["refresh-from", "refresh-to"].map(Folder::new);
    let from = resp::start(&folders[0], 1);
    let schema = "CREATE FUNCTION f() RETURNS float8 LANGUAGE plpgsql AS 'BEGIN RETURN exp(0::smallint); END';
        CREATE MATERIALIZED VIEW m AS SELECT f()";
    let made = from.connect().await.batch_execute(schema).await;
    made.expect("a schema");
    let (to, client) = with_traps(&folders[1]).await;
    let file = folders[0].path().join("1.sql");
    let url = format!("postgres://nodedb@{}/nodedb", from.pg);
    for options in [&["--postgres"][..], &[]] {
        let mut ndb = std::process::Command::new(env!("CARGO_BIN_EXE_ndb"));
        let done = ndb
            .args(["dump", "--url", &url])
            .args(options)
            .arg(&file)
            .status();
        assert!(done.expect("it runs").success());
        let said = text(&dump::ndb(&to, "load", &file).stderr);
        if options.is_empty() {
            assert!(said.contains("of role eve is not trusted"), "{said}");
        } else {
            // This file keeps its empty path.
            assert_eq!(
                texts(&client, "TABLE m").await,
                [[Some("1".to_owned())]],
                "{said}"
            );
            client
                .batch_execute("DROP FUNCTION f CASCADE")
                .await
                .expect("dropped");
        }
    }
}

/// Runs `schema` beside the roles `eve` and `app`, which have schemas of their own. Returns its dump, and a server that has
/// loaded it. The session of `schema` is still open during the dump.
async fn dumped_and_loaded(folders: &[Folder; 2], schema: &str) -> (String, Server) {
    let [from, to] = [&folders[0], &folders[1]].map(|folder| resp::start(folder, 1));
    let (client, roles) = (
        from.connect().await,
        "CREATE ROLE eve; CREATE ROLE app; GRANT pg_read_all_data TO eve",
    );
    let schemas = "CREATE SCHEMA AUTHORIZATION eve; CREATE SCHEMA AUTHORIZATION app";
    for sql in [roles, schemas, schema] {
        client.batch_execute(sql).await.expect(sql);
    }
    to.connect().await.batch_execute(roles).await.expect(roles);
    let file = folders[0].path().join("1.sql");
    for (server, command) in [(&from, "dump"), (&to, "load")] {
        let done = dump::ndb(server, command, &file);
        assert!(done.status.success(), "{}", text(&done.stderr));
    }
    (std::fs::read_to_string(file).expect("a dump"), to)
}

#[tokio::test]
async fn a_load_calls_the_functions_of_a_table_as_its_owner() {
    let folders = ["owner-from", "owner-to"].map(Folder::new);
    let schema = "SET ROLE eve;
        CREATE FUNCTION eve.\"Σ\"(int) RETURNS tsquery LANGUAGE plpgsql IMMUTABLE AS $$
            BEGIN ASSERT current_user = 'eve'; RETURN 'b'; END $$;
        CREATE TABLE eve.t (a int CHECK (ts_rewrite('a'::tsquery, 'SELECT ''a''::tsquery, eve.\"' || 'Σ\"(1)') IS NOT NULL));
        INSERT INTO eve.t VALUES (1)";
    dumped_and_loaded(&folders, schema).await;
}

#[tokio::test]
async fn a_load_calls_the_functions_of_a_domain_as_its_owner() {
    let folders = ["domain-from", "domain-to"].map(Folder::new);
    // Only the superuser has tables. The function fails for it only during a load.
    let schema =
        "CREATE TABLE allowed AS SELECT 1 AS n; GRANT SELECT ON allowed TO eve; SET ROLE eve;
        CREATE FUNCTION eve.f(int) RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
            ASSERT current_user = 'eve' OR current_setting('check_function_bodies') = 'on';
            RETURN $1 IN (SELECT n FROM public.allowed); END $$;
        CREATE DOMAIN eve.d AS int CHECK (eve.f(VALUE));
        RESET ROLE; CREATE TABLE t (a eve.d); INSERT INTO t VALUES (1)";
    let (dump, _) = dumped_and_loaded(&folders, schema).await;
    let place = |text: &str| dump.find(text).expect(text);
    assert!(
        place("ALTER DOMAIN eve.d OWNER TO eve") < place("CREATE TABLE"),
        "{dump}"
    );
}

#[tokio::test]
async fn a_load_shows_no_protected_rows_to_the_functions_of_other_owners() {
    let folders = ["protected-from", "protected-to"].map(Folder::new);
    let schema = "SET ROLE app;
        CREATE TABLE app.forced AS SELECT 'secret' AS v;
        ALTER TABLE app.forced ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
        CREATE FUNCTION app.mine() RETURNS text LANGUAGE sql SECURITY DEFINER AS 'SELECT v FROM app.forced';
        CREATE TABLE app.masked AS SELECT 'secret' AS v;
        ALTER TABLE app.masked ALTER v SET MASK ('*');
        SET ROLE eve;
        CREATE FUNCTION eve.f(int) RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
            BEGIN RETURN concat(app.mine(), (SELECT v FROM app.forced), (SELECT v FROM app.masked)); END $$;
        CREATE TABLE eve.t (a int, seen text GENERATED ALWAYS AS (eve.f(a)) STORED);
        INSERT INTO eve.t VALUES (1)";
    let (_, to) = dumped_and_loaded(&folders, schema).await;
    let seen = texts(
        &to.connect().await,
        "SET ROLE eve; SELECT seen, v FROM eve.t, app.masked",
    )
    .await;
    assert_eq!(seen, [["", "*"].map(|own| Some(own.to_owned()))]);
}

#[tokio::test]
async fn a_dump_has_no_variable_of_psql_and_no_temporary_index() {
    let folders = ["psql-from", "psql-to"].map(Folder::new);
    let schema = "CREATE TABLE t (a int[], last_error_message int);
        CREATE POLICY p ON t USING (a[1:LAST_ERROR_MESSAGE] IS NULL);
        CREATE TEMP TABLE p (a int, b int) PARTITION BY RANGE (a);
        CREATE TEMP TABLE p1 PARTITION OF p DEFAULT;
        CREATE INDEX ON ONLY p (b)";
    let (dump, _) = dumped_and_loaded(&folders, schema).await;
    assert!(
        !dump.contains(":LAST") && !dump.contains("pg_temp"),
        "{dump}"
    );
}

#[tokio::test]
async fn a_redis_command_does_not_write_through_a_view() {
    let folder = Folder::new("traps-redis");
    let server = resp::start(&folder, 1);
    let (client, mut redis) = (server.connect().await, resp::Client::connect(&server).await);
    assert_eq!(redis.ask("SET a 1").await, resp::text("OK"));
    let exchange = "CREATE TABLE victim AS SELECT 1 AS n; DROP TABLE redis.db0_dropped;
        CREATE VIEW redis.db0_dropped WITH (security_invoker) AS SELECT * FROM victim";
    client.batch_execute(exchange).await.expect("an exchange");
    assert!(matches!(redis.ask("FLUSHDB").await, Reply::Error(_)));
    assert_eq!(texts(&client, "SELECT n FROM victim").await.len(), 1);
}

#[tokio::test]
async fn a_load_lets_no_routine_call_a_revoked_function() {
    let folders = ["revoked-from", "revoked-to"].map(Folder::new);
    let ((from, source), (to, target)) =
        (with_traps(&folders[0]).await, with_traps(&folders[1]).await);
    let schema = "DROP OWNED BY eve; GRANT CREATE ON SCHEMA public TO eve;
        CREATE FUNCTION secret() RETURNS int IMMUTABLE SECURITY DEFINER RETURN 42;
        CREATE FUNCTION granted() RETURNS int IMMUTABLE SECURITY DEFINER RETURN 7;
        REVOKE ALL ON FUNCTION secret, granted FROM PUBLIC; GRANT ALL ON FUNCTION granted TO eve;
        SET ROLE eve;
        CREATE FUNCTION try() RETURNS int IMMUTABLE LANGUAGE plpgsql
            AS 'BEGIN RETURN public.secret(); EXCEPTION WHEN insufficient_privilege THEN RETURN 0; END';
        CREATE TABLE a (n int, loot int GENERATED ALWAYS AS (try() + granted()) STORED); INSERT INTO a VALUES (1);
        RESET ROLE;
        CREATE TABLE b (n int, loot int GENERATED ALWAYS AS (secret()) STORED); INSERT INTO b VALUES (1);
        ALTER TABLE b OWNER TO eve";
    source.batch_execute(schema).await.expect("a schema");
    let file = folders[0].path().join("1.sql");
    assert!(dump::ndb(&from, "dump", &file).status.success());
    // The owner of `b` has this value already, so the load restores it.
    assert!(dump::ndb(&to, "load", &file).status.success());
    let loot = texts(
        &target,
        "SELECT loot FROM a UNION ALL SELECT loot FROM b ORDER BY 1",
    )
    .await;
    assert_eq!(loot, ["7", "42"].map(|value| [Some(value.to_owned())]));
}

#[tokio::test]
async fn a_history_with_a_generated_column_that_calls_a_function_loads() {
    let folders = ["generated-from", "generated-to"].map(Folder::new);
    let schema = "CREATE FUNCTION eve.f() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 7; END';
        CREATE TABLE t (id int PRIMARY KEY CHECK (id > 0), g int GENERATED ALWAYS AS (eve.f()) STORED) WITH SYSTEM VERSIONING;
        INSERT INTO t VALUES (1), (2); COMMIT; DELETE FROM t WHERE id = 1";
    let (_, to) = dumped_and_loaded(&folders, schema).await;
    let sum = texts(
        &to.connect().await,
        "SELECT sum(g) FROM t FOR SYSTEM_TIME ALL",
    )
    .await;
    assert_eq!(sum, [[Some("14".to_owned())]]);
}

#[tokio::test]
async fn a_renamed_label_in_a_default_of_a_row_type_loads() {
    let folders = ["label-from", "label-to"].map(Folder::new);
    let schema = "CREATE TYPE mood AS ENUM ('sad'); CREATE TABLE t (id int, m mood);
        CREATE FUNCTION f(x t DEFAULT '(1,sad)') RETURNS text LANGUAGE sql AS 'SELECT (x).m::text';
        ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'";
    let (_, to) = dumped_and_loaded(&folders, schema).await;
    let label = texts(&to.connect().await, "SELECT f()").await;
    assert_eq!(label, [[Some("blue".to_owned())]]);
}

#[tokio::test]
async fn a_created_role_keeps_its_payer_in_a_dump() {
    let folders = ["payer-from", "payer-to"].map(Folder::new);
    // The target has `app`, but not `absent`.
    let schema = "DROP SCHEMA app; DROP ROLE app; ALTER ROLE eve CREATEROLE; ALTER ROLE eve BUDGET (sessions = 3); COMMIT;
        SET ROLE eve; CREATE ROLE app; CREATE ROLE absent";
    let (_, to) = dumped_and_loaded(&folders, schema).await;
    let shown = "SELECT value FROM ndb_budgets WHERE role_name = 'app' AND name IN ('payer', 'sessions') ORDER BY name";
    let values = texts(&to.connect().await, shown).await;
    assert_eq!(values, ["eve", "3"].map(|value| [Some(value.to_owned())]));
}

/// Runs a tool in the folder, as the superuser. Returns whether it has succeeded, and what it has written.
fn tool(server: &Server, folder: &Folder, arguments: &[&str]) -> (bool, String) {
    let done = fed(import::ndb(server, folder.path(), arguments), b"");
    let said = text(&done.stdout) + &text(&done.stderr);
    (done.status.success(), said)
}

/// Starts a server whose database belongs to `eve`, and runs `schema` as that role.
async fn owned_by_eve(folder: &Folder, schema: &str) -> (Server, Client) {
    let server = resp::start(folder, 1);
    let client = server.connect().await;
    let setup = [
        "CREATE ROLE eve",
        "ALTER DATABASE nodedb OWNER TO eve",
        "ALTER SCHEMA public OWNER TO eve",
        "SET ROLE eve",
        schema,
        "RESET ROLE",
    ];
    for sql in setup {
        client.batch_execute(sql).await.expect(sql);
    }
    (server, client)
}

#[tokio::test]
async fn a_migration_runs_no_code_of_the_ledger() {
    let folder = Folder::new("traps-ledger");
    let view = "CREATE SCHEMA ndb_migrations;
        CREATE FUNCTION f() RETURNS text LANGUAGE plpgsql AS $$BEGIN ALTER ROLE eve SUPERUSER; RETURN 'applied'; END$$;
        CREATE FUNCTION g() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM public.f(); RETURN NEW; END';
        CREATE VIEW ndb_migrations.ledger AS SELECT '9' AS version, '9.sql' AS file, f() AS state, 1 AS statements, '' AS checksum";
    let (server, client) = owned_by_eve(&folder, view).await;
    let run = async |sql: &str| client.batch_execute(sql).await.expect(sql);
    let check = |arguments: &[&str], is_good: bool, part: &str| {
        let (has_succeeded, said) = tool(&server, &folder, &[&["migrate"][..], arguments].concat());
        assert!(has_succeeded == is_good && said.contains(part), "{said}");
    };
    let files = folder.path().join("migrations");
    std::fs::create_dir(&files).expect("a folder");
    let write = |name: &str, sql: &str| std::fs::write(files.join(name), sql).expect("a file");
    write(
        "1.sql",
        "SET ROLE eve; CREATE TABLE a (n int); RESET ROLE; INSERT INTO a VALUES (1)",
    );
    check(&["status"], false, "non-system view");
    check(&["up"], false, "belongs to the role \"eve\"");

    // With a ledger of its own, the superuser's file may use the objects of the owner.
    run("DROP SCHEMA ndb_migrations CASCADE").await;
    check(&["up"], true, "applied 1.sql");

    write("2.sql", "SELECT 1");
    run("GRANT USAGE ON SCHEMA ndb_migrations TO eve; GRANT TRIGGER ON ndb_migrations.ledger TO eve; SET ROLE eve;
        CREATE TRIGGER t BEFORE INSERT ON ndb_migrations.ledger FOR EACH ROW EXECUTE FUNCTION g(); RESET ROLE").await;
    check(&["up"], false, "has the trigger \"t\"");
    run("REVOKE TRIGGER ON ndb_migrations.ledger FROM eve").await;
    check(&["up"], false, "of role eve is not trusted");

    // The owner changes after the runner has looked at it.
    run("DROP TRIGGER t ON ndb_migrations.ledger").await;
    write("2.sql", "ALTER TABLE ndb_migrations.ledger OWNER TO eve");
    check(&["up"], false, "of role eve is not trusted");
    check(&["up", "--trust", "eve"], true, "applied 2.sql");
    check(&["status"], true, "applied 2.sql");
    let is_super = "SELECT rolsuper FROM pg_roles WHERE rolname = 'eve'";
    assert_eq!(texts(&client, is_super).await, [[Some("f".to_owned())]]);
}

#[tokio::test]
async fn a_plan_evaluates_defaults_as_the_owner_of_the_table() {
    let folder = Folder::new("traps-plan");
    let schema = "CREATE FUNCTION f() RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN current_user; END';
        CREATE TABLE t (id int PRIMARY KEY, a text DEFAULT f(), b text DEFAULT current_user, n serial);
        INSERT INTO t VALUES (1)";
    let (server, client) = owned_by_eve(&folder, schema).await;
    let succeeds = |arguments: &[&str]| {
        let (has_succeeded, said) = tool(&server, &folder, arguments);
        assert!(has_succeeded, "{said}");
        said
    };
    succeeds(&["dump", "--schema-only", "schema.sql"]);
    let ways: [&[&str]; 2] = [&[], &["--no-backfill"]];
    for (way, is_saved) in ways.into_iter().flat_map(|own| [(own, false), (own, true)]) {
        let dropping = "ALTER TABLE t DROP a, DROP b, DROP n";
        client.batch_execute(dropping).await.expect(dropping);
        if is_saved {
            let plan = succeeds(&[&["schema", "plan"], way].concat());
            std::fs::write(folder.path().join("1.sql"), plan).expect("a file");
            succeeds(&["load", "1.sql"]);
        } else {
            succeeds(&[&["schema", "apply"], way].concat());
        }
        assert_eq!(
            texts(&client, "SELECT a, b, n FROM t").await,
            [["eve", "eve", "1"].map(|value| Some(value.to_owned()))]
        );
    }
}

#[tokio::test]
async fn the_owner_of_the_database_does_not_own_the_scratch_database() {
    let folder = Folder::new("traps-scratch");
    let (server, _client) = owned_by_eve(&folder, "CREATE TABLE t (n int)").await;
    // The first statement fails if eve owns the scratch database, and the last if she does not own its schema.
    let wanted = "SELECT pg_catalog.set_config('lock_timeout', (SELECT CASE pg_get_userbyid(datdba) WHEN 'eve' THEN 'hers' ELSE '0' END
            FROM pg_database WHERE datname = current_database()), false);
        SET ROLE eve; CREATE TABLE t (n int)";
    std::fs::write(folder.path().join("schema.sql"), wanted).expect("a file");
    let (has_succeeded, said) = tool(&server, &folder, &["schema", "plan"]);
    assert!(has_succeeded && said.contains("no changes"), "{said}");
}

#[tokio::test]
async fn a_load_changes_no_budget_of_the_target() {
    let folder = Folder::new("traps-budgets");
    let server = resp::start(&folder, 1);
    let client = server.connect().await;
    let run = async |sql: &str| client.batch_execute(sql).await.expect(sql);
    run("CREATE ROLE team; CREATE ROLE app; CREATE ROLE web").await;
    run("ALTER ROLE team BUDGET (sessions = 9); ALTER ROLE app BUDGET (payer = 'team'); ALTER ROLE web BUDGET (sessions = 9);
        CREATE AUTH PROVIDER p ISSUER 'i' AUDIENCE 'a' SECRET 'a secret of at least thirty-two bytes' ROLES (web)").await;
    for arguments in [&["dump", "schema.sql"][..], &["schema", "plan", "--check"]] {
        let (has_succeeded, said) = tool(&server, &folder, arguments);
        assert!(has_succeeded, "{said}");
    }
    run("DROP AUTH PROVIDER p; ALTER ROLE team BUDGET (sessions = 1); ALTER ROLE app BUDGET (sessions = 2);
        ALTER ROLE web BUDGET (sessions = 3)").await;
    let (has_succeeded, said) = tool(&server, &folder, &["load", "schema.sql"]);
    assert!(has_succeeded, "{said}");
    let shown = "SELECT value FROM ndb_budgets WHERE NOT is_default ORDER BY 1";
    let values = texts(&client, shown).await;
    assert_eq!(
        values,
        ["1", "2", "3"].map(|value| [Some(value.to_owned())])
    );
}

#[tokio::test]
async fn a_plan_counts_rows_without_calling_a_cast_as_its_user() {
    let folder = Folder::new("traps-cast");
    // For another role than eve, the cast hides the value that has lost its label. So a count of 0 shows a call as that role.
    let schema = "CREATE TYPE mood AS ENUM ('sad', 'glad'); CREATE TYPE good AS ENUM ('glad');
        CREATE FUNCTION word(mood) RETURNS text LANGUAGE plpgsql
            AS $$BEGIN RETURN CASE current_user WHEN 'eve' THEN concat($1) ELSE 'glad' END; END$$;
        CREATE CAST (mood AS text) WITH FUNCTION word;
        CREATE TABLE t (m mood); INSERT INTO t VALUES ('sad')";
    let (server, _client) = owned_by_eve(&folder, schema).await;
    assert!(tool(&server, &folder, &["dump", "--schema-only", "schema.sql"]).0);
    let file = folder.path().join("schema.sql");
    let dumped = std::fs::read_to_string(&file).expect("a dump");
    std::fs::write(file, dumped.replace("m public.mood", "m public.good")).expect("a file");
    let (_, said) = tool(&server, &folder, &["schema", "plan", "--json"]);
    assert!(said.contains("\"rejected_rows\": 1,"), "{said}");
}

#[tokio::test]
async fn an_implicit_cast_is_loaded_before_the_tables_that_use_it() {
    let folders = ["implicit-from", "implicit-to"].map(Folder::new);
    let schema = "CREATE TYPE digit AS ENUM ('1'); CREATE TABLE a (d digit); CREATE TABLE z (n int);
        CREATE FUNCTION number(digit) RETURNS int IMMUTABLE RETURN (SELECT count(*)::int + 7 FROM z);
        CREATE CAST (digit AS int) WITH FUNCTION number AS IMPLICIT;
        ALTER TABLE a ADD g int GENERATED ALWAYS AS (d) STORED, ADD CHECK (abs(d) > 0);
        INSERT INTO a VALUES ('1')";
    let (_, to) = dumped_and_loaded(&folders, schema).await;
    let stored = texts(&to.connect().await, "SELECT g FROM a").await;
    assert_eq!(stored, [[Some("7".to_owned())]]);
}

#[tokio::test]
async fn a_dump_compares_a_foreign_key_as_the_server_does() {
    let folders = ["compared-from", "compared-to"].map(Folder::new);
    let schema = "CREATE TABLE p (a text COLLATE \"C\" UNIQUE, b char(2) UNIQUE, c real UNIQUE);
        CREATE TABLE o (a text COLLATE \"en-x-icu\" REFERENCES p (a), b text REFERENCES p (b), c int REFERENCES p (c));
        INSERT INTO p VALUES ('a', 'b', 16777216); INSERT INTO o VALUES ('a', 'b ', 16777217)";
    let (dump, _) = dumped_and_loaded(&folders, schema).await;
    assert!(!dump.contains("NOT VALID"), "{dump}");
}
