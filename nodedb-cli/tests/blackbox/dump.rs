//! `ndb dump` and `ndb load`: a loaded dump equals its source.

mod whole;

use std::path::Path;
use std::process::{Command, Output};

use crate::import::text;
use crate::server::{Folder, Server, Start};
use crate::streams::texts;

/// One of everything that the catalog holds.
const SCHEMA: &[&str] = &[
    "CREATE TABLE \"Odd.name\" (\"a b\" INT GENERATED ALWAYS AS IDENTITY (START WITH 5 INCREMENT BY 5) \
     PRIMARY KEY, t TEXT DEFAULT 'it''s', CONSTRAINT \"pos itive\" CHECK (\"a b\" > 0))",
    "CREATE TABLE u (id SERIAL PRIMARY KEY, code VARCHAR(10) UNIQUE, n NUMERIC(10,2) NOT NULL DEFAULT 0, \
     at TIMESTAMPTZ DEFAULT now(), b BYTEA, f REAL, g DOUBLE PRECISION, j JSONB, d DATE, iv INTERVAL, \
     c CHAR(3), ok BOOL, s SMALLINT, uu UUID, ts TIMESTAMP)",
    "CREATE TABLE r (a INT, b INT, u INT REFERENCES u ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED, \
     r INT, gone INT, CONSTRAINT key_of_r PRIMARY KEY (b, a))",
    "ALTER TABLE r DROP COLUMN gone",
    "CREATE UNLOGGED TABLE loose (a INT UNIQUE DEFERRABLE, b INT UNIQUE NULLS NOT DISTINCT, c NAME, EXCLUDE (c WITH =))",
    "INSERT INTO loose VALUES (-1, NULL, 'x')",
    "ALTER TABLE loose ADD CHECK (a > 0) NOT VALID",
    "CREATE UNIQUE INDEX r_r ON r (r)",
    "ALTER TABLE r ADD CONSTRAINT self FOREIGN KEY (r) REFERENCES r (r)",
    "CREATE TABLE v (id INT PRIMARY KEY, v VECTOR(3), p GEOGRAPHY(POINT), g GEOMETRY, body TEXT)",
    "CREATE INDEX v_v ON v USING hnsw (v vector_cosine_ops)",
    "CREATE INDEX v_body ON v USING fulltext (body) WITH (analyzer = 'english')",
    "CREATE INDEX v_p ON v USING rtree (p)",
    "CREATE INDEX u_n ON u (n DESC, code)",
    r"CREATE TABLE nokey (x INT, y TEXT DEFAULT E'it\'s')",
    "CREATE VIEW escaped AS SELECT E'\\'' -- ' ; DROP TABLE nokey; SELECT 'a'\n|| 'b' AS t",
    "CREATE TABLE counted (n INT GENERATED ALWAYS AS IDENTITY)",
    "ALTER TABLE nokey ALTER x SET DEFAULT nextval('counted_n_seq')",
    "CREATE TABLE bare ()",
    "INSERT INTO bare DEFAULT VALUES",
    "CREATE TABLE made (id INT, low TEXT GENERATED ALWAYS AS (lower(name)) STORED, name TEXT)",
    "CREATE UNIQUE INDEX ON made (lower(name), (id + 1)) INCLUDE (name) WHERE (id > 0)",
    "INSERT INTO made VALUES (1, DEFAULT, 'One')",
    "CREATE VIEW \"All\" (a, \"b c\") AS SELECT * FROM (SELECT made.* FROM made) m WHERE id > 0",
    "ALTER TABLE made ADD later INT",
    "CREATE VIEW more AS SELECT \"b c\" || '*' AS more, n.* FROM \"All\" JOIN nokey AS n ON n.x = a",
    "CREATE VIEW foreign_one AS TABLE v",
    "CREATE VIEW found AS SELECT highlight(body, 'a') AS marked FROM v WHERE text_match(v, 'a')",
    "CREATE FUNCTION marked() RETURNS text BEGIN ATOMIC SELECT highlight(body, 'a') FROM v LIMIT 1; END",
    "CREATE VIEW looped AS SELECT 1 AS x, 'a'::varchar(3) AS y",
    "CREATE FUNCTION of_looped() RETURNS int RETURN (SELECT length(y) FROM looped)",
    "CREATE OR REPLACE VIEW looped AS SELECT of_looped() AS x, 'b'::varchar(3) AS y",
    "CREATE PROPERTY GRAPH web VERTEX TABLES (u)",
    "CREATE POLICY ranked ON made AS RESTRICTIVE USING (id IN (SELECT key FROM pagerank('web')))",
    "CREATE FUNCTION parts() RETURNS bigint RETURN (SELECT count(*) FROM wcc('web'))",
    "CREATE ARRAY grid DIMS (x INT [0..9]) ATTRS (n INT) TILE_EXTENTS (2) WITH (dense = true)",
    "CREATE VIEW filled AS SELECT * FROM array_cells(grid)",
    "CREATE TABLE names (r regclass, t regtype[])",
    "INSERT INTO names VALUES ('more', '{int4}'::regtype[]), ('u_n', NULL)",
    "CREATE TABLE kept (a INT, k INT GENERATED ALWAYS AS (a + 1) STORED PRIMARY KEY) WITH SYSTEM VERSIONING",
    "INSERT INTO kept VALUES (1)",
    "CREATE SEQUENCE free INCREMENT 3 START 7 CYCLE MAXVALUE 1000",
    "CREATE CHANGE STREAM st ON u WITH (retention_bytes = 1000000)",
    "COMMENT ON TABLE \"Odd.name\" IS 'it''s \\ odd'",
    "COMMENT ON COLUMN \"Odd.name\".\"a b\" IS 'a number'",
    "COMMENT ON CONSTRAINT \"pos itive\" ON \"Odd.name\" IS 'above 0'",
    "COMMENT ON CONSTRAINT key_of_r ON r IS 'in this order'",
    "COMMENT ON INDEX key_of_r IS 'of the key'",
    "COMMENT ON CONSTRAINT u_code_key ON u IS 'a constraint'",
    "COMMENT ON INDEX u_n IS 'the newest first'",
    "COMMENT ON VIEW more IS 'two lines:\n\tthis one'",
    "COMMENT ON COLUMN more.more IS 'a star'",
    "COMMENT ON SEQUENCE free IS 'by threes'",
    "COMMENT ON TABLE v IS 'a vector'",
    "COMMENT ON VIEW foreign_one IS 'another vector'",
    "INSERT INTO \"Odd.name\" (t) VALUES (DEFAULT), (NULL), ('')",
    "INSERT INTO u (code, n, at, b, f, g, j, d, iv, c, ok, s, uu, ts) VALUES \
     (E'a\\tb\\\\N', -1.5, '2026-01-02 03:04:05.678901+02', '\\x00ff', 'NaN', 1e300, '{\"a\": [1, null]}', \
     '0044-03-15 BC', '1 mon 2 days 03:04:05', 'é', true, -3, '00112233-4455-6677-8899-aabbccddeeff', \
     '1999-12-31 23:59:59'), (NULL, 0, NULL, NULL, '-Infinity', 0.1, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL)",
    "INSERT INTO r VALUES (1, 1, 1, 7), (2, 1, 2, 7 - 7), (3, 1, NULL, NULL)",
    "INSERT INTO v VALUES (1, '[1, 0, 0.25]', 'POINT(13.4 52.5)', 'LINESTRING(0 0, 1 1)', 'rivers'), \
     (2, NULL, NULL, NULL, NULL)",
    "INSERT INTO nokey VALUES (1, E'two\\nlines'), (1, '\\.')",
    // More than fits one COPY.
    "INSERT INTO nokey SELECT i, repeat('x', 400000) FROM generate_series(1, 22) AS g(i)",
    "SELECT nextval('free')",
    "CREATE SCHEMA \"Ap.p\"",
    "COMMENT ON SCHEMA \"Ap.p\" IS 'names'",
    "SET search_path TO \"Ap.p\", public",
    "CREATE TABLE u (id SERIAL PRIMARY KEY, code TEXT UNIQUE, of INT REFERENCES u, r INT REFERENCES r (r))",
    "CREATE INDEX ON u (code DESC)",
    "COMMENT ON INDEX u_code_key IS 'of another table'",
    "CREATE VIEW more AS SELECT u.*, nokey.x FROM u LEFT JOIN nokey ON nokey.x = u.id",
    "INSERT INTO u (code, of) VALUES ('a', 1)",
    "RESET search_path",
    "CREATE CHANGE STREAM other ON \"Ap.p\".u",
    "CREATE TEMP TABLE u (only INT)",
    "CREATE INDEX ON u (only)",
    "COMMENT ON TABLE u IS 'goes with its session'",
];

