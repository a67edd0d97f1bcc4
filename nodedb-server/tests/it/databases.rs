//! Databases: what they share, what they do not, and that they outlast a restart.

use nodedb_server::Node;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

use crate::node::{Folder, block_on, code, open};

async fn connect(node: &Node, database: &str) -> Result<Client, tokio_postgres::Error> {
    let mut config = tokio_postgres::Config::new();
    config
        .host("127.0.0.1")
        .port(node.addresses().pg.port())
        .user("nodedb")
        .dbname(database);
    let (client, connection) = config.connect(NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

/// The first column of every row.
async fn ask(client: &Client, sql: &str) -> String {
    let messages = client.simple_query(sql).await.expect(sql).into_iter();
    let cells = messages.filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => Some(row.get(0).unwrap_or("NULL").to_owned()),
        _ => None,
    });
    cells.collect::<Vec<_>>().join(" ")
}

const SCHEMA: &str = "CREATE TYPE mood AS ENUM ('sad', 'glad'); \
    CREATE TABLE a (id serial PRIMARY KEY, name text UNIQUE, feels mood); \
    CREATE TABLE b (a int REFERENCES a ON DELETE CASCADE); \
    CREATE FUNCTION loud() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.name = upper(NEW.name); RETURN NEW; END $$; \
    CREATE TRIGGER loud BEFORE INSERT ON a FOR EACH ROW EXECUTE FUNCTION loud(); \
    CREATE VIEW names AS SELECT name || ':' || feels AS shown FROM a; \
    INSERT INTO a (name, feels) VALUES ('x', 'sad'); INSERT INTO b VALUES (1)";

#[test]
fn databases_are_apart_and_outlast_a_restart() {
    for cores in [1, 4] {
        let folder = Folder::new();
        let node = open(&folder, cores);
        block_on(async {
            let main = connect(&node, "nodedb").await.expect("the default");
            assert_eq!(code(connect(&node, "one").await.map(drop)), "3D000");
            ask(&main, "CREATE DATABASE one").await;
            assert_eq!(
                code(main.simple_query("CREATE DATABASE one").await),
                "42P04"
            );
            let one = connect(&node, "one").await.expect("it is there");
            ask(&one, SCHEMA).await;
            assert_eq!(code(main.simple_query("TABLE a").await), "42P01");
            assert_eq!(
                ask(
                    &main,
                    "SELECT count(*) FROM pg_class WHERE relnamespace = 2200"
                )
                .await,
                "0"
            );
            assert_eq!(ask(&one, "SELECT pg_try_advisory_lock(1)").await, "t");
            assert_eq!(ask(&main, "SELECT pg_try_advisory_lock(1)").await, "t");
            drop(one);
            ask(&main, "CREATE DATABASE two TEMPLATE one").await;
            let two = connect(&node, "two").await.expect("the copy");
            ask(
                &two,
                "INSERT INTO a (name, feels) VALUES ('y', 'glad'); DELETE FROM a WHERE id = 1",
            )
            .await;
            assert_eq!(
                code(two.simple_query("INSERT INTO a (name) VALUES ('y')").await),
                "23505"
            );
        });
        node.stop().expect("stops");
        let node = open(&folder, cores);
        block_on(async {
            let one = connect(&node, "one").await.expect("it is there");
            let two = connect(&node, "two").await.expect("it is there");
            let contents = "TABLE names; SELECT count(*) FROM b";
            assert_eq!(ask(&one, contents).await, "X:sad 1");
            assert_eq!(ask(&two, contents).await, "Y:glad 0");
            assert_eq!(code(two.simple_query("DROP DATABASE two").await), "55006");
            ask(&two, "DROP DATABASE one WITH (FORCE)").await;
            assert!(one.simple_query("TABLE a").await.is_err());
            ask(&two, "CREATE DATABASE one").await;
            let one = connect(&node, "one").await.expect("a new one");
            assert_eq!(code(one.simple_query("TABLE a").await), "42P01");
        });
        node.stop().expect("stops");
    }
}
