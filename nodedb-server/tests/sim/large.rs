//! Large rows under power failures and page misses: a write is there as a whole or not at all, an old snapshot keeps its
//! values, and the log has the images of every commit.

use std::collections::BTreeMap;

use nodedb_data::io::sim::TearVariant;
use nodedb_testing::by_level;
use nodedb_types::row::RowView;

use crate::machine::{Down, Machine, Rows, Server};
use crate::workload::random::{Random, setting};

/// For each key the number from which its value follows.
type Model = BTreeMap<u64, u64>;

const ALL: &str = "SELECT id, n, body FROM t";

/// Two of three are stored out of line.
fn repeats(n: u64) -> u64 {
    [10, 75_000, 110_000][n as usize % 3] + n
}

fn body(n: u64) -> String {
    format!("{n:06},").repeat(repeats(n) as usize)
}

fn model_of(rows: &Rows) -> Model {
    let number = |cell: &Option<String>| {
        cell.as_ref()
            .and_then(|n| n.parse().ok())
            .expect("a number")
    };
    for row in rows {
        assert!(
            row[2] == Some(body(number(&row[1]))),
            "the value of {:?}",
            row[0]
        );
    }
    rows.iter()
        .map(|row| (number(&row[0]), number(&row[1])))
        .collect()
}

/// A random write of the value `n`, and the rows after it.
fn write(model: &Model, n: u64, random: &mut Random) -> (String, Model) {
    let (id, mut after) = (random.below(4), model.clone());
    let value = format!("repeat('{n:06},', {})", repeats(n));
    let upsert = format!(
        "INSERT INTO t VALUES ({id}, {n}, {value}) ON CONFLICT (id) DO UPDATE SET n = {n}, body = excluded.body"
    );
    let copy = format!(
        "DELETE FROM t WHERE id = {id};\nCOPY t FROM STDIN\n{id}\t{n}\t{}\n",
        body(n)
    );
    after.insert(id, n);
    let sql = match random.below(7) {
        0 => {
            after.remove(&id);
            format!("DELETE FROM t WHERE id = {id}")
        }
        1 => return (format!("BEGIN;\n{upsert};\nROLLBACK"), model.clone()),
        2 => {
            after = model
                .iter()
                .map(|(key, old)| (*key, if key % 2 == id % 2 { n } else { *old }))
                .collect();
            format!(
                "UPDATE t SET n = {n}, body = {value} WHERE id % 2 = {}",
                id % 2
            )
        }
        3 => format!("BEGIN;\n{copy};\nCOMMIT"),
        4 => format!("BEGIN;\n{copy};\nUPDATE t SET n = n WHERE id = {id};\nCOMMIT"),
        5 => format!(
            "BEGIN;\n{upsert};\nSAVEPOINT s;\nUPDATE t SET body = body || body;\nROLLBACK TO s;\nCOMMIT"
        ),
        _ => upsert,
    };
    (sql, after)
}

/// The rows as the events in the log leave them.
fn replayed(server: &Server) -> Model {
    let parse = |row: &[u8]| {
        let row = RowView::new(row).expect("a row");
        let cell = |at| row.column_bytes(at).expect("a whole row").expect("a value");
        let number = |at| u64::from_le_bytes(cell(at).try_into().expect("a number"));
        assert!(cell(2) == body(number(1)).as_bytes());
        (number(0), number(1))
    };
    let mut model = Model::new();
    for event in server.events(server.collection("t"), server.worker.node.clock.next()) {
        if let Some((id, n)) = event.before.as_deref().map(parse) {
            assert_eq!(model.remove(&id), Some(n));
        }
        model.extend(event.after.as_deref().map(parse));
    }
    model
}

fn run(machine: &mut Machine, random: &mut Random) -> Result<(), Down> {
    let mut server = machine.start(2)?;
    server.rows("CREATE TABLE t (id BIGINT PRIMARY KEY, n BIGINT, body TEXT);\nCREATE INDEX ON t (n);\nCREATE CHANGE STREAM s ON t")?;
    let mut model = Model::new();
    for n in 0..setting("NODEDB_TEST_ROUNDS", by_level(12, 30)) {
        let (sql, after) = write(&model, n, random);
        let mut old = server.connect();
        let mut old = server.run(async move {
            old.sql("BEGIN ISOLATION LEVEL REPEATABLE READ;\nSELECT count(*) FROM t")
                .await
                .expect("a snapshot");
            old
        })?;
        let is_cut = random.below(2) == 0;
        if is_cut {
            machine
                .disk
                .crash_at(machine.disk.operations() + 1 + random.below(60));
        }
        if random.below(2) == 0 {
            server.checkpoint();
        }
        let is_acknowledged = server.rows(&sql).is_ok();
        if is_cut {
            drop((old, server));
            machine.restart(*random.pick(&TearVariant::ALL));
            machine.disk.crash_at(u64::MAX);
            server = machine.start(*random.pick(&[1, 2, 4]))?;
        } else {
            let seen = server.run(async move { old.sql(ALL).await.expect("the old rows") })?;
            assert_eq!(model_of(&seen), model, "round {n}, the old snapshot");
        }
        let found = model_of(&server.rows(ALL)?);
        assert!(
            found == after || !is_acknowledged && found == model,
            "round {n}: {found:?} after {sql:.200}"
        );
        model = found;
    }
    assert_eq!(server.rows("CHECK COLLECTION t")?, Rows::new());
    assert_eq!(replayed(&server), model);
    Ok(())
}

#[test]
fn large_rows_equal_a_map() {
    let seed = setting("NODEDB_TEST_SEED", 1);
    eprintln!("replay with NODEDB_TEST_SEED={seed}");
    for page_faults in [true, false] {
        let mut machine = Machine::new(seed);
        machine.page_faults = page_faults;
        let mut random = Random::new(2 * seed + u64::from(page_faults));
        run(&mut machine, &mut random).expect("the power fails only during writes");
    }
}