pub fn ndb(server: &Server, command: &str, file: &Path) -> Output {
    let url = format!("postgres://test@{}/nodedb", server.pg);
    let mut ndb = Command::new(env!("CARGO_BIN_EXE_ndb"));
    let done = ndb.arg(command).arg(file).args(["--url", &url]).output();
    done.expect("it runs")
}

#[tokio::test]
async fn a_dump_for_postgres_has_no_index_on_the_fields_of_documents() {
    let folder = Folder::new("dump-fields");
    let server = Server::start(
        folder.path(),
        Start {
            cores: 1,
            io: "auto",
        },
    );
    let sql = "CREATE TABLE d (id int PRIMARY KEY, n int) WITH (engine = 'document');
        CREATE INDEX of_column ON d (n);
        CREATE INDEX of_field ON d (n, year);
        CREATE INDEX of_field_in_call ON d (lower(title));
        CREATE TABLE strict (n int);
        CREATE INDEX of_expression ON strict ((n + 1))";
    server.connect().await.batch_execute(sql).await.expect(sql);
    let url = format!("postgres://test@{}/nodedb", server.pg);
    let mut ndb = Command::new(env!("CARGO_BIN_EXE_ndb"));
    let dump = ndb.args(["dump", "--postgres", "--url", &url]).output();
    let dump = text(&dump.expect("it runs").stdout);
    assert!(
        dump.contains("of_column") && dump.contains("of_expression"),
        "{dump}"
    );
    assert!(!dump.contains("of_field"), "{dump}");
}

