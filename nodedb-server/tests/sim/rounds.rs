//! Counts the requests that writes send to the cores.

use std::collections::BTreeSet;

use nodedb_bridge::request::Op;

use crate::machine::{Client, Down, Machine, Server};

const SHOP: &str = "CREATE TABLE owners (id INT PRIMARY KEY, n INT DEFAULT 0);
    CREATE TABLE things (id INT PRIMARY KEY, owner INT REFERENCES owners);
    CREATE TABLE labels (id INT PRIMARY KEY, owner INT REFERENCES owners, name TEXT UNIQUE);
    INSERT INTO owners SELECT generate_series(1, 8)";

/// The requests that the cores have received, after those of earlier statements have arrived.
fn requests(server: &mut Server) -> Result<u64, Down> {
    (0..500).for_each(|_| server.step());
    let worker = server.worker.clone();
    server.run(async move {
        let statement = worker.system_statement(worker.node.clock.now());
        let (dispatcher, mut all) = (&worker.dispatcher, 0);
        for reader in dispatcher.broadcast(&statement, |_| Op::Report).await {
            all += dispatcher.report(reader).await.expect("a report").requests;
        }
        all
    })
}

/// Runs statements that must succeed, and returns their client.
fn run(server: &mut Server, mut client: Client, sql: &str) -> Result<Client, Down> {
    let sql = sql.to_owned();
    server.run(async move {
        client.sql(&sql).await.expect(&sql);
        client
    })
}

/// Runs `first`, and then the statements for the numbers from 1 to 32. Returns the counts of requests that occur from the
/// fifth on, when plans and statistics are cached.
fn counts(cores: u16, first: &str, sql: impl Fn(u32) -> String) -> Result<BTreeSet<u64>, Down> {
    let mut machine = Machine::new(u64::from(cores));
    let mut server = machine.start(cores)?;
    server.rows(SHOP)?;
    let mut client = server.connect();
    client = run(&mut server, client, first)?;
    let mut all = BTreeSet::new();
    for number in 1..=32 {
        let before = requests(&mut server)?;
        client = run(&mut server, client, &sql(number))?;
        let count = requests(&mut server)? - before;
        all.extend((number >= 5).then_some(count));
    }
    Ok(all)
}

#[test]
fn an_insert_in_a_transaction_asks_each_core_once() -> Result<(), Down> {
    for cores in [1, 2] {
        let insert = |n| format!("INSERT INTO labels VALUES ({n}, {}, 'n{n}')", 1 + n % 8);
        let counts = counts(cores, "BEGIN", insert)?;
        assert_eq!(counts.last(), Some(&u64::from(cores)), "{counts:?}");
    }
    Ok(())
}
