//! Loads whose rows are applied and converted to columns in runs, beside one another, deletions and an old snapshot, with crashes.
//!
//! The model knows each table as a set of numbers. The other columns of a row follow from its number.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use nodedb_data::io::sim::TearVariant;
use nodedb_data::store::ids::IdSpace;
use nodedb_testing::by_level;
use nodedb_types::SqlState;

use crate::machine::{Client, Down, Machine, Rows, Server};
use crate::workload::random::{Random, setting};

const TABLES: [(&str, &str, &str); 3] = [
    ("hidden", "", "WITH (engine = 'columnar')"),
    ("keyed", "PRIMARY KEY", ""),
    ("packed", "PRIMARY KEY", "WITH (engine = 'columnar')"),
];
/// The numbers of a round lie in a range of this length.
const ROUND_NUMBERS: u64 = 10_000;
const LOADS: u64 = 3;

type Numbers = BTreeSet<u64>;

/// The text of a row, as `COPY` reads it. A few rows are long.
fn word(n: u64) -> String {
    match n % 97 {
        0 => "\\N".to_owned(),
        1 => "w".repeat((n % 9000) as usize),
        _ => format!("word {}", n % 50),
    }
}

fn numbers_of(rows: &Rows) -> Numbers {
    let number = |row: &Vec<Option<String>>| {
        let n = row[0].as_ref().and_then(|n| n.parse().ok());
        let n = n.expect("a number");
        assert_eq!(row[1].as_deref().unwrap_or("\\N"), word(n));
        n
    };
    let numbers: Numbers = rows.iter().map(number).collect();
    assert_eq!(numbers.len(), rows.len(), "a row is there twice");
    numbers
}

/// The rows of one load: between those of the others, or in a range of their own, or in no order.
fn rows_to_load(round: u64, load: u64, random: &mut Random) -> Vec<u64> {
    let all = 0..1 + random.below(900);
    let number = |at: u64| match round % 3 {
        0 => at / 40 * 40 * LOADS + load * 40 + at % 40,
        1 => load * 1000 + at,
        _ => at * 7919 % 1000 * LOADS + load,
    };
    all.map(|at| round * ROUND_NUMBERS + number(at)).collect()
}

/// What became of the loads of a round.
#[derive(Default)]
struct Outcome {
    /// Those that were to be committed, and whether that was acknowledged.
    loads: Vec<(Numbers, bool)>,
    running: u64,
}

fn start_loads(
    server: &Server,
    table: &str,
    round: u64,
    random: &mut Random,
) -> Rc<RefCell<Outcome>> {
    let outcome = Rc::new(RefCell::new(Outcome::default()));
    for load in 0..LOADS {
        let numbers = rows_to_load(round, load, random);
        let lines = numbers.iter().map(|n| format!("{n}\t{}\n", word(*n)));
        let copy = format!("COPY {table} FROM STDIN\n{}", lines.collect::<String>());
        let (sql, commits) = match random.below(6) {
            0 => (format!("BEGIN;\n{copy};\nROLLBACK"), false),
            // The rows become rows of the usual kind.
            1 => (
                format!("BEGIN;\n{copy};\nTABLE {table} LIMIT 1;\nCOMMIT"),
                true,
            ),
            _ => (copy, true),
        };
        let mut client = server.connect();
        client.lines_at_a_time = 1 + random.below(700) as usize;
        let outcome = outcome.clone();
        let at = {
            let mut outcome = outcome.borrow_mut();
            outcome.running += 1;
            let numbers = numbers.into_iter().filter(|_| commits);
            outcome.loads.push((numbers.collect(), false));
            outcome.loads.len() - 1
        };
        server.spawn(async move {
            let done = client.sql(&sql).await;
            done.unwrap_or_else(|failure| panic!("a load: {failure:?}"));
            let mut outcome = outcome.borrow_mut();
            outcome.loads[at].1 = true;
            outcome.running -= 1;
        });
    }
    outcome
}

fn ask(server: &mut Server, mut client: Client, sql: String) -> Result<(Client, Rows), Down> {
    server.run(async move {
        let rows = client.sql(&sql).await.expect("an answer");
        (client, rows)
    })
}

#[test]
fn loads_in_runs_equal_a_set() {
    let seed = setting("NODEDB_TEST_SEED", 1);
    eprintln!("replay with NODEDB_TEST_SEED={seed}");
    for (ids_per_range, page_faults) in [(64, true), (2048, false)] {
        let mut machine = Machine::new(seed);
        machine.page_faults = page_faults;
        machine.space = IdSpace {
            ids_per_range,
            id_ranges: 256,
        };
        run(&mut machine, &mut Random::new(seed)).expect("the power fails only during loads");
    }
}

