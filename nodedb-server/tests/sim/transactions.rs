//! Transactions over several tables, constraints and changes of tables, cut at operations of the disk.
//!
//! Each step is a statement, or a transaction as a whole. After a cut and a restart the database shows what it
//! showed after some number of steps, so no transaction is there by half, and `CHECK COLLECTION` finds the
//! entries of all unique indexes and the rows of all foreign keys.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use nodedb_data::io::sim::TearVariant;

use crate::machine::{Down, Machine};
use crate::script::{Script, columnar, crash_everywhere};
use crate::workload::random::setting;

const STEPS: Script = &[
    "CREATE TABLE owners (id INT PRIMARY KEY, mail TEXT UNIQUE, n INT NOT NULL DEFAULT 0 CHECK (n >= 0))",
    "BEGIN;
     CREATE TABLE things (id SERIAL PRIMARY KEY, owner INT REFERENCES owners ON DELETE CASCADE ON UPDATE CASCADE, \
     name TEXT, UNIQUE (owner, name));
     INSERT INTO owners VALUES (1, 'a', 1), (2, 'b', 2), (3, 'c', 3), (4, 'd', 4), (5, NULL, 5);
     INSERT INTO things (owner, name) VALUES (1, 'x'), (1, 'y'), (2, 'x'), (3, 'x'), (4, 'x'), (NULL, 'x');
     COMMIT",
    "BEGIN;
     UPDATE owners SET n = n - 1 WHERE id IN (1, 2, 3);
     INSERT INTO things (owner, name) VALUES (5, 'late');
     SAVEPOINT one;
     DELETE FROM owners WHERE id = 2;
     UPDATE owners SET mail = 'lost' WHERE id = 5;
     ROLLBACK TO one;
     UPDATE owners SET n = n + 3 WHERE id = 4;
     SAVEPOINT two;
     DELETE FROM things WHERE owner = 3;
     RELEASE two;
     COMMIT",
    // Each commits with its row, its unique entry and the lock of its owner.
    "INSERT INTO owners VALUES (6, 'six', 6)",
    "INSERT INTO things VALUES (900, 6, 'one')",
    "INSERT INTO things VALUES (901, 6, 'two')",
    "DELETE FROM things WHERE id = 900",
    // Rows exchange their values.
    "UPDATE owners SET mail = CASE id WHEN 1 THEN 'b' ELSE 'a' END WHERE id IN (1, 2)",
    "BEGIN;
     UPDATE owners SET mail = mail || 'e', n = 0;
     ROLLBACK",
    "UPDATE owners SET id = id + 10 WHERE id IN (1, 4)",
    "DELETE FROM owners WHERE mail = 'b'",
    // Two tables that refer to each other: the rows of one transaction fit together at its end.
    "BEGIN;
     CREATE TABLE heads (id INT PRIMARY KEY, tail INT);
     CREATE TABLE tails (id INT PRIMARY KEY, head INT REFERENCES heads DEFERRABLE INITIALLY DEFERRED);
     ALTER TABLE heads ADD FOREIGN KEY (tail) REFERENCES tails DEFERRABLE INITIALLY DEFERRED;
     COMMIT",
    "BEGIN;
     INSERT INTO heads VALUES (1, 1), (2, 2), (3, 3);
     INSERT INTO tails VALUES (1, 2), (2, 3), (3, 1);
     COMMIT",
    "BEGIN;
     DELETE FROM heads WHERE id = 1;
     UPDATE tails SET head = 2 WHERE head = 1;
     DELETE FROM tails WHERE id = 1;
     COMMIT",
    "ALTER TABLE things ADD COLUMN size INT DEFAULT 7",
    "ALTER TABLE things ALTER size TYPE BIGINT USING size + id",
    "CREATE SEQUENCE numbers START 100",
    "BEGIN;
     ALTER TABLE owners ADD COLUMN number INT DEFAULT nextval('numbers');
     UPDATE owners SET number = CASE id WHEN 2 THEN 1 ELSE id END;
     CREATE UNIQUE INDEX owners_number ON owners (number);
     ALTER SEQUENCE numbers RESTART 500;
     INSERT INTO owners (id, mail) VALUES (20, 'f'), (21, 'g');
     INSERT INTO things (owner, name) VALUES (20, 'new');
     COMMIT",
    "CREATE TABLE copies AS SELECT o.id, o.mail, t.name FROM owners o JOIN things t ON t.owner = o.id",
    "BEGIN;
     TRUNCATE things RESTART IDENTITY;
     INSERT INTO things (owner, name) VALUES (2, 'x'), (3, 'x'), (20, 'x');
     DROP TABLE copies;
     CREATE TABLE copies (id INT PRIMARY KEY, name TEXT);
     INSERT INTO copies SELECT id, name FROM things;
     COMMIT",
    "ALTER TABLE things DROP CONSTRAINT things_owner_name_key",
    "BEGIN;
     DROP TABLE copies;
     TRUNCATE tails, heads;
     ALTER TABLE owners RENAME n TO count;
     DELETE FROM owners WHERE id = 3;
     ROLLBACK",
    "ALTER TABLE things ADD UNIQUE (name, owner)",
    "ALTER TABLE owners DROP CONSTRAINT owners_pkey CASCADE",
    "ALTER TABLE owners ADD PRIMARY KEY (number)",
    "BEGIN;
     DROP TABLE heads, tails;
     UPDATE things SET owner = number FROM owners WHERE things.owner = owners.id;
     ALTER TABLE things ADD FOREIGN KEY (owner) REFERENCES owners;
     COMMIT",
    "DROP TABLE things, copies",
];