#[tokio::test]
async fn a_dump_is_loaded_to_the_last_byte() {
    let folder = Folder::new("dump");
    let start = |name: &str, cores| {
        let data = folder.path().join(name);
        Server::start(&data, Start { cores, io: "auto" })
    };
    let (from, to) = (start("from", 2), start("to", 1));
    let client = from.connect().await;
    for sql in SCHEMA {
        client.simple_query(sql).await.expect(sql);
    }
    let (first, second) = (folder.path().join("1.sql"), folder.path().join("2.sql"));
    let done = ndb(&from, "dump", &first);
    assert!(done.status.success(), "{}", text(&done.stderr));
    let done = ndb(&to, "load", &first);
    assert!(done.status.success(), "{}", text(&done.stderr));
    assert_eq!(text(&done.stdout), "42 rows loaded\n");
    assert!(ndb(&to, "dump", &second).status.success());
    let [one, two] = [&first, &second].map(|path| std::fs::read_to_string(path).expect("a dump"));
    // Rows come in no particular order.
    assert_eq!(first_difference(&one, &two), None);
    assert!(
        one.matches("COPY public.nokey").count() > 1,
        "large tables come in pieces"
    );
    assert!(!one.contains("pg_temp") && !one.contains("goes with its session"));
    // What PostgreSQL lacks can be left out.
    let url = format!("postgres://test@{}/nodedb", from.pg);
    let mut plain = Command::new(env!("CARGO_BIN_EXE_ndb"));
    let plain = plain.args(["dump", "--postgres", "--url", &url]).output();
    let plain = text(&plain.expect("it runs").stdout);
    let foreign = [
        "vector",
        "geography",
        "fulltext",
        "hnsw",
        "STREAM",
        "public.v ",
        "foreign_one",
        "pagerank",
        "wcc",
        "array_cells",
    ];
    assert!(plain.contains("AS RESTRICTIVE FOR ALL TO PUBLIC USING (false);"));
    assert!(plain.contains("key_of_r") && plain.ends_with("-- end of the dump\n"));
    assert!(
        foreign.iter().all(|word| !plain.contains(word)),
        "{plain:.2000}"
    );
    // Sequences go on where they were.
    let next = "INSERT INTO \"Odd.name\" (t) VALUES ('') RETURNING \"a b\"";
    let new = [
        texts(&client, next).await,
        texts(&to.connect().await, next).await,
    ];
    assert_eq!(
        new,
        [20, 20].map(|id: i32| vec![vec![Some(id.to_string())]])
    );
    // What exists already is told with its place in the file.
    let done = ndb(&to, "load", &first);
    assert_eq!(done.status.code(), Some(3));
    let said = text(&done.stderr);
    assert!(
        said.contains("1.sql:8: ") && said.contains("already exists"),
        "{said}"
    );
}

