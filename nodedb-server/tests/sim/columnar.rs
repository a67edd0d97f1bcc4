//! The fast paths of columnar scans give the same answers as the plain ones.
//!
//! The table `fast` has columns, integers and numerics of a known scale. `plain` has the same values in rows, as
//! open numerics: no join filters by those, no scan skips them, and they are computed value by value.

use nodedb_data::store::ids::IdSpace;

use crate::machine::{Machine, Server};

const FILLED: &str = "CREATE TABLE fast (n INT, far BIGINT, day DATE, price NUMERIC(12, 2), rate NUMERIC(3, 2), \
    huge NUMERIC(30, 1), flag CHAR(2), note TEXT, kind TEXT) WITH (engine = 'columnar');
    INSERT INTO fast SELECT i, nullif(i % 700 - 350, 0) * 26000000000000000, date '2024-01-01' + i / 100, \
    CASE WHEN i % 13 > 0 THEN (i * 7919 % 100003 - 50000) * 0.01 END, nullif(i % 9, 4) * 0.25 - 1, \
    i * 100000000000000.1, chr(65 + i % 3), 'note ' || i * 31, 'Kind ' || nullif(i % 7, 5) \
    FROM generate_series(1, 10000) i;
    CREATE TABLE plain AS SELECT n::numeric, far::numeric, day::timestamp, price::numeric, rate::numeric, \
    huge::numeric, flag, note, kind FROM fast";

const QUERIES: [&str; 28] = [
    "SELECT flag, flag, sum(price * (1 - rate)), sum(huge * rate + n), sum(rate - 0.125) FROM t GROUP BY 1, n > 50",
    "SELECT n, price, rate, huge, note FROM t WHERE n % 97 = 0 OR note LIKE '%77_7'",
    "SELECT n, price FROM t WHERE day >= date '2024-03-09' + interval '1 month'",
    "SELECT count(*) FROM t WHERE day < timestamp '2024-01-09 00:01' OR NOT rate < 0",
    "SELECT a.n, a.note, b.n FROM t a JOIN t b ON a.far = b.far WHERE b.n IN (1, 350, 699)",
    "SELECT n FROM t a WHERE n < 30 AND n > 5 AND price < (SELECT avg(price) FROM t b WHERE a.far = b.far)",
    "SELECT n FROM t a WHERE n BETWEEN 330 AND 360 AND NOT EXISTS (SELECT FROM t b WHERE a.far = b.far AND b.n <> a.n)",
    "SELECT a.n, b.note FROM t a LEFT JOIN t b ON a.n = b.n AND b.rate > 0 WHERE a.n IN (SELECT n FROM t WHERE n > 9980)",
    // Stages of a condition, and expressions of dictionary words. The word B fails, but its rows never reach the division.
    "SELECT n, note FROM t WHERE flag <> 'A' AND note LIKE '%31%' AND n > 4000 AND rate < 0 AND n < 9000",
    "SELECT count(*), sum(price) FROM t WHERE n % 3 <> 1 AND 6 / (ascii(flag) - 66) > 0",
    "SELECT lower(kind), count(*), sum(length(kind)), min(flag) FROM t WHERE far > 0 GROUP BY 1",
    "SELECT coalesce(kind, 'none'), kind, count(*) FROM t GROUP BY 1, 2",
    "SELECT n FROM t WHERE (kind IS NULL OR kind LIKE '%3') AND n < 6000 AND NOT (kind = 'Kind 4' AND n > 9)",
    // The first rows of an order. Open numerics are sorted only by the executor.
    "SELECT n, note FROM t ORDER BY n DESC LIMIT 7",
    "SELECT n, note FROM t WHERE note LIKE '%77%' ORDER BY day DESC, n LIMIT 30 OFFSET 5",
    "SELECT n, far FROM t ORDER BY far DESC, n DESC LIMIT 20",
    "SELECT n, far FROM t WHERE n > 100 ORDER BY far NULLS FIRST, n LIMIT 3",
    "SELECT n, far FROM t WHERE n % 350 = 0 ORDER BY far, n LIMIT 20",
    "SELECT n, kind FROM t ORDER BY kind DESC NULLS LAST, price, n LIMIT 1500",
    "SELECT n FROM t WHERE n <> 5000 ORDER BY 100000 % (n - 5000), n LIMIT 40",
    "SELECT n FROM t ORDER BY (rate * 0)::float8 * (n % 2 - 0.5), n DESC LIMIT 9",
    "SELECT n FROM (SELECT n FROM t WHERE n < 9000 UNION ALL SELECT -n FROM t) u ORDER BY n DESC LIMIT 4",
    "SELECT day::date FROM t ORDER BY day DESC LIMIT 150",
    // Extremes by zone maps. The row with n = 9999 is deleted later, and stays in its zone map.
    "SELECT min(n), max(n), min(far), max(far), max(day)::date, count(*) FROM t",
    "SELECT max(n), min(far), count(*) FROM t WHERE n < 10000 AND flag <> 'B'",
    "SELECT min(far), max(far), count(*) FROM t WHERE far IS NULL",
    "SELECT max(n), count(*) FROM t WHERE note = 'none'",
    "WITH RECURSIVE r AS (SELECT n FROM t WHERE n = 2 UNION SELECT t.n + 4000 FROM t JOIN r USING (n)) SELECT * FROM r",
];

