//! A split under load and faults: whole nodes over two scripted logs, and a scripted network between the groups.
//!
//! The catalog, the steps of the split, the jobs, the links and the cores are the real code. The script stands for Raft and
//! for the server's thread that promotes a node and founds a group (`world`). Faults follow the steps of the split: nodes
//! lose their power, and the sides are cut off from each other until the timeout is about to cancel the split.
//!
//! `NODEDB_TEST_SEEDS` says how many seeds run. `oracles/groups/splits.py` tests real processes.

mod script;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};

use nodedb_control::session::groups;
use nodedb_testing::by_level;
use nodedb_transaction::catalog::split::{Request, Stage};
use nodedb_transaction::node::groups::splits::Faults;
use nodedb_transaction::node::groups::{Location, Message, Sender};

use self::world::{DATABASES, NEW, SOURCE, World};
use crate::machine::Client;
use crate::workload::random::setting;

const DEFINITIONS: &str = "CREATE TABLE ledger (id SERIAL PRIMARY KEY, n INT);
CREATE TABLE effects (id INT);
CREATE TABLE ticks (n INT);
CREATE CHANGE STREAM changes ON ledger;
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO effects VALUES (NEW.id); RETURN NULL; END $$;
CREATE TRIGGER later AFTER INSERT ON ledger FOR EACH ROW ASYNC EXECUTE FUNCTION note();
CREATE SCHEDULE tick EVERY '1 second' AS INSERT INTO ticks VALUES (1)";

/// Runs statements on a group's leader, and returns the first column of the last one.
fn numbers(world: &mut World, group: u16, database: &'static str, sql: &'static str) -> Vec<u64> {
    let worker = world.serving(group);
    let rows = world.run(group, async move {
        Client::in_database(&worker, database)?.sql(sql).await
    });
    let rows = rows.unwrap_or_else(|failure| panic!("{sql} in {database}: {failure:?}"));
    let number = |row: &Vec<Option<String>>| row[0].as_deref()?.parse().ok();
    rows.iter().filter_map(number).collect()
}

/// Nothing acknowledged is lost, transactions are whole, the sequence and the stream go on, and each effect has happened once.
fn check_rows(world: &mut World, group: u16, at: usize) {
    let database = DATABASES[at];
    let rows = numbers(world, group, database, "SELECT n FROM ledger ORDER BY id");
    let (pairs, rest) = rows.as_chunks::<2>();
    let is_whole = rest.is_empty() && pairs.iter().all(|[one, other]| one == other);
    assert!(is_whole, "a transaction in {database} is not whole");
    let is_ascending = pairs.is_sorted_by(|one, next| one < next);
    assert!(is_ascending, "the sequence of {database} went back");
    for n in &world.writers[at].borrow().acknowledged {
        assert!(rows.contains(n), "commit {n} in {database} is lost");
    }
    let events = "SELECT after ->> 'n' FROM STREAM changes";
    let events = numbers(world, group, database, events);
    assert_eq!(events, rows, "the stream of {database} differs");
    let ids = numbers(world, group, database, "SELECT id FROM ledger ORDER BY id");
    let effects = "WAIT FOR CONSUMER ledger.later;\nSELECT id FROM effects";
    let mut effects = numbers(world, group, database, effects);
    effects.sort_unstable();
    assert_eq!(effects, ids, "the effects in {database} differ");
}

/// Runs one split under faults. Returns whether it was done.
fn run(seed: u64, planted: Faults) -> bool {
    let replicas = if seed.is_multiple_of(5) { 3 } else { 1 };
    let world = &mut World::new(seed, replicas, planted);
    for (database, create) in DATABASES
        .into_iter()
        .zip(["CREATE DATABASE kept", "CREATE DATABASE moved"])
    {
        numbers(world, SOURCE, "nodedb", create);
        numbers(world, SOURCE, database, DEFINITIONS);
    }
    world.begin_load();
    let request = Request {
        nodes: world.replicas(),
        databases: vec!["moved".to_owned()],
        timeout_seconds: world.timeout_seconds,
    };
    let begin = groups::answer(
        world.serving(SOURCE),
        Sender::Command,
        Message::Split(request),
    );
    let begun = world.run(SOURCE, begin).expect("it leads");
    begun.map(drop).expect("the split begins");
    world.faults_left = 4;
    world.until("the split is over", |world| match world.stage(SOURCE) {
        Some(Stage::Finished) => world.stage(NEW) == Some(Stage::Finished),
        stage => stage == Some(Stage::Cancelled),
    });
    let is_done = world.stage(SOURCE) == Some(Stage::Finished);
    world.end_faults();
    world.end_load();
    world.check_logs(is_done);
    let owners = [SOURCE, if is_done { NEW } else { SOURCE }];
    for (at, owner) in owners.into_iter().enumerate() {
        check_rows(world, owner, at);
        if is_done {
            let other = world.serving(NEW - owner).in_database(DATABASES[at]);
            let other = other.expect("the directory lists it");
            assert_eq!(other.node.locate(other.database()), Location::Group(owner));
            let is_empty = other.catalog.load().all_collections().next().is_none();
            assert!(is_empty, "both groups have {}", DATABASES[at]);
        }
    }
    let catalog = world.serving(SOURCE).node.catalogs.shared();
    assert_eq!(catalog.directory().has_groups(), is_done);
    is_done
}

#[test]
fn a_split_loses_nothing_and_has_one_owner() {
    let (first, mut outcomes) = (setting("NODEDB_TEST_SEED", 1), [0; 2]);
    for seed in first..first + setting("NODEDB_TEST_SEEDS", by_level(2, 6)) {
        let is_done = catch_unwind(|| run(seed, Faults::default())).unwrap_or_else(|_| {
            panic!("replay with NODEDB_TEST_SEED={seed} cargo test --workspace --test sim a_split_loses")
        });
        outcomes[usize::from(is_done)] += 1;
    }
    eprintln!(
        "{} splits were cancelled, and {} done",
        outcomes[0], outcomes[1]
    );
}

/// Tries the seeds from `first` on, which is known to find the fault, until the check with this `complaint` fails.
fn is_noticed(first: u64, complaint: &str, plant: impl Fn(&mut Faults)) -> bool {
    let mut planted = Faults::default();
    plant(&mut planted);
    let fails = |seed: &u64| {
        let panic = catch_unwind(AssertUnwindSafe(|| run(*seed, planted))).err();
        let text = panic.and_then(|panic| panic.downcast::<String>().ok());
        text.is_some_and(|text| text.contains(complaint))
    };
    let found = (first..first + 40).find(fails);
    eprintln!("found by seed {found:?}");
    found.is_some()
}

#[test]
fn serving_before_done_is_noticed() {
    assert!(is_noticed(1, "before done", |faults| faults
        .serves_before_done =
        true));
}

#[test]
fn jobs_for_a_closed_database_are_noticed() {
    assert!(is_noticed(1, "has written", |faults| faults
        .runs_closed_jobs =
        true));
}

#[test]
fn deleting_at_the_cut_is_noticed() {
    assert!(is_noticed(4, "has deleted", |faults| faults
        .deletes_at_cut =
        true));
}
