//! Syntax that nests or repeats, and what a session can pile up.

use super::{Case, Statements};

/// Expressions around `@`.
const EXPRESSIONS: &[&str] = &[
    "(@)",
    "abs(@)",
    "cast((@) AS int)",
    "(@)::int",
    "- (@)",
    "nullif(@, 1)",
    "nullif(1, @)",
    "coalesce(@, 1)",
    "greatest(@, 1, 2)",
    "CASE @ WHEN 1 THEN 1 WHEN 2 THEN 2 END",
    "CASE WHEN NOT ARRAY[@] IS NULL THEN 1 END",
    "(@ BETWEEN 1 AND 2)::int",
    "(1 BETWEEN SYMMETRIC @ AND 2)::int",
    "(@ IN (1, 2, 3))::int",
    "((@, 1) IN ((1, 1), (2, 2)))::int",
    "((@, 1) < (2, 2))::int",
    "(@ IS DISTINCT FROM 1)::int",
    "(@ = ANY (ARRAY[1, 2]))::int",
    "(ARRAY[@])[1]",
    "position('1' IN (@)::text)",
    "substring((@)::text, 1, 1)::int",
    "trim(BOTH 'x' FROM (@)::text)::int",
    "extract(day FROM to_timestamp(@))",
    "ceil(@, 1)",
    "(SELECT @)",
    "(SELECT max(v) FROM points WHERE v = @)",
    "(EXISTS (SELECT FROM points WHERE v = n + @))::int",
    "((n, 1) IN (SELECT @, 1))::int",
    "(@ > ALL (SELECT v FROM points))::int",
];

/// Queries with the column `n` around `@`.
const QUERIES: &[&str] = &[
    "(@)",
    "SELECT n FROM (@) x",
    "SELECT * FROM ((@)) x",
    "SELECT n + n AS n FROM (@) x",
    "SELECT n + n AS n FROM (@) x WHERE n > 0",
    "SELECT DISTINCT n FROM (@) x ORDER BY n LIMIT 5",
    "SELECT max(n) AS n FROM (@) x GROUP BY CUBE (n, n + 1)",
    "SELECT sum(n) OVER (ORDER BY n) AS n FROM (@) x",
    "WITH w AS (@) SELECT a.n FROM w a, w b",
    "WITH RECURSIVE w AS ((@) UNION ALL SELECT n FROM w) SELECT n FROM w",
    "SELECT 1 AS n UNION (@)",
    "SELECT 1 AS n EXCEPT ALL (@)",
    "SELECT n FROM ((@) x FULL JOIN points ON n = id)",
    "SELECT x.n FROM points p, LATERAL (SELECT n FROM (@) y WHERE n = p.v) x",
    "SELECT *, * FROM (@) x",
];

/// Statements that have `@` around a list, with an item (`#` is its number) and a separator.
const LISTS: &[(&str, &str, &str)] = &[
    ("SELECT count(*) FROM (VALUES @) x", "(#)", ","),
    ("SELECT count(*) FROM (VALUES @) x", "('#')", ",\n"),
    ("SELECT @", "#", ","),
    ("SELECT @ FROM rows_3000", "repeat('a', n * 100)", ","),
    ("SELECT @ FROM rows_3000", "n", " + "),
    ("SELECT @ FROM rows_3000", "'a'", " || "),
    ("SELECT @", "'a'", "\n"),
    ("SELECT 1@", "::int", ""),
    ("SELECT @ true", "NOT", " "),
    ("SELECT (ARRAY[1])@", "[1]", ""),
    ("SELECT '{}'::jsonb@", "->'a'", ""),
    ("SELECT '{}'::int@", "[]", ""),
    ("SELECT @", "a", "."),
    ("SELECT 1 @", "/* */", ""),
    ("SELECT 1 @ 1", "+--\n", ""),
    ("SELECT @", "x", ""),
    ("SELECT @", "9", ""),
    ("SELECT cardinality(ARRAY[@])", "#", ","),
    ("SELECT greatest(@) FROM rows_3000", "n + #", ","),
    ("SELECT coalesce(@) FROM rows_3000", "nullif(n, n)", ","),
    ("SELECT CASE n @ END FROM rows_3000", "WHEN # THEN 1", " "),
    ("SELECT id FROM rows_3000 WHERE n IN (@)", "#", ","),
    ("SELECT id FROM rows_3000 WHERE id IN (@)", "#", ","),
    (
        "SELECT id FROM rows_3000 WHERE (id, n) IN (@)",
        "(#, #)",
        ",",
    ),
    ("SELECT id FROM rows_3000 WHERE (@) < (@)", "n", ","),
    (
        "SELECT id FROM rows_3000 WHERE @",
        "id = # AND n > #",
        " OR ",
    ),
    ("SELECT id FROM rows_3000 WHERE @", "id <> #", " AND "),
    ("SELECT 1 FROM rows_3000 ORDER BY @", "n + #", ","),
    ("SELECT 1 FROM rows_3000 GROUP BY @", "n + #", ","),
    ("SELECT 1 FROM rows_3000 GROUP BY ROLLUP (@)", "n + #", ","),
    (
        "SELECT 1 FROM rows_3000 GROUP BY @",
        "CUBE (n + #, id + #)",
        ",",
    ),
    ("SELECT @ FROM rows_3000", "sum(n + #)", ","),
    ("SELECT @ FROM rows_3000", "count(DISTINCT n + #)", ","),
    (
        "SELECT @ FROM rows_3000",
        "sum(n) OVER (ORDER BY n + #)",
        ",",
    ),
    ("SELECT @", "(SELECT #)", ","),
    ("SELECT @", "generate_series(1, 100000)", ","),
    ("SELECT count(*) FROM @", "points p#", ","),
    (
        "SELECT count(*) FROM points p @",
        "JOIN points p# ON p#.id = p.v",
        " ",
    ),
    (
        "SELECT count(*) FROM points @",
        "FULL JOIN points p# USING (id)",
        " ",
    ),
    ("@", "SELECT #", " UNION "),
    ("@", "SELECT #", ";"),
    ("WITH @ SELECT 1", "w# AS (SELECT 1)", ","),
    ("INSERT INTO rows_3000 VALUES @", "(1, #, true)", ","),
    (
        "EXPLAIN SELECT id FROM rows_3000 WHERE @",
        "n * 2 = #",
        " OR ",
    ),
    (
        "BEGIN; CREATE TABLE t (@); ROLLBACK",
        "c# int CHECK (c# > 0)",
        ",",
    ),
    ("SELECT id FROM samples WHERE text_match(v, '@')", "#", " "),
    (
        "SELECT id FROM samples WHERE text_match(v, '@')",
        "(a OR",
        " ",
    ),
    ("SET search_path = @", "s#", ","),
];