/// Who owns what, and who may do what with it.
const ACCESS: &[&str] = &[
    "CREATE TABLE plain (id INT PRIMARY KEY) WITH (audit = true)",
    "CREATE SCHEMA own",
    "ALTER SCHEMA own OWNER TO ada",
    "CREATE TABLE own.t (id SERIAL PRIMARY KEY, name TEXT, price INT GENERATED ALWAYS AS IDENTITY)",
    "ALTER TABLE own.t OWNER TO ada",
    "CREATE VIEW own.v AS SELECT id, name FROM own.t",
    "ALTER VIEW own.v OWNER TO \"Bob-1\"",
    "CREATE SEQUENCE free",
    "ALTER SEQUENCE free OWNER TO ada",
    "CREATE CHANGE STREAM st ON own.t",
    "GRANT USAGE ON SCHEMA own TO \"Bob-1\"",
    "REVOKE USAGE ON SCHEMA public FROM PUBLIC",
    "REVOKE TRUNCATE ON own.t FROM ada",
    "GRANT SELECT, INSERT ON own.t TO \"Bob-1\" WITH GRANT OPTION",
    "GRANT DELETE ON own.t TO \"Bob-1\"",
    "GRANT SELECT (id), UPDATE (id, name) ON own.t TO eve",
    "SET ROLE \"Bob-1\"",
    "GRANT SELECT ON own.t TO PUBLIC",
    "RESET ROLE",
    "GRANT USAGE ON SEQUENCE free TO eve",
    "GRANT SELECT ON CHANGE STREAM st TO eve",
    "ALTER DEFAULT PRIVILEGES FOR ROLE ada GRANT SELECT ON TABLES TO eve",
    "ALTER DEFAULT PRIVILEGES FOR ROLE ada IN SCHEMA own GRANT USAGE ON SEQUENCES TO eve WITH GRANT OPTION",
];

/// What the catalog says of it.
const SHOWN: &[&str] = &[
    "SELECT relname, pg_get_userbyid(relowner), relacl::text, reloptions::text FROM pg_class \
     WHERE relkind IN ('r', 'v', 'S') ORDER BY relname",
    "SELECT attname, attacl::text FROM pg_attribute WHERE attacl IS NOT NULL ORDER BY attname",
    "SELECT nspname, pg_get_userbyid(nspowner), nspacl::text FROM pg_namespace ORDER BY nspname",
    "SELECT pg_get_userbyid(defaclrole), defaclacl::text FROM pg_default_acl ORDER BY 1, 2",
    "SELECT name, acl::text FROM ndb_streams",
];