fn compare(server: &mut Server) {
    for query in QUERIES {
        let [fast, plain] = ["fast", "plain"].map(|table| {
            let sql = format!("CREATE VIEW t AS SELECT * FROM {table};\n{query}");
            let mut rows = server.rows(&sql).expect("power");
            server.rows("DROP VIEW t").expect("power");
            rows.sort();
            rows
        });
        assert!(!fast.is_empty(), "{query}");
        assert_eq!(fast, plain, "{query}");
    }
}

/// A query on a table breaks ties by the hidden key. The cores must keep the rows that a sort of all rows would, as for
/// a limit that is too large for them.
fn compare_ties(server: &mut Server) {
    for order in ["flag", "day DESC", "kind DESC, rate"] {
        let [first, all] = [25, 20_000].map(|limit| {
            let sql = format!("SELECT n FROM fast ORDER BY {order} LIMIT {limit}");
            server.rows(&sql).expect("power")
        });
        assert_eq!(first[..], all[..25], "{order}");
    }
}

/// A transaction reads its own rows between the columnar ones.
fn compare_in_transaction(server: &mut Server) {
    let mut client = Some(server.connect());
    let mut ask = |sql: String| {
        let mut own = client.take().expect("a client");
        let asked = server.run(async move {
            let rows = own.sql(&sql).await;
            (own, rows.unwrap_or_else(|e| panic!("{sql}: {e:?}")))
        });
        let (own, mut rows) = asked.expect("power");
        client = Some(own);
        rows.sort();
        rows
    };
    ask("BEGIN".to_owned());
    for table in ["fast", "plain"] {
        ask(format!(
            "DELETE FROM {table} WHERE n % 103 = 0;\n\
             UPDATE {table} SET day = '2023-01-01', kind = 'own' WHERE n % 293 < 2;\n\
             INSERT INTO {table} (n, day, note) VALUES (10001, '2026-01-01', 'new')"
        ));
    }
    for query in QUERIES {
        let [fast, plain] = ["fast", "plain"].map(|table| {
            let rows = ask(format!("CREATE VIEW t AS SELECT * FROM {table};\n{query}"));
            ask("DROP VIEW t".to_owned());
            rows
        });
        assert_eq!(fast, plain, "{query}");
    }
    ask("ROLLBACK".to_owned());
}

/// The sum over all cores and scans of a figure that `EXPLAIN ANALYZE` shows.
fn figure(server: &mut Server, name: &str, query: &str) -> u64 {
    let lines = server
        .rows(&format!("EXPLAIN ANALYZE {query}"))
        .expect("power");
    let words = lines
        .iter()
        .flatten()
        .flatten()
        .flat_map(|line| line.split(' '));
    words
        .filter_map(|word| word.strip_prefix(name)?.parse::<u64>().ok())
        .sum()
}

#[test]
fn columnar_rows_are_skipped_and_give_the_same_answers() {
    let mut machine = Machine::new(1);
    machine.space = IdSpace {
        ids_per_range: 4096,
        id_ranges: 32,
    };
    machine.page_faults = false;
    let mut server = machine.start(2).expect("power");
    server.rows(FILLED).expect("power");
    let expired = "SELECT n FROM fast WHERE day < '2024-01-01'";
    let is_packed = (0..200).any(|_| figure(&mut server, "examined=", expired) < 1000);
    assert!(is_packed, "rows outside of the bounds are read");
    let join = "SELECT a.note FROM fast a JOIN fast b ON a.n = b.n WHERE b.note = 'note 62'";
    assert_eq!(figure(&mut server, "fetched=", join), 2);
    let latest = "SELECT * FROM fast WHERE note <> '' ORDER BY n DESC LIMIT 5";
    assert!(figure(&mut server, "fetched=", latest) < 1100);
    assert!(figure(&mut server, "fetched=", "SELECT min(n) FROM fast") < 10_000);
    compare(&mut server);
    compare_ties(&mut server);
    for table in ["fast", "plain"] {
        let changes = format!(
            "DELETE FROM {table} WHERE n % 101 = 0;\n\
             UPDATE {table} SET day = '2025-01-01', price = -price WHERE n % 291 = 0"
        );
        server.rows(&changes).expect("power");
    }
    compare(&mut server);
    compare_ties(&mut server);
    compare_in_transaction(&mut server);
}
