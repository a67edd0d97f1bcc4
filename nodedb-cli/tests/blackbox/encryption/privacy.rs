//! Who can read what a server and `ndb` write: the modes of files, cold rows, and secrets in dumps.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tokio_postgres::Client;

use super::{MARK, files, ndb, start, succeeds, write_keys};
use crate::load::rows;
use crate::server::{Folder, HANG_MAX, Server};

async fn run(client: &Client, statements: &str) {
    for sql in statements.split(';') {
        client.batch_execute(sql).await.expect(sql);
    }
}

async fn refusal(client: &Client, sql: &str) -> String {
    let error = client.batch_execute(sql).await.expect_err(sql);
    error.code().expect(sql).code().to_owned()
}

async fn value(client: &Client, sql: &str) -> String {
    rows(client, sql).await.remove(0).remove(0).expect(sql)
}

fn url(server: &Server, database: &str) -> String {
    format!("--url postgres://nodedb@{}/{database}", server.pg)
}

/// The files and folders at and below a path whose group or others have other rights than these.
fn deviating(path: &Path, [of_files, of_folders]: [u32; 2]) -> Vec<PathBuf> {
    let Ok(found) = fs::metadata(path) else {
        return Vec::new();
    };
    let wanted = if found.is_dir() { of_folders } else { of_files };
    let below = fs::read_dir(path).into_iter().flatten().flatten();
    let below = below.flat_map(|entry| deviating(&entry.path(), [of_files, of_folders]));
    let is_wrong =
        (found.is_dir() || found.is_file()) && found.permissions().mode() & 0o077 != wanted;
    below.chain(is_wrong.then(|| path.to_owned())).collect()
}