#[test]
fn no_crash_leaves_half_of_a_transaction() {
    crash_everywhere(STEPS, 30, "no_crash_leaves");
}

#[test]
fn no_crash_leaves_half_of_a_transaction_over_columns() {
    crash_everywhere(
        columnar(STEPS),
        30,
        "no_crash_leaves_half_of_a_transaction_over",
    );
}

/// The cores drop a table one after the other. A start with another number of them finds it on some shards.
#[test]
fn a_table_is_dropped_on_all_cores_in_the_end() {
    const BEFORE: [&str; 3] = [
        "CREATE TABLE t (id INT PRIMARY KEY, n INT UNIQUE)",
        "CREATE INDEX t_n ON t (n)",
        "INSERT INTO t SELECT i, i FROM generate_series(1, 8) i",
    ];
    fn run(machine: &mut Machine) -> Result<u64, Down> {
        let mut server = machine.start(4)?;
        for sql in BEFORE {
            server.rows(sql)?;
        }
        let before = machine.disk.operations();
        server.rows("DROP TABLE t")?;
        Ok(before)
    }
    let seed = setting("NODEDB_TEST_SEED", 1);
    let mut whole = Machine::new(seed);
    let first = run(&mut whole).expect("no power fails here");
    for point in first + 1..=whole.disk.operations() {
        let mut machine = Machine::new(seed);
        machine.disk.crash_at(point);
        // At the last points the script may have come to its end.
        let _ = run(&mut machine);
        machine.restart(TearVariant::LoseUnsynced);
        let cores = 1 + (point % 3) as u16;
        let mut server = machine.start(cores).expect("the power fails once");
        let count = server.sql("SELECT count(*) FROM t").expect("power");
        if let Ok(count) = count {
            assert_eq!(count, [[Some("8".to_owned())]], "operation {point}");
            let problems = server.rows("CHECK COLLECTION t").expect("power");
            assert!(problems.is_empty(), "operation {point}: {problems:?}");
            server.rows("DROP TABLE t").expect("power");
        }
        for sql in BEFORE {
            server.rows(sql).expect("power");
        }
    }
}

#[test]
fn a_value_that_is_too_long_races_with_a_new_index() -> Result<(), Down> {
    for delay in 0..60 {
        let mut machine = Machine::new(delay);
        let mut server = machine.start(1)?;
        server.rows("CREATE TABLE notes (id BIGINT PRIMARY KEY, body TEXT)")?;
        let outcomes = Rc::new(RefCell::new(Vec::new()));
        for sql in [
            "CREATE INDEX ON notes (body)",
            "INSERT INTO notes VALUES (1, repeat('x', 70000))",
        ] {
            let (mut client, outcomes) = (server.connect(), outcomes.clone());
            server.spawn(async move {
                let code = client
                    .sql(sql)
                    .await
                    .err()
                    .map(|failure| failure.sqlstate().to_owned());
                assert!(code.iter().all(|code| code == "54000"), "{sql}: {code:?}");
                outcomes.borrow_mut().push(code.is_none());
            });
            (0..delay).for_each(|_| server.step());
        }
        server.until(|_| outcomes.borrow().len() == 2)?;
        let done = outcomes.borrow().iter().filter(|is_done| **is_done).count();
        assert_eq!(done, 1, "after {delay} steps");
    }
    Ok(())
}

