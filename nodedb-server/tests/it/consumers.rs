//! Statements about consumers that race with the event workers.

use futures::future::join_all;
use nodedb_testing::by_level;

use crate::node::{Folder, block_on, connect, open};
use crate::transactions::rows;

const SCHEMA: &str = "
    CREATE TABLE log (id INT PRIMARY KEY);
    CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN
      INSERT INTO log VALUES (NEW.id);
      RETURN NULL;
    END $$";

#[test]
fn a_consumer_can_be_waited_for_right_after_create_and_resume() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        rows(&connect(&node).await, SCHEMA).await;
        let work = async |number: u32| {
            let (client, table) = (connect(&node).await, format!("t{number}"));
            let run = async |sql: String| rows(&client, &sql).await;
            run(format!("CREATE TABLE {table} (id INT PRIMARY KEY)")).await;
            for round in 0..by_level(10, 50) {
                let id = 1000 * number + round;
                let trigger = format!("g AFTER INSERT ON {table} FOR EACH ROW ASYNC");
                run(format!("CREATE TRIGGER {trigger} EXECUTE FUNCTION note()")).await;
                run(format!("WAIT FOR CONSUMER {table}.g")).await;
                run(format!("ALTER CONSUMER {table}.g PAUSE")).await;
                run(format!("INSERT INTO {table} VALUES ({id})")).await;
                run(format!("ALTER CONSUMER {table}.g PAUSE")).await;
                run(format!("ALTER CONSUMER {table}.g RESUME")).await;
                run(format!("WAIT FOR CONSUMER {table}.g")).await;
                let logged = run(format!("SELECT count(*) FROM log WHERE id = {id}")).await;
                assert_eq!(logged, ["1"]);
                run(format!("DROP TRIGGER g ON {table}")).await;
            }
        };
        join_all([work(1), work(2)]).await;
    });
}