/// Waits until the folders of all file sets have these modes.
async fn wait_for_modes(client: &Client, modes: [u32; 2]) {
    let (begun, sets) = (
        Instant::now(),
        rows(client, "SELECT substr(location, 8) FROM ndb_file_sets").await,
    );
    for set in sets.iter().flatten().flatten() {
        while !deviating(Path::new(set), modes).is_empty() {
            assert!(begun.elapsed() < HANG_MAX, "{set} keeps its modes");
            // reason: a job of another process changes the modes.
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

#[tokio::test]
async fn the_folders_above_a_tablespace_do_not_keep_its_group_out() {
    let folder = Folder::new("modes-above");
    let (server, above) = (start(&folder, "data", &[]), folder.path().join("above"));
    let sql = format!(
        "CREATE TABLE a AS SELECT 1 AS n; CREATE TABLESPACE lake LOCATION 'file://{}/lake'; ALTER TABLE a SET TABLESPACE lake",
        above.display()
    );
    run(&server.connect().await, &sql).await;
    let mode = fs::metadata(&above).expect("a folder").permissions().mode();
    assert_eq!(mode & 0o777, 0o711);
    assert_eq!(deviating(&above.join("lake"), [0, 0]), [] as [PathBuf; 0]);
}

#[tokio::test]
async fn files_are_private_unless_a_tablespace_lets_the_group_read() {
    let folder = Folder::new("modes");
    let (server, at) = (start(&folder, "data", &[]), folder.path().display());
    let client = server.connect().await;
    run(&client, &format!(
        "CREATE TABLE a AS SELECT 1 AS n; CREATE TABLE b WITH (iceberg = on) AS SELECT 2 AS n;
         COPY a TO '{at}/a.parquet'; BACKUP TO '{at}/backup'; VACUUM FULL;
         CREATE TABLESPACE lake LOCATION 'file://{at}/lake'; ALTER TABLE a SET TABLESPACE lake; REFRESH ICEBERG"
    )).await;
    fs::write(
        folder.path().join("script"),
        "\\copy a TO 'copied'\n\\o shown\nTABLE a;\n",
    )
    .expect("a file");
    succeeds(
        &folder,
        &format!("sql --url ndb://{} -f script", server.native),
    );
    for name in ["data", "a.parquet", "backup", "lake", "copied", "shown"]
        .map(|name| folder.path().join(name))
    {
        assert!(name.exists(), "{name:?}");
        assert_eq!(deviating(&name, [0, 0]), [] as [PathBuf; 0]);
    }

    run(&client, "ALTER TABLESPACE lake SET (group_read = on)").await;
    wait_for_modes(&client, [0o040, 0o050]).await;
    run(
        &client,
        "INSERT INTO b VALUES (3); REFRESH ICEBERG; ALTER TABLE b SET TABLESPACE lake",
    )
    .await;
    assert_eq!(
        deviating(&folder.path().join("lake"), [0o040, 0o050]),
        [] as [PathBuf; 0]
    );
    run(
        &client,
        "CREATE ROLE ada; ALTER TABLESPACE lake OWNER TO ada; SET ROLE ada",
    )
    .await;
    assert_eq!(
        refusal(&client, "ALTER TABLESPACE lake SET (group_read = on)").await,
        "42501"
    );
    run(
        &client,
        "RESET ROLE; ALTER TABLESPACE lake RESET (group_read)",
    )
    .await;
    wait_for_modes(&client, [0, 0]).await;

    // An earlier release has left its files open to all.
    let set = value(&client, "SELECT substr(location, 8) FROM ndb_file_sets").await;
    server.kill();
    fs::set_permissions(set, fs::Permissions::from_mode(0o755)).expect("a mode");
    let server = start(&folder, "data", &[]);
    wait_for_modes(&server.connect().await, [0, 0]).await;
}

#[tokio::test]
async fn an_encrypted_server_writes_plain_files_only_for_iceberg_and_with_consent() {
    let folder = Folder::new("cold-encryption");
    write_keys(&folder, "key", "a");
    let (server, at) = (
        start(&folder, "data", &["--key-file", "key"]),
        folder.path().display(),
    );
    let client = server.connect().await;
    let plain = || {
        let is_plain = |bytes: &[u8]| {
            bytes.starts_with(b"PAR1")
                || bytes.starts_with(b"NDBSET")
                || String::from_utf8_lossy(bytes).contains(MARK)
        };
        files(&folder.path().join("lake"))
            .iter()
            .filter(|(_, bytes)| is_plain(bytes))
            .count()
    };
    run(&client, &format!(
        "CREATE TABLE t WITH (iceberg = on) AS SELECT n, '{MARK}' AS mark FROM generate_series(1, 1000) n;
         CREATE TABLESPACE lake LOCATION 'file://{at}/lake'; ALTER TABLE t SET TABLESPACE lake; BACKUP TO '{at}/backup'"
    )).await;
    assert_eq!(refusal(&client, "REFRESH ICEBERG").await, "55000");
    assert_eq!(plain(), 0);
    run(
        &client,
        "ALTER TABLESPACE lake SET (plain_iceberg = on); REFRESH ICEBERG; REFRESH ICEBERG",
    )
    .await;
    let sets = "SELECT string_agg(purpose, ' ' ORDER BY purpose) FROM ndb_file_sets WHERE rows > 0";
    assert_eq!(value(&client, sets).await, "cold copy");
    assert!(plain() > 0);
    let dump = succeeds(&folder, &format!("dump {}", url(&server, "nodedb")));
    assert!(
        dump.contains("SET (plain_iceberg = on)") && !dump.contains("keep"),
        "{dump}"
    );

    server.kill();
    for command in [
        "check data",
        "check backup",
        "restore backup --data-dir restored",
    ] {
        succeeds(&folder, &format!("{command} --key-file key"));
    }
    for data in ["data", "restored"] {
        let server = start(&folder, data, &["--key-file", "key"]);
        let found = value(&server.connect().await, "SELECT sum(n) || min(mark) FROM t").await;
        assert_eq!(found, format!("500500{MARK}"));
    }
}

const SECRETS: [&str; 6] = [
    "the signing secret of at least 32 bytes",
    "key-of-the-model",
    "key-in-the-url",
    "path-of-the-hook",
    "c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0",
    "login-of-the-peer",
];

async fn with_secrets(folder: &Folder) -> (Server, Client) {
    let server = start(folder, "data", &["--outbound-allow", "127.0.0.1"]);
    let (client, own) = (server.connect().await, server.http);
    let [signing, key, in_url, path, hook, login] = SECRETS;
    run(&client, &format!(
        "CREATE ROLE app; CREATE DATABASE copy; CREATE TOPIC news; CREATE TABLE t (id int PRIMARY KEY) WITH (sync = 'peers');
         CREATE AUTH PROVIDER login ISSUER 'i' AUDIENCE 'a' SECRET '{signing}' ROLES (app);
         CREATE MODEL m WITH (url = 'http://{own}/m?version=2&key={in_url}', dimensions = 3, api_key = '{key}');
         CREATE WEBHOOK w ON TOPIC news URL 'http://{own}/{path}' SECRET 'whsec_{hook}';
         CREATE PEER home CONNECTION 'http://app:{login}@{own}/template1' FOR TABLE t"
    )).await;
    (server, client)
}

#[tokio::test]
async fn a_dump_of_the_schema_has_no_secret_and_a_plan_keeps_them() {
    let folder = Folder::new("schema-secrets");
    let (server, _client) = with_secrets(&folder).await;
    let (original, copy) = (url(&server, "nodedb"), url(&server, "copy"));
    let count = |text: &str| SECRETS.iter().filter(|own| text.contains(**own)).count();
    let said = succeeds(
        &folder,
        &format!("dump --schema-only schema.sql {original}"),
    );
    let schema = fs::read_to_string(folder.path().join("schema.sql")).expect("a dump");
    assert_eq!(
        (count(&schema), said.matches("left out").count()),
        (0, SECRETS.len()),
        "{schema}{said}"
    );
    succeeds(&folder, &format!("schema plan --check {original}"));

    succeeds(
        &folder,
        &format!("dump --allow-incomplete whole.sql {original}"),
    );
    let (_, plan) = ndb(&folder, &format!("schema plan whole.sql {copy}"));
    assert!(
        plan.contains("CREATE WEBHOOK") && count(&plan) == 0,
        "{plan}"
    );
    succeeds(&folder, &format!("load schema.sql {copy}"));
    assert_eq!(
        count(&succeeds(
            &folder,
            &format!("dump --allow-incomplete {copy}")
        )),
        0
    );
    // Files that have secrets set them. Peers are no part of a plan.
    succeeds(&folder, &format!("schema apply whole.sql {copy}"));
    assert_eq!(
        count(&succeeds(
            &folder,
            &format!("dump --allow-incomplete {copy}")
        )),
        SECRETS.len() - 1
    );

    let changed = schema
        .replace("AUDIENCE 'a'", "AUDIENCE 'b'")
        .replace("timeout_ms = '", "timeout_ms = '1")
        .replace("max_attempts = ", "max_attempts = 1");
    fs::write(folder.path().join("schema.sql"), changed).expect("a file");
    let applied = succeeds(&folder, &format!("schema apply {original}"));
    for altered in ["ALTER AUTH PROVIDER", "ALTER MODEL", "ALTER WEBHOOK"] {
        assert!(applied.contains(altered), "{applied}");
    }
    assert_eq!(
        count(&succeeds(
            &folder,
            &format!("dump --allow-incomplete {original}")
        )),
        SECRETS.len()
    );

    let moved = schema.replace("public.news", "public.other");
    fs::write(folder.path().join("schema.sql"), moved).expect("a file");
    let (_, said) = ndb(&folder, &format!("schema apply {original}"));
    assert!(said.contains("the hidden secrets"), "{said}");
    let kept = succeeds(&folder, &format!("dump --allow-incomplete {original}"));
    assert_eq!(count(&kept), SECRETS.len());
}

#[tokio::test]
async fn a_copy_begins_with_its_peers_and_providers_disabled() {
    let folder = Folder::new("copy-disabled");
    let (server, client) = with_secrets(&folder).await;
    let enabled = |server: &Server, database: &str| {
        let sql = "SELECT count(*) FROM (SELECT enabled FROM ndb_peers UNION ALL SELECT enabled FROM ndb_auth_providers) o WHERE enabled";
        fs::write(folder.path().join("query"), sql).expect("a file");
        let said = succeeds(
            &folder,
            &format!(
                "sql --url ndb://{}/{database} --format csv -f query",
                server.native
            ),
        );
        said.lines().last().expect("a row").to_owned()
    };
    succeeds(
        &folder,
        &format!(
            "dump --allow-incomplete whole.sql {}",
            url(&server, "nodedb")
        ),
    );
    succeeds(&folder, &format!("load whole.sql {}", url(&server, "copy")));
    assert_eq!(
        [enabled(&server, "nodedb"), enabled(&server, "copy")],
        ["2", "0"]
    );
    run(
        &client,
        &format!(
            "DROP PEER home; CREATE DATABASE twin TEMPLATE nodedb; BACKUP TO '{}/backup'",
            folder.path().display()
        ),
    )
    .await;
    assert_eq!(
        [enabled(&server, "nodedb"), enabled(&server, "twin")],
        ["1", "0"]
    );
    succeeds(&folder, "restore backup --data-dir restored");
    let restored = start(&folder, "restored", &[]);
    let undone = "BEGIN; ALTER AUTH PROVIDER login ENABLE; ROLLBACK";
    run(&restored.connect().await, undone).await;
    assert_eq!(enabled(&restored, "nodedb"), "0");
    run(
        &restored.connect().await,
        "ALTER AUTH PROVIDER login ENABLE",
    )
    .await;
    restored.kill();
    assert_eq!(enabled(&start(&folder, "restored", &[]), "nodedb"), "1");
}

#[tokio::test]
async fn a_loaded_dump_begins_with_its_webhooks_and_schedules_paused() {
    let folder = Folder::new("copy-paused");
    let (server, client) = with_secrets(&folder).await;
    run(&client, "DROP PEER home").await;
    run(&client, "CREATE SCHEDULE daily EVERY '1 day' AS SELECT 1").await;
    succeeds(
        &folder,
        &format!("dump whole.sql {}", url(&server, "nodedb")),
    );
    succeeds(&folder, &format!("load whole.sql {}", url(&server, "copy")));
    let paused = "SELECT string_agg(name, ' ' ORDER BY name) AS names FROM ndb_consumers WHERE state = 'paused'";
    fs::write(folder.path().join("query"), paused).expect("a file");
    let query = format!(
        "sql --url ndb://{}/copy --format csv -f query",
        server.native
    );
    assert_eq!(succeeds(&folder, &query), "names\ndaily w\n");
    // No event waits for the paused webhook, so a dump of the copy is whole.
    succeeds(&folder, &format!("dump again.sql {}", url(&server, "copy")));
}

#[tokio::test]
async fn the_key_in_a_url_is_not_shown_and_a_plan_keeps_it() {
    let folder = Folder::new("url-secrets");
    let server = start(&folder, "data", &["--outbound-allow", "127.0.0.1"]);
    let (client, own, target) = (server.connect().await, server.http, url(&server, "nodedb"));
    let keys = format!("http://{own}/keys?v=1&apikey=hush");
    let provider = format!(
        "CREATE ROLE app; CREATE AUTH PROVIDER p ISSUER 'i' AUDIENCE 'a' JWKS '{keys}' ROLES (app)"
    );
    run(&client, &provider).await;
    succeeds(&folder, &format!("dump --schema-only schema.sql {target}"));
    let file = folder.path().join("schema.sql");
    let schema = fs::read_to_string(&file).expect("a dump");
    assert!(schema.contains("/keys?v=1'"), "{schema}");
    fs::write(&file, schema.replace("AUDIENCE 'a'", "AUDIENCE 'b'")).expect("a file");
    succeeds(&folder, &format!("schema apply {target}"));
    let stored = value(&client, "SELECT audience || jwks FROM ndb_auth_providers").await;
    assert_eq!(stored, format!("b{keys}"));
    run(&client, "SET ROLE app").await;
    let shown = value(&client, "SELECT jwks FROM ndb_auth_providers").await;
    assert_eq!(shown, format!("http://{own}/keys"));
    let (is_good, said) = ndb(
        &folder,
        &format!("import postgress://u:hush@{own}/d {target}"),
    );
    assert!(!is_good && !said.contains("hush"), "{said}");
}

#[tokio::test]
async fn an_error_quotes_no_secret_and_a_new_url_gets_no_foreign_text() {
    let folder = Folder::new("secret-errors");
    let server = start(&folder, "data", &["--outbound-allow", "127.0.0.1"]);
    let (client, own) = (server.connect().await, server.http);
    for sql in [
        "ALTER AUTH PROVIDER p SECRET \"hush\"",
        "ALTER AUTH PROVIDER p SECRET 'a' hush",
        "CREATE ROLE r PASSWORD hush",
    ] {
        let error = client.batch_execute(sql).await.expect_err(sql);
        assert!(!format!("{error:?}").contains("hush"), "{error:?}");
    }
    let change = format!("ALTER MODEL m SET (url = 'http://{own}/other')");
    run(&client, &format!(
        "CREATE ROLE eve; CREATE MODEL m WITH (url = 'http://{own}/', dimensions = 3); ALTER MODEL m OWNER TO eve;
         CREATE TABLE t (id int PRIMARY KEY, body text, v vector(3) EMBED (body) USING m); SET ROLE eve"
    )).await;
    assert_eq!(refusal(&client, &change).await, "42501");
    run(
        &client,
        &format!("RESET ROLE; ALTER TABLE t OWNER TO eve; SET ROLE eve; {change}"),
    )
    .await;
}
