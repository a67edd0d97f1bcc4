//! The row locks of `SKIP LOCKED`, while other transactions end at every moment of the statement.

use std::cell::RefCell;
use std::rc::Rc;

use crate::machine::{Down, Machine, Rows};

fn ids(rows: Rows) -> Vec<u32> {
    let cells = rows.into_iter().flatten().flatten();
    cells.map(|id| id.parse().expect("an id")).collect()
}

/// The first read finds one free row and reads again. By then the rows before that one may be free too.
#[test]
fn skip_locked_keeps_no_lock_on_a_row_that_it_does_not_return() -> Result<(), Down> {
    const FIRST: &str = "SELECT id FROM jobs ORDER BY id LIMIT 2 FOR UPDATE SKIP LOCKED";
    let update = format!("UPDATE jobs SET tries = tries + 1 WHERE id IN ({FIRST}) RETURNING id");
    let mut is_split = false;
    for delay in 0..80 {
        let mut machine = Machine::new(delay);
        let mut server = machine.start(1 + delay as u16 % 2)?;
        server.rows(
            "CREATE TABLE jobs (id INT PRIMARY KEY, tries INT DEFAULT 0);
             INSERT INTO jobs SELECT generate_series(1, 8)",
        )?;
        let (mut holder, mut worker) = (server.connect(), server.connect());
        let hold = "BEGIN;\nSELECT id FROM jobs WHERE id <= 3 FOR UPDATE";
        let holder = server.run(async move { holder.sql(hold).await.map(|_| holder) })?;
        let take = format!("BEGIN;\n{}", if delay % 4 < 2 { FIRST } else { &update });
        let taken = Rc::new(RefCell::new(None));
        let result = taken.clone();
        server.spawn(async move {
            let rows = worker.sql(&take).await.expect("it takes jobs");
            result.replace(Some((rows, worker)));
        });
        (0..delay).for_each(|_| server.step());
        let end = async move { holder.expect("it has begun").sql("ROLLBACK").await };
        server.run(end)?.expect("it ends");
        server.until(|_| taken.borrow().is_some())?;
        let (rows, _worker) = taken.take().expect("it is there");
        let mut all = ids(rows);
        assert_eq!(all.len(), 2, "after {delay} steps");
        is_split |= all.contains(&4) && !all.contains(&5);
        let free = server.rows("SELECT id FROM jobs FOR UPDATE SKIP LOCKED")?;
        all.extend(ids(free));
        all.sort_unstable();
        assert_eq!(all, Vec::from_iter(1..=8), "after {delay} steps");
    }
    assert!(is_split, "no rollback has come between two reads");
    Ok(())
}