#[tokio::test]
async fn owners_and_privileges_are_dumped() {
    let folder = Folder::new("dump-access");
    let start = |name: &str| {
        let data = folder.path().join(name);
        Server::start(
            &data,
            Start {
                cores: 1,
                io: "auto",
            },
        )
    };
    let (from, to) = (start("from"), start("to"));
    let (client, other) = (from.connect().await, to.connect().await);
    for role in ["ada", "\"Bob-1\"", "eve"] {
        let sql = format!("CREATE ROLE {role}");
        for client in [&client, &other] {
            client.simple_query(&sql).await.expect(&sql);
        }
    }
    for sql in ACCESS {
        client.simple_query(sql).await.expect(sql);
    }
    let dumped = folder.path().join("1.sql");
    let done = ndb(&from, "dump", &dumped);
    assert!(done.status.success(), "{}", text(&done.stderr));
    let done = ndb(&to, "load", &dumped);
    assert!(done.status.success(), "{}", text(&done.stderr));
    for sql in SHOWN {
        assert_eq!(texts(&client, sql).await, texts(&other, sql).await, "{sql}");
    }
    let written = std::fs::read_to_string(&dumped).expect("a dump");
    // What is as in every new database is not said.
    assert!(!written.contains("public.plain OWNER") && !written.contains("ON TABLE public.plain"));
    let url = format!("postgres://test@{}/nodedb", from.pg);
    let without = Command::new(env!("CARGO_BIN_EXE_ndb"))
        .args(["dump", "--no-owner", "--no-privileges", "--url", &url])
        .output()
        .expect("it runs");
    let without = text(&without.stdout);
    let words = ["OWNER TO", "GRANT", "REVOKE", "PRIVILEGES", "ada", "eve"];
    assert!(without.contains("CREATE VIEW own.v"), "{without}");
    assert!(
        words.iter().all(|word| !without.contains(word)),
        "{without}"
    );
}

/// An async trigger runs by itself as the owner of its table. So it must not exist while the loading role is that owner.
#[tokio::test]
async fn an_async_trigger_is_loaded_only_with_its_owner() {
    let folder = Folder::new("dump-async");
    let start = |name: &str| {
        let how = Start {
            cores: 1,
            io: "auto",
        };
        Server::start(&folder.path().join(name), how)
    };
    let (from, to) = (start("from"), start("to"));
    let sql = "CREATE ROLE ada; CREATE TABLE t (n int); ALTER TABLE t OWNER TO ada;
        CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NULL; END $$;
        CREATE TRIGGER a AFTER INSERT ON t FOR EACH ROW ASYNC EXECUTE FUNCTION f()";
    from.connect().await.simple_query(sql).await.expect(sql);
    let dumped = folder.path().join("1.sql");
    assert!(ndb(&from, "dump", &dumped).status.success());
    // The role is missing there, and the loader goes on after errors, as psql does.
    let (written, other) = (
        std::fs::read_to_string(&dumped).expect("a dump"),
        to.connect().await,
    );
    for statement in written.split(";\n").filter(|sql| !sql.contains("COPY ")) {
        let _ = other.simple_query(statement).await;
    }
    let count = async |of: &str| texts(&other, &format!("SELECT count(*) FROM {of}")).await;
    assert_eq!(count("pg_trigger").await, count("public.t").await);
    assert!(written.contains(" ASYNC EXECUTE "), "{written}");
}