/// Statements whose rows or values are far larger than their text.
const AMPLIFIERS: &[&str] = &[
    "SELECT repeat('a', 1000000) FROM generate_series(1, 100000)",
    "SELECT 'a'::char(10000000) FROM generate_series(1, 100000)",
    "SELECT count(v || g) FROM samples, generate_series(1, 100000) g",
    "SELECT count(v || id) FROM (SELECT v, id, generate_series(1, 100000) FROM samples) x",
    "SELECT count(w) FROM (SELECT first_value(CASE g WHEN 1 THEN repeat('a', 1000000) END) OVER (ORDER BY g) w FROM generate_series(1, 10000) g) x",
    "WITH RECURSIVE w(t) AS (SELECT 'a' UNION ALL SELECT t || t FROM w) SELECT count(*) FROM w",
    "WITH RECURSIVE w(j) AS (SELECT '1'::jsonb UNION ALL SELECT jsonb_build_array(j) FROM w) SELECT count(*) FROM w",
    "SELECT time_bucket_gapfill('1 microsecond', t, '2000-01-01', '2100-01-01'), count(*) FROM (SELECT now() t) x GROUP BY 1",
    "SELECT count(pg_try_advisory_lock(g)) FROM generate_series(1, 100000000) g",
    "INSERT INTO samples SELECT g, repeat('a', 400000) FROM generate_series(1, 100000) g",
    "SELECT count(*) FROM samples WHERE text_match(samples, repeat('!', 30000000))",
];

/// Statements that leave something with the session; `@` is a megabyte.
const HOARDS: &[(&str, &str)] = &[
    ("", "PREPARE p# AS SELECT '@#'"),
    ("", "SET a.b# = '@'"),
    (
        "",
        "DECLARE c# CURSOR WITH HOLD FOR SELECT repeat('x', 100000) || g FROM generate_series(1, 5) g",
    ),
    (
        "BEGIN",
        "DECLARE c# CURSOR FOR SELECT g FROM generate_series(1, 100000) g",
    ),
    (
        "BEGIN",
        "SAVEPOINT s#; SELECT set_config('a.b', repeat('x', 900000) || #, true) IS NULL",
    ),
];

fn nested(around: &str, innermost: &str, depth: usize) -> (String, String) {
    let (before, after) = around.split_once('@').expect("a place to nest in");
    (before.repeat(depth) + innermost, after.repeat(depth))
}

pub fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    let mut add = |name: String, sql: String| cases.push(Case::new(name, move || sql.clone()));
    for depth in [20, 40, 120, 250] {
        for around in EXPRESSIONS {
            let (open, close) = nested(around, "n", depth);
            let name = format!("nested {depth} {around}");
            for sql in [
                format!("SELECT {open}{close} FROM generate_series(1, 2) n"),
                format!("SELECT id FROM rows_3000 WHERE {open}{close} = 1"),
                format!(
                    "BEGIN; CREATE TABLE t (n int CHECK ({open}{close} = 1)); INSERT INTO t VALUES (1); ROLLBACK"
                ),
                format!("SELECT {open} FROM FROM"),
            ] {
                add(name.clone(), sql);
            }
        }
        for around in QUERIES {
            let (open, close) = nested(around, "SELECT n FROM rows_3000", depth);
            add(format!("nested {depth} {around}"), format!("{open}{close}"));
            add(
                format!("nested {depth} {around}"),
                format!("{open} FROM FROM"),
            );
        }
    }
    for sql in AMPLIFIERS {
        add("amplifier".to_owned(), (*sql).to_owned());
    }
    for (statement, item, separator) in LISTS {
        for count in [200usize, 1500, 9000, 100_000, 1_500_000] {
            let sql = move || {
                let fitting = count.min((15 << 20) / (2 * item.len() + 12));
                let items = (1..=fitting).map(|n| item.replace('#', &n.to_string()));
                statement.replace('@', &items.collect::<Vec<_>>().join(separator))
            };
            cases.push(Case::new(format!("list {count} {statement} {item}"), sql));
        }
    }
    for (first, each) in HOARDS {
        let statements = move || {
            let megabyte = "x".repeat(1_000_000);
            let each =
                (0..400).map(move |n| each.replace('#', &n.to_string()).replace('@', &megabyte));
            Box::new(std::iter::once((*first).to_owned()).chain(each)) as Statements
        };
        cases.push(Case {
            name: format!("hoard {each}"),
            statements: Box::new(statements),
        });
    }
    cases
}