#[test]
fn row_groups_keep_nothing_of_a_column_that_is_rolled_back() -> Result<(), Down> {
    let mut machine = Machine::new(setting("NODEDB_TEST_SEED", 1));
    let mut server = machine.start(1)?;
    server.rows("CREATE TABLE sales (n INT) WITH (engine = 'columnar')")?;
    let mut client = server.connect();
    let begin = "INSERT INTO sales SELECT generate_series(1, 200);\nBEGIN;\n\
                 ALTER TABLE sales ADD more INT DEFAULT 5";
    let mut client = server.run(async move { client.sql(begin).await.map(|_| client) })?;
    // The rows are converted meanwhile.
    (0..3_000).for_each(|_| server.step());
    let end = async move { client.as_mut().expect("it has begun").sql("ROLLBACK").await };
    server.run(end)?.expect("it is rolled back");
    for (column, value) in [("empty TEXT", "t"), ("other INT DEFAULT 7", "f")] {
        server.rows(&format!("ALTER TABLE sales ADD {column}"))?;
        let name = &column[..5];
        let found = server.rows(&format!("SELECT DISTINCT {name} IS NULL FROM sales"))?;
        assert_eq!(found, [[Some(value.to_owned())]]);
    }
    let found = server.rows("SELECT DISTINCT other FROM sales")?;
    assert_eq!(found, [[Some("7".to_owned())]]);
    Ok(())
}

#[test]
fn a_row_is_not_seen_without_the_policy_that_is_committed_with_it() -> Result<(), Down> {
    let readings = [
        "SELECT word FROM notes",
        "SELECT word FROM notes WHERE id = 2",
        "SELECT max(word) FROM notes JOIN generate_series(1, 2) id USING (id)",
        "INSERT INTO copies SELECT word FROM notes RETURNING word",
        "SELECT last_word()",
        "BEGIN;\nSELECT word FROM notes",
        "UPDATE notes SET id = id WHERE id = 1 RETURNING word",
    ];
    for seed in 0..6 {
        let mut machine = Machine::new(seed);
        let mut server = machine.start(1 + seed as u16 % 2)?;
        server.rows(
            "CREATE ROLE guest;
             CREATE TABLE notes (id INT PRIMARY KEY, word TEXT);
             CREATE TABLE copies (word TEXT);
             CREATE FUNCTION last_word() RETURNS TEXT LANGUAGE plpgsql AS 'BEGIN RETURN max(word) FROM notes; END';
             GRANT ALL ON notes, copies TO guest;
             CREATE POLICY open ON notes USING (true);
             INSERT INTO notes VALUES (1, 'public')",
        )?;
        let reads = Rc::new(Cell::new(0));
        for sql in readings {
            let (mut client, reads) = (server.connect(), reads.clone());
            server.spawn(async move {
                client.sql("SET ROLE guest").await.expect("it exists");
                loop {
                    let rows = client.sql(sql).await.expect(sql);
                    assert!(!rows.contains(&vec![Some("secret".to_owned())]), "{sql}");
                    client.sql("COMMIT").await.expect("it is committed");
                    reads.set(reads.get() + 1);
                }
            });
        }
        let enable = "ALTER TABLE notes ENABLE ROW LEVEL SECURITY";
        let restrict = "ALTER POLICY open ON notes USING (word <> 'secret')";
        let [first, second] = if seed < 3 {
            [enable, restrict]
        } else {
            [restrict, enable]
        };
        server.rows(first)?;
        reads.set(0);
        server.until(|_| reads.get() > 10 + seed)?;
        server.rows(&format!(
            "BEGIN;
             {second};
             UPDATE notes SET word = 'secret';
             INSERT INTO notes VALUES (2, 'secret');
             COMMIT"
        ))?;
        reads.set(0);
        server.until(|_| reads.get() > 20)?;
    }
    Ok(())
}