fn run(machine: &mut Machine, random: &mut Random) -> Result<(), Down> {
    let mut server = machine.start(2)?;
    for (name, key, options) in TABLES {
        server.rows(&format!(
            "CREATE TABLE {name} (n INT {key}, word TEXT) {options}"
        ))?;
    }
    let mut models: [Numbers; 3] = Default::default();
    for round in 0..setting("NODEDB_TEST_ROUNDS", by_level(4, 18)) {
        let at = (round / 3 + round) as usize % TABLES.len();
        let (table, model) = (TABLES[at].0, &mut models[at]);
        let all = format!("SELECT n, word FROM {table}");
        let begin = format!("BEGIN ISOLATION LEVEL REPEATABLE READ;\n{all} LIMIT 1");
        let client = server.connect();
        let (old, _) = ask(&mut server, client, begin)?;
        let is_cut = random.below(3) == 0;
        if is_cut {
            let operation = machine.disk.operations() + 1 + random.below(40);
            machine.disk.crash_at(operation);
        }
        let outcome = start_loads(&server, table, round, random);
        let ended = server.until(|_| outcome.borrow().running == 0);
        if is_cut {
            drop((old, server));
            machine.restart(*random.pick(&TearVariant::ALL));
            machine.disk.crash_at(u64::MAX);
            server = machine.start(*random.pick(&[1, 2, 4]))?;
        } else {
            ended?;
            let (_, rows) = ask(&mut server, old, all.clone())?;
            assert_eq!(numbers_of(&rows), *model, "round {round}, the old snapshot");
        }
        let found = numbers_of(&server.rows(&all)?);
        for (numbers, is_acknowledged) in &outcome.borrow().loads {
            if *is_acknowledged || !numbers.is_disjoint(&found) {
                model.extend(numbers);
            }
        }
        assert_eq!(found, *model, "round {round}");
        // Ids return one by one, or in runs.
        let (step, of) = (*random.pick(&[1, 1, 200]), 2 + random.below(2));
        server.rows(&format!("DELETE FROM {table} WHERE n / {step} % {of} > 0"))?;
        model.retain(|n| n / step % of == 0);
        assert_eq!(numbers_of(&server.rows(&all)?), *model, "round {round}");
        assert_eq!(
            server.rows(&format!("CHECK COLLECTION {table}"))?,
            Rows::new()
        );
    }
    Ok(())
}

/// The start cannot log the outcome of the load. Until it can, the load's keys and ids must be kept from others.
#[test]
fn a_decided_load_holds_its_rows_after_a_start_on_a_full_disk() {
    let lines: String = (1..=40).map(|n| format!("{n}\n")).collect();
    let copy = format!("COPY t FROM STDIN\n{lines}");
    let mut waited = 0;
    for point in 1.. {
        let mut machine = Machine::new(point);
        let mut server = machine.start(2).expect("power");
        server
            .rows("CREATE TABLE t (n INT PRIMARY KEY)")
            .expect("power");
        machine.disk.crash_at(machine.disk.operations() + point);
        let (mut client, copy) = (server.connect(), copy.clone());
        client.lines_at_a_time = 100;
        let loaded = server.run(async move { client.sql(&copy).await.expect("a load") });
        drop(server);
        machine.restart(TearVariant::LoseUnsynced);
        machine.disk.crash_at(u64::MAX);
        // Two of four cores find no spare segment for their logs.
        machine.disk.set_capacity(Some(0));
        let mut server = machine.start(4).expect("power");
        let mut seen = Vec::new();
        for n in [1, 2, 3, 4, 5, 6] {
            let sql = format!("SET statement_timeout = '20ms';\nSELECT n FROM t WHERE n = {n}");
            match server.sql(&sql).expect("power") {
                Ok(rows) => seen.push((n, rows)),
                Err(failure) if failure.code() == SqlState::QueryCanceled => waited += 1,
                Err(failure) => panic!("{failure:?}"),
            }
        }
        machine.disk.set_capacity(None);
        let all = server.rows("SELECT n FROM t").expect("power");
        assert!(all.len() == 40 || all.is_empty() && loaded.is_err());
        for (n, rows) in seen {
            assert_eq!(rows.len(), all.len() / 40, "operation {point}, row {n}");
        }
        if loaded.is_ok() {
            break;
        }
    }
    assert!(waited > 0, "no start has found a load without its outcome");
}

/// The query ends when one core has answered. The others are still making the loaded rows visible to it.
#[test]
fn a_commit_after_a_query_with_a_limit_keeps_all_loaded_rows() {
    let lines: String = (1..=400).map(|n| format!("{n}\n")).collect();
    let sql = format!("BEGIN;\nCOPY t FROM STDIN\n{lines};\nTABLE t LIMIT 1;\nCOMMIT");
    for seed in 0..12 {
        let mut machine = Machine::new(seed);
        // Any shard may get all rows.
        machine.space.id_ranges = 128;
        let mut server = machine.start(4).expect("power");
        server.rows("CREATE TABLE t (n INT)").expect("power");
        let mut client = server.connect();
        client.lines_at_a_time = 10;
        ask(&mut server, client, sql.clone()).expect("power");
        let rows = server.rows("TABLE t").expect("power");
        assert_eq!(rows.len(), 400, "seed {seed}");
    }
}
