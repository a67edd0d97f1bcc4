//! The retention of time series that belong to different roles.

use crate::cluster::until;
use crate::load::rows;
use crate::server::{Folder, Server, serving};

#[tokio::test]
async fn a_slow_deletion_delays_only_the_tables_of_its_owner() {
    let folder = Folder::new("slow-retention");
    let server = Server::launch(&mut serving(folder.path(), &[])).expect("it starts");
    let client = server.connect().await;
    let series =
        "(id int PRIMARY KEY, seen timestamptz) WITH (engine = 'timeseries', time_column = 'seen')";
    for sql in [
        "CREATE ROLE eve",
        &format!("CREATE TABLE slow {series}; CREATE TABLE other {series}"),
        // The referential action has to hash 100 GB.
        "CREATE TABLE child (id int REFERENCES slow ON DELETE SET NULL, CHECK (md5(repeat('0123456789', coalesce(id, 5000000))) <> ''))",
        "INSERT INTO slow VALUES (1, '2000-01-01'); INSERT INTO child SELECT 1 FROM generate_series(1, 2000)",
        "ALTER TABLE slow OWNER TO eve; ALTER TABLE child OWNER TO eve",
        "ALTER TABLE slow SET (retention = '1 second'); ALTER TABLE other SET (retention = '1 second')",
    ] {
        rows(&client, sql).await;
    }
    // The first row may be deleted before the job has reached the slow table.
    for _ in 0..2 {
        rows(&client, "INSERT INTO other VALUES (1, '2000-01-01')").await;
        until(&server, "SELECT count(*) FROM other", "0").await;
    }
    until(&server, "SELECT count(*) FROM slow", "1").await;
    assert!(server.terminate().success());
}