#[test]
fn a_foreign_key_is_checked_after_a_new_policy_on_the_referring_table() -> Result<(), Down> {
    let mut machine = Machine::new(1);
    let mut server = machine.start(1)?;
    server.rows(
        "CREATE TABLE parents (id INT PRIMARY KEY);
         CREATE TABLE children (id INT PRIMARY KEY, parent INT REFERENCES parents);
         INSERT INTO parents VALUES (1)",
    )?;
    let (mut holder, mut deleter) = (server.connect(), server.connect());
    let hold = "BEGIN;\nSELECT * FROM parents FOR UPDATE";
    let holder = server.run(async move { holder.sql(hold).await.map(|_| holder) })?;
    let is_deleted = Rc::new(Cell::new(false));
    let deleted = is_deleted.clone();
    server.spawn(async move { deleted.set(deleter.sql("DELETE FROM parents").await.is_ok()) });
    (0..500).for_each(|_| server.step());
    server.rows("CREATE POLICY none ON children USING (false)")?;
    let end = async move { holder.expect("it has begun").sql("COMMIT").await };
    server.run(end)?.expect("it ends");
    server.until(|_| is_deleted.get())
}

#[test]
fn an_index_that_has_waited_for_a_rewrite_loses_no_write() -> Result<(), Down> {
    let mut machine = Machine::new(1);
    let mut server = machine.start(1)?;
    server.rows("CREATE TABLE docs (id INT PRIMARY KEY) WITH (engine = 'document')")?;
    let (mut first, mut second) = (server.connect(), server.connect());
    let rewrite = "BEGIN;\nALTER TABLE docs ADD more INT DEFAULT 5";
    let first = server.run(async move { first.sql(rewrite).await.map(|_| first) })?;
    let indexing = Rc::new(RefCell::new(None));
    let indexed = indexing.clone();
    server.spawn(async move {
        let index = "BEGIN;\nCREATE INDEX ON docs (field)";
        second.sql(index).await.expect("an index");
        indexed.replace(Some(second));
    });
    (0..500).for_each(|_| server.step());
    let end = async move { first.expect("it has begun").sql("COMMIT").await };
    server.run(end)?.expect("it ends");
    server.until(|_| indexing.borrow().is_some())?;
    let (mut writer, is_written) = (server.connect(), Rc::new(Cell::new(false)));
    let written = is_written.clone();
    let insert = "INSERT INTO docs (id) VALUES (1)";
    server.spawn(async move { written.set(writer.sql(insert).await.is_ok()) });
    (0..2_000).for_each(|_| server.step());
    let mut second = indexing.take().expect("it is there");
    let end = async move { second.sql("COMMIT").await };
    server.run(end)?.expect("it ends");
    server.until(|_| is_written.get())?;
    assert_eq!(server.rows("SELECT id FROM docs")?.len(), 1);
    Ok(())
}

#[test]
fn a_rewrite_that_has_waited_for_a_referring_table_keeps_its_foreign_key() -> Result<(), Down> {
    let mut machine = Machine::new(1);
    let mut server = machine.start(1)?;
    server.rows("CREATE TABLE parent (id INT PRIMARY KEY, n INT)")?;
    server.rows("CREATE TABLE child (parent INT REFERENCES parent, n INT)")?;
    server.rows("INSERT INTO parent VALUES (1, 1)")?;
    let (mut first, mut second) = (server.connect(), server.connect());
    let first =
        server.run(async move { first.sql("BEGIN;\nTRUNCATE child").await.map(|_| first) })?;
    let is_done = Rc::new(Cell::new(false));
    let done = is_done.clone();
    server.spawn(async move {
        done.set(
            second
                .sql("ALTER TABLE parent ALTER n TYPE BIGINT")
                .await
                .is_ok(),
        )
    });
    (0..500).for_each(|_| server.step());
    server
        .run(async move { first.expect("it has begun").sql("COMMIT").await })?
        .expect("it ends");
    server.until(|_| is_done.get())?;
    server.rows("INSERT INTO child VALUES (1, 1)")?;
    let mut third = server.connect();
    assert!(
        server
            .run(async move { third.sql("DELETE FROM parent").await })?
            .is_err()
    );
    Ok(())
}
