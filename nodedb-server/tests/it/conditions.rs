//! The work of several indexed conditions on a table with more than one block of rows.

use crate::node::{Folder, block_on, connect, open};
use crate::transactions::{rows, run};

/// In each block alone, the rows are cheaper than the second index. All 2,000 together are not.
#[test]
fn rows_are_tested_only_until_the_index_is_cheaper() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    block_on(async {
        let client = connect(&node).await;
        for statement in [
            "CREATE TABLE t (id int PRIMARY KEY, a int, b int) WITH (shards = 1)",
            "INSERT INTO t SELECT g, g % 100, g FROM generate_series(1, 200000) g",
            "CREATE INDEX ON t (a)",
            "CREATE INDEX ON t (b)",
        ] {
            run(&client, statement).await;
        }
        let query = "EXPLAIN ANALYZE SELECT count(*) FROM t WHERE a = 1 AND b < 4000";
        let plan = rows(&client, query).await.join(" ");
        let examined = plan
            .split(' ')
            .find_map(|word| word.strip_prefix("examined=")?.parse::<u32>().ok());
        assert!(examined.is_some_and(|rows| rows < 1500), "{plan}");
    });
    node.stop().expect("stops");
}