#[tokio::test]
async fn definitions_are_loaded_with_their_meaning() {
    let folder = Folder::new("dump-meaning");
    let start = Start {
        cores: 1,
        io: "auto",
    };
    let server = Server::start(&folder.path().join("data"), start);
    let client = server.connect().await;
    let file = folder.path().join("1.sql");
    let schema = "CREATE TABLE pages (id INT, team INT); CREATE TABLE members (of_team INT); \
         CREATE VIEW bare AS SELECT id FROM pages WHERE EXISTS (SELECT FROM members WHERE of_team = team); \
         CREATE VIEW exact AS SELECT id FROM pages p WHERE EXISTS (SELECT FROM members WHERE of_team = p.team); \
         CREATE VIEW joined AS SELECT id FROM pages NATURAL JOIN members; \
         CREATE POLICY own ON pages USING (EXISTS (SELECT FROM members WHERE of_team = team)); \
         CREATE VIEW older AS SELECT 0 AS id; CREATE VIEW younger AS TABLE bare; \
         CREATE OR REPLACE VIEW older AS TABLE younger; \
         INSERT INTO pages VALUES (1, 7), (2, 8); INSERT INTO members VALUES (7); \
         ALTER TABLE members ADD team INT; ALTER TABLE pages RENAME TO sheets; \
         CREATE VIEW short AS SELECT * EXCLUDE team, median(team) FROM sheets GROUP BY ALL; \
         CREATE VIEW profile AS SUMMARIZE short; \
         CREATE VIEW profiled AS SELECT sum(max::int)::int AS id FROM profile, (SUMMARIZE SELECT 1) AS one (a, b, c, d); \
         CREATE FUNCTION median(int) RETURNS int RETURN 0; \
         CREATE SCHEMA nodedb; CREATE TABLE nodedb.members (of_team INT)";
    client.simple_query(schema).await.expect(schema);
    assert!(ndb(&server, "dump", &file).status.success());
    let other = Server::start(&folder.path().join("other"), start);
    let done = ndb(&other, "load", &file);
    assert!(done.status.success(), "{}", text(&done.stderr));
    let loaded = other.connect().await;
    for (view, sum) in [
        ("bare", 1),
        ("exact", 1),
        ("older", 1),
        ("joined", 3),
        ("profiled", 10),
    ] {
        let query = format!("SELECT sum(id) FROM {view}");
        let row = loaded.query_one(&query, &[]).await.expect(view);
        assert_eq!(row.get::<_, i64>(0), sum, "{view}");
    }
}

#[tokio::test]
async fn operators_casts_and_rules_are_loaded_after_a_restart() {
    let folder = Folder::new("dump-operators");
    let start = Start {
        cores: 1,
        io: "auto",
    };
    let (data, file) = (folder.path().join("data"), folder.path().join("1.sql"));
    let server = Server::start(&data, start);
    let schema = "CREATE TABLE t (n INT); CREATE TYPE digit AS ENUM ('1', '2'); \
         CREATE FUNCTION scaled(t, int) RETURNS int IMMUTABLE RETURN $1.n * $2; \
         CREATE OPERATOR * (LEFTARG = t, RIGHTARG = int, FUNCTION = scaled); \
         CREATE CAST (digit AS int) WITH INOUT AS ASSIGNMENT; \
         CREATE FUNCTION word(digit) RETURNS text STABLE RETURN 'one'; CREATE CAST (digit AS text) WITH FUNCTION word; \
         CREATE TABLE checked (d digit CHECK (d::text = 'one')); INSERT INTO checked VALUES ('1'); \
         CREATE VIEW early AS SELECT d::text FROM checked; CREATE VIEW late AS SELECT 'one' AS word; \
         CREATE OR REPLACE FUNCTION word(digit) RETURNS text STABLE RETURN (SELECT word FROM late); \
         CREATE VIEW v AS SELECT 1 + t * 10 AS n, '2'::digit AS d FROM t; \
         CREATE RULE r AS ON INSERT TO v DO INSTEAD NOTHING; CREATE VIEW w AS SELECT 1 AS n; \
         CREATE RULE r AS ON INSERT TO w DO INSTEAD INSERT INTO t VALUES (NEW.n); \
         CREATE OR REPLACE RULE r AS ON INSERT TO v DO INSTEAD (INSERT INTO t VALUES (NEW.d); INSERT INTO w VALUES (3))";
    let client = server.connect().await;
    client.simple_query(schema).await.expect(schema);
    drop(server);
    let server = Server::start(&data, start);
    assert!(ndb(&server, "dump", &file).status.success());
    let other = Server::start(&folder.path().join("other"), start);
    let done = ndb(&other, "load", &file);
    assert!(done.status.success(), "{}", text(&done.stderr));
    let loaded = other.connect().await;
    let insert = "INSERT INTO v (d) VALUES ('2')";
    loaded.simple_query(insert).await.expect(insert);
    let sum = loaded.query_one("SELECT sum(n) FROM v", &[]).await;
    assert_eq!(sum.expect("a sum").get::<_, i64>(0), 52);
}

