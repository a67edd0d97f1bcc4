//! Rows that come and go until their ids have returned many times, with an index of each kind.
//!
//! A shard has 16 ids, so a new row nearly always has the id of one that was deleted. Every index
//! must answer as the model does, before and after crashes, and beside readers at old snapshots.

use std::collections::BTreeMap;

use nodedb_data::io::sim::TearVariant;
use nodedb_data::store::ids::IdSpace;
use nodedb_testing::by_level;
use nodedb_types::SqlState;

use crate::machine::{Machine, Server};
use crate::workload::random::{Random, setting};

const KEYS: u64 = 30;
const STEPS: u64 = 160;

/// The number of each row; its text, place and vector follow from it.
type Model = BTreeMap<i64, i64>;

fn texts(n: i64) -> String {
    let word = ["memory", "kernel", "parser", "window"][n as usize % 4];
    format!("'{word} {n}', 'POINT({n} 0)', '[{n},1]'")
}

fn open(server: &mut Server) {
    for sql in [
        "CREATE TABLE t (id BIGINT PRIMARY KEY, n INT, s TEXT, at GEOGRAPHY(POINT), e VECTOR(2))",
        "CREATE INDEX t_n ON t (n)",
        "CREATE INDEX t_s ON t USING fulltext (s)",
        "CREATE INDEX t_at ON t USING rtree (at)",
        "CREATE INDEX t_e ON t USING hnsw (e vector_l2_ops)",
    ] {
        server.rows(sql).expect("no power fails here");
    }
}

fn ids(server: &mut Server, sql: &str) -> Vec<i64> {
    let rows = server.rows(sql).expect("no power fails here");
    let ids = rows.iter().map(|row| row[0].as_deref().expect("an id"));
    ids.map(|id| id.parse().expect("a number")).collect()
}

/// Asks each index and compares.
fn compare(server: &mut Server, model: &Model, random: &mut Random) {
    let at = random.below(100) as i64;
    let wanted = |is: &dyn Fn(i64) -> bool| -> Vec<i64> {
        let rows = model.iter().filter(|(_, n)| is(**n));
        rows.map(|(id, _)| *id).collect()
    };
    let near = |n: i64| (n - at).abs() <= 10;
    let (low, high) = (at - 10, at + 10);
    let found = ids(
        server,
        &format!("SELECT id FROM t WHERE n BETWEEN {low} AND {high} ORDER BY id"),
    );
    assert_eq!(found, wanted(&near));
    let found = ids(
        server,
        "SELECT id FROM t WHERE text_match(t, 'kernel') ORDER BY id",
    );
    assert_eq!(found, wanted(&|n| n % 4 == 1));
    // A degree on the equator has 111.3 km.
    let place =
        format!("SELECT id FROM t WHERE ST_DWithin(at, ST_Point({at}, 0), 1150000) ORDER BY id");
    assert_eq!(ids(server, &place), wanted(&near));
    // From a quarter beside it, so that only equal numbers are equally far away.
    let quarters = |n: i64| (4 * (n - at) - 1).abs();
    let mut nearest: Vec<(i64, i64)> = model.iter().map(|(id, n)| (quarters(*n), *id)).collect();
    nearest.sort_unstable();
    let nearest: Vec<i64> = nearest.into_iter().map(|(_, id)| id).take(5).collect();
    for by in [
        format!("e <-> '[{at}.25,1]'"),
        format!("at <-> ST_Point({at}.25, 0)"),
    ] {
        let found = ids(server, &format!("SELECT id FROM t ORDER BY {by} LIMIT 5"));
        assert_eq!(found, nearest, "{by}");
    }
    assert_eq!(
        ids(server, "SELECT id FROM t ORDER BY id"),
        wanted(&|_| true)
    );
    let problems = server.rows("CHECK COLLECTION t").expect("power");
    assert!(problems.is_empty(), "{problems:?}");
}

fn churn(seed: u64) {
    let mut machine = Machine::new(seed);
    machine.space = IdSpace {
        ids_per_range: 4,
        id_ranges: 16,
    };
    let mut random = Random::new(seed);
    let mut server = machine.start(2).expect("no power fails here");
    open(&mut server);
    let mut model = Model::new();
    let mut inserted = 0;
    for step in 0..STEPS {
        let (id, n) = (random.below(KEYS) as i64, random.below(100) as i64);
        let sql = match (model.contains_key(&id), random.below(4)) {
            (false, _) => format!("INSERT INTO t VALUES ({id}, {n}, {})", texts(n)),
            (true, 0) => {
                format!(
                    "INSERT INTO t VALUES ({id}, {n}, {}) ON CONFLICT (id) DO UPDATE SET \
                     n = excluded.n, s = excluded.s, at = excluded.at, e = excluded.e",
                    texts(n)
                )
            }
            (true, _) => format!("DELETE FROM t WHERE id = {id}"),
        };
        match server.sql(&sql).expect("no power fails here") {
            Ok(_) if sql.starts_with("DELETE") => {
                model.remove(&id);
            }
            Ok(_) => inserted += u64::from(model.insert(id, n).is_none()),
            Err(failure) => assert_eq!(failure.code(), SqlState::ProgramLimitExceeded, "{sql}"),
        }
        if step % 16 == 7 {
            compare(&mut server, &model, &mut random);
        }
        if step % 64 == 40 {
            drop(server);
            machine.restart(*random.pick(&TearVariant::ALL));
            let cores = 1 + random.below(4) as u16;
            server = machine.start(cores).expect("the power has failed before");
            compare(&mut server, &model, &mut random);
        }
    }
    assert!(
        inserted > 60,
        "{inserted} rows for 63 ids, of which few are in use"
    );
}

#[test]
fn ids_return_and_every_index_stays_right() {
    let seed = setting("NODEDB_TEST_SEED", 1);
    for round in 0..setting("NODEDB_TEST_CHURNS", by_level(1, 3)) {
        churn(seed + round);
    }
}
