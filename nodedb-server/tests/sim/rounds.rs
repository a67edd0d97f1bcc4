//! Counts the requests that writes send to the cores, and races writes with each other and with searches.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use nodedb_bridge::request::Op;

use crate::machine::{Client, Down, Machine, Server};

const SHOP: &str = "CREATE TABLE owners (id INT PRIMARY KEY, n INT DEFAULT 0);
    CREATE TABLE things (id INT PRIMARY KEY, owner INT REFERENCES owners);
    CREATE TABLE labels (id INT PRIMARY KEY, owner INT REFERENCES owners, name TEXT UNIQUE);
    INSERT INTO owners SELECT generate_series(1, 8)";

/// The requests that the cores have received, after those of earlier statements have arrived. Background jobs would
/// add theirs, so none is started from now on.
fn requests(server: &mut Server) -> Result<u64, Down> {
    server.starts_jobs = false;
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
/// fifth on, when plans and statistics are cached. A count that occurs only once is left out, because a task of the server's
/// start sends requests of its own when its timer ends.
fn counts(cores: u16, first: &str, sql: impl Fn(u32) -> String) -> Result<BTreeSet<u64>, Down> {
    let mut machine = Machine::new(u64::from(cores));
    let mut server = machine.start(cores)?;
    server.rows(SHOP)?;
    let mut client = server.connect();
    client = run(&mut server, client, first)?;
    let (mut seen, mut repeated) = (BTreeSet::new(), BTreeSet::new());
    for number in 1..=32 {
        let before = requests(&mut server)?;
        client = run(&mut server, client, &sql(number))?;
        let count = requests(&mut server)? - before;
        if number >= 5 && !seen.insert(count) {
            repeated.insert(count);
        }
    }
    Ok(repeated)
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

#[test]
fn an_insert_with_a_foreign_key_takes_at_most_two_requests() -> Result<(), Down> {
    for (cores, most) in [(1, 1), (2, 2), (4, 2)] {
        let insert = |n| {
            format!(
                "INSERT INTO things VALUES ({n}, {}) RETURNING id",
                1 + n % 7
            )
        };
        let counts = counts(cores, "SELECT 1", insert)?;
        assert_eq!(counts.last(), Some(&most), "{cores} cores");
    }
    Ok(())
}

/// If the row and its entry have different cores, one of them also needs the outcome.
#[test]
fn an_insert_with_a_unique_column_takes_at_most_three_requests() -> Result<(), Down> {
    let insert = |n| format!("INSERT INTO labels VALUES ({n}, NULL, 'n{n}')");
    assert_eq!(counts(2, "SELECT 1", insert)?, BTreeSet::from([1, 3]));
    Ok(())
}

#[test]
fn the_referenced_row_is_free_when_the_insert_has_ended() -> Result<(), Down> {
    let mut machine = Machine::new(1);
    let mut server = machine.start(4)?;
    server.rows(SHOP)?;
    for n in 1..=8 {
        server.rows(&format!(
            "INSERT INTO things VALUES ({n}, 1);
             SELECT id FROM owners WHERE id = 1 FOR UPDATE NOWAIT"
        ))?;
    }
    Ok(())
}

/// Starts two statements `delay` steps apart. Returns the SQLSTATE of each that fails.
fn race(server: &mut Server, both: [String; 2], delay: u32) -> Result<Vec<String>, Down> {
    let outcomes = Rc::new(RefCell::new(Vec::new()));
    for sql in both {
        let (mut client, outcomes) = (server.connect(), outcomes.clone());
        server.spawn(async move {
            let failure = client.sql(&sql).await.err();
            let code = failure.map(|failure| failure.sqlstate().to_owned());
            outcomes.borrow_mut().push(code);
        });
        (0..delay).for_each(|_| server.step());
    }
    server.until(|_| outcomes.borrow().len() == 2)?;
    Ok(outcomes.take().into_iter().flatten().collect())
}

#[test]
fn of_two_writes_that_exclude_each_other_exactly_one_fails() -> Result<(), Down> {
    for cores in [1, 2, 4] {
        let mut machine = Machine::new(u64::from(cores));
        let mut server = machine.start(cores)?;
        server.rows(SHOP)?;
        server.rows("INSERT INTO owners SELECT generate_series(101, 140)")?;
        for n in 101..=140 {
            let mut both = [
                format!("INSERT INTO things VALUES ({}, {n})", 3 * n),
                format!("DELETE FROM owners WHERE id = {n}"),
            ];
            both.rotate_left(n as usize % 2);
            assert_eq!(race(&mut server, both, (n - 101) / 2)?, ["23503"], "{n}");
            let label = |id| format!("INSERT INTO labels VALUES ({id}, {}, 'n{n}')", 1 + n % 8);
            let both = [label(n), label(n + 100)];
            assert_eq!(race(&mut server, both, n - 101)?, ["23505"], "{n}");
        }
        for table in ["things", "labels"] {
            let problems = server.rows(&format!("CHECK COLLECTION {table}"))?;
            assert!(problems.is_empty(), "{problems:?}");
        }
        let free = server.rows("SELECT id FROM labels FOR UPDATE NOWAIT")?;
        assert_eq!(free.len(), 40);
    }
    Ok(())
}

/// The update takes one request, and the insert at most three. A refused insert would take more.
#[test]
fn a_write_on_several_cores_waits_for_the_flush_of_its_referenced_row() -> Result<(), Down> {
    let mut machine = Machine::new(1);
    let mut server = machine.start(2)?;
    server.rows(SHOP)?;
    for n in 1..=48 {
        let both = [
            format!("UPDATE owners SET n = n + 1 WHERE id = {}", 1 + n % 7),
            format!("INSERT INTO labels VALUES ({n}, {}, 'n{n}')", 1 + n % 7),
        ];
        let before = requests(&mut server)?;
        assert!(race(&mut server, both, n % 8)?.is_empty());
        let count = requests(&mut server)? - before;
        assert!(n < 5 || count <= 4, "{count} requests for row {n}");
    }
    Ok(())
}

/// Each can vote with one unique entry, and then meet the other's vote for the second.
#[test]
fn writes_that_have_voted_do_not_wait_for_each_other() -> Result<(), Down> {
    let mut machine = Machine::new(1);
    let mut server = machine.start(4)?;
    server.rows("CREATE TABLE pairs (id INT PRIMARY KEY, a INT UNIQUE, b INT UNIQUE)")?;
    for n in 1..=64 {
        let both = [n, n + 100].map(|id| format!("INSERT INTO pairs VALUES ({id}, {n}, {n} + 7)"));
        assert_eq!(race(&mut server, both, n % 4)?, ["23505"], "{n}");
    }
    let problems = server.rows("CHECK COLLECTION pairs")?;
    assert!(problems.is_empty(), "{problems:?}");
    Ok(())
}

const JOBS: &str =
    "CREATE TABLE jobs (id INT PRIMARY KEY, state TEXT, priority INT, tries INT CHECK (tries < 2));
    CREATE INDEX ON jobs (priority, id) WHERE state = 'new';
    INSERT INTO jobs SELECT n, 'new', n % 3, 0 FROM generate_series(1, 40) n;
    ANALYZE jobs";
const TAKE: &str = "UPDATE jobs SET state = 'taken', tries = tries + 1 WHERE id = (SELECT id FROM jobs \
    WHERE state = 'new' ORDER BY priority, id LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING id";

#[test]
fn taking_a_job_reads_each_core_and_writes_once() -> Result<(), Down> {
    for cores in [1, 2] {
        let counts = counts(cores, JOBS, |_| TAKE.to_owned())?;
        assert_eq!(counts.first(), Some(&(u64::from(cores) + 1)), "{counts:?}");
    }
    Ok(())
}

#[test]
fn a_job_is_taken_once_although_its_lock_travels_with_the_write() -> Result<(), Down> {
    for delay in 0..30 {
        let mut machine = Machine::new(u64::from(delay));
        let mut server = machine.start(2)?;
        server.rows(JOBS)?;
        assert!(race(&mut server, [TAKE, TAKE].map(str::to_owned), delay)?.is_empty());
        let taken = server.rows("SELECT id FROM jobs WHERE tries = 1 ORDER BY id")?;
        assert_eq!(taken, ["3", "6"].map(|id| [Some(id.to_owned())]), "{delay}");
    }
    Ok(())
}

#[test]
fn a_job_that_cannot_be_written_reports_its_error_and_stays_free() -> Result<(), Down> {
    let mut machine = Machine::new(1);
    let mut server = machine.start(2)?;
    server.rows(JOBS)?;
    server.rows("UPDATE jobs SET tries = 1 WHERE id = 3")?;
    let failure = server.sql(TAKE)?.expect_err("the check fails");
    assert_eq!(failure.sqlstate(), "23514");
    server.rows("SELECT id FROM jobs WHERE id = 3 FOR UPDATE NOWAIT")?;
    Ok(())
}

#[test]
fn a_search_does_not_wait_for_a_flush_and_sees_what_is_acknowledged() -> Result<(), Down> {
    const NEAREST: &str = "SELECT id FROM places ORDER BY e <-> '[0,0]' LIMIT 1";
    let mut machine = Machine::new(1);
    machine.page_faults = false;
    let mut server = machine.start(2)?;
    server.rows(
        "CREATE TABLE places (id INT PRIMARY KEY, e VECTOR(2));
         CREATE INDEX ON places USING hnsw (e vector_l2_ops);
         INSERT INTO places SELECT n, '[9,9]'::vector(2) FROM generate_series(2, 9) n;
         INSERT INTO places VALUES (1, '[5,5]')",
    )?;
    let first = server.rows(NEAREST)?;
    (0..5_000).for_each(|_| server.step());
    machine.disk.stall(u64::MAX);
    let (mut writer, written) = (server.connect(), Rc::new(RefCell::new(None)));
    let outcome = written.clone();
    server.spawn(async move {
        let result = writer.sql("INSERT INTO places VALUES (0, '[1,1]')").await;
        outcome.replace(Some(result.is_ok()));
    });
    (0..200).for_each(|_| server.step());
    assert_eq!(server.rows(NEAREST)?, first);
    assert_eq!(*written.borrow(), None);
    machine.disk.stall(0);
    server.until(|_| *written.borrow() == Some(true))?;
    assert_eq!(server.rows(NEAREST)?, [[Some("0".to_owned())]]);
    Ok(())
}

#[test]
fn held_jobs_of_one_core_are_skipped_in_one_request() -> Result<(), Down> {
    let mut machine = Machine::new(1);
    let mut server = machine.start(1)?;
    server.rows(JOBS)?;
    let (holder, mut worker) = (server.connect(), server.connect());
    let hold = "BEGIN;\nSELECT id FROM jobs WHERE id IN (3, 6) FOR UPDATE";
    let _holder = run(&mut server, holder, hold)?;
    let mut all = BTreeSet::new();
    for _ in 0..8 {
        let before = requests(&mut server)?;
        worker = run(&mut server, worker, TAKE)?;
        all.insert(requests(&mut server)? - before);
    }
    // The read, the lock, the write and the commit.
    assert_eq!(all.first(), Some(&4), "{all:?}");
    let taken = server.rows("SELECT min(id), max(id) FROM jobs WHERE tries = 1")?;
    assert_eq!(taken, [["9", "30"].map(|id| Some(id.to_owned()))]);
    Ok(())
}

#[test]
fn an_insert_does_not_lock_the_row_that_its_transaction_has_updated() -> Result<(), Down> {
    let both = |n| {
        let owner = 1 + n % 7;
        let update = format!("UPDATE owners SET n = n + 1 WHERE id = {owner} RETURNING n");
        format!("{update};\nINSERT INTO things VALUES ({n}, {owner})")
    };
    assert_eq!(counts(4, "BEGIN", both)?, BTreeSet::from([2]));
    let mut machine = Machine::new(1);
    let mut server = machine.start(2)?;
    server.rows(SHOP)?;
    let update = "BEGIN;\nUPDATE owners SET n = 1 WHERE id =";
    for (owner, between) in [(99, "SELECT 1"), (1, "DELETE FROM owners WHERE id = 1")] {
        let sql = format!("{update} {owner};\n{between};\nINSERT INTO things VALUES (1, {owner})");
        let failure = server.sql(&sql)?.expect_err("the owner is missing");
        assert_eq!(failure.sqlstate(), "23503");
    }
    Ok(())
}