#[tokio::test]
async fn a_load_goes_on_after_a_view_that_cannot_be_refreshed() {
    let folders = ["stale-from", "stale-to"].map(Folder::new);
    let [from, to] = folders
        .each_ref()
        .map(|folder| crate::resp::start(folder, 1));
    let schema =
        "CREATE TABLE t (n int); CREATE MATERIALIZED VIEW stale AS SELECT 1 / n AS x FROM t;
        INSERT INTO t VALUES (0); CREATE MATERIALIZED VIEW later AS TABLE t";
    from.connect()
        .await
        .batch_execute(schema)
        .await
        .expect(schema);
    let file = folders[0].path().join("1.sql");
    assert!(ndb(&from, "dump", &file).status.success());
    let done = ndb(&to, "load", &file);
    assert!(
        !done.status.success() && text(&done.stderr).contains("22012"),
        "{done:?}"
    );
    assert_eq!(texts(&to.connect().await, "TABLE later").await.len(), 1);
}

#[tokio::test]
async fn a_stopped_view_is_loaded_and_retention_comes_last() {
    let folders = ["stopped-from", "stopped-to"].map(Folder::new);
    let [from, to] = folders
        .each_ref()
        .map(|folder| crate::resp::start(folder, 1));
    let client = from.connect().await;
    for sql in [
        "CREATE FUNCTION f(int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT $1 + 1'",
        "CREATE TABLE t (a int) WITH (toast.autovacuum_enabled = off); INSERT INTO t VALUES (1)",
        "CREATE MATERIALIZED VIEW v WITH (incremental) AS SELECT f(a) FROM t",
        "CREATE OR REPLACE FUNCTION f(int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN $1 + 2; END'",
        "CREATE TABLE series (id int PRIMARY KEY) WITH (engine = 'timeseries', retention = '1 minute')",
        "CREATE TABLE r (id int REFERENCES series)",
        "INSERT INTO series VALUES (1, now() - interval '1 day'); INSERT INTO r VALUES (1)",
        "CREATE TOPIC news WITH (retention = '1 day'); CREATE CONSUMER GROUP readers ON TOPIC news",
    ] {
        client.batch_execute(sql).await.expect(sql);
    }
    let files = folders.each_ref().map(|own| own.path().join("1.sql"));
    for (server, command, at) in [(&from, "dump", 0), (&to, "load", 0), (&to, "dump", 1)] {
        let done = ndb(server, command, &files[at]);
        assert!(done.status.success(), "{}", text(&done.stderr));
    }
    let [one, two] = files.map(|path| std::fs::read_to_string(path).expect("a dump"));
    assert_eq!(one, two);
    let (_, last) = one.rsplit_once("ALTER CONSUMER GROUP").expect("a group");
    let counts = [&*one, last].map(|part| part.matches("retention").count());
    assert_eq!(counts, [2, 2], "{one}");
}

#[tokio::test]
async fn a_definition_that_a_load_has_made_large_can_be_changed() {
    let folder = Folder::new("large-definition");
    let server = crate::resp::start(&folder, 1);
    let client = server.connect().await;
    let default = "x".repeat(nodedb_types::limits::DEFINITION_BYTES_MAX);
    let load = format!(
        "SET check_function_bodies = off; CREATE TABLE t (a int, b text DEFAULT '{default}'); RESET check_function_bodies"
    );
    client.batch_execute(&load).await.expect("a load");
    for sql in ["TRUNCATE t", "ALTER TABLE t DROP a"] {
        client.batch_execute(sql).await.expect(sql);
    }
    let grown = client.batch_execute("ALTER TABLE t ADD c int").await;
    let error = grown.expect_err("it grows");
    assert_eq!(error.code().map(|code| code.code()), Some("54000"));
}

