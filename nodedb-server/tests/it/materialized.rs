//! Materialized views beside readers, and across a restart.

use tokio_postgres::Client;

use crate::node::{Folder, block_on, connect, open};

async fn count(client: &Client) -> i64 {
    let row = client.query_one("SELECT count(*) FROM copied", &[]).await;
    row.expect("counts").get(0)
}

#[test]
fn readers_see_the_old_rows_until_a_refresh_commits() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (owner, reader) = (connect(&node).await, connect(&node).await);
        let run = async |sql: &str| owner.batch_execute(sql).await.expect(sql);
        run("CREATE TABLE t (n INT); INSERT INTO t VALUES (0)").await;
        run("CREATE VIEW checked AS SELECT n FROM t WHERE n >= 0 WITH CHECK OPTION").await;
        run("CREATE MATERIALIZED VIEW copied AS SELECT n FROM checked").await;
        run("CREATE UNIQUE INDEX ON copied (n)").await;
        for (rows, how) in [(1, ""), (2, "CONCURRENTLY")] {
            run(&format!("INSERT INTO t VALUES ({rows})")).await;
            run(&format!("BEGIN; REFRESH MATERIALIZED VIEW {how} copied")).await;
            assert_eq!(
                (count(&reader).await, count(&owner).await),
                (rows, rows + 1)
            );
            run("COMMIT").await;
            assert_eq!(count(&reader).await, rows + 1);
        }
    });
    node.stop().expect("stops");
    let node = open(&folder, 1);
    block_on(async {
        let client = connect(&node).await;
        assert_eq!(count(&client).await, 3);
        let unchecked = client.batch_execute("INSERT INTO checked VALUES (-1)");
        let error = unchecked.await.expect_err("has kept its check option");
        assert_eq!(error.code().map(|code| code.code()), Some("44000"));
        let refresh = "DELETE FROM checked WHERE n = 0; REFRESH MATERIALIZED VIEW copied";
        client.batch_execute(refresh).await.expect("refreshes");
        assert_eq!(count(&client).await, 2);
    });
    node.stop().expect("stops");
}