#[tokio::test]
async fn rows_and_definitions_follow_what_they_need() {
    let folders = ["indexed-from", "indexed-to"].map(Folder::new);
    let [from, to] = folders
        .each_ref()
        .map(|folder| crate::resp::start(folder, 1));
    let sql = "CREATE TABLE t (body text, raw text); CREATE INDEX ON t USING fulltext (body);
        INSERT INTO t VALUES (repeat('ab ', 100000), repeat('c', 250000));
        CREATE TABLE checked (x int); CREATE TABLE computed (x int); CREATE TABLE z (x int);
        CREATE FUNCTION f(z) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT 1';
        CREATE DOMAIN calling AS int DEFAULT f(NULL) CHECK (VALUE > f(NULL));
        CREATE DOMAIN naming AS bigint DEFAULT 'z'::regclass::oid;
        ALTER TABLE checked ADD CHECK (x > f(NULL));
        CREATE TYPE e AS ENUM ('a'); CREATE VIEW named AS SELECT 'e'::regtype::oid AS x;
        CREATE TABLE names (x oid DEFAULT 'f'::regproc CHECK (x <> 'e'::regtype::oid));
        CREATE INDEX ON names (x) WHERE x <> 'named'::regclass::oid;
        CREATE TABLE valid (a date, b date, PERIOD FOR p (a, b));
        CREATE FUNCTION cut() RETURNS void BEGIN ATOMIC DELETE FROM valid FOR PORTION OF p FROM '2020-01-01' TO '2021-01-01'; END;
        CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
        CREATE TRIGGER skip INSTEAD OF INSERT ON named FOR EACH ROW EXECUTE FUNCTION skip();
        CREATE FUNCTION put() RETURNS void BEGIN ATOMIC INSERT INTO named VALUES (1); END;
        CREATE MODEL m WITH (url = 'http://localhost:1/', dimensions = 2);
        CREATE FUNCTION clean(text) RETURNS text LANGUAGE sql IMMUTABLE AS 'SELECT $1';
        CREATE TABLE embedded (id int PRIMARY KEY, a text, v vector(2) EMBED (clean(a)) USING m);
        CREATE FUNCTION score(a text) RETURNS float8 RETURN rerank('r', a, embed('m', a)::text);
        CREATE VIEW scored AS SELECT score(a) FROM embedded;
        ALTER TABLE computed ADD g int GENERATED ALWAYS AS (x + f(NULL)) STORED";
    from.connect().await.batch_execute(sql).await.expect(sql);
    let file = folders[0].path().join("1.sql");
    for (server, command) in [(&from, "dump"), (&to, "load")] {
        let done = ndb(server, command, &file);
        assert!(done.status.success(), "{}", text(&done.stderr));
    }
}

#[tokio::test]
async fn a_template_is_copied_at_one_snapshot() {
    let folder = Folder::new("template-retention");
    let server = crate::resp::start(&folder, 1);
    let client = server.connect().await;
    // Retention deletes rows of the last table and of the first while the one between them is copied.
    for sql in [
        "CREATE TABLE c (id int); CREATE TABLE filler AS SELECT generate_series(1, 100000) AS n",
        "CREATE TABLE p (id int PRIMARY KEY) WITH (engine = 'timeseries', retention = '1 second')",
        "ALTER TABLE c ADD FOREIGN KEY (id) REFERENCES p ON DELETE CASCADE",
        "INSERT INTO p SELECT n, now() + (n - 10) * interval '0.1 s' FROM generate_series(1, 600) n; INSERT INTO c SELECT id FROM p",
        "CREATE DATABASE copied TEMPLATE nodedb",
    ] {
        client.batch_execute(sql).await.expect(sql);
    }
    let url = format!("postgres://test@{}/copied", server.pg);
    let connected = tokio_postgres::connect(&url, tokio_postgres::NoTls).await;
    let (copied, connection) = connected.expect("a session");
    tokio::spawn(connection);
    let orphans = texts(&copied, "SELECT id FROM c EXCEPT SELECT id FROM p").await;
    assert!(orphans.is_empty(), "{orphans:?}");
}

fn first_difference(one: &str, two: &str) -> Option<(String, String)> {
    let sorted = |text: &str| {
        let short = |line: &str| line.chars().take(200).collect::<String>();
        let mut lines: Vec<String> = text.lines().map(short).collect();
        lines.sort_unstable();
        lines
    };
    let mut lines = sorted(one).into_iter().zip(sorted(two));
    lines.find(|(one, two)| one != two)
}
